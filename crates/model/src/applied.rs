//! The settings that a member has applied to its database.

use crate::{
    Generation, Lsn, MemberId, SyncSet, backup::Restored, major_upgrade::Conversion,
    replica_set::SetData,
};
use serde::{Deserialize, Serialize};

/// The settings that the agent last applied to the database, stored in `applied.json`. A restarted
/// agent continues from this state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The version of the file.
    #[serde(default)]
    pub format: u16,
    /// The member from which a standby replicates.
    pub upstream: Option<MemberId>,
    /// The sync set that a primary enforces.
    pub sync: SyncSet,
    /// The flush position, sampled after `sync` took effect. `None` until it is sampled.
    pub sync_since: Option<Lsn>,
    /// The database accepts client connections.
    pub admitted: bool,
    /// The generation in which this member is, or last was, the primary. In a group topology, the
    /// generation of the group that it last formed or joined.
    pub generation: Generation,
    /// The end of a primary's log when it was started or promoted.
    pub recovered: Option<Lsn>,
    /// The primary was promoted and has not been restarted since.
    #[serde(default)]
    pub promoted: bool,
    /// The generation with whose primary the local history is compatible, because it was compared
    /// with that primary's or replicated from it. In a group topology, the generation in which the
    /// group that the data belong to was formed.
    pub checked_for: Generation,
    /// The database is a former primary that runs, or last ran, read-only as a standby without an
    /// upstream.
    #[serde(default)]
    pub resting: bool,
    /// The database was promoted outside of sempre, so another server may use the same timeline ID.
    #[serde(default)]
    pub by_hand: bool,
    /// The in-place restore that produced the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Restored>,
    /// The member's part in the in-place restores of a replica set.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub set_data: SetData,
    /// The member's part in a major upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversion: Option<Conversion>,
}
