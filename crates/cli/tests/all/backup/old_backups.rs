//! Backups that are older than the recovery window.

use crate::common::cluster::{Cluster, data, query};

#[test]
fn held_backup_keeps_only_its_own_wal_and_restores_to_its_end() {
    let cluster = Cluster::formed(vec![data("m1")], &["backup_keep_last=1", "backup_old_wal=keep"]);
    cluster.add_repository();
    let direct = cluster.member("m1").direct();
    query(&direct, "create table t as select 0 as id").unwrap();
    let old = cluster.json(&["backup", "run"]);
    let old = old["id"].as_str().unwrap();
    cluster.ok(&["backup", "hold", old, "--reason", "end of the year"]);
    for _ in 0..6 {
        query(&direct, "insert into t values (1)").unwrap();
        query(&direct, "select pg_switch_wal()::text").unwrap();
    }
    cluster.ok(&["backup", "run"]);
    cluster.until_wal_archived();
    let listed = || cluster.json(&["backup", "list"])["repositories"][0].clone();
    assert_eq!(listed()["windows"].as_array().unwrap().len(), 1);

    cluster.ok(&["config", "set", "backup_old_wal=auto"]);
    let plan = cluster.ok(&["backup", "prune", "--dry-run"]);
    assert!(plan.contains("held; restores only to its end"), "{plan}");
    let pruned = cluster.json(&["backup", "prune", "--yes"]);
    assert!(pruned["wal_segments"].as_u64().unwrap() >= 5, "{pruned}");
    let listed = listed();
    assert_eq!(listed["gaps"], serde_json::json!([]));
    let windows = listed["windows"].as_array().unwrap();
    assert!(windows.len() == 2 && windows[0]["from_unix_ms"] == windows[0]["to_unix_ms"]);
    cluster.ok(&["backup", "verify"]);

    let target = cluster.shared_dir("restored").join("data");
    let restore = ["restore", "--target", target.to_str().unwrap(), "--backup", old];
    cluster.fails("m1", &restore, "older than the recovery window");
    cluster.ok(&[&restore[..], &["--to-backup", "--threads", "3"]].concat());
    let lines = format!("data_dir = \"{}\"", target.display());
    let restored = Cluster::formed(vec![data("m1").postgres(&lines)], &[]);
    assert_eq!(restored.sql("m1", "select count(*) from t"), "1");
}

#[test]
fn mistyped_recovery_window_removes_no_wal_until_it_is_confirmed() {
    let cluster = Cluster::formed(vec![data("m1")], &["backup_keep_last=10"]);
    cluster.add_repository();
    let direct = cluster.member("m1").direct();
    query(&direct, "create table t (id int)").unwrap();
    for _ in 0..4 {
        cluster.ok(&["backup", "run"]);
        for _ in 0..3 {
            query(&direct, "insert into t values (1)").unwrap();
            query(&direct, "select pg_switch_wal()::text").unwrap();
        }
    }
    cluster.ok(&["config", "set", "backup_window_ms=7"]);
    let (_, out, err) = cluster.at("m1", &["backup", "run"]);
    assert!((out + &err).contains("out of the recovery window"), "{err}");
    cluster.until_wal_archived();
    let windows = || {
        let listed = cluster.json(&["backup", "list"]);
        listed["repositories"][0]["windows"].as_array().unwrap().len()
    };
    assert_eq!(windows(), 1);

    cluster.ok(&["backup", "prune", "--yes"]);
    assert!(windows() > 1);
    let (_, out, err) = cluster.at("m1", &["backup", "run"]);
    assert!(!(out + &err).contains("out of the recovery window"), "{err}");
}
