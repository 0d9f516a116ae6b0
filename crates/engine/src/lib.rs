//! The interface between the agent and a database engine.
//!
//! An engine crate implements two traits:
//!
//! * [`Driver`] needs no server. It validates requests and opens an instance.
//! * [`Instance`] is the database on one member. It executes [`Job`]s and observes the server.
//!
//! The agent calls [`execute`] for each job, and receives an [`Outcome`]. A job works through its
//! [`JobContext`], which also has the steps that all engines share. Facts on which the rule tables
//! depend are in [`sempre_model::Capabilities`].

pub mod applications;
pub mod compare;
mod context;
pub mod demo;
pub mod departure;
pub mod directories;
pub mod disk;
mod driver;
mod failure;
mod host;
mod instance;
pub mod member_settings;
mod optional;
pub mod peer_call;
mod route_options;
pub mod scrub;
pub mod server_settings;
mod snapshot;
pub mod tools;
pub mod unmanaged;
pub mod upgrade;
pub mod validate;

pub use context::{
    DRAIN_QUIET_FOR, DRAIN_USUAL_ACK_TIME, Drained, JobContext, JobInputs, Pause, Program,
    Progress, Propose, execute, last_copy::request_scrub,
};
pub use driver::{Driver, Registry, RestoredCluster, StoredParameter};
pub use failure::failure_of;
pub use host::{GUARD_TIMEOUT, Host};
pub use instance::{
    Audit, Auditor, Candidate, ClusterHandle, Hint, Instance, LOG_LINES, Observer, short_list,
};
pub use optional::{NO_DATABASE, OptionalDriver, expect_database};
pub use route_options::{Reader, RouteOption, RouteOptions, RouteTls};
pub use sempre_backup_jobs::{BackupEngine, ScratchServer};
pub use sempre_decide::agent::{DataState, Findings, Job, Outcome};
pub use snapshot::AgentSnapshot;

/// The rule of the event for a clean shutdown that was cut short.
pub const FORCED_STOP: &str = "forced-stop";
