//! Members that run the released binary, and their upgrade.

use crate::common::cluster::{Cluster, Spec};
use std::path::PathBuf;

/// The lease must outlast the restart of an agent on a busy machine.
pub const POLICY: [&str; 2] = ["lease_ttl_ms=8s", "detect_ms=2s"];

/// The released binary.
pub fn binary() -> PathBuf {
    let named = std::env::var_os("SEMPRE_RELEASED").expect("SEMPRE_RELEASED names the binary");
    std::fs::canonicalize(named).unwrap()
}

/// This member with the released binary.
pub fn released(member: Spec) -> Spec {
    Spec { binary: Some(binary()), ..member }
}

/// The process of a member's database, as its agent reports it. A witness has none.
fn database_pid(cluster: &Cluster, name: &str) -> Option<u64> {
    cluster.until("the agent reports its database", |cluster| {
        // While its own agent starts, the command asks another member.
        let status = cluster.status_at(name).filter(|status| status["answered_by"] == name)?;
        let member = status["members"].as_array()?.iter().find(|member| member["name"] == name)?;
        let pid = member["database"]["pid"].as_u64();
        (pid.is_some() || member["role"] == "witness").then_some(pid)
    })
}

/// Replaces the binary of a member and restarts its agent. The database must keep running.
pub fn upgrade(cluster: &mut Cluster, name: &str) {
    let database = database_pid(cluster, name);
    cluster.stop_agent(name);
    cluster.member_mut(name).spec.binary = None;
    cluster.run(name);
    database_pid(cluster, name);
    cluster.until_healthy();
    assert_eq!(database_pid(cluster, name), database, "the database of {name} was restarted");
}

/// Waits until every member reports this feature level.
pub fn wait_for_level(cluster: &Cluster, level: u64) {
    for member in &cluster.members {
        cluster.until("the feature level rises", |cluster| {
            (cluster.status_at(&member.spec.name)?["feature_level"] == level).then_some(())
        });
    }
}

/// Waits until commits wait for a standby, so that a failover is possible.
pub fn wait_for_sync_set(cluster: &Cluster, size: usize) {
    cluster.until_healthy();
    cluster.until("the sync set is complete", |cluster| {
        let sync = &cluster.status()?["sync"];
        let complete = sync["record"]["members"].as_array()?.len() == size;
        (complete && sync["record"]["k"] == 1 && sync["record"] == sync["database"]).then_some(())
    });
}
