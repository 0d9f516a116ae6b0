//! The parts of the sempre rig that are specific to NDB Cluster.

use super::{Cluster, FIRST, START_DEADLINE};
use crate::{
    http,
    rig::{self, REST_PORT},
    topology::Net,
};
use anyhow::Result;
use serde_json::Value;
use std::time::Duration;

impl Cluster {
    /// The first member has no primary until the others have joined.
    pub(super) async fn wait_for_quorum(&self) -> Result<()> {
        rig::wait_until("the first member answers", START_DEADLINE, async || {
            self.json_status()["raft"]["quorum"] == true
        })
        .await
    }

    /// The first warning of the status. The SQL nodes serve before all data nodes do.
    pub(super) async fn unready_ndb(&self) -> Option<String> {
        let address = (self.base.topology.address(FIRST, Net::A), REST_PORT).into();
        let answer =
            self.base.app.run(http::get(address, "/v1/status", Duration::from_secs(1))).await;
        match answer.ok().and_then(|(_, body)| serde_json::from_str::<Value>(&body).ok()) {
            Some(status) => status["oddities"][0]["what"].as_str().map(str::to_owned),
            None => Some(format!("{FIRST} reports no status")),
        }
    }
}
