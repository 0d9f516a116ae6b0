//! The REST API, metrics and status views of `sempre`, and the client that the CLI uses.
//!
//! Every view is computed from a [`Snapshot`], which the agent creates for each request.
//!
//! * [`status`] computes a [`Status`] with its warnings, and [`render`] formats it for a terminal.
//! * [`metrics`] writes the Prometheus metrics.
//! * [`http`] serves the Patroni-compatible endpoints and sempre's own under `/v1/`.
//! * [`policy_edit`] validates policy changes, key by key and as a whole.
//! * [`codes`] is the table of error codes. Each code has a page in `docs/errors/`.
//! * [`client`] sends the CLI's requests to the members.
//! * [`mod@backup`] defines the backup requests and responses.
//!
//! Only [`http`] and [`client`] perform IO. Changes go through [`Backend`].

pub mod access;
pub mod action;
pub mod application;
pub mod audit;
pub mod backend;
pub mod backup;
pub mod client;
pub mod clients;
pub mod compare;
pub mod conditions;
pub mod http;
pub mod machines;
pub mod metrics;
pub mod ndb;
pub mod operations;
mod patroni_terms;
pub mod plan;
pub mod policy_edit;
pub mod progress;
pub mod protection;
pub mod render;
pub mod replays;
mod responses;
pub mod rotation;
pub mod scrub;
pub mod site;
pub mod snapshot;
pub mod status;
pub mod support;
pub mod tie_breaker;
pub mod undo;
pub mod units;
pub mod upgrade;
pub mod usage;
pub mod webhook;

pub use action::{Action, Details, Done};
pub use backend::Backend;
pub use backup::BackupRequest;
pub use client::{Client, ClientError};
pub use clients::{ClientView, Clients};
pub use http::{ApiError, ApiServer, Clear, Transport, serve_metrics};
pub use policy_edit::apply_policy_changes;
pub use sempre_model::codes::{self, ActionError, Code};
pub use snapshot::{AgentView, PoolView, RaftView, RouteCounters, Seen, Snapshot};
pub use status::{Status, Warning};
