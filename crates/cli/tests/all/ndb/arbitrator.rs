//! The loss of the arbitrator, and planned stops without it.

use super::rig::{self, data_node, process, writer};
use crate::{
    common::cluster::{Cluster, Spec, signal},
    mariadb::rig::has_rows,
};
use nix::{sys::signal::Signal, unistd::Pid};
use sempre_model::Condition;
use std::fs;

const MANAGER_STARTS: &str = "Node 49: Node 49 Connected";

/// A cluster whose members treat SIGTERM as the shutdown of their machine.
fn start() -> Cluster {
    let member = |name| Spec { run_options: &["--stop-database"], ..rig::member(name) };
    rig::start_configured(Cluster::configure(["a", "b", "w"].map(member).into()))
}

fn count(cluster: &Cluster, member: &str, text: &str) -> usize {
    let log = fs::read_to_string(cluster.member(member).dir.join("log/ndb.log"));
    log.unwrap().matches(text).count()
}

/// Runs `action`, and waits for a new line with this text in the log of a member's node.
fn until_logged(cluster: &Cluster, member: &str, text: &str, action: impl FnOnce()) {
    let before = count(cluster, member, text);
    action();
    cluster.until(text, |_| (count(cluster, member, text) > before).then_some(()));
}

/// Restarts the data node of `b` so that the management node drops it. Returns the new process.
fn pause_early_in_start(cluster: &Cluster) -> Pid {
    let old = data_node(cluster, "b");
    until_logged(cluster, "b", "index = 4, name = DBTUP", || signal(old, Signal::SIGKILL));
    let new = process(cluster, "b", "/ndbmtd ");
    until_logged(cluster, "w", "Node 49 disconnecting node 2", || signal(new, Signal::SIGSTOP));
    signal(new, Signal::SIGCONT);
    cluster.until_condition(Condition::NdbArbitratorDown, "is not known to be connected");
    new
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn arbitrator_returns_after_a_data_node_pauses_early_in_its_start() {
    let cluster = start();
    let (client, starts) = (writer(&cluster, "b", 1), count(&cluster, "w", MANAGER_STARTS));
    let survivor = pause_early_in_start(&cluster);
    cluster.until_healthy();
    assert_eq!(count(&cluster, "w", MANAGER_STARTS), starts + 1);

    signal(data_node(&cluster, "a"), Signal::SIGKILL);
    cluster.until_condition(Condition::NdbDataNodeDown, "node group 0 has one copy");
    client.until_written(20);
    assert_eq!(data_node(&cluster, "b"), survivor);
    has_rows(&cluster, "b", &client.stop());
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn shutdown_waits_for_the_arbitrator() {
    let mut cluster = start();
    let client = writer(&cluster, "b", 1);
    let survivor = pause_early_in_start(&cluster);
    cluster.stop_agent("a");
    client.until_written(20);
    assert_eq!(data_node(&cluster, "b"), survivor);
    has_rows(&cluster, "b", &client.stop());
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn witness_outlasts_a_data_node_that_is_shutting_down() {
    let mut cluster = start();
    let (client, survivor) = (writer(&cluster, "a", 1), data_node(&cluster, "a"));
    let mut restart = cluster.member("a").command().args(["restart", "b"]).spawn().unwrap();
    cluster.until_field("/ndb/data_nodes/1/state", "restarting");
    restart.kill().unwrap();
    restart.wait().unwrap();
    cluster.stop_agent("w");
    cluster.until("the data node has exited", |it| {
        it.status()?["ndb"]["data_nodes"][1]["pid"].is_null().then_some(())
    });
    client.until_written(20);
    assert_eq!(data_node(&cluster, "a"), survivor);
    // NDB needs no majority of the agents.
    cluster.stop_agent("b");
    cluster.until_condition(Condition::NoLease, "no confirmed lease");
    client.until_written(20);
    cluster.until_field("/writable", true);
    has_rows(&cluster, "a", &client.stop());
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn shutdown_without_an_arbitrator_ends_the_writes_until_the_other_node_has_stopped() {
    let mut cluster = start();
    let client = writer(&cluster, "a", 1);
    cluster.stop_agent("w");
    cluster.stop_agent("b");
    cluster.until("the other node stops", |it| {
        (count(it, "a", "Arbitrator decided to shutdown") > 0).then_some(())
    });
    let log = fs::read_to_string(&cluster.member("a").log).unwrap();
    let (before_exit, _) = log.split_once("the NDB node has exited").unwrap_or((&log, ""));
    assert!(before_exit.rfind("Open(false)") > before_exit.rfind("Open(true)"));
    let written = client.stop();
    ["b", "w"].iter().for_each(|member| cluster.run(member));
    cluster.until_healthy();
    has_rows(&cluster, "a", &written);
}
