//! Repository maintenance: key rotation, mass-deletion protection and interrupted backups.

use super::backups::json;
use crate::common::{
    cluster::{Cluster, data, witness},
    writer::Writer,
};
use serde_json::Value;

#[test]
fn backups_are_rate_limited_and_survive_key_rotation() {
    let cluster = Cluster::formed(vec![data("m1")], &[]);
    let folder = cluster.shared_dir("repository");
    cluster.ok(&["backup", "init", "main", "--folder", folder.to_str().unwrap()]);
    let old = cluster.ok(&["backup", "key"]);
    cluster.ok(&["config", "set", "backup_max_bytes_per_s=10MB"]);
    let slow = cluster.json(&["backup", "run"]);
    let expected_ms = slow["bytes"].as_u64().unwrap() * 1000 / (10 << 20);
    assert!(slow["took_ms"].as_u64().unwrap() >= expected_ms, "{slow}");
    assert_eq!(slow["alarms"], json("[]"));
    cluster.ok(&["config", "set", "backup_max_bytes_per_s=0"]);

    let new = cluster.ok(&["backup", "key", "--rotate"]);
    assert!(new != old && new.starts_with("sempre-backup-key-1:"), "{new}");
    assert_eq!(cluster.ok(&["backup", "key"]), new);
    let events = cluster.ok(&["events"]);
    assert!(events.contains("key rotation of repository main completed"), "{events}");
    // Archiving and backups continue after the rotation.
    cluster.sql("m1", "create table after_rotation as select 1");
    cluster.until_wal_archived();
    cluster.ok(&["backup", "run"]);
    let verified = cluster.json(&["backup", "verify"]);
    assert_eq!((&verified["backups"], &verified["damages"]), (&json("2"), &json("[]")));

    // The old key no longer works, and the new key restores both backups.
    let restore = |key: &str, backup: &str| {
        let target = cluster.shared_dir(&format!("target-{backup}")).join("data");
        let file = cluster.folder.path().join("key");
        std::fs::write(&file, key).unwrap();
        let from = ["--folder", folder.to_str().unwrap(), "--key-file", file.to_str().unwrap()];
        let words = ["restore", "--target", target.to_str().unwrap(), "--backup", backup];
        let done = cluster.at("m1", &[&words[..], &from].concat());
        std::fs::remove_dir_all(target.parent().unwrap()).unwrap();
        done
    };
    let (code, _, err) = restore(&old, "latest");
    assert!(code != 0 && err.contains("was replaced by a key rotation"), "{err}");
    for backup in [slow["id"].as_str().unwrap(), "latest"] {
        let (code, _, err) = restore(&new, backup);
        assert_eq!(code, 0, "{err}");
    }
    let full = cluster.shared_dir("full");
    std::fs::write(full.join("mine"), "x").unwrap();
    cluster.exits("m1", &["restore", "--target", full.to_str().unwrap()], 1, "not empty");
    assert!(full.join("mine").exists());
    let (_, _, err) = cluster.at("m1", &["backup", "accept", "nothing"]);
    assert!(err.contains("SEMPRE-0071") && err.contains("nothing"), "{err}");
    cluster.ok(&["backup", "accept", "latest"]);
    assert!(cluster.ok(&["backup", "show", "latest"]).contains("incompressible"));
}

