//! `/config`: the cluster configuration in Patroni's format.
//!
//! Policy keys are accepted alongside Patroni's keys. Like Patroni, the endpoint accepts any other
//! key. The response lists those under `ignored`, and weakened guarantees under `warnings`.

mod plan;

use super::{Context, Permit, response, v1};
use crate::{
    codes::{self, ActionError},
    policy_edit::{non_default_values, patroni::EQUIVALENTS},
};
use axum::body::Body;
use plan::Plan;
use response::{Handled, Response};
use sempre_model::{ClusterState, policy::Durability};
use serde_json::{Value, json};

pub(crate) async fn get_config(shared: Context) -> Response {
    response::json(200, &document(&shared.visible_configuration().record))
}

pub(crate) async fn patch_config(shared: Context, body: Body) -> Handled {
    change(&shared, body, false).await
}

pub(crate) async fn put_config(shared: Context, body: Body) -> Handled {
    change(&shared, body, true).await
}

/// The configuration in Patroni's format. `loop_wait` and `retry_timeout` have no equivalent. Tools
/// read them to decide how long to wait, so they are derived from the heartbeat and the lease.
fn document(record: &ClusterState) -> Value {
    let policy = &record.policy;
    // Monitoring compares this document to detect changes, so every policy key must affect it.
    let mut map = non_default_values(policy);
    map.retain(|key, _| EQUIVALENTS.iter().all(|(_, name)| name != key));
    if !policy.lease_ttl_ms.is_multiple_of(1_000) {
        map.insert("lease_ttl_ms".into(), policy.lease_ttl_ms.into());
    }
    map.insert("ttl".into(), policy.lease_ttl_ms.div_ceil(1_000).into());
    map.insert("loop_wait".into(), policy.heartbeat_ms.div_ceil(1_000).into());
    map.insert("retry_timeout".into(), policy.lease_ttl_ms.div_ceil(1_000).into());
    map.insert("maximum_lag_on_failover".into(), policy.max_lag_bytes.into());
    let mode = match policy.durability {
        Durability::Quorum => json!("quorum"),
        Durability::Sync => json!(true),
        Durability::Async => json!(false),
    };
    map.insert("synchronous_mode".into(), mode);
    map.insert("synchronous_mode_strict".into(), policy.strict.into());
    map.insert("synchronous_node_count".into(), policy.sync_count.into());
    if record.paused {
        map.insert("pause".into(), true.into());
    }
    let mut postgresql =
        json!({"use_slots": true, "use_pg_rewind": true, "parameters": record.parameters});
    if !record.hba.is_empty() {
        postgresql["pg_hba"] = json!(record.hba);
    }
    map.insert("postgresql".into(), postgresql);
    map.into()
}

async fn change(shared: &Permit, body: Body, replace: bool) -> Handled {
    let request = match response::read_json(body).await? {
        Value::Object(map) if !map.is_empty() => map,
        _ => return Err(refused("the request body must be a non-empty JSON object").into()),
    };
    let mut record = shared.backend.snapshot().record;
    if !shared.has(sempre_model::access::Role::Admin) {
        // Otherwise the response would confirm a guessed secret.
        record = shared.visible_configuration().record;
    }
    let Plan { actions, ignored, warnings } =
        Plan::new(&*shared.backend, &record, &request, replace)?;
    v1::do_all(shared, actions).await?;
    let mut body = document(&shared.visible_configuration().record);
    if !ignored.is_empty() {
        tracing::warn!(keys = ?ignored.keys(), "keys of a /config request were ignored");
        body["ignored"] = json!(ignored);
    }
    if !warnings.is_empty() {
        tracing::warn!(?warnings, "a /config request weakened the configuration");
        body["warnings"] = json!(warnings);
    }
    Ok(response::json(200, &body))
}

fn refused(why: impl Into<String>) -> ActionError {
    codes::BAD_REQUEST
        .error("the configuration was not changed", why)
        .next("Send the keys in the format that GET /config returns.")
}
