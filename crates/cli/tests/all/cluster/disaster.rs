//! Permanent loss of quorum, and corruption of a member's cluster state.

use crate::common::{
    cluster::{Cluster, Spec, data, query, witness},
    until,
    writer::Writer,
};
use sempre_model::Condition;
use std::{
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

/// Reads continuously from one database.
struct Reader {
    stop: Arc<AtomicBool>,
    read: Arc<AtomicUsize>,
    thread: std::thread::JoinHandle<Vec<String>>,
}

impl Reader {
    fn start(dsn: String) -> Self {
        let (stop, read) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (told_to, count) = (stop.clone(), read.clone());
        let thread = std::thread::spawn(move || {
            let mut errors = Vec::new();
            while !told_to.load(Ordering::Relaxed) {
                match query(&dsn, "select count(*) from w") {
                    Ok(_) => _ = count.fetch_add(1, Ordering::Relaxed),
                    Err(error) => errors.push(error),
                }
                std::thread::sleep(Duration::from_millis(100));
            }
            errors
        });
        Self { stop, read, thread }
    }

    fn goes_on(&self) {
        let before = self.read.load(Ordering::Relaxed);
        until("reading goes on", || (self.read.load(Ordering::Relaxed) > before + 2).then_some(()));
    }

    fn stop(self) -> Vec<String> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

/// Flips a bit in every page of a file.
fn corrupt(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    for at in (512..bytes.len()).step_by(4_096) {
        bytes[at] ^= 0x10;
    }
    fs::write(file, bytes).unwrap();
}

#[test]
fn corrupt_cluster_state_is_reported_and_repaired() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let writer = Writer::start(&cluster.member("m1").read_write(), 0);
    // Corrupt a standby's state while its database runs, then the primary's while its host is down.
    cluster.kill_agent("m3");
    let mut spoiled = 0;
    for (name, down) in [("m3", false), ("m1", true)] {
        if down {
            cluster.kill_members(&[name]);
        }
        let folder = cluster.member(name).dir.join("record");
        let files: Vec<_> = fs::read_dir(&folder).unwrap().map(|f| f.unwrap().path()).collect();
        let record: Vec<_> =
            files.iter().filter(|f| f.extension().is_some_and(|e| e == "redb")).collect();
        assert!(!record.is_empty(), "{files:?}");
        record.iter().for_each(|file| corrupt(file));
        spoiled += record.len();
        cluster.run(name);
        cluster.until("the damage is named", |cluster| {
            let log = cluster.member(name).log();
            let line =
                log.lines().find(|line| line.contains("the cluster state is damaged"))?.to_owned();
            line.contains("record.redb").then_some(())
        });
        cluster.until("it knows the record again", |cluster| {
            let own = cluster.status_at(name)?;
            let same = own["generation"] == cluster.status_at("m2")?["generation"];
            (own["answered_by"] == name && same).then_some(())
        });
        assert!(cluster.member(name).log().contains("the damaged cluster state was set aside"));
        let status = cluster.until_healthy();
        if !down {
            writer.goes_on();
            assert_eq!(status["generation"], 1, "no failover for it");
        }
    }
    assert!(spoiled >= 2);
    let writer_rows = writer.stop();
    cluster.has_rows(&writer_rows);
    // The repaired member votes again: with another member down, it completes the quorum.
    cluster.kill_members(&["m2"]);
    cluster.until("the cluster goes on", |cluster| {
        cluster.status_at("m3").filter(|s| s["writable"] == true && s["raft"]["quorum"] == true)
    });
    let writer = Writer::start(&cluster.member("m3").read_write(), 1_000_000);
    cluster.has_rows(&writer.stop());
}

/// Loses two of three members, and re-forms the cluster from `m3`. Also returns the acknowledged rows.
fn recovered(second: Spec) -> (Cluster, Vec<i64>) {
    let mut cluster = Cluster::start(vec![data("m1"), second, data("m3")], &[]);
    let writer = Writer::start(&cluster.member("m3").read_write(), 0);
    writer.goes_on();
    let acknowledged = writer.stop();
    until("m3 has all rows", || {
        let count = cluster.try_sql("m3", "select count(*) from w").ok()?;
        (count.parse::<usize>().unwrap() >= acknowledged.len()).then_some(())
    });

    // Two of three members are permanently lost. Reads continue, also through routing; writes stop.
    let reader = Reader::start(cluster.member("m3").direct());
    cluster.kill_members(&["m1", "m2"]);
    for name in ["m1", "m2"] {
        fs::remove_dir_all(&cluster.member(name).dir).unwrap();
    }
    cluster.until_silent("m1");
    cluster.until_silent("m2");
    cluster.until_condition(Condition::NoQuorum, "`sempre recover`");
    cluster.until_field("/writable", false);
    let read_only = cluster.member("m3").read_only();
    assert_eq!(query(&read_only, "select pg_is_in_recovery()").unwrap(), "t");
    cluster.exits("m3", &["config", "set", "strict=true"], 4, "SEMPRE-0011");

    // `recover` requires a stopped daemon and a confirmation.
    cluster.refused(&["recover", "--yes"], "the daemon of m3 is running");
    cluster.kill_agent("m3");
    cluster.exits("m3", &["recover"], 2, "--yes");
    reader.goes_on();
    let (exit, out, err) = cluster.at("m3", &["recover", "--yes"]);
    assert_eq!(exit, 0, "{err}");
    assert!(err.contains("m1 was the last known primary"), "{err}");
    assert!(
        err.contains("Members to be removed: m1, m2") && err.contains("remove their directories"),
        "{err}"
    );
    assert!(out.contains("re-formed from m3, at generation 2"), "{out}");
    cluster.run("m3");
    cluster.primary_is("m3");
    reader.goes_on();
    // Reads may fail during the promotion, because the new primary accepts clients only when it
    // completes.
    let errors = reader.stop();
    let closed = |error: &String| error.contains("pg_hba.conf rejects connection");
    assert!(errors.iter().all(closed), "reading went on all the while: {errors:?}");
    cluster.has_rows(&acknowledged);

    (cluster, acknowledged)
}

#[test]
fn lost_members_join_a_recovered_cluster_again() {
    let (mut cluster, acknowledged) = recovered(data("m2"));
    let writer = Writer::start(&cluster.member("m3").read_write(), 1_000_000);
    for name in ["m1", "m2"] {
        cluster.join(name);
    }
    cluster.until_healthy();
    let change = cluster.last_change();
    assert_eq!((&change["cause"], &change["primary"]), (&"recover".into(), &"m3".into()));
    cluster.switchover(&["--to", "m1"]);
    writer.goes_on();
    cluster.until_healthy();
    cluster.has_rows(&writer.stop());
    cluster.has_rows(&acknowledged);
}

mod smoke {
    use super::*;

    #[test]
    fn recover_re_forms_cluster_from_last_member() {
        let (cluster, _) = recovered(witness("m2"));
        cluster.has_rows(&Writer::start(&cluster.member("m3").read_write(), 1_000_000).stop());
    }
}