/// Neither a mistyped retention rule nor an attacker can delete most backups in one step or
/// unnoticed.
#[test]
fn mass_deletion_of_backups_requires_acknowledgement() {
    let cluster = Cluster::formed(vec![data("m1")], &[]);
    let folder = cluster.shared_dir("repository");
    cluster.ok(&["backup", "init", "main", "--folder", folder.to_str().unwrap()]);
    let run = |times: usize| (0..times).for_each(|_| drop(cluster.ok(&["backup", "run"])));
    let there = || {
        let listed = cluster.json(&["backup", "list"]);
        let ids = listed["repositories"][0]["backups"].as_array().unwrap();
        ids.iter().map(|backup| backup["id"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let odd = |what: &str| {
        let status = cluster.status().unwrap();
        status["oddities"].as_array().unwrap().iter().any(|odd| odd.to_string().contains(what))
    };
    let (held_back, gone) = ("retention in main is held back", "backups in main are gone");
    run(3);
    cluster.ok(&["config", "set", "backup_keep_last=1"]);
    cluster.exits("m1", &["backup", "run"], 0, "would forget 3 of 4 backups in one run");
    assert_eq!(there().len(), 4);
    assert!(odd(held_back));
    assert_eq!(cluster.ok(&["backup", "prune", "--dry-run"]).matches("remove ").count(), 3);
    // Once the alarm is accepted, the next backup prunes.
    cluster.ok(&["backup", "accept", "latest"]);
    assert_eq!((there().len(), odd(held_back)), (4, false));
    run(1);
    assert_eq!(there().len(), 1);
    cluster.ok(&["config", "set", "backup_keep_last=0"]);

    // Backups are forgotten manually, one at a time.
    run(3);
    for (left, backup) in (0..4).rev().zip(&there()[..3]) {
        assert!(!odd(gone), "{left}");
        cluster.ok(&["backup", "forget", backup, "--yes"]);
    }
    assert!(odd(gone));
    cluster.ok(&["backup", "accept", "latest"]);
    assert!(!odd(gone));

    // Backups are deleted without sempre, and the next backup detects it.
    run(4);
    let backups = there();
    for backup in &backups[..4] {
        std::fs::remove_file(folder.join("backups").join(backup)).unwrap();
    }
    let (_, _, err) = cluster.at("m1", &["backup", "run"]);
    assert!(err.contains("4 of 5 backups are gone, but retention did not remove them"), "{err}");
    cluster.ok(&["backup", "accept", "latest"]);

    // Manual pruning, after a dry run.
    run(2);
    cluster.ok(&["config", "set", "backup_keep_last=1"]);
    run(1);
    assert!(odd(held_back));
    cluster.ok(&["backup", "prune", "--yes"]);
    assert_eq!((there().len(), odd(held_back)), (1, false));
    let (_, _, err) = cluster.at("m1", &["backup", "run"]);
    assert!(!err.contains("alarm"), "{err}");
}

/// A base backup comes from one server throughout. If that server changes its role or dies, the
/// backup fails with an error, and the next one succeeds.
#[test]
fn failover_aborts_base_backup_and_next_backup_succeeds() {
    let cluster =
        Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &["on_crash=failover"]);
    let folder = cluster.shared_dir("repository");
    cluster.ok(&["backup", "init", "main", "--folder", folder.to_str().unwrap()]);
    let writer = Writer::start(&cluster.member("w1").read_write(), 0);
    // The source is first a standby that is promoted, then a primary that dies.
    for of_primary in [false, true] {
        let primary = cluster.last_change()["primary"].as_str().unwrap().to_owned();
        let standby = if primary == "m1" { "m2" } else { "m1" };
        let source = if of_primary { primary.as_str() } else { standby };
        cluster.ok(&["config", "set", "backup_max_bytes_per_s=3MB"]);
        let (code, _, err) = std::thread::scope(|scope| {
            let words = ["backup", "run", "--full", "--member", source];
            let cluster = &cluster;
            let backup = scope.spawn(move || cluster.at("w1", &words));
            cluster.until("files are copied", |cluster| {
                let status = cluster.status()?;
                let done = status["repositories"][0]["progress"]["done_bytes"].as_u64()?;
                (done > 3_000_000).then_some(())
            });
            cluster.kill_database(&primary);
            writer.goes_on();
            backup.join().unwrap()
        });
        assert!(code == 1 && err.contains("SEMPRE-0073"), "of {source}: {err}");
        assert!(of_primary || err.contains("promoted"), "{err}");
        cluster.primary_is(standby);
        // The missing backup is the only warning.
        cluster.until("the old primary follows", |cluster| {
            let status = cluster.status()?;
            let odd = status["oddities"].as_array()?;
            let expected = |odd: &Value| odd.to_string().contains("the last backup in main failed");
            odd.iter().all(expected).then_some(())
        });
    }
    cluster.ok(&["config", "set", "backup_max_bytes_per_s=0"]);
    assert_eq!(cluster.json(&["backup", "list"])["repositories"][0]["backups"], json("[]"));
    let made = cluster.json(&["backup", "run"]);
    let acknowledged = writer.stop();
    cluster.until_wal_archived();
    let verified = cluster.json(&["backup", "verify"]);
    assert_eq!((&verified["backups"], &verified["damages"]), (&json("1"), &json("[]")));
    let target = cluster.shared_dir("spare").join("data");
    let rows = format!("test $(psql -Atc 'select count(*) from w') -ge {}", acknowledged.len());
    let words = ["--json", "drill", "restore", "--target", target.to_str().unwrap()];
    let out = cluster.ok_at("m1", &[&words[..], &["--check", &rows]].concat());
    assert!(out.contains(made["id"].as_str().unwrap()) || json(&out)["rto_ms"].as_u64() > Some(0));
}
