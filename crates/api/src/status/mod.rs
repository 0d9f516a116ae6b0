//! The cluster status, as reported by `sempre status` and `/v1/status`.
//!
//! The JSON format is stable: fields are added, but never renamed or removed. Times are in
//! milliseconds and sizes in bytes. Positions use PostgreSQL's LSN notation for every engine.

mod compare;
mod copies;
mod group;
mod health;
pub(crate) mod member;
mod ndb;
mod observed;
mod readiness;
mod replica_set;
mod repositories;
mod rollback;
mod scrub;
mod site;
mod slots;
mod software;
mod sources;
mod states;
mod survival;
mod tie_breaker;
mod unreplicated;
mod virtual_ips;
mod warnings;
mod zones;

pub(crate) use member::member_status;
pub use member::{DatabaseStatus, MemberRole, MemberStatus, PathState, PathStatus};
pub use sempre_model::Warning;
pub use software::DIFFERENT_VERSIONS;
pub use states::{ClusterPhase, MemberState};
pub use survival::{FailureKind, FatalFailure, Survival};
pub use virtual_ips::VirtualIpStatus;
pub use zones::FailbackStatus;

use crate::{
    backup::RepositoryStatus,
    operations::explained,
    snapshot::{AgentView, Snapshot},
};
use sempre_model::{
    Engine, FeatureLevel, Member, MemberId, Phase, SyncSet, backup::InPlace,
    cluster_state::Switchover, condition::Condition, policy::Durability,
};
use serde::{Deserialize, Serialize};
use utoipa::{
    ToSchema,
    openapi::{ObjectBuilder, Type},
};

/// The status of the cluster, as one member sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// The cluster's name. It is empty before `init`.
    pub cluster: String,
    /// The database engine.
    #[serde(default)]
    pub engine: Engine,
    /// The database's system identifier. It is a string because it exceeds JavaScript's integer
    /// range.
    pub system_identifier: Option<String>,
    /// The database's major version.
    pub major_version: Option<u32>,
    /// The cluster's feature level.
    #[serde(default)]
    pub feature_level: FeatureLevel,
    /// The responding member.
    pub answered_by: MemberId,
    /// The time of this status.
    pub at_unix_ms: u64,
    /// The version of the cluster state that this status is based on.
    pub record_version: u64,
    /// The generation, incremented at every change of primary.
    pub generation: u64,
    /// The name of the current [`Phase`].
    #[schema(schema_with = phase_schema)]
    pub phase: ClusterPhase,
    /// The primary of this generation. It is null during an election.
    pub primary: Option<MemberId>,
    /// Whether clients can write now, according to the responding member.
    pub writable: bool,
    /// The primary's lease, if it is known to be valid.
    pub lease: Option<LeaseStatus>,
    /// The state of synchronous replication.
    pub sync: SyncStatus,
    /// Whether automatic failover and scheduled jobs are paused.
    pub paused: bool,
    /// Whether maintenance mode is on: agents may be stopped, and no member is promoted.
    #[serde(default)]
    pub maintenance: bool,
    /// The pending or scheduled switchover.
    pub switchover: Option<Switchover>,
    /// The pending return of the primary to its preferred member or zone.
    pub failback: Option<FailbackStatus>,
    /// The single failures that the cluster survives now. It is null without a serving primary.
    pub survives: Option<Survival>,
    /// The tie-breaker, if the cluster has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tie_breaker: Option<crate::tie_breaker::TieBreakerStatus>,
    /// The nodes of an NDB Cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ndb: Option<crate::ndb::NdbStatus>,
    /// The in-place restore in progress.
    pub in_place: Option<InPlace>,
    /// The long operations in progress.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<sempre_model::operation::Operation>,
    /// The state of Raft.
    pub raft: RaftStatus,
    /// The members, sorted by name.
    pub members: Vec<MemberStatus>,
    /// The backup repositories, sorted by name.
    #[serde(default)]
    pub repositories: Vec<RepositoryStatus>,
    /// The copies of repositories, sorted by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<crate::backup::copies::CopyStatus>,
    /// Each thing that is backed up, with the repositories that have it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub protected: Vec<crate::backup::copies::Protected>,
    /// The machines whose repositories the answering member serves, sorted by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<sempre_model::backup::machines::ServedMachine>,
    /// The number of changes of primary in the retained history.
    pub changes_of_primary: u64,
    /// The time without a serving primary during the last change of primary.
    pub last_stall_ms: Option<u64>,
    /// The responding agent.
    pub agent: AgentView,
    /// The warnings. The worst cause comes first, and its consequences follow it.
    pub oddities: Vec<Warning>,
    /// The sessions that a switchover would end.
    #[serde(default)]
    pub blocked_sessions: Vec<sempre_model::sessions::BlockedSessions>,
    /// The virtual IPs.
    #[serde(default)]
    pub virtual_ips: Vec<VirtualIpStatus>,
    /// The objects whose contents only the primary has. At a standby site, that is the primary of
    /// the other site.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreplicated: Vec<sempre_model::unreplicated::Unreplicated>,
    /// The pair of sites, if the cluster belongs to one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<crate::site::SiteStatus>,
}

