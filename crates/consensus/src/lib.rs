//! Raft replication and on-disk storage of the cluster state.
//!
//! The agent uses only the trait [`Consensus`]. It proposes a [`Command`], watches the applied
//! [`ClusterState`], requests linearizable reads and changes the voters. [`RaftConsensus`]
//! implements the trait with embedded Raft. An external coordination service could implement it
//! too.
//!
//! # Files
//! In [`ConsensusConfig::dir`]:
//!
//! | file | content |
//! |---|---|
//! | `record.redb` | log, vote, snapshot and promise; the module `store` documents the keys |
//! | `record.seal` | the minimum number of commits that `record.redb` must contain |
//! | `record.redb.corrupt-<n>` | a store that [`quarantine`] moved aside |
//!
//! # Durability
//! A vote, a log entry and a promise are synced to disk before they are acknowledged. The applied
//! state is kept in memory. At startup it is rebuilt from the last snapshot and the log up to the
//! committed position, which is written to disk *before* an entry is applied. So a member restarts
//! with a state that is at least as new as any it has acted on.
//!
//! # Limits
//! - The whole store is checked when it is opened. Afterwards, only the rows that are read are
//!   checked.
//! - The seal detects corruption that rolls back the newest commits, unless a power failure also
//!   rolled back the seal. The seal is written at each commit, but not synced.
//! - A change of the election timeouts restarts Raft on the same store.
//! - A member of an older release rejects a command that it cannot parse, and falls behind.
//!
//! [`Command`]: sempre_model::Command
//! [`ClusterState`]: sempre_model::ClusterState

mod alone;
mod api;
mod blocking;
mod check;
mod config;
mod error;
mod format;
mod log_store;
mod machine;
mod membership;
mod network;
mod once;
mod propose;
mod raft;
mod repair;
mod reverted;
mod running;
mod serve;
#[cfg(feature = "simulation")]
pub mod simulation;
mod status;
mod store;
mod types;
mod wire;

pub use api::{CallKind, Consensus, RaftStatus, Transport};
pub use config::{BadConfig, ConsensusConfig};
pub use error::{
    FormError, MembershipError, OpenError, ProposeError, ServeError, StoreError, TransportError,
};
pub use raft::RaftConsensus;
pub use repair::{StoreSummary, inspect, quarantine, reform};
pub use wire::{BODY_BYTES_MAX, COMMAND_BYTES_MAX};
