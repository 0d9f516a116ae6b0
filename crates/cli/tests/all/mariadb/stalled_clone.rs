//! Clones that stall.

use crate::{
    common::{Background, cluster::signal, conditions::warning, processes_below},
    mariadb::{
        operations::{LockHolder, wait_for_value},
        rig::{MARIADB, administer, client, cluster, cluster_of, server_file},
    },
};
use nix::{sys::signal::Signal, unistd::Pid};
use sempre_model::Condition;
use std::{
    fs,
    time::{Duration, Instant},
};

#[test]
fn stalled_clone_does_not_block_the_donors_clients_and_continues() {
    let cluster = cluster(&MARIADB, &["a", "b"]);
    // A MyISAM table is copied under the lock.
    let fill = "USE t; CREATE TABLE old (f CHAR(250)) ENGINE = MyISAM CHARSET latin1; \
        INSERT INTO old SELECT '' FROM seq_1_to_400000";
    administer(&cluster, "a", fill);
    wait_for_value(&cluster, "b", "SELECT COUNT(*) FROM t.old", "400000");
    let log = cluster.member("a").dir.join("log/mariadb-backup.log");
    fs::remove_file(&log).unwrap();
    // The donor's backup gets its lock only when this write has ended.
    let gate = LockHolder::start(&cluster, &MARIADB, "a", "DO GET_LOCK('gate', 0)");
    let mut write = client(&server_file(&cluster, "a", "sock").unwrap());
    let write = write.args(["-e", "INSERT INTO t.old SELECT GET_LOCK('gate', 600)"]).spawn();
    let _write = Background(write.unwrap());
    let until_waiting = |filter: &str| {
        let sessions = "SELECT COUNT(*) FROM information_schema.PROCESSLIST";
        wait_for_value(&cluster, "a", &format!("{sessions} WHERE {filter}"), "1");
    };
    until_waiting("STATE = 'User lock'");
    let reinit = cluster.member("a").command().args(["reinit", "b", "--yes"]).spawn();
    let _reinit = Background(reinit.unwrap());
    let unpacker = cluster.until("b unpacks its clone", |cluster| {
        let all = processes_below(&cluster.member("b").dir);
        let line = all.iter().find(|line| line.contains("mbstream"))?;
        line.split(' ').next()?.parse().ok().map(Pid::from_raw)
    });
    until_waiting("STATE = 'Waiting for backup lock' AND INFO = 'BACKUP STAGE BLOCK_DDL'");
    signal(unpacker, Signal::SIGSTOP);
    gate.release(&cluster, "a");
    administer(&cluster, "a", "SET lock_wait_timeout = 60; ALTER TABLE t.w ADD note INT");
    let finished = cluster.until("the donor's backup ends", |_| {
        fs::read_to_string(&log).ok().filter(|text| text.contains("completed OK"))
    });
    signal(unpacker, Signal::SIGCONT);
    wait_for_value(&cluster, "b", "SELECT COUNT(note) FROM t.w", "0");
    wait_for_value(&cluster, "b", "SELECT COUNT(*) FROM t.old WHERE f = ''", "400000");
    assert_eq!(fs::read_to_string(&log).unwrap(), finished, "the clone began again");
}

/// The server of a joiner runs while its data directory is empty.
#[test]
fn long_state_transfer_of_galera_is_no_disk_failure() {
    let cluster = cluster_of(&MARIADB, "group", &["a", "b", "c"]);
    cluster.until_healthy();
    // A server runs one backup at a time, so no donor completes a transfer before it is suspended.
    let gates =
        ["a", "b"].map(|it| (LockHolder::start(&cluster, &MARIADB, it, "BACKUP STAGE START"), it));
    let reinit = cluster.member("a").command().args(["reinit", "c", "--yes"]).spawn();
    let _reinit = Background(reinit.unwrap());
    let scripts = cluster.until("c waits for its state transfer", |cluster| {
        let all = processes_below(&cluster.member("c").dir);
        let scripts = all.iter().filter(|line| line.contains("wsrep_sst_mariabackup"));
        let pids = scripts.filter_map(|line| line.split(' ').next()?.parse().ok());
        Some(Vec::from_iter(pids.map(Pid::from_raw))).filter(|pids| pids.len() > 1)
    });
    // A subshell may have ended.
    let send = |what| {
        scripts
            .iter()
            .filter(|pid| sempre_test_support::process::signal(pid.as_raw(), what).is_ok())
            .count()
    };
    send(Signal::SIGSTOP);
    for (gate, donor) in gates {
        gate.release(&cluster, donor);
    }
    let (server, began) = (cluster.postmaster("c"), Instant::now());
    cluster.until("the disk was checked several times", |cluster| {
        assert!(!cluster.data_dir("c").join("ibdata1").exists());
        assert!(warning(&cluster.status()?, Condition::DiskFailing, "").is_none());
        (began.elapsed() > Duration::from_secs(10)).then_some(())
    });
    assert!(send(Signal::SIGCONT) > 0);
    cluster.until_healthy();
    assert_eq!(cluster.postmaster("c"), server, "the transfer began again");
}
