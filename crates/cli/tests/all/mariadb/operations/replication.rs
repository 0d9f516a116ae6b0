//! Statements that interfere with replication. The primary is `b` after the first check.

use super::{LockHolder, spelled, wait_for_event, wait_for_value};
use crate::{
    common::cluster::{Cluster, signal},
    mariadb::rig::{EngineSetup, Writer, administer, has_rows, purge_logs},
};
use nix::sys::signal::Signal;
use sempre_model::Condition;

fn reset(make: &EngineSetup) -> &'static str {
    if make.name == "mysql" { "RESET BINARY LOGS AND GTIDS" } else { "RESET MASTER" }
}

/// The primary has been a standby, so MariaDB still has its position from that time.
pub fn reset_of_the_primary_loses_no_row(cluster: &Cluster, make: &EngineSetup) {
    let writer = Writer::direct(cluster, 0);
    writer.until_written(50);
    cluster.switchover(&["--to", "b"]);
    cluster.until_protected_by(2);
    writer.until_written(20);
    administer(cluster, "b", &format!("FLUSH LOCAL BINARY LOGS; {}", reset(make)));
    wait_for_event(cluster, "b", "binary log of the primary was reset");
    for member in ["a", "c"] {
        wait_for_event(cluster, member, "cloned again");
    }
    writer.until_written(20);
    let written = writer.stop();
    cluster.until_protected_by(2);
    for member in ["a", "b", "c"] {
        has_rows(cluster, member, &written);
    }
}

pub fn damaged_standbys_are_cloned_again(cluster: &Cluster, make: &EngineSetup) {
    administer(cluster, "a", reset(make));
    wait_for_event(cluster, "a", "its binary log was reset");
    cluster.until_protected_by(2);

    // The primary purges what c has not received. The agent of c is paused meanwhile.
    let agent = cluster.agent("c");
    signal(agent, Signal::SIGSTOP);
    administer(cluster, "c", &spelled(make, "STOP SLAVE"));
    administer(cluster, "b", "INSERT INTO t.w VALUES (-1)");
    purge_logs(cluster, "b");
    signal(agent, Signal::SIGCONT);
    wait_for_event(cluster, "c", "no longer has");
    wait_for_value(cluster, "c", "SELECT MIN(id) FROM t.w", "-1");
    cluster.until_protected_by(2);
}

/// Both standbys have acknowledged a row that they cannot apply, and both must be fenced.
pub fn failover_removes_what_blocks_the_applier(cluster: &mut Cluster, make: &EngineSetup) {
    let delay = match make.name {
        "mysql" => {
            "STOP REPLICA SQL_THREAD; CHANGE REPLICATION SOURCE TO SOURCE_DELAY = 3600; START REPLICA"
        }
        _ => "STOP SLAVE; CHANGE MASTER TO MASTER_DELAY = 3600; START SLAVE",
    };
    administer(cluster, "a", delay);
    cluster.until_condition(Condition::ReplicationDelaySet, "a has a replication delay");
    let _lock = LockHolder::start(cluster, make, "c", "FLUSH TABLES WITH READ LOCK");
    administer(cluster, "b", "INSERT INTO t.w VALUES (-2)");

    cluster.kill_members(&["b"]);
    cluster.until_successor("b");
    for member in ["a", "c"] {
        wait_for_value(cluster, member, "SELECT MIN(id) FROM t.w", "-2");
    }
    wait_for_event(cluster, "c", "clients were disconnected");
}
