//! Gives a cluster of two members a bucket as its repository and tie-breaker.

use super::Cluster;
use crate::{
    http,
    object_store::{ENDPOINT, ObjectStore},
    rig::REST_PORT,
    topology::Net,
};
use anyhow::Result;
use serde_json::Value;
use std::{path::Path, time::Duration};

impl Cluster {
    pub(super) async fn set_tie_breaker(&mut self, weed: &Path) -> Result<()> {
        self.store = Some(ObjectStore::start(&mut self.base, weed).await?);
        let key = self.base.root.join("s3.key").display().to_string();
        self.operate(&[
            "backup",
            "init",
            "main",
            "--s3",
            "lab/main",
            "--s3-endpoint",
            ENDPOINT,
            "--s3-credentials",
            &key,
        ])
        .await?;
        self.operate(&["tie-breaker", "set", "main"]).await.map(drop)
    }

    pub(super) async fn unready_tie_breaker(&self) -> Option<String> {
        self.store.as_ref()?;
        for host in self.base.topology.hosts() {
            let address = (self.base.topology.address(host, Net::A), REST_PORT).into();
            let answer = self
                .base
                .app
                .run(async move { http::get(address, "/v1/status", Duration::from_secs(1)).await })
                .await;
            let status: Value =
                serde_json::from_str(&answer.unwrap_or_default().1).unwrap_or_default();
            if status["tie_breaker"]["state"] != "ready"
                || status["sync"]["record"]["k"] != status["sync"]["wished_k"]
            {
                return Some(format!(
                    "{host} reports {} and {}",
                    status["tie_breaker"], status["sync"]
                ));
            }
        }
        None
    }
}
