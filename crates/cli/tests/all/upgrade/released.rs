//! Members that run a released binary, and their upgrade.

use crate::common::cluster::{Cluster, Spec};
use sempre_model::FeatureLevel;
use serde_json::Value;
use std::path::PathBuf;

/// The feature level of the binary under test.
pub const CURRENT_LEVEL: u16 = FeatureLevel::SUPPORTED.0;

/// A released version that has fixtures.
#[derive(Clone, Copy)]
pub struct Release {
    pub commit: &'static str,
    /// The highest feature level that it supports.
    pub level: u16,
}

pub const V0_1_0: Release = Release { commit: "55e73b8", level: 1 };
pub const V0_2_0: Release = Release { commit: "f1aa77d5", level: 2 };
pub const V0_3_0: Release = Release { commit: "ce985631", level: 3 };
pub const V0_4_0: Release = Release { commit: "c1b24fc4", level: 4 };

/// The binary of a release, which `scripts/released.sh` builds.
#[derive(Clone, Copy)]
pub struct Program {
    pub commit: &'static str,
    variable: &'static str,
}

/// The newest release that cannot be in one cluster with the binary under test.
pub const PROGRAM_0_3_0: Program = Program { commit: "ce985631", variable: "SEMPRE_RELEASE_0_3_0" };
pub const PROGRAM_0_4_0: Program = Program { commit: "d69220ca", variable: "SEMPRE_RELEASE_0_4_0" };

impl Program {
    pub fn binary(self) -> PathBuf {
        let Self { commit, variable } = self;
        let path = std::env::var(variable)
            .unwrap_or_else(|_| format!("/var/tmp/sempre-released-{commit}/sempre"));
        std::fs::canonicalize(&path)
            .unwrap_or_else(|error| panic!("{path}: {error}; run `scripts/released.sh {commit}`"))
    }

    /// This member with the release's binary.
    pub fn member(self, member: Spec) -> Spec {
        Spec { binary: Some(self.binary()), ..member }
    }

    pub fn members(self, members: impl IntoIterator<Item = Spec>) -> Vec<Spec> {
        members.into_iter().map(|member| self.member(member)).collect()
    }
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

/// Gives a member the binary under test.
pub fn upgrade(cluster: &mut Cluster, name: &str) {
    replace_binary(cluster, name, None, Cluster::until_healthy);
}

/// Restarts a member's agent with another binary, and calls `wait`. The database must keep running.
pub fn replace_binary(
    cluster: &mut Cluster,
    name: &str,
    program: Option<Program>,
    wait: fn(&Cluster) -> Value,
) {
    let database = database_pid(cluster, name);
    cluster.stop_agent(name);
    cluster.member_mut(name).spec.binary = program.map(Program::binary);
    cluster.run(name);
    database_pid(cluster, name);
    wait(cluster);
    assert_eq!(database_pid(cluster, name), database, "the database of {name} was restarted");
}

/// Waits until every member reports this feature level.
pub fn wait_for_level(cluster: &Cluster, level: u16) {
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
