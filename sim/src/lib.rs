//! Deterministic simulation of whole clusters.
//!
//! The real `decide` crate, with the agent's own state ([`sempre_decide::agent`]), runs in a
//! simulated environment that one seeded generator drives. Time advances from event to event. No
//! wall clock, thread or hash order has an influence, so a seed replays exactly.
//!
//! | module | simulates | how it is harsher than reality |
//! |---|---|---|
//! | [`raft`] | openraft, which `record` tests separately | no PreVote and no leader stickiness, so leaders change more often |
//! | [`agent`], [`observe`], [`deciding`], [`steps`] | the control loop's timers and I/O, the database watcher and the executor | crashes and pauses between any two stages of a step |
//! | [`world::Guard`] | the guard | can be paused or killed on its own |
//! | [`database`], [`engine`] | PostgreSQL | a reload reaches each walsender at a different time; power failures lose unflushed data; two members can choose the same timeline; some runs have errant transactions, as on MariaDB |
//! | [`group`] | Galera and Group Replication | servers detect changes late, and stopping agents record nothing |
//! | [`replica_set`] | MongoDB, in a simulation of its own | the oplog can be truncated up to the commit point at any time |
//! | [`sites`] | a pair of sites | operators give up a site that is only cut off, and faults follow the steps of a change |
//! | [`tie_breaker`] | the store of the claims | requests and answers are lost, repeated, and late by seconds |
//! | [`archive`] | a repository and its archiver | the archiver outlives its agent and runs as long as it can |
//! | [`outsiders`] | clones, replaced members and outside replicas | they reach every member and never stop |
//! | [`net`] | two networks | each direction of each path is cut, delayed or duplicated independently |
//! | [`clients`] | routing and clients | some clients bypass routing |
//! | [`oracle`] | | sees the whole cluster at one instant |
//!
//! The simulated control loop and executor keep the following rules, and the real ones must keep
//! them too. Some seed fails without each of them.
//! * A member writes its grant limit, and so grants leases, only once it has a cluster state. A
//!   replaced member has forgotten its promise.
//! * `sync_since_lsn` is `None` from the start of a sync set change until every process of the
//!   database is known to enforce it.
//! * A new upstream counts as configured only after the reload.
//! * A leader decides only when its whole log is applied, including its own first entry.
//! * Two members never choose the same timeline for a promotion ([`Bug::OwnTimelines`]).
//! * While a member joins a group, it reports the group that its data came from.
//! * A starting agent tells its database in a group whether to accept writes, because an earlier
//!   incarnation may have done only half of that.
//!
//! Limits: a Raft node whose disk fails is only slow here, while in `record` it stops. A killed
//! database always ends within the lease margin. The agent sees the current status of a paused
//! guard, and learns of no rejected proposal.

pub mod agent;
pub mod archive;
pub mod archive_faults;
pub mod clients;
pub mod clock;
pub mod database;
pub mod deciding;
pub mod engine;
pub mod event;
pub mod faults;
pub mod group;
pub mod guard;
mod hold;
pub mod in_place;
mod jobs;
pub mod net;
pub mod observe;
mod operations;
pub mod oracle;
pub mod outsiders;
pub mod raft;
#[cfg(feature = "raft")]
pub mod record;
pub mod replica_set;
pub mod rng;
pub mod run;
pub mod scenario;
pub mod sites;
pub mod stats;
pub mod steps;
mod threads;
pub mod tie_breaker;
pub mod trace;
pub mod world;

pub use run::{
    Outcome, run, run_many, run_operations, run_scenario, run_sites, run_these, run_tie_breaker,
};
pub use scenario::{Bug, Scenario};
