//! The replica set topology: MongoDB.
//!
//! The databases elect the primary by their own votes, and the cluster state follows them. The
//! generation is the term of the election.

mod restore;

pub use restore::{LastConfig, Restores, SetData};

use crate::{
    ClusterState, Generation, Lsn, Member, MemberId, Phase, Rejected, Timeline, Topology,
    cluster_state::{Cause, HistoryEntry},
    refusal::stale,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What the cluster state knows about the replica set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaSet {
    /// The name of the set. It is empty until the set is formed or adopted.
    pub name: String,
    /// The hosts of removed or moved members. The primary removes only these from the set, because
    /// any other host may be a server that has not been adopted yet.
    pub retired: BTreeSet<String>,
    /// The member from which `sempre recover` re-forms the set.
    pub reform: Option<MemberId>,
    /// The in-place restores.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub restores: Restores,
}

/// The replication state of a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerState {
    /// The server has no configuration of the set, or the configuration does not list it.
    #[default]
    Outside,
    /// The server has won an election.
    Primary,
    /// The server replicates and serves reads.
    Secondary,
    /// The server votes and has no data.
    Arbiter,
    /// The server copies all data from another one.
    Cloning,
    /// The server replicates and serves no reads.
    Recovering,
    /// The server undoes writes that the primary does not have.
    RollingBack,
    /// The reporting server cannot reach this one.
    Down,
}

/// One host of the set's configuration, as the reporting server sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetMember {
    /// `host:port`.
    pub host: String,
    /// It is the reporting server.
    pub is_self: bool,
    /// It is an arbiter.
    pub arbiter: bool,
    /// It has a vote. Majority writes count only the data of voters.
    pub votes: bool,
    /// Its election priority, in hundredths. 0: it is never elected.
    pub priority: u32,
    /// An administrator made it hidden or delayed, so its priority must stay 0.
    pub hidden: bool,
    /// Its state.
    pub state: ServerState,
    /// The term of its newest oplog entry.
    pub last_term: u64,
    /// The time since the reporting server last heard from it, ms.
    pub silent_ms: u64,
    /// How much older its newest oplog entry is than the reporting server's, ms.
    pub lag_ms: u64,
}

impl SetMember {
    /// The priority of every electable member. Unequal priorities would undo a switchover.
    pub const ELECTABLE: u32 = 100;

    /// A member that lags more acknowledges no write in useful time, ms. An idle primary writes only
    /// every 10 s, so a healthy member briefly lags that much.
    const LAG_MAX_MS: u64 = 15_000;

    /// Whether the reporting server has heard from it within this time.
    pub fn is_heard(&self, within_ms: u64) -> bool {
        self.state != ServerState::Down && self.silent_ms < within_ms
    }

    /// Whether it can acknowledge writes, as far as the last `within_ms` show.
    pub fn replicates(&self, within_ms: u64) -> bool {
        self.is_heard(within_ms)
            && self.lag_ms < Self::LAG_MAX_MS
            && matches!(self.state, ServerState::Primary | ServerState::Secondary)
    }
}

/// The state of the replica set, as one of its servers reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSetView {
    /// The server's own state.
    pub state: ServerState,
    /// The newest term that it knows.
    pub term: u64,
    /// The version of its configuration.
    pub config_version: i64,
    /// The hosts of its configuration.
    pub members: Vec<SetMember>,
    /// A secondary may replicate from another secondary.
    pub chaining: bool,
    /// The configuration has sempre's timing and journaling settings.
    pub has_settings: bool,
    /// No member's oplog reaches back to this server's newest entry.
    pub too_stale: bool,
    /// A majority has an oplog entry of the current term. MongoDB accepts no reconfiguration before.
    pub term_committed: bool,
    /// The server has had no majority snapshot since its start. It cannot read its signing keys
    /// without one, and rejects each command that carries a cluster time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_snapshot: bool,
    /// Primary: the time since it began to accept writes, ms.
    pub primary_for_ms: u64,
    /// The agent knew that the primary had failed when it took this observation.
    pub after_failure: bool,
    /// The time since the agent took this observation, ms.
    pub age_ms: u64,
}

impl ReplicaSetView {
    /// The members that have a vote.
    pub fn voters(&self) -> impl Iterator<Item = &SetMember> {
        self.members.iter().filter(|member| member.votes)
    }

    /// The voters that have data.
    pub fn data_voters(&self) -> impl Iterator<Item = &SetMember> {
        self.voters().filter(|member| !member.arbiter)
    }

    /// The number of votes that an election needs.
    pub fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// The number of copies that a majority write waits for, including the primary's.
    pub fn write_majority(&self) -> usize {
        self.majority().min(self.data_voters().count())
    }

    /// Whether the server has heard from a majority of the voters within this time.
    pub fn hears_majority(&self, within_ms: u64) -> bool {
        self.voters().filter(|member| member.is_heard(within_ms)).count() >= self.majority()
    }

    /// The entry of a cluster member.
    pub fn entry(&self, member: &Member) -> Option<&SetMember> {
        self.members.iter().find(|entry| member.has_database_host(&entry.host))
    }

    /// The entry of the reporting server.
    pub fn own(&self) -> Option<&SetMember> {
        self.members.iter().find(|entry| entry.is_self)
    }
}

impl Member {
    /// The `host:port` of the database on each network, in MongoDB's notation.
    pub fn database_hosts(&self) -> impl Iterator<Item = String> {
        let hosts = self.paths.iter().map(|path| path.host.to_ascii_lowercase());
        hosts.map(|host| crate::host_port::join(&host, self.ports.database))
    }

