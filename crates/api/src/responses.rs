//! Response bodies of the `/v1` endpoints that have no module of their own.

use sempre_model::{
    MemberId,
    cluster_state::{Event, HistoryEntry},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A page of the event log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Events {
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// The newest sequence number. Pass it as `after` to get the next page.
    pub last: u64,
}

/// The history of primaries.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct History {
    /// The changes of primary, oldest first.
    pub history: Vec<HistoryEntry>,
}

/// The configuration that all members share.
#[derive(Serialize, ToSchema)]
pub(crate) struct Config {
    /// The version of the cluster state that holds this configuration.
    pub record_version: u64,
    /// The value of every policy key.
    pub policy: BTreeMap<String, Value>,
    /// The database parameters.
    pub parameters: BTreeMap<String, String>,
    /// The client rules of `pg_hba.conf`.
    pub hba: Vec<String>,
    /// The parameters that require a restart, by member.
    pub pending_restart: BTreeMap<MemberId, Vec<String>>,
    /// The parameters that a member's config file overrides, by member.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub member_parameters: BTreeMap<MemberId, Vec<String>>,
    /// A description of the change. Only the response to `PATCH` has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// Whether a member is the serving primary of a generation.
#[derive(Serialize, ToSchema)]
pub(crate) struct PrimaryCheck {
    /// The responding member.
    pub member: MemberId,
    /// The generation in the request.
    pub generation: u64,
    /// Whether the member holds that generation's lease and accepts clients.
    pub holds: bool,
}

/// The outcome of a transaction whose COMMIT got no response.
#[derive(Serialize, ToSchema)]
pub(crate) struct CommitStatus {
    /// The responding member.
    pub member: MemberId,
    /// Whether the transaction committed. Null if unknown.
    pub committed: Option<bool>,
}

/// Whether a replayed transaction may keep a value of a PostgreSQL sequence.
#[derive(Serialize, ToSchema)]
pub(crate) struct ReservedValue {
    /// The responding member.
    pub member: MemberId,
    /// Whether the member is certain never to issue the value.
    pub reserved: bool,
}

/// Whether a replayed transaction may continue.
#[derive(Serialize, ToSchema)]
pub(crate) struct ConfirmedReplay {
    /// The responding member.
    pub member: MemberId,
    /// Whether the replay came before all other work on this primary.
    pub confirmed: bool,
}

/// Whether a PostgreSQL backend is waiting for synchronous standbys.
#[derive(Serialize, ToSchema)]
pub(crate) struct SyncWait {
    /// The responding member.
    pub member: MemberId,
    /// Whether the backend is waiting. Null if unknown.
    pub waiting: Option<bool>,
}
