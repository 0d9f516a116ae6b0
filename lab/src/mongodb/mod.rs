//! The parts of the lab that are specific to MongoDB.
//!
//! - [`installed`]: the server and the drivers
//! - [`client`]: PyMongo on the application host, for commands and for the write workload
//! - [`replica_set`]: the comparison rig, which is MongoDB without sempre
//! - [`rate`]: the number of commands per second through an address
//!
//! The split-brain probe does not run with MongoDB. There is no lease, so a former primary may
//! accept writes that no majority acknowledges, and rolls them back later.

pub mod client;
pub mod installed;
pub mod rate;
pub mod replica_set;

use crate::{
    rig::{self, Rig},
    topology::Net,
};
use anyhow::{Context, Result};
use client::{Client, Request};
use serde_json::json;
use std::{net::SocketAddr, time::Duration};

/// The address on which the database of `host` replicates.
pub fn address(base: &rig::Base, host: &str) -> SocketAddr {
    (base.topology.address(host, Net::A), rig::DATABASE_PORT).into()
}

/// Waits until all members have the same number of documents in `collection`.
pub(crate) async fn converged(rig: &dyn Rig, collection: &str, deadline: Duration) -> Result<()> {
    let base = rig.base();
    let client = Client::start(base)?;
    let uris = base.topology.hosts().iter().map(|host| rig.mongodb_uri(Some(host)));
    let uris = uris.collect::<Result<Vec<_>>>()?;
    // Without a query, the server answers from an estimate.
    let count = Request::new(base.engine.database(), "count", json!(collection))
        .with(json!({"query": {"copies": {"$gt": 0}}}));
    let mut counts = Vec::new();
    let waited = rig::wait_until("all members have the same documents", deadline, async || {
        let ask = |uri: &String| client.run(uri, &count).map_err(|error| error.to_string());
        counts = uris.iter().map(|uri| ask(uri).map(|reply| reply["n"].as_u64())).collect();
        counts.iter().all(|counted| matches!(counted, Ok(Some(_))) && *counted == counts[0])
    })
    .await;
    waited.with_context(|| format!("the members have {counts:?} documents"))
}
