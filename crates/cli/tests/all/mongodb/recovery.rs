//! Restores across a failover, a cluster that is rebuilt from its repository, and seeded members.

use crate::{
    common::cluster::{Cluster, data, signal},
    mongodb::{
        backups::{Plain, alone, during_backup, restore, run, until_archived},
        ledger::{Ledger, STORED, Target, Writers},
        rig::{self, READ_WRITE, on, standbys, stop_replication, until_on, uri},
    },
    scenario::restore_into,
};
use nix::sys::signal::Signal;
use rand::seq::IndexedRandom;
use sempre_member::clock::now_unix_ms;
use serde_json::json;
use std::{fs, path::PathBuf};

const ROLLED_BACK: &str = "app.rows.count_documents({'_id': 'unreplicated'})";
const HOSTS: &str = "[m['host'] for m in admin.command('replSetGetConfig')['config']['members']]";
const HASH: &str = "app.command('dbHash')['md5']";

/// The number of initial syncs that a member's server has begun.
pub fn clones(cluster: &Cluster, name: &str) -> usize {
    let log = fs::read_to_string(cluster.member(name).dir.join("log/mongodb.log")).unwrap();
    log.matches("Starting initial sync attempt").count()
}

/// The repository of a cluster, and a file with its key.
fn repository_of(cluster: &Cluster) -> [PathBuf; 2] {
    [cluster.folder.path().join("repository"), cluster.save_key()]
}

/// Creates a cluster on `n1` from the repository, and waits until its administrator can log in.
fn init_from_backup(cluster: &mut Cluster, [dir, key]: &[PathBuf; 2], more: &[&str]) {
    restore_into(cluster, (dir, key), more);
    cluster.until_primary();
    until_on(cluster, "n1", HOSTS, json!([rig::host(cluster, "n1")]));
    let expires =
        "client.admin.command({'getParameter': 1, 'ttlMonitorEnabled': 1})['ttlMonitorEnabled']";
    assert_eq!(on(cluster, "n1", expires), more.contains(&"--take-over"));
}

/// Kills the primary `m1` while `m3` is being backed up. `m1` has a write that no other member has.
fn fail_over_during_backup(cluster: &mut Cluster) {
    cluster.ok(&["config", "set", "backup_max_bytes_per_s=4000000"]);
    let (code, _, error) = during_backup(cluster, ("m3", &uri(cluster, "m3", 0)), |_, _| {
        stop_replication(cluster, "alwaysOn");
        let local = "app.rows.with_options(write_concern=pymongo.WriteConcern(1, j=True))";
        on(cluster, "m1", &format!("{local}.insert_one({{'_id': 'unreplicated'}}).acknowledged"));
        signal(cluster.agent("m1"), Signal::SIGKILL);
        signal(rig::server(cluster, "m1"), Signal::SIGKILL);
        stop_replication(cluster, "off");
        cluster.until("another primary serves", |cluster| {
            cluster.status_at("m2").filter(|s| s["writable"] == true && s["primary"] != "m1")
        });
    });
    assert_eq!(code, 0, "{error}");
    cluster.kill_members(&["m1"]);
    cluster.until_successor("m1");
    cluster.ok(&["config", "set", "backup_max_bytes_per_s=0"]);
}

/// Runs writers through a failover and a re-synced primary. Returns their ledger, and the periods
/// before the failover, after it, and on the re-synced primary.
fn write_history() -> (Cluster, Ledger, [(u64, u64); 3]) {
    let own = json!({"setParameter": {"enableTestCommands": 1}});
    let mut cluster = rig::start_with(rig::three(), &own);
    cluster.ok(&["config", "set", "mongodb.cursorTimeoutMillis=70000"]);
    let filler =
        "app.filler.insert_many({'x': __import__('os').urandom(100000)} for _ in range(80))";
    run(&uri(&cluster, "m1", 0), &[filler]);
    cluster.add_repository();
    let writers = Writers::start(&uri(&cluster, "m2", READ_WRITE));
    cluster.ok(&["backup", "run"]);
    let first = now_unix_ms();
    writers.until_progress();
    let failed = now_unix_ms();
    fail_over_during_backup(&mut cluster);
    cluster.run("m1");
    cluster.until_event("were rolled back");
    writers.until_progress();
    cluster.ok(&["reinit", "m1", "--yes"]);
    cluster.until_event("m1 was reinitialized");
    cluster.until_healthy();
    cluster.switchover(&["--to", "m1"]);
    let switched = now_unix_ms();
    writers.until_progress();
    let ledger = writers.finish();
    until_archived(&cluster, &uri(&cluster, "m1", 0));
    (cluster, ledger, [(first, failed), (failed, switched), (switched, u64::MAX)])
}

