//! Data nodes whose volumes return to a snapshot.

use super::rig;
use crate::{
    common::{cluster::Cluster, copy_dir},
    mariadb::rig::administer,
};
use sempre_model::Condition;
use std::{fs, path::PathBuf};

const DATA_MEMBERS: [&str; 2] = ["a", "b"];

fn aside(cluster: &Cluster, member: &str, name: &str) -> PathBuf {
    cluster.member(member).dir.with_extension(name)
}

/// Keeps a member's data directory as `old`, and puts `new` in its place.
fn exchange(cluster: &Cluster, member: &str, old: &str, new: &str) {
    fs::rename(cluster.data_dir(member), aside(cluster, member, old)).unwrap();
    fs::rename(aside(cluster, member, new), cluster.data_dir(member)).unwrap();
}

/// Runs `action` while no process of the cluster runs, and starts the agents again.
fn without_power(cluster: &mut Cluster, action: impl Fn(&Cluster, &str)) {
    cluster.kill_members(&["a", "b", "w"]);
    DATA_MEMBERS.iter().for_each(|member| action(cluster, member));
    ["a", "b", "w"].iter().for_each(|member| cluster.run(member));
}

/// Waits until the status and a failover say that the data went backwards.
fn until_refused(cluster: &Cluster) {
    let status = rig::until_outage(cluster, Condition::DataWentBack, "SEMPRE-0115");
    assert_eq!(status["writable"], false);
    cluster.fails("a", &["failover", "--to", "a", "--yes"], "global checkpoint");
}

fn sum(cluster: &Cluster) -> String {
    cluster.until_healthy();
    administer(cluster, "a", "SELECT SUM(id) FROM t.w")
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn node_group_that_went_back_starts_only_with_a_newer_copy_or_an_operator() {
    let mut cluster = rig::start();
    rig::write_durably(&cluster, "INSERT INTO t.w VALUES (1)");
    without_power(&mut cluster, |cluster, member| {
        for name in ["first", "second"] {
            copy_dir(&cluster.data_dir(member), &aside(cluster, member, name));
        }
    });
    assert_eq!(sum(&cluster), "1\n");
    rig::write_durably(&cluster, "INSERT INTO t.w VALUES (2)");

    without_power(&mut cluster, |cluster, member| exchange(cluster, member, "newest", "first"));
    until_refused(&cluster);

    // One newer volume is enough, and the other copy catches up.
    cluster.kill_members(&["b"]);
    exchange(&cluster, "b", "first", "newest");
    cluster.run("b");
    assert_eq!(sum(&cluster), "3\n");
    cluster.kill_members(&["b"]);
    cluster.until("the other copy serves alone", |it| {
        let is_alone = it.status()?["ndb"]["data_nodes"][1]["state"] != "started";
        (is_alone && it.status()?["writable"] == true).then_some(())
    });
    assert_eq!(administer(&cluster, "a", "SELECT SUM(id) FROM t.w"), "3\n");

    without_power(&mut cluster, |cluster, member| exchange(cluster, member, "given-up", "second"));
    until_refused(&cluster);
    cluster.ok(&["failover", "--to", "a", "--allow-data-loss", "--yes"]);
    rig::remove_salvage(&cluster, "b");
    assert_eq!(sum(&cluster), "1\n");

    // The volume that was given up has the higher checkpoint, so NDB would prefer it.
    cluster.kill_members(&["b"]);
    exchange(&cluster, "b", "second", "given-up");
    cluster.run("b");
    cluster
        .until_condition(Condition::NdbDataNodeDoesNotStart, "a history that an operator gave up");
    assert!(cluster.status().unwrap()["ndb"]["data_nodes"][1]["pid"].is_null());
}