fn phase_schema() -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(Type::String)
        .enum_values(Some([
            "forming",
            "serving",
            "handing over",
            "fencing",
            "promoting",
            "following",
        ]))
        .description(Some(
            "The cluster's phase. `handing over` is the first step of a switchover. In \
             `promoting`, the chosen primary starts to serve; \
             it can be the former one. `following` is the phase of a standby site.",
        ))
}

impl Status {
    /// Whether a warning has this condition.
    pub fn has(&self, condition: Condition) -> bool {
        self.oddities.iter().any(|warning| warning.is(condition))
    }

    /// Whether the members have a primary to replicate from, at this site or at the other.
    pub fn has_writable_source(&self) -> bool {
        let other = self.site.as_ref().and_then(|site| site.other.as_ref());
        self.writable
            || self.phase == ClusterPhase::Following && other.is_some_and(|other| other.writable)
    }

    /// Whether the primary has taken up its role. Unlike [`Status::writable`], this also holds
    /// when the database itself refuses clients, for example because no connection is free.
    pub fn has_serving_primary(&self) -> bool {
        let primary = self.members.iter().find(|m| Some(&m.name) == self.primary.as_ref());
        let admitted = primary.and_then(|m| m.database.as_ref()).is_some_and(|d| d.admitted);
        let is_entitled = self.lease.is_some() || !self.engine.default_topology().has_lease();
        self.phase == ClusterPhase::Serving && (self.writable || (is_entitled && admitted))
    }
}

/// The primary's lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaseStatus {
    /// The member that holds the lease.
    pub holder: MemberId,
    /// The remaining time.
    pub remaining_ms: u64,
    /// The duration of the lease after a renewal.
    pub ttl_ms: u64,
}

/// The state of synchronous replication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SyncStatus {
    /// The durability mode.
    pub durability: Durability,
    /// The sync set in the cluster state, on which a failover relies.
    pub record: SyncSet,
    /// The set that the database should enforce, as far as `record` already allows it.
    pub wanted: SyncSet,
    /// The set that the primary's database enforces now, if known.
    pub database: Option<SyncSet>,
    /// What a commit waits for now: the number of acknowledgements, and the members that are seen
    /// to give them. It is absent while no primary is observed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed: Option<SyncSet>,
    /// The desired size of the sync set, including spares.
    pub wished: usize,
    /// The desired number of standbys that acknowledge each commit.
    pub wished_k: usize,
}

/// The state of Raft on the responding member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RaftStatus {
    /// The Raft leader, if one is known.
    pub leader: Option<MemberId>,
    /// The current term.
    pub term: u64,
    /// The number of voters.
    pub voters: usize,
    /// The last applied log index.
    pub applied: u64,
    /// Whether Raft has a quorum, according to this member.
    pub quorum: bool,
}