/// Restores to a random write of each period, `rounds` times. Times and oplog timestamps alternate.
fn restore_random_points(
    cluster: &Cluster,
    ledger: &Ledger,
    periods: &[(u64, u64)],
    rounds: usize,
) {
    let dir: PathBuf = cluster.shared_dir("restores").join("data");
    let first = usize::from(rand::random::<bool>());
    for (n, (from, to)) in periods.iter().cycle().take(periods.len() * rounds).enumerate() {
        let ack = *ledger.between(*from, *to).choose(&mut rand::rng()).unwrap();
        let target = [Target::Time(ack.ms), Target::Oplog(ack.stamp)][(n + first) % 2];
        let [option, value] = target.options();
        restore(cluster, &dir, &["--delta", &option, &value]);
        let plain = Plain::start(&dir, &[]);
        ledger.expect(&plain.eval(STORED), target, None);
        assert_eq!(plain.eval(ROLLED_BACK), 0, "{target:?}");
    }
}

#[test]
#[ignore = "needs MongoDB"]
fn acknowledged_writes_are_restored_across_a_failover_and_into_a_new_cluster() {
    let (old, ledger, periods) = write_history();
    restore_random_points(&old, &ledger, &periods, 1);

    // Only the repository and its key are left.
    let (repository, mut old) = (repository_of(&old), old);
    old.kill_members(&["m1", "m2", "m3"]);
    old.members.iter().for_each(|member| fs::remove_dir_all(&member.dir).unwrap());
    let mut cluster = Cluster::configure(vec![data("n1"), data("n2")]);
    init_from_backup(&mut cluster, &repository, &["--take-over"]);
    ledger.expect(&on(&cluster, "n1", STORED), Target::Time(u64::MAX), None);
    assert_eq!(on(&cluster, "n1", ROLLED_BACK), 0);
    let timeout = "admin.command('getParameter', 1, cursorTimeoutMillis=1)['cursorTimeoutMillis']";
    assert_eq!(on(&cluster, "n1", timeout), 70_000);
    let log = fs::read_to_string(cluster.member("n1").dir.join("log/mongodb.log")).unwrap();
    assert!(!log.contains(&rig::host(&old, "m2")), "the server knows a member of the original");

    // A backup of the original and the oplog of both clusters seed a member.
    let n1 = uri(&cluster, "n1", 0);
    run(&n1, &["app.rows.insert_one({'_id': 'archived'})"]);
    until_archived(&cluster, &n1);
    cluster.ok_at("n2", &["join", cluster.ok(&["token"]).trim(), "--from-backup"]);
    cluster.run("n2");
    cluster.until_event("n2 was seeded from main");
    run(&n1, &["app.rows.insert_one({'_id': 'replicated'})"]);
    until_on(&cluster, "n2", HASH, on(&cluster, "n1", HASH));
    rig::until_electable(&cluster);
    assert_eq!(clones(&cluster, "n2"), 0);
}

#[test]
#[ignore = "needs MongoDB"]
fn many_random_points_have_exactly_the_acknowledged_writes() {
    let (cluster, ledger, periods) = write_history();
    restore_random_points(&cluster, &ledger, &periods, 4);
}

#[test]
#[ignore = "needs MongoDB"]
fn copy_of_a_running_cluster_is_separate_and_has_its_storage_layout() {
    let original = alone(json!({"storage": {"directoryPerDB": true}}), "");
    original.add_repository();
    original.ok(&["backup", "run"]);
    let m1 = uri(&original, "m1", 0);
    run(&m1, &["app.rows.insert_one({'_id': 'early'})"]);
    let target = until_archived(&original, &m1);
    run(&m1, &["app.rows.insert_one({'_id': 'late'})"]);

    let mut copy = Cluster::configure(vec![data("n1")]);
    let options = ["--to-oplog", &target, "--cluster", "copy"];
    init_from_backup(&mut copy, &repository_of(&original), &options);
    run(&uri(&copy, "n1", 0), &["app.rows.insert_one({'_id': 'own'})"]);
    let rows = "sorted(app.rows.distinct('_id'))";
    assert_eq!(on(&copy, "n1", rows), json!(["early", "own"]));
    assert_eq!(on(&original, "m1", rows), json!(["early", "late"]));
    assert_eq!(copy.status().unwrap()["repositories"].as_array().map_or(0, Vec::len), 0);
    original.ok(&["backup", "run"]);
}

#[test]
#[ignore = "needs MongoDB"]
fn member_is_seeded_again_or_cloned_with_an_event() {
    let cluster = rig::start(vec![data("m1"), data("m2")]);
    let m1 = uri(&cluster, "m1", 0);
    run(&m1, &["app.rows.insert_one({})"]);
    cluster.add_repository();
    let reinit = |event: &str| {
        let before = clones(&cluster, "m2");
        assert_eq!(standbys(&cluster), ["m2"]);
        cluster.ok(&["reinit", "m2", "--from-backup", "--yes"]);
        cluster.until_event(event);
        until_on(&cluster, "m2", HASH, on(&cluster, "m1", HASH));
        rig::until_electable(&cluster);
        clones(&cluster, "m2") - before
    };
    assert!(reinit("m2 could not be seeded from main: the repository has no backup") > 0);
    cluster.json(&["backup", "run"]);
    assert_eq!(reinit("m2 was seeded from main"), 0);
    cluster.ok(&["config", "set", "strict=true"]);
    assert!(reinit("a member that keeps its vote") > 0);
}
