//! The commands that change the cluster state.
//!
//! Applying a command is deterministic, so that every member reaches the same state. A command
//! therefore carries all its inputs and states its preconditions.

mod apply;
mod members;
mod primary;
mod switchover;

use crate::{
    FeatureLevel,
    backup::BackupChange,
    cluster_state::{Cause, Cluster, Fenced, JoinToken, Switchover, SyncSet},
    ids::{Generation, Lsn, MemberId, Timeline},
    member::Member,
    policy::Policy,
    replica_set::SetChange,
    restart::ScheduledRestart,
    webhook::WebhookChange,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use crate::refusal::{Refusal, Rejected};

/// A change of the cluster state, with the time at which it was proposed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The proposer's wall clock, Unix ms.
    pub at_unix_ms: u64,
    /// The change.
    pub change: Change,
}

/// A change of the cluster state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Creates the cluster with its first member.
    Init {
        /// The cluster's identity.
        cluster: Box<Cluster>,
        /// The initial policy.
        policy: Box<Policy>,
        /// The first member.
        member: Box<Member>,
    },
    /// Records the identity of the database, read from the first data directory.
    Identify {
        /// System identifier.
        system_identifier: u64,
        /// Major version.
        major_version: u32,
    },
    /// Names the first primary, which has initialized or adopted its data directory.
    Bootstrap {
        /// The member.
        primary: MemberId,
        /// The timeline of its data. The first generation is at least this number. Timelines are
        /// numbered by generation, so every later promotion gets an unused timeline.
        #[serde(default)]
        timeline: Timeline,
    },
    /// Adds a member, or updates its node ID, addresses or tags.
    PutMember {
        /// The complete member. The kind of an existing member cannot change.
        member: Box<Member>,
        /// SHA-256 of the join token's secret, when one was used.
        token_hash: Option<String>,
    },
    /// Removes a member.
    RemoveMember {
        /// The member.
        name: MemberId,
        /// Remove the member even if it is the primary.
        force: bool,
    },
    /// Gives a member new replication names, because another replica uses the present ones.
    RenewIncarnation {
        /// The member.
        member: MemberId,
        /// The number of the incarnation that ends.
        expect: u32,
        /// The cause, for the event.
        why: String,
    },
    /// Replaces the whole policy.
    SetPolicy {
        /// The new policy.
        policy: Box<Policy>,
        /// The version of the cluster state from which it was derived.
        expect_version: Option<u64>,
    },
    /// Sets or resets database parameters.
    SetParameters {
        /// The values by name. `None` returns a parameter to the server's own setting.
        parameters: BTreeMap<String, Option<String>>,
    },
    /// Replaces the client lines of `pg_hba.conf`.
    SetHba {
        /// All lines.
        lines: Vec<String>,
    },
    /// Applies several changes atomically.
    Together(Vec<Change>),
    /// Raises the generation, which begins the replacement of the primary.
    BeginFailover {
        /// The generation to end.
        expect: Generation,
        /// The cause of the change.
        cause: Cause,
        /// The target that the operator or the switchover chose.
        target: Option<MemberId>,
        /// The operator accepted that commits may be lost.
        allow_data_loss: bool,
        /// When the old primary was last known to serve, Unix ms.
        served_until_unix_ms: u64,
        /// The observations that led to the change.
        evidence: Vec<String>,
    },
    /// Begins a new history with data that went backwards.
    AcceptRollback {
        /// The current generation.
        expect: Generation,
        /// The operator's decision.
        accepted: crate::rollback::AcceptedRollback,
    },
    /// Skips generations that a repository has used. A failover follows in the same command.
    SkipGenerations {
        /// The current generation.
        expect: Generation,
        /// The last one that is skipped.
        to: Generation,
    },
    /// Names the primary of the new generation.
    Promote {
        /// The new generation.
        generation: Generation,
        /// The member to promote.
        to: MemberId,
        /// The fenced standbys and their positions.
        fenced: Vec<Fenced>,
        /// The initial sync set.
        sync: SyncSet,
        /// The reasons for choosing this member.
        evidence: Vec<String>,
    },
    /// Confirms that the new primary is promoted, and that k of its sync set have flushed the end
    /// of its recovery.
    ConfirmServing {
        /// Its generation.
        generation: Generation,
        /// Its timeline.
        timeline: Timeline,
        /// Where that timeline begins.
        lsn: Lsn,
    },
    /// Changes the sync set.
    SetSync {
        /// The generation to which the change applies.
        generation: Generation,
        /// The set that is replaced.
        expect: SyncSet,
        /// The new set that a failover relies on.
        sync: SyncSet,
        /// The set that the database is to enforce.
        wanted: SyncSet,
        /// The text of the event.
        why: String,
    },
    /// Begins the demotion of the primary in a switchover.
    BeginHandOver {
        /// The current generation.
        expect: Generation,
        /// The switchover target.
        to: MemberId,
        /// The terms of the pause, if the members have reported on their sessions.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        terms: Option<crate::drain::PauseTerms>,
    },
    /// Changes the wait of a planned change for its clients.
    Drain(crate::drain::DrainChange),
    /// Aborts the demotion. The primary continues to serve.
    AbortHandOver {
        /// The current generation.
        expect: Generation,
        /// The text of the event.
        why: String,
    },
    /// Requests a switchover.
    RequestSwitchover(Switchover),
    /// Cancels the switchover request.
    CancelSwitchover,
    /// Changes the automatic failback.
    Failback(crate::failback::FailbackChange),
    /// Pauses or resumes automatic actions.
    SetPaused(bool),
    /// Requests a restart of a member's database.
    RequestRestart(MemberId),
    /// Reports that the restart is complete.
    RestartDone(MemberId),
    /// Schedules a restart of a member's database.
    ScheduleRestart {
        /// The member.
        member: MemberId,
        /// The time and the conditions.
        wish: ScheduledRestart,
    },
    /// Cancels a scheduled restart.
    CancelRestart(MemberId),
    /// Turns a scheduled restart that is due into a request, or drops it.
    EndScheduledRestart {
        /// The member.
        member: MemberId,
        /// The scheduled time, which identifies the restart that was evaluated.
        at_unix_ms: u64,
        /// The reason for dropping the restart. `None` requests it now.
        dropped: Option<String>,
    },
    /// Requests that a member's data be replaced by a new clone.
    RequestReinit(MemberId),
    /// Reports that the `reinit` is complete.
    ReinitDone(MemberId),
    /// Adds a join token.
    IssueToken(JoinToken),
    /// Adds or removes a named token of the REST API.
    SetAccess {
        /// Its name.
        name: String,
        /// The new token. `None` removes the name.
        token: Option<crate::access::AccessToken>,
    },
    /// Changes the webhooks or their queue.
    Webhook(WebhookChange),
    /// Stores the result of a comparison of the members' data.
    Compared(Box<crate::compare::Compared>),
    /// Changes the backup state.
    Backup(Box<BackupChange>),
    /// Every member has prepared for a higher feature level.
    RaiseFeatureLevel {
        /// The new level.
        level: FeatureLevel,
        /// The version of the cluster state whose members were checked.
        expect_version: u64,
    },
    /// Begins or ends maintenance mode.
    SetMaintenance(bool),
    /// The primary's agent holds its lease open: see [`crate::hold`].
    BeginHold {
        /// The generation of the lease.
        generation: Generation,
        /// The longest duration, ms. None: until maintenance mode ends.
        limit_ms: Option<u64>,
    },
    /// No guard relies on the hold any more.
    EndHold {
        /// The hold.
        version: u64,
        /// How that is known.
        why: String,
    },
    /// Follows the replica set.
    ReplicaSet(SetChange),
    /// Adds an event to the log.
    Note {
        /// The rule that fired.
        rule: String,
        /// The message.
        text: String,
    },
    /// Changes the rotation of secrets.
    Rotation(Box<crate::rotation::RotationChange>),
    /// Names the member that may hold a virtual IP.
    PlaceVirtualIp(crate::virtual_ip::Place),
    /// Changes the major upgrade of the database.
    Upgrade(crate::major_upgrade::UpgradeChange),
    /// Changes the relation to the other site.
    Site(Box<crate::site::SiteChange>),
    /// Registers, ends or cancels a long operation.
    Operation(crate::operation::OperationChange),
    /// Changes the nodes of an NDB Cluster.
    Ndb(crate::ndb::NdbChange),
    /// Changes the tie-breaker.
    TieBreaker(crate::tie_breaker::TieChange),
}