/// Computes the status from a snapshot.
pub fn status(snapshot: &Snapshot) -> Status {
    let record = &*snapshot.record;
    let policy = &record.policy;
    let cluster = record.cluster.as_ref();
    let primary_database = record.primary.as_ref().and_then(|it| snapshot.current_database(it));
    let lease = snapshot.lease_holder().map(|(holder, remaining_ms)| LeaseStatus {
        holder: holder.clone(),
        remaining_ms,
        ttl_ms: policy.lease_ttl_ms,
    });
    let mut status = Status {
        cluster: snapshot.cluster_name().to_owned(),
        engine: record.engine(),
        system_identifier: cluster.and_then(|c| c.system_identifier).map(|id| id.to_string()),
        major_version: cluster.and_then(|c| c.major_version),
        feature_level: record.feature_level,
        answered_by: snapshot.me.clone(),
        at_unix_ms: snapshot.now_unix_ms,
        record_version: record.version,
        generation: record.generation.0,
        phase: (&record.phase).into(),
        primary: record.primary.clone(),
        writable: is_writable(snapshot) && observed::confirms_primary(snapshot),
        blocked_sessions: snapshot
            .seen
            .iter()
            .filter(|(name, _)| !snapshot.is_silent(name))
            .flat_map(|(_, seen)| seen.observation.sessions.blocked.clone())
            .collect(),
        lease,
        sync: SyncStatus {
            durability: policy.durability,
            record: record.sync.clone(),
            wanted: record.sync_wanted.clone(),
            database: primary_database.and_then(|database| database.sync.clone()),
            observed: observed::commits_wait_for(snapshot),
            wished: desired_sync_size(snapshot),
            wished_k: if policy.durability == Durability::Async || record.topology().shares_data() {
                0
            } else {
                policy.sync_count
            },
        },
        paused: record.paused,
        maintenance: record.maintenance.is_some(),
        switchover: record.switchover.clone(),
        failback: zones::failback(snapshot),
        survives: None,
        ndb: snapshot.with_view(crate::ndb::NdbStatus::of),
        tie_breaker: tie_breaker::status(snapshot),
        in_place: record.backups.in_place.clone(),
        operations: record.operations.running().map(|it| explained(snapshot, it)).collect(),
        raft: RaftStatus {
            leader: snapshot.raft_leader.clone(),
            term: snapshot.raft.term,
            voters: snapshot.raft.voters.len(),
            applied: snapshot.raft.applied,
            quorum: snapshot.has_quorum(),
        },
        members: record.members.values().map(|m| member::member_status(snapshot, m)).collect(),
        repositories: repositories::repositories(snapshot),
        copies: copies::copies(snapshot),
        protected: Vec::new(),
        machines: snapshot.machines.to_vec(),
        changes_of_primary: record.history.len() as u64,
        last_stall_ms: record.history.last().map(|entry| entry.stall_ms),
        agent: snapshot.agent.clone(),
        oddities: Vec::new(),
        virtual_ips: virtual_ips::virtual_ips(snapshot),
        unreplicated: snapshot.with_view(sempre_decide::unreplicated::of_primary),
        site: record.pair().map(|_| crate::site::site_status(snapshot)),
    };
    status.protected = copies::protected(snapshot, &status);
    status.survives =
        survival::survival(snapshot, &status.members).filter(|_| status.engine.has_database());
    status.oddities = warnings::warnings(snapshot, &status);
    status
}

/// Whether this cluster's primary accepts writes, according to its last report.
pub(crate) fn is_writable(snapshot: &Snapshot) -> bool {
    let record = &snapshot.record;
    let database = record.primary.as_ref().and_then(|primary| snapshot.database(primary));
    let seen = record.primary.as_ref().and_then(|name| snapshot.observation(name));
    (snapshot.has_leader() || record.topology().writes_without_lease())
        && matches!(record.phase, Phase::Serving | Phase::HandingOver { .. })
        && database.is_some_and(member::accepts_writes)
        && seen.is_some_and(|seen| seen.can_store_data())
        && !lacks_acknowledgements(snapshot)
        && !ndb::is_down(snapshot)
        && !replica_set::waits_for_locked_member(snapshot)
}

/// Whether commits wait for standbys that are gone. Without `strict`, they soon stop waiting.
fn lacks_acknowledgements(snapshot: &Snapshot) -> bool {
    let record = &snapshot.record;
    let applies = record.policy.strict && record.topology().has_standbys();
    let primary = record.primary.as_ref().and_then(|primary| snapshot.database(primary));
    let Some((primary, sync)) =
        primary.filter(|_| applies).and_then(|d| Some((d, d.sync.as_ref()?)))
    else {
        return false;
    };
    let acknowledges = |name: &&MemberId| observed::acknowledges(snapshot, primary, name);
    sync.members.iter().filter(acknowledges).count() < sync.k
}

/// The size of the sync set that the policy requires, limited to the number of eligible standbys.
fn desired_sync_size(snapshot: &Snapshot) -> usize {
    let record = &snapshot.record;
    if record.policy.durability == Durability::Async
        || record.is_standby_site()
        || record.topology().shares_data()
    {
        return 0;
    }
    // A cascaded standby sends no acknowledgements to the primary.
    let is_cascaded = |member: &Member| {
        let from = snapshot.database(&member.name).and_then(|d| d.streaming_from.as_ref());
        from.is_some() && from != record.primary.as_ref()
    };
    let eligible = record
        .members
        .values()
        .filter(|member| member.can_sync() && record.primary.as_ref() != Some(&member.name))
        .filter(|member| !is_cascaded(member))
        .map(|member| &member.name);
    let eligible = zones::usable_in_sync_set(record, record.primary.as_ref(), eligible);
    (record.policy.sync_count.saturating_add(record.policy.sync_spares)).min(eligible)
}
