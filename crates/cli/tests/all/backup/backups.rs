//! Cluster backups across a failover, and restore after the loss of all members.

use crate::common::{
    cluster::{Cluster, data, query, witness},
    writer::Writer,
};
use sempre_model::Condition;
use serde_json::Value;
use std::path::PathBuf;

pub fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[test]
fn restore_recovers_all_rows_after_failover_and_total_loss() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]);
    let folder = cluster.shared_dir("repository");
    cluster.refused(&["backup", "run"], "SEMPRE-0070");
    cluster.ok(&["backup", "init", "main", "--dir", folder.to_str().unwrap()]);
    let key = cluster.ok(&["backup", "key"]);
    let writer = Writer::start(&cluster.member("w1").read_write(), 0);
    let first = cluster.json(&["backup", "run"]);

    // Fail the archiver, then the primary.
    let archiver = cluster.until("somebody archives", |cluster| {
        Some(cluster.status()?["repositories"][0]["archiver"].as_str()?.to_owned())
    });
    assert_eq!(archiver, "w1", "who has the least to do");
    cluster.kill_members(&[&archiver]);
    cluster.until("another one archives", |cluster| {
        let status = cluster.status()?;
        (status["repositories"][0]["archiver"].as_str()? == "m2").then_some(())
    });
    cluster.run(&archiver);
    cluster.until_healthy();
    cluster.kill_database("m1");
    writer.goes_on();
    cluster.until_healthy();
    let second = cluster.json(&["backup", "run"]);
    assert!(second["stored_bytes"].as_u64() < first["stored_bytes"].as_u64());
    writer.goes_on();
    let listed = cluster.json(&["backup", "list"]);
    let backups = listed["repositories"][0]["backups"].as_array().unwrap();
    assert_eq!((backups.len(), &backups[1]["parent"]), (2, &first["id"]));
    let windows = listed["repositories"][0]["windows"].as_array().unwrap();
    assert!(windows.len() == 1 && windows[0]["open"] == true, "one window, no gap: {windows:?}");
    let shown = cluster.ok(&["backup", "list"]);
    assert!(shown.contains('█') && shown.contains("to now"), "{shown}");

    // Choose a recovery target shortly before the end.
    let direct = cluster.member(cluster.last_change()["primary"].as_str().unwrap()).direct();
    let rows = query(&direct, "select count(*) from w").unwrap();
    let now = "to_char(clock_timestamp() at time zone 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.MS\"Z\"')";
    let then = query(&direct, &format!("select {now}")).unwrap();
    writer.goes_on();
    let acknowledged = writer.stop();
    cluster.until_wal_archived();

    // All hosts are lost. Only the repository and the key remain.
    let names = ["m1", "m2", "w1"];
    cluster.kill_members(&names);
    let key_file = cluster.folder.path().join("key");
    std::fs::write(&key_file, key).unwrap();
    let restore = |target: &str, more: &[&str]| {
        let target = cluster.folder.path().join(target).join("data");
        let words = ["--json", "restore", "--target", target.to_str().unwrap()];
        let from = ["--dir", folder.to_str().unwrap(), "--key-file", key_file.to_str().unwrap()];
        let out = cluster.ok_at("m1", &[&words[..], &from, more].concat());
        (target, json(&out))
    };
    for name in ["all", "then"] {
        cluster.shared_dir(name);
    }
    let (all, said) = restore("all", &[]);
    assert_eq!(said["backup"], second["id"]);
    let (then, _) = restore("then", &["--to-time", &then]);
    let lives = |data_dir: PathBuf, check: &dyn Fn(&Cluster)| {
        let lines = format!("data_dir = \"{}\"", data_dir.display());
        let mut again = Cluster::formed(vec![data("m1").postgres(&lines), data("m2")], &[]);
        check(&again);
        again.join("m2");
        again.until_healthy();
    };
    lives(all, &|again| again.has_rows(&acknowledged));
    lives(then, &|again| {
        let count = again.sql("m1", "select count(*) from w");
        let (count, least): (usize, usize) = (count.parse().unwrap(), rows.parse().unwrap());
        assert!((least..acknowledged.len()).contains(&count), "{least} <= {count}");
    });
}

