//! Repositories on another member and in S3, and several at a time. A hung or missing repository
//! does not block the others.

use crate::common::{
    bucket::Bucket,
    cluster::{Cluster, Spec, data, signal, witness},
    text,
    writer::Writer,
};
use nix::sys::signal::Signal;
use sempre_test_support::s3;
use serde_json::Value;
use std::path::PathBuf;

/// A cluster in which `w1` serves a repository directory.
pub fn serving(specs: Vec<Spec>, rule: &str, policy: &[&str]) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::configure(specs);
    let served = cluster.shared_dir("served");
    let lines = format!("[[repository]]\nfolder = \"{}\"\n{rule}", served.display());
    cluster.member_mut("w1").spec.more = lines;
    cluster.rewrite_config("w1");
    cluster.form(policy);
    for name in &cluster.names()[1..] {
        cluster.join(name);
    }
    cluster.until_healthy();
    (cluster, served)
}

/// Waits until this repository has all WAL that the primary has flushed so far.
pub fn archived(cluster: &Cluster, name: &str) {
    let end = cluster.wal_end(cluster.last_change()["primary"].as_str().unwrap());
    cluster.until(&format!("the WAL is archived in {name}"), |cluster| {
        let status = cluster.status()?;
        let all = status["repositories"].as_array()?;
        let one = all.iter().find(|repository| repository["name"] == name)?;
        (one["archive"]["flushed"].as_u64()? >= end).then_some(())
    });
}

#[test]
fn unavailable_repository_does_not_block_another() {
    let (cluster, served) = serving(vec![data("m1"), data("m2"), witness("w1")], "", &[]);
    let near = cluster.shared_dir("near");
    let by = ["--member", "m1", "--member", "m2"];
    let init = |words: &[&str]| cluster.ok(&[&["backup", "init"], words, &by[..]].concat());
    init(&["near", "--dir", text(&near)]);
    init(&["far", "--on", "w1", "--dir", text(&served)]);
    let writer = Writer::start(&cluster.member("m1").read_write(), 0);
    let run = |name: &str| cluster.json(&["backup", "run", "--repository", name]);
    // Back up to both repositories concurrently.
    std::thread::scope(|scope| {
        let both = ["near", "far"].map(|name| scope.spawn(move || run(name)));
        for one in both {
            assert!(one.join().unwrap()["bytes"].as_u64() > Some(1_000_000));
        }
    });
    for name in ["near", "far"] {
        archived(&cluster, name);
    }

    // Stop the serving agent. Its host still accepts data, but nothing processes it.
    let stopped = cluster.agent("w1");
    signal(stopped, Signal::SIGSTOP);
    writer.goes_on();
    archived(&cluster, "near");
    run("near");
    writer.goes_on();
    archived(&cluster, "near");
    signal(stopped, Signal::SIGCONT);
    archived(&cluster, "far");
    run("far");

    // The directory of the other repository disappears.
    let away = cluster.folder.path().join("away");
    std::fs::rename(&near, &away).unwrap();
    std::fs::write(&near, "no folder").unwrap();
    writer.goes_on();
    archived(&cluster, "far");
    run("far");
    std::fs::remove_file(&near).unwrap();
    std::fs::rename(&away, &near).unwrap();
    archived(&cluster, "near");
    let acknowledged = writer.stop();
    cluster.has_rows(&acknowledged);
    for name in ["near", "far"] {
        archived(&cluster, name);
        let verified = cluster.json(&["backup", "verify", "--repository", name]);
        assert_eq!(verified["damages"], Value::Array(vec![]), "{name}: {verified}");
    }
}

