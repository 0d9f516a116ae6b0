//! Disaster recovery, missing WAL, and a full repository.

use crate::common::{
    cluster::{Cluster, data, query},
    text,
};
use sempre_model::Condition;
use std::{fs, path::Path, process::Command};

#[test]
fn new_cluster_takes_over_the_repository_with_the_saved_configuration() {
    let mut old = Cluster::formed(vec![data("m1")], &[]);
    let (folder, key) = (old.shared_dir("repository"), old.folder.path().join("key"));
    old.ok(&["backup", "init", "main", "--folder", text(&folder)]);
    fs::write(&key, old.ok(&["backup", "key"])).unwrap();
    let at = ["--folder", text(&folder), "--key-file", text(&key)];
    let with = |words: &[&'static str]| [words, &at[..]].concat();
    let receiver = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let add = ["webhook", "add", "pager", &format!("http://{}/", receiver.local_addr().unwrap())];
    old.ok(&add);
    old.ok(&["backup", "run"]);
    old.ok(&["backup", "detach", "main", "--yes"]);
    let said =
        old.fails("m1", &["backup", "init", "main", "--folder", text(&folder)], "SEMPRE-0071");
    assert!(said.contains("backup attach"), "{said}");
    old.ok(&with(&["backup", "attach", "main"]));

    // The configuration changes after the last base backup.
    old.sql("m1", "create role intruder login; insert into w values (1)");
    let versions = || fs::read_dir(folder.join("configuration")).unwrap().count();
    let before = versions();
    old.add_hba(r#""host all intruder all reject""#);
    old.until("the rule is saved", |_| (versions() > before).then_some(()));
    old.ok(&["config", "set", "postgresql.work_mem=33MB", "backup_keep_last=7"]);
    old.until("the settings are saved", |_| (versions() > before + 1).then_some(()));
    old.until_wal_archived();

    let mut new = Cluster::configure(vec![data("m1"), data("m2")]);
    assert!(new.ok_at("m1", &with(&["backup", "list"])).contains("can be restored"));
    new.ok_at("m1", &with(&["backup", "show", "latest"]));
    new.ok_at("m1", &with(&["backup", "verify"]));
    new.exits("m1", &with(&["init"]), 2, "--from-backup");
    new.ok_at("m1", &with(&["init", "--from-backup", "--take-over", "--threads", "1"]));
    new.run("m1");
    let direct = new.member("m1").direct();
    let state = "select count(*) || current_setting('work_mem') from w";
    assert_eq!(new.until("it serves", |_| query(&direct, state).ok()), "133MB");
    let refusal = query(&format!("{direct}&user=intruder"), "select 1").unwrap_err();
    assert!(refusal.contains("pg_hba.conf rejects"), "{refusal}");
    assert_eq!(new.json(&["config", "show"])["policy"]["backup_keep_last"], 7);
    assert_eq!(new.status().unwrap()["cluster"], "test");
    new.ok(&["webhook", "remove", "pager"]);

    // The old cluster still runs, and can no longer write to the repository.
    old.until("the old archiver stops", |old| {
        old.sql("m1", "update w set id = id - 10");
        old.status()?.to_string().contains("taken over").then_some(())
    });
    for words in
        [&["run"][..], &["prune", "--yes"], &["forget", "latest", "--yes"], &["key", "--rotate"]]
    {
        old.exits("m1", &[&["backup"], words].concat(), 1, "taken over");
    }
    old.ok(&["backup", "detach", "main", "--yes"]);
    old.fails("m1", &with(&["backup", "attach", "main", "--take-over"]), "SEMPRE-0013");
    old.kill_members(&["m1"]);

    query(&direct, "insert into w values (2)").unwrap();
    new.until_wal_archived();
    let check = "test $(psql -Atc 'select sum(id) from w') = 3";
    let target = new.folder.path().join("missing/drill");
    new.ok(&["drill", "restore", "--target", text(&target), "--check", check, "--threads", "1"]);
    new.join("m2");
    new.until_healthy();
}

#[test]
fn missing_wal_is_reported_and_closed_by_a_backup_of_the_standby() {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    let sql = |sql: &str| cluster.sql("m1", sql);
    let folder = cluster.shared_dir("repository");
    cluster.ok(&["backup", "init", "main", "--folder", text(&folder)]);
    cluster.ok(&["backup", "run", "--member", "m2"]);

    // An idle database can be restored to a time after its last commit.
    sql("insert into w values (0)");
    let now =
        sql("select to_char((now() + '1 s') at time zone 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"')");
    let target = cluster.shared_dir("targets");
    cluster.ok(&["restore", "--target", text(&target.join("idle")), "--to-time", &now]);

    // No backup starts while the cluster is paused. The standby's restart point stays before the gap.
    cluster.ok(&["pause"]);
    for row in 1..=3 {
        sql(&format!("insert into w values ({row}); select pg_switch_wal()"));
    }
    sql("insert into w values (4)");
    cluster.until_wal_archived();
    let mut segments: Vec<_> =
        fs::read_dir(folder.join("wal/00000001")).unwrap().map(|e| e.unwrap().path()).collect();
    segments.sort();
    fs::remove_file(&segments[segments.len() - 2]).unwrap();
    cluster.until_condition(Condition::ArchiveGap, "WAL is missing in repository main");
    let url = format!("http://{}/metrics", cluster.member("m1").rest());
    let page = Command::new("curl").args(["--silent", "--noproxy", "*", &url]).output().unwrap();
    let page = String::from_utf8_lossy(&page.stdout);
    let is_raised = |line: &str| line.starts_with("sempre_archive_gap{") && line.ends_with(" 1");
    assert!(page.lines().any(is_raised), "{page}");
    let listed = cluster.ok(&["backup", "list"]);
    assert!(listed.contains("WAL is missing from") && !listed.contains("to now"), "{listed}");
    assert!(cluster.fails("m1", &["backup", "verify"], "SEMPRE-0071").contains("WAL is missing"));
    let back = target.join("back");
    let drill = [
        "drill",
        "restore",
        "--target",
        text(&back),
        "--check",
        "test $(psql -Atc 'select max(id) from w') = 4",
    ];
    for words in [&drill[..], &drill[1..4], &["restore", "--in-place", "--to-latest", "--yes"]] {
        assert!(cluster.fails("m1", words, "SEMPRE-0072").contains("nearest reachable point"));
    }

    cluster.ok(&["resume"]);
    cluster.until_status_says("between that gap and this backup");
    let listed = cluster.json(&["backup", "list"]);
    assert_eq!(listed["repositories"][0]["backups"][1]["member"], "m2");
    cluster.ok(&drill);
    cluster.ok(&["backup", "accept", "latest"]);
    cluster.until_status_says("a part of the log is missing after backup");
    let before_gap = listed["repositories"][0]["backups"][0]["id"].as_str().unwrap();
    cluster.ok(&["backup", "forget", before_gap, "--yes"]);
    cluster.ok(&["backup", "verify"]);
    cluster.until_healthy();
}

struct Mounted<'a>(&'a Path);

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0).status();
    }
}

