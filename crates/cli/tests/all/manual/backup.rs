//! docs/guides/backup.md.

use super::{orders, page::Page};
use crate::{
    backup::archive::sync_set_is,
    common::{
        cluster::{Cluster, Spec, data, witness},
        plain_server::home,
    },
};
use std::fs;

#[test]
fn backup_guide_runs() {
    let mut page = Page::before("guides/backup.md", "Schedules");
    let mut cluster = Cluster::configure(vec![data("m1")]);
    page.substitute("/mnt/backup", cluster.shared_dir("backup").display());
    page.substitute("/srv/sempre", home(&cluster).display());
    cluster.form(&[]);
    repository_in_a_directory(&mut page, &mut cluster);
    cluster.ok(&["backup", "detach", "main", "--yes"]);
    repository_on_a_witness(&mut page, &mut cluster);
}

fn repository_in_a_directory(page: &mut Page, cluster: &mut Cluster) {
    let server = cluster.member("m1").direct();
    orders::insert(&server, 1);
    let output = cluster.sh("m1", &page.block("backup init main --dir"));
    let old_key = cluster.ok(&["backup", "key"]);
    let first = cluster.json(&["backup", "show", "latest"]);
    let first = first["id"].as_str().unwrap();
    assert!(output.contains(&old_key) && output.contains(first), "{output}");

    // Retention keeps one backup of each day, and a held one.
    page.substitute("ID", first);
    cluster.sh("m1", &page.inline("sempre backup hold ID --reason TEXT"));
    orders::insert(&server, 2);
    for command in ["sempre backup run", "sempre backup prune", "sempre backup verify"] {
        cluster.sh("m1", &page.inline(command));
    }
    assert_eq!(orders::in_repository(cluster, &["--backup", first, "--to-backup"]), "1");

    // After a rotation, only the new key opens the repository.
    let new_key = cluster.sh("m1", &page.block("key --rotate"));
    let [dir, key] = ["backup", "key"].map(|name| cluster.folder.path().join(name));
    let location = ["--dir", dir.to_str().unwrap(), "--key-file", key.to_str().unwrap()];
    fs::write(&key, old_key).unwrap();
    cluster.fails(
        "m1",
        &[&["backup", "list"], &location[..]].concat(),
        "was replaced by a key rotation",
    );
    fs::write(&key, new_key).unwrap();
    orders::insert(&server, 3);
    cluster.until_wal_archived();
    assert_eq!(orders::in_repository(cluster, &location), "1 2 3");
}

/// One database and two small members survive the loss of the database's machine.
fn repository_on_a_witness(page: &mut Page, cluster: &mut Cluster) {
    cluster.place(Spec { more: page.block("[[repository]]"), ..witness("w1") });
    cluster.place(data("m2").tags(&page.inline("spare = true")));
    cluster.join("w1");
    cluster.join("m2");
    cluster.until_field("/raft/voters", 3);
    cluster.sh("m1", &page.block("--on w1"));
    cluster.until("the schedule has taken a backup", |cluster| {
        cluster.status()?["repositories"][0]["newest_unix_ms"].as_u64()
    });
    cluster.sh("m1", &page.block("archive_in_sync_set=true\n"));
    cluster.sh("m1", &page.block("recover_from_backup=true"));
    cluster.ok(&["config", "set", "recover_from_backup_after_ms=5s"]);
    sync_set_is(cluster, &["archive-main"]);
    orders::insert(&cluster.member("m1").direct(), 4);
    cluster.kill_members(&["m1"]);
    cluster.primary_is("m2");
    orders::until_rows(&cluster.member("m2").direct(), "1 2 3 4");
}
