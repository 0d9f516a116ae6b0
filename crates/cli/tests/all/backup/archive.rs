//! Repositories in the sync set, and failovers that use archived WAL.

use crate::common::{
    bucket::Bucket,
    cluster::{Cluster, data, query, signal, witness},
    writer::Writer,
};
use nix::{sys::signal::Signal, unistd::Pid};

use serde_json::json;
use std::path::PathBuf;

const POLICY: [&str; 3] =
    ["archive_in_sync_set=true", "recover_from_backup=true", "recover_from_backup_after_ms=1000"];

/// Creates a repository with a base backup.
fn repository(cluster: &Cluster) {
    cluster.add_repository();
    cluster.ok(&["backup", "run"]);
}

/// Waits until both the cluster state and the database have this sync set.
pub fn sync_set_is(cluster: &Cluster, members: &[&str]) {
    cluster.until(&format!("the sync set is {members:?}"), |cluster| {
        let status = cluster.status()?;
        let is = json!({"members": members, "k": 1});
        let all = ["record", "wanted", "database"];
        all.iter().all(|of| status["sync"][of] == is).then_some(())
    });
}

/// One database, a spare member and a witness. `more` is added to the witness's config.
fn one_database(more: impl FnOnce(&Cluster) -> String) -> Cluster {
    let specs = vec![data("m1"), data("m2").tags("spare = true"), witness("w1")];
    let mut cluster = Cluster::configure(specs);
    let more = more(&cluster);
    cluster.member_mut("w1").spec.more = more;
    cluster.rewrite_config("w1");
    cluster.form(&POLICY);
    cluster.join("m2");
    cluster.join("w1");
    cluster
}

/// After the loss of the database, the spare member recovers every commit from the repository.
fn survives_the_loss_of_the_database(cluster: &mut Cluster) {
    sync_set_is(cluster, &["archive-main"]);
    assert!(!cluster.data_dir("m2").join("PG_VERSION").exists(), "a spare has no copy");
    cluster.refused(&["backup", "detach", "main", "--yes"], "SEMPRE-0013");

    let writer = Writer::start(&cluster.member("w1").read_write(), 0);
    writer.goes_on();
    // Write complete WAL segments and a partial one.
    cluster.sql("m1", "select pg_switch_wal()");
    writer.goes_on();
    cluster.kill_members(&["m1"]);
    cluster.primary_is("m2");
    writer.goes_on();
    let acknowledged = writer.stop();
    cluster.has_rows(&acknowledged);
    let recovered = |event: &serde_json::Value| event["rule"] == "recover-from-backup";
    assert!(cluster.events().iter().any(recovered), "{:?}", cluster.events());

    // The old primary returns as a standby.
    cluster.run("m1");
    cluster.until_healthy();
    sync_set_is(cluster, &["m1"]);
    cluster.ok(&["backup", "detach", "main", "--yes"]);
}

#[test]
fn s3_repository_survives_loss_of_the_only_database() {
    let mut cluster = one_database(|_| String::new());
    let _bucket = Bucket::init(&cluster);
    cluster.ok(&["backup", "run"]);
    survives_the_loss_of_the_database(&mut cluster);
}

#[test]
fn served_repository_survives_loss_of_the_only_database() {
    let mut served = PathBuf::new();
    let mut cluster = one_database(|cluster| {
        served = cluster.shared_dir("served");
        format!("[[repository]]\nfolder = \"{}\"", served.display())
    });
    let served = served.to_str().unwrap();
    cluster.ok(&["backup", "init", "main", "--on", "w1", "--dir", served]);
    cluster.ok(&["backup", "run"]);
    survives_the_loss_of_the_database(&mut cluster);
}

#[test]
fn lagging_standby_replays_archive_before_promotion() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &POLICY);
    repository(&cluster);
    sync_set_is(&cluster, &["m2"]);
    let writer = Writer::start(&cluster.member("w1").read_write(), 0);
    writer.goes_on();
    // The standby stops receiving WAL, and commits continue without it.
    let receiver = cluster.backend("m2", "walreceiver").expect("it streams");
    signal(receiver, Signal::SIGSTOP);
    sync_set_is(&cluster, &["archive-main"]);
    // Write more than the socket buffers hold.
    let much = "create table much as select md5(i::text) from generate_series(1, 400000) i";
    query(&cluster.member("w1").read_write(), much).unwrap();
    writer.goes_on();
    cluster.kill_members(&["m1"]);
    signal(receiver, Signal::SIGCONT);
    cluster.primary_is("m2");
    writer.goes_on();
    let acknowledged = writer.stop();
    cluster.has_rows(&acknowledged);
    assert!(cluster.member("m2").log().contains("fetched the archived WAL"));
    cluster.run("m1");
    cluster.until_healthy();
}

/// A worker process of this member's agent, such as its archiver.
pub fn worker(cluster: &Cluster, name: &str) -> Option<Pid> {
    let agent = cluster.member(name).agent_pid()?;
    let threads = std::fs::read_dir(format!("/proc/{agent}/task")).ok()?;
    let children = threads
        .flatten()
        .filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok());
    let children: Vec<String> = children
        .flat_map(|c| c.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
        .collect();
    let is_worker = |pid: &&String| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split(|b| *b == 0).any(|word| word == b"worker")
    };
    children.iter().find(is_worker)?.parse().ok().map(Pid::from_raw)
}

/// The primary and the archiver are repeatedly killed together, and no acknowledged row is lost.
#[test]
fn random_kills_of_primary_and_archiver_lose_no_row() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &POLICY);
    repository(&cluster);
    // Without `strict`, commits stop waiting when the standby and the repository are both down for
    // long.
    cluster.ok(&["config", "set", "strict=true"]);
    let rounds = std::env::var("SEMPRE_ROUNDS").ok().and_then(|r| r.parse().ok()).unwrap_or(3);
    let mut first = 0;
    for round in 0..rounds {
        cluster.until_healthy();
        // The standby is down, so only the repository has a second copy of acknowledged commits.
        let primary = cluster.last_change()["primary"].as_str().unwrap().to_owned();
        let standby = if primary == "m1" { "m2" } else { "m1" };
        let receiver = cluster.until("it streams", |c| c.backend(standby, "walreceiver"));
        signal(receiver, Signal::SIGSTOP);
        sync_set_is(&cluster, &["archive-main"]);
        let writer = Writer::start(&cluster.member("w1").read_write(), first);
        writer.goes_on();
        std::thread::sleep(std::time::Duration::from_millis(rand::random_range(0..400)));
        let archivers: Vec<Pid> =
            ["m1", "m2", "w1"].iter().filter_map(|name| worker(&cluster, name)).collect();
        assert!(!archivers.is_empty(), "round {round}");
        for archiver in archivers {
            signal(archiver, Signal::SIGKILL);
        }
        cluster.kill_members(&[&primary]);
        signal(receiver, Signal::SIGCONT);
        cluster.primary_is(standby);
        writer.goes_on();
        let acknowledged = writer.stop();
        cluster.has_rows(&acknowledged);
        first = cluster.sql(standby, "select max(id) + 1 from w").parse().unwrap();
        cluster.run(&primary);
    }
}

mod smoke {
    use super::*;

    #[test]
    fn one_database_and_a_repository_survive_the_loss_of_the_database() {
        let mut cluster = one_database(|_| String::new());
        repository(&cluster);
        survives_the_loss_of_the_database(&mut cluster);
    }
}