#[test]
#[ignore = "needs root: mounts a small file system"]
fn full_repository_is_pruned_and_archiving_continues() {
    let cluster = Cluster::formed(vec![data("m1")], &[]);
    let disk = cluster.shared_dir("disk");
    let mut mount = Command::new("mount");
    assert!(
        mount
            .args(["-t", "tmpfs", "-o", "size=40m", "none"])
            .arg(&disk)
            .status()
            .unwrap()
            .success()
    );
    let _mounted = Mounted(&disk);
    cluster.ok(&["backup", "init", "main", "--folder", text(&disk.join("repository"))]);
    for _ in 0..3 {
        cluster.ok(&["backup", "run", "--full"]);
    }
    fs::write(disk.join("other"), vec![7; 40 << 20]).unwrap_err();
    let rows = "insert into w select generate_series(1, 20000); select pg_switch_wal()";
    cluster.sql("m1", rows);
    cluster.until_status_says("No space left");
    cluster.fails("m1", &["backup", "run", "--full"], "SEMPRE-0073");
    cluster.ok(&["config", "set", "backup_keep_last=1"]);
    let pruned = cluster.json(&["backup", "prune", "--yes"]);
    assert_eq!(pruned["backups"].as_array().unwrap().len(), 2, "{pruned}");
    cluster.until_wal_archived();
    cluster.ok(&["backup", "verify"]);

    // A file backup that fills the repository frees the space again.
    fs::remove_file(disk.join("other")).unwrap();
    let source = cluster.shared_dir("videos");
    let mut noise = vec![0; 60 << 20];
    rand::fill(&mut noise[..]);
    fs::write(source.join("video"), noise).unwrap();
    cluster.ok(&["backup", "files", "add", "videos", "--member", "m1", "--path", text(&source)]);
    cluster.fails("m1", &["backup", "run", "--files", "videos"], "No space left");
    assert!(sempre_fs_util::bytes_below(&disk.join("repository/files")) < 1 << 20);
}