#[test]
fn backup_commands_report_results_and_refusals() {
    let cluster = Cluster::formed(vec![data("m1")], &[]);
    let folder = cluster.shared_dir("repository");
    let path = folder.to_str().unwrap();
    cluster.exits("m1", &["backup", "init", "main", "--dir", "relative"], 2, "absolute");
    std::fs::write(folder.join("mine"), "x").unwrap();
    let (_, _, err) = cluster.at("m1", &["backup", "init", "main", "--dir", path]);
    assert!(err.contains("SEMPRE-0071") && err.contains("not empty"), "{err}");
    std::fs::remove_file(folder.join("mine")).unwrap();
    cluster.ok(&["backup", "init", "main", "--dir", path]);
    cluster.refused(&["backup", "run", "--repository", "other"], "SEMPRE-0070");
    cluster.refused(&["backup", "run", "--member", "m9"], "SEMPRE-0020");
    let shown = cluster.ok(&["backup", "list"]);
    assert!(shown.contains("nothing can be restored yet"), "{shown}");
    let target = cluster.folder.path().join("target");
    let target = target.to_str().unwrap();
    let (code, _, err) = cluster.at("m1", &["restore", "--target", target]);
    assert!(code == 1 && err.contains("SEMPRE-0072") && err.contains("no backup yet"), "{err}");

    // A single data member is its own backup source and archiver.
    cluster.ok(&["backup", "run"]);
    let made = cluster.json(&["backup", "run", "--full"]);
    assert!(made["stored_bytes"].as_u64() > Some(1_000_000), "{made}");
    let id = made["id"].as_str().unwrap();
    cluster.ok(&["backup", "hold", id, "--reason", "the auditors"]);
    cluster.fails("m1", &["backup", "forget", id, "--yes"], "under a hold");
    assert!(cluster.ok(&["backup", "show", "latest"]).contains("held           yes"));
    cluster.ok(&["backup", "hold", id, "--release"]);
    cluster.ok(&["backup", "forget", id, "--yes"]);
    let listed = cluster.json(&["backup", "list"]);
    assert_eq!(listed["repositories"][0]["backups"].as_array().unwrap().len(), 1);
    cluster.exits(
        "m1",
        &["restore", "--target", target, "--to-time", "2020-01-01T00:00:00Z"],
        1,
        "earliest restorable point",
    );
    for options in [&["--overwrite", "--dry-run"][..], &["--path", "/srv"]] {
        let words = [&["restore", "--in-place", "--to-latest", "--yes"], options].concat();
        cluster.exits("m1", &words, 2, "only to a restore with --files");
    }
    let data = cluster.data_dir("m1");
    let member = ["restore", "--delta", "--target", data.parent().unwrap().to_str().unwrap()];
    cluster.exits("m1", &member, 1, "is not a data directory");
    let over = cluster.shared_dir("over");
    std::os::unix::fs::symlink("/nowhere", over.join("pg_wal")).unwrap();
    let words = ["restore", "--delta", "--target", over.to_str().unwrap()];
    let (code, _, err) = cluster.at("m1", &words);
    assert!(code == 1 && err.contains("SEMPRE-0074") && err.contains("/nowhere"), "{err}");

    // Verify all objects, then run a drill and record its duration.
    let verified = cluster.json(&["backup", "verify"]);
    assert_eq!((&verified["backups"], &verified["damages"]), (&1.into(), &Value::Array(vec![])));
    let drill = |check: &str| {
        let target = cluster.shared_dir("spare").join("data");
        let words = ["--json", "drill", "restore", "--target", target.to_str().unwrap()];
        let done = cluster.at("m1", &[&words[..], &["--check", check]].concat());
        assert!(!target.exists(), "what was tried is removed");
        std::fs::remove_dir_all(target.parent().unwrap()).unwrap();
        done
    };
    let (code, _, err) = drill("psql -Atc 'select 1/0'");
    assert!(code == 1 && err.contains("division by zero"), "{err}");
    cluster.until_condition(Condition::DrillFailed, "the last drill could not restore");
    let (code, out, err) = drill("psql -Atc 'select count(*) from w'");
    assert_eq!(code, 0, "{err}");
    let proof = json(&out);
    assert!(proof["rto_ms"].as_u64() > Some(0) && proof["checks"].as_array().unwrap().len() == 2);
    let status = cluster.until("the proof is known", |cluster| {
        let status = cluster.status()?;
        status["repositories"][0]["proved"]["Ok"]["rto_ms"].as_u64()?;
        Some(status)
    });
    assert!(!status["oddities"].to_string().contains("drill"), "{status}");
    cluster.ok(&["config", "set", "backup_rto_ms=1", "backup_keep_last=1"]);
    cluster.until_condition(Condition::RestoreTooSlow, "backup_rto_ms");

    // Excess backups are pruned by the next backup or on request, and a dry run lists them.
    cluster.ok(&["backup", "hold", "latest"]);
    cluster.ok(&["backup", "run"]);
    let plan = cluster.json(&["backup", "prune", "--dry-run"]);
    assert_eq!(plan[0]["reasons"], Value::Array(vec!["held".into()]));
    cluster.ok(&["backup", "hold", plan[0]["id"].as_str().unwrap(), "--release"]);
    cluster.exits("m1", &["backup", "prune"], 2, "--yes");
    let pruned = cluster.json(&["backup", "prune", "--yes"]);
    assert_eq!(pruned["backups"].as_array().unwrap().len(), 1, "{pruned}");
    let verified = cluster.json(&["backup", "verify"]);
    assert_eq!((&verified["backups"], &verified["damages"]), (&1.into(), &Value::Array(vec![])));

    // Backups also run on a schedule.
    cluster.ok(&["config", "set", "backup_interval_ms=3s"]);
    cluster.until("backups are made by themselves", |cluster| {
        let listed = cluster.json(&["backup", "list"]);
        let newest = listed["repositories"][0]["backups"].as_array()?.last()?["id"].clone();
        (newest != plan[1]["id"]).then_some(())
    });
    cluster.ok(&["config", "set", "backup_interval_ms=0"]);

    // A missing repository directory is reported, and archiving resumes when it returns.
    let away = cluster.folder.path().join("away");
    std::fs::rename(&folder, &away).unwrap();
    let (_, _, err) = cluster.at("m1", &["backup", "list"]);
    assert!(err.contains("SEMPRE-0071"), "{err}");
    std::fs::rename(&away, &folder).unwrap();
    cluster.sql("m1", "insert into w values (-1)");
    cluster.until_wal_archived();
    cluster.ok(&["backup", "detach", "main", "--yes"]);
    assert!(cluster.ok(&["backup", "list"]).contains("no repository"));
}

#[test]
fn cancelled_backup_ends_its_command_and_leaves_the_repository_usable() {
    let cluster = Cluster::formed(vec![data("m1")], &["backup_max_bytes_per_s=10kB"]);
    cluster.add_repository();
    let (exit, _, error) = cluster.at("m1", &["backup", "cancel"]);
    assert!(exit == 3 && error.contains("no base backup to main"), "{error}");
    std::thread::scope(|scope| {
        let run = scope.spawn(|| cluster.at("m1", &["backup", "run"]));
        cluster.until("the backup copies files", |cluster| {
            let status = cluster.status()?;
            (status["repositories"][0]["progress"]["done_bytes"].as_u64()? > 0).then_some(())
        });
        cluster.ok(&["backup", "cancel"]);
        let (exit, _, error) = run.join().unwrap();
        assert!(exit != 0 && error.contains("an operator cancelled it"), "{error}");
    });
    cluster.ok(&["config", "set", "backup_max_bytes_per_s=0"]);
    cluster.ok(&["backup", "run"]);
    cluster.ok(&["backup", "verify"]);
    let listed = cluster.json(&["backup", "list"]);
    assert_eq!(listed["repositories"][0]["backups"].as_array().unwrap().len(), 1, "{listed}");
}