#[test]
fn a_witness_keeps_backups_that_a_stolen_credential_cannot_remove() {
    let specs = vec![data("m1"), data("m2"), witness("w1")];
    let (mut cluster, served) =
        serving(specs, "window_days = 1\nquota_bytes = 10_000_000_000", &[]);
    let init = ["backup", "init", "main", "--on", "w1", "--dir"];
    let other = cluster.folder.path().join("other");
    let (_, _, err) = cluster.at("m1", &[&init[..], &[text(&other)]].concat());
    assert!(err.contains("SEMPRE-0071") && err.contains("w1 does not serve"), "{err}");
    let (_, _, err) = cluster.at("m1", &["backup", "init", "main", "--on", "m9", "--dir", "/x"]);
    assert!(err.contains("SEMPRE-0020"), "{err}");
    cluster.ok(&[&init[..], &[text(&served)]].concat());
    let key = cluster.ok(&["backup", "key"]);
    let writer = Writer::start(&cluster.member("m1").read_write(), 0);
    let first = cluster.json(&["backup", "run"]);
    writer.goes_on();
    archived(&cluster, "main");

    // The serving member fails and returns.
    cluster.kill_members(&["w1"]);
    writer.goes_on();
    cluster.run("w1");
    cluster.until_healthy();
    writer.goes_on();
    archived(&cluster, "main");
    let second = cluster.json(&["backup", "run"]);
    assert!(second["stored_bytes"].as_u64() < first["stored_bytes"].as_u64());

    // An attacker with all of the cluster's credentials forgets every backup.
    for backup in [&first, &second] {
        cluster.ok(&["backup", "forget", backup["id"].as_str().unwrap(), "--yes"]);
    }
    let pruned = cluster.json(&["backup", "prune", "--yes"]);
    assert!(pruned["too_early"].as_u64() > Some(4) && pruned["bytes"] == 0, "{pruned}");
    let listed = cluster.json(&["backup", "list"]);
    assert!(listed["repositories"][0]["backups"].as_array().unwrap().is_empty(), "{listed}");
    for backup in [&first, &second] {
        cluster.ok(&["backup", "unforget", backup["id"].as_str().unwrap()]);
    }
    let verified = cluster.json(&["backup", "verify"]);
    assert_eq!((&verified["backups"], &verified["damages"]), (&2.into(), &Value::Array(vec![])));
    let spare = cluster.shared_dir("spare").join("data");
    cluster.ok(&["--json", "drill", "restore", "--target", text(&spare)]);

    // Restore through the serving member, and then, with all members lost, from its directory and
    // the key.
    let acknowledged = writer.stop();
    archived(&cluster, "main");
    let there = cluster.shared_dir("there").join("data");
    cluster.ok_at("m2", &["restore", "--target", text(&there)]);
    cluster.kill_members(&["m1", "m2", "w1"]);
    let key_file = cluster.folder.path().join("key");
    std::fs::write(&key_file, key).unwrap();
    let all = cluster.shared_dir("all").join("data");
    let from = ["--dir", text(&served), "--key-file", text(&key_file)];
    cluster.ok_at("w1", &[&["restore", "--target", text(&all)], &from[..]].concat());
    for data_dir in [there, all] {
        let lines = format!("data_dir = \"{}\"", data_dir.display());
        let again = Cluster::formed(vec![data("m1").postgres(&lines)], &[]);
        again.has_rows(&acknowledged);
    }
}

mod smoke {
    use super::*;

    #[test]
    fn witness_serves_a_repository_and_refuses_to_remove_a_recent_backup() {
        let (cluster, served) =
            serving(vec![data("m1"), witness("w1")], "window_days = 1", &["durability=async"]);
        cluster.ok(&["backup", "init", "main", "--on", "w1", "--dir", text(&served)]);
        let backup = cluster.json(&["backup", "run"]);
        cluster.ok(&["backup", "forget", backup["id"].as_str().unwrap(), "--yes"]);
        let pruned = cluster.json(&["backup", "prune", "--yes"]);
        assert!(pruned["too_early"].as_u64() > Some(0) && pruned["bytes"] == 0, "{pruned}");
        cluster.ok(&["backup", "unforget", backup["id"].as_str().unwrap()]);
        archived(&cluster, "main");
        assert_eq!(cluster.json(&["backup", "verify"])["backups"], 1);
    }

    #[test]
    fn cluster_backs_up_to_and_restores_from_s3() {
        let mut cluster = Cluster::formed(vec![data("m1")], &[]);
        let bucket = Bucket::start(&cluster);
        let (server, init) = (&bucket.server, |secret| bucket.try_init(&cluster, secret));
        let (_, _, err) = init("GUESSED");
        assert!(err.contains("SEMPRE-0071") && !err.contains("GUESSED"), "{err}");
        let (code, _, err) = init("TOPSECRET");
        assert_eq!(code, 0, "{err}");
        let place = cluster.folder.path().join("place");
        std::fs::write(&place, cluster.ok(&["--json", "backup", "key"])).unwrap();
        let writer = Writer::start(&cluster.member("m1").read_write(), 0);
        cluster.ok(&["backup", "run"]);
        writer.goes_on();
        archived(&cluster, "main");
        // The store fails for a while.
        server.always(Some(s3::Fault::Busy));
        writer.goes_on();
        server.always(None);
        cluster.ok(&["backup", "run"]);
        let acknowledged = writer.stop();
        archived(&cluster, "main");
        let verified = cluster.json(&["backup", "verify"]);
        assert_eq!(
            (&verified["backups"], &verified["damages"]),
            (&2.into(), &Value::Array(vec![]))
        );
        // Restore from the printed location and key, without any member.
        let target = cluster.shared_dir("back").join("data");
        cluster.kill_members(&["m1"]);
        let words = ["restore", "--target", text(&target), "--repository-file", text(&place)];
        cluster.ok_at("m1", &words);
        let lines = format!("data_dir = \"{}\"", target.display());
        let again = Cluster::formed(vec![data("m1").postgres(&lines)], &[]);
        again.has_rows(&acknowledged);
    }
}
