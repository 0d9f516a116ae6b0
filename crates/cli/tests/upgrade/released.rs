//! Members that run the released binary, and their upgrade.

use crate::common::cluster::{Cluster, Spec};
use std::path::PathBuf;

/// The released binary.
pub fn binary() -> PathBuf {
    let named = std::env::var_os("SEMPRE_RELEASED").expect("SEMPRE_RELEASED names the binary");
    std::fs::canonicalize(named).unwrap()
}

/// This member with the released binary.
pub fn released(member: Spec) -> Spec {
    Spec { binary: Some(binary()), ..member }
}

/// Replaces the binary of a member and restarts its agent. The database must keep running.
pub fn upgrade(cluster: &mut Cluster, name: &str) {
    let database = cluster.postmaster(name);
    cluster.stop_agent(name);
    cluster.member_mut(name).spec.binary = None;
    cluster.run(name);
    cluster.until("the new agent answers", |cluster| {
        let status = cluster.status_at(name)?;
        // While its own agent starts, the command asks another member.
        (status["answered_by"] == name && status["writable"] == true).then_some(())
    });
    cluster.whole();
    assert_eq!(cluster.postmaster(name), database, "the database of {name} was restarted");
}

/// Waits until every member reports this feature level.
pub fn wait_for_level(cluster: &Cluster, level: u64) {
    for member in &cluster.members {
        cluster.until("the feature level rises", |cluster| {
            (cluster.status_at(&member.spec.name)?["feature_level"] == level).then_some(())
        });
    }
}