    /// Whether `host` is one of [`Self::database_hosts`].
    pub fn has_database_host(&self, host: &str) -> bool {
        self.database_hosts().any(|own| own.eq_ignore_ascii_case(host))
    }
}

/// How a primary's service ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vacancy {
    /// The cause.
    pub cause: Cause,
    /// When the primary was last known to serve, Unix ms.
    pub served_until_unix_ms: u64,
    /// The observations that show the cause.
    pub evidence: Vec<String>,
}

/// A change of the cluster state that follows the replica set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SetChange {
    /// The first member has formed or adopted the set with this name.
    Formed(String),
    /// The primary of this generation no longer serves.
    Vacant {
        /// The current generation.
        expect: Generation,
        /// How its service ended.
        vacancy: Vacancy,
    },
    /// A member serves as the primary.
    Elected {
        /// The member.
        primary: MemberId,
        /// The term of its election.
        generation: Generation,
        /// Its position.
        lsn: Lsn,
        /// When it began to serve, Unix ms.
        since_unix_ms: u64,
        /// How the previous primary's service ended.
        vacancy: Vacancy,
    },
    /// An operator re-forms the set from this member, with a forced reconfiguration.
    Reform(MemberId),
    /// All servers must stop, because the in-place restore with this version has its data ready.
    Fence(u64),
    /// The old servers can no longer elect a primary, so the restored data replace theirs.
    Restored {
        /// The version of the request.
        version: u64,
        /// The term of the restored data.
        term: Generation,
    },
}

impl ClusterState {
    /// Whether the databases elect the primary.
    pub fn is_replica_set(&self) -> bool {
        self.topology() == Topology::ReplicaSet
    }

    /// The member whose database has this `host:port`.
    pub fn member_at(&self, host: &str) -> Option<&Member> {
        self.members.values().find(|member| member.has_database_host(host))
    }

    /// Notes that a member is about to be removed or to get other addresses.
    pub(crate) fn retire_hosts(&mut self, name: &MemberId, next: Option<&Member>) {
        if !self.is_replica_set() {
            return;
        }
        let retired = &mut self.replica_set.retired;
        retired.extend(self.members.get(name).into_iter().flat_map(Member::database_hosts));
        retired.retain(|host| !next.is_some_and(|next| next.has_database_host(host)));
    }

    /// Applies a change. Returns the rule and the text of its event.
    pub(crate) fn change_replica_set(
        &mut self,
        at: u64,
        change: &SetChange,
    ) -> Result<(&'static str, String), Rejected> {
        match change {
            SetChange::Formed(name) => {
                self.replica_set.name = name.clone();
                Ok(("replica-set", format!("the replica set is named {name}")))
            }
            SetChange::Vacant { expect, vacancy } => {
                let Some(from) = self.primary.clone().filter(|_| self.generation == *expect) else {
                    return Err(stale("the primary has changed"));
                };
                self.vacate(at, vacancy.clone());
                Ok((
                    "begin-failover",
                    format!("replacing {from} ({})", vacancy.evidence.join("; ")),
                ))
            }
            SetChange::Elected { primary, generation, lsn, since_unix_ms, vacancy } => {
                self.known(primary)?;
                let from = self.last_serving().cloned();
                let resumes = *generation == self.generation && from.as_ref() == Some(primary);
                if *generation <= self.generation && !(resumes && self.primary.is_none()) {
                    return Err(stale(format!("the generation is {}", self.generation)));
                }
                let cause = self.settle_election(*generation, &vacancy.cause)?;
                (self.generation, self.phase) = (*generation, Phase::Serving);
                self.primary = Some(primary.clone());
                self.replica_set.reform = None;
                if resumes {
                    return Ok(("serving", format!("{primary} is still the primary")));
                }
                self.switchover = None;
                self.sync.members.remove(primary);
                let stall_ms = since_unix_ms.saturating_sub(vacancy.served_until_unix_ms);
                self.push_history(HistoryEntry {
                    generation: *generation,
                    primary: primary.clone(),
                    from,
                    cause,
                    timeline: Timeline(u32::try_from(generation.0).unwrap_or(u32::MAX)),
                    lsn: *lsn,
                    at_unix_ms: at,
                    stall_ms,
                    evidence: vacancy.evidence.clone(),
                });
                Ok(match vacancy.cause {
                    Cause::Bootstrap => ("bootstrap", format!("{primary} is the first primary")),
                    _ => (
                        "serving",
                        format!(
                            "generation {generation}: {primary} is serving, after {stall_ms} ms without a primary"
                        ),
                    ),
                })
            }
            SetChange::Reform(member) => {
                self.known(member)?;
                let text = format!("re-formed by an operator from {member}");
                let evidence = vec![text.clone()];
                self.vacate(
                    at,
                    Vacancy { cause: Cause::Recover, served_until_unix_ms: at, evidence },
                );
                self.replica_set.reform = Some(member.clone());
                Ok(("recover", text))
            }
            SetChange::Fence(version) => {
                Ok(("restore-in-place", self.fence_for_restore(at, *version)?))
            }
            SetChange::Restored { version, term } => {
                Ok(("restore-in-place", self.commit_restore(at, *version, *term)?))
            }
        }
    }

    fn vacate(&mut self, at: u64, vacancy: Vacancy) {
        self.phase = Phase::Fencing {
            from: self.primary.take().or_else(|| self.last_serving().cloned()),
            cause: vacancy.cause,
            target: None,
            allow_data_loss: false,
            began_unix_ms: at,
            served_until_unix_ms: vacancy.served_until_unix_ms,
            evidence: vacancy.evidence,
        };
    }
}
