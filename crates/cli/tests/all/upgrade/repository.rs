//! A backup repository that a released binary wrote.

use crate::{
    common::{
        cluster::{Cluster, Spec, data, query},
        text,
        writer::Writer,
    },
    upgrade::released::PROGRAM_0_4_0,
};
use serde_json::Value;
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
};

fn single_member(member: Spec) -> Cluster {
    Cluster::formed(vec![member], &[])
}

/// Writes rows before and after a base backup, and kills the member once all WAL is archived.
fn back_up_and_crash(cluster: &mut Cluster, first_row: i64) -> (Value, Vec<i64>) {
    let direct = cluster.member("m1").direct();
    let writer = Writer::start(&direct, first_row);
    let backup = cluster.json(&["backup", "run"]);
    writer.goes_on();
    let rows = writer.stop();
    let end = query(&direct, "select pg_current_wal_flush_lsn() - '0/0'").unwrap();
    cluster.until_flushed(end.parse().unwrap());
    cluster.kill_members(&["m1"]);
    (backup, rows)
}

#[test]
#[ignore = "needs release 0.4.0"]
fn repository_of_0_4_0_restores_and_takes_incremental_backups() {
    let mut cluster = single_member(PROGRAM_0_4_0.member(data("m1")));
    let shared = cluster.folder.path().join("shared");
    let path = |name: &str| shared.join(name).display().to_string();
    for directory in [&shared, &shared.join("repository")] {
        fs::create_dir(directory).unwrap();
        fs::set_permissions(directory, Permissions::from_mode(0o777)).unwrap();
    }
    cluster.ok(&["backup", "init", "main", "--folder", &path("repository")]);
    fs::write(path("key"), cluster.ok(&["backup", "key"])).unwrap();
    let assert_restores = |cluster: &Cluster, target: &str, rows: &[i64]| {
        let (target, repository, key) = (path(target), path("repository"), path("key"));
        let restore = ["restore", "--target", &target, "--folder", &repository, "--key-file", &key];
        cluster.ok_at("m1", &restore);
        let member = data("m1").postgres(&format!("data_dir = \"{target}\""));
        single_member(member).has_rows(rows);
    };

    let (old_backup, mut rows) = back_up_and_crash(&mut cluster, 0);
    cluster.member_mut("m1").spec.binary = None;
    assert_restores(&cluster, "old", &rows);

    cluster.run("m1");
    cluster.primary_is("m1");
    let (new_backup, new_rows) = back_up_and_crash(&mut cluster, 1_000_000);
    let stored = |backup: &Value| backup["stored_bytes"].as_u64().unwrap();
    assert!(stored(&new_backup) < stored(&old_backup) / 2, "{new_backup} after {old_backup}");
    rows.extend(new_rows);
    assert_restores(&cluster, "mixed", &rows);
}

#[test]
#[ignore = "needs release 0.4.0"]
fn release_0_4_0_rotates_and_restores_the_file_backups_of_a_newer_member() {
    let cluster = Cluster::start(vec![PROGRAM_0_4_0.member(data("m1")), data("m2")], &[]);
    let [repository, source, target] =
        ["repository", "source", "target"].map(|name| cluster.shared_dir(name));
    fs::write(source.join("file"), "content").unwrap();
    cluster.ok(&["backup", "init", "main", "--dir", text(&repository)]);
    cluster.ok(&["backup", "files", "add", "set", "--member", "m2", "--path", text(&source)]);
    cluster.ok(&["backup", "run", "--files", "set"]);
    let keys = fs::read_dir(repository.join("files/keys")).unwrap();
    let old = Vec::from_iter(keys.map(|entry| entry.unwrap().path()));

    cluster.ok_at("m1", &["backup", "key", "--rotate"]);
    assert!(!old.is_empty() && !old.iter().any(|key| key.exists()), "{old:?}");
    for member in ["m1", "m2"] {
        let target = target.join(member);
        cluster.ok_at(member, &["restore", "--files", "set", "--target", text(&target)]);
        let file = target.join(source.strip_prefix("/").unwrap()).join("file");
        assert_eq!(fs::read_to_string(file).unwrap(), "content");
    }
}
