//! The long operations, as `/v1/operations` shows them.

mod jobs;

pub use jobs::RunningJob;

use crate::{
    Snapshot,
    status::{MemberState, member_status, status},
    units::{show_ms, show_time_short},
};
use sempre_model::{
    MemberId, Observation,
    observation::ProcessState,
    operation::{Kind, Operation, State},
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The running and the recently ended operations.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct OperationList {
    /// Always true.
    pub recorded: bool,
    /// The version of the cluster state that the list is based on.
    pub version: u64,
    /// The responding member's time.
    pub at_unix_ms: u64,
    /// The operations, oldest first.
    pub operations: Vec<Operation>,
    /// The running backup jobs that are not among them, oldest first.
    #[serde(default)]
    pub jobs: Vec<RunningJob>,
}

/// A request about an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub enum OperationRequest {
    /// Cancels an operation.
    Cancel {
        /// The operation.
        id: u64,
    },
    /// Registers a rolling restart that the client runs, and returns its `id` in `data`.
    BeginRollingRestart {
        /// Its restarts do not wait for long transactions, or for sessions that cannot migrate.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Keeps a rolling restart registered for another 60 s.
    RenewRollingRestart {
        /// The operation.
        id: u64,
    },
    /// Stores the outcome of a rolling restart.
    EndRollingRestart {
        /// The operation.
        id: u64,
        /// Why it failed. The first 2,000 characters are kept.
        failure: Option<String>,
    },
}

impl OperationList {
    /// The list as this member sees it.
    pub fn of(snapshot: &Snapshot) -> Self {
        let record = &snapshot.record;
        Self {
            recorded: true,
            version: record.version,
            at_unix_ms: snapshot.now_unix_ms,
            operations: record.operations.log.iter().map(|it| explained(snapshot, it)).collect(),
            jobs: jobs::running(snapshot),
        }
    }

    /// The operation with this ID.
    pub fn find(&self, id: u64) -> Option<&Operation> {
        self.operations.iter().find(|operation| operation.id == id)
    }

    /// The time from the request of an operation to its end, or to now.
    pub fn duration_text(&self, operation: &Operation) -> String {
        let end = operation.ended_unix_ms.unwrap_or(self.at_unix_ms);
        show_ms(end.saturating_sub(operation.began_unix_ms))
    }
}

/// The operation, with what it waits for if it runs.
pub(crate) fn explained(snapshot: &Snapshot, operation: &Operation) -> Operation {
    let waits_for = (operation.state == State::Running).then(|| activity(snapshot, operation));
    Operation { why: waits_for.or_else(|| operation.why.clone()), ..operation.clone() }
}

fn activity(snapshot: &Snapshot, operation: &Operation) -> String {
    let record = &snapshot.record;
    if !snapshot.has_quorum() {
        return "this member has no Raft quorum, so its information may be out of date".into();
    }
    let leader = snapshot.raft_leader.as_ref().and_then(|leader| snapshot.observation(leader));
    let leader = leader.map(Observation::diagnostics);
    let of_member = || member_activity(snapshot, operation.member.as_ref()?);
    let known = match operation.kind {
        Kind::Switchover | Kind::Failback | Kind::SiteSwitchover => {
            match record.switchover.as_ref().and_then(|request| request.at_unix_ms) {
                _ if record.is_standby_site() => {
                    Some("this site has handed over, and knows no primary of the other yet".into())
                }
                Some(at) if at > snapshot.now_unix_ms && operation.demoted.is_none() => {
                    Some(format!("it is scheduled for {} UTC", show_time_short(at)))
                }
                _ => (record.promotion_barrier().map(str::to_owned))
                    .or_else(|| leader?.switchover_waits_for.clone()),
            }
        }
        Kind::Restart | Kind::Reinit => of_member(),
        Kind::Restore => match record.backups.in_place.as_ref() {
            Some(order) if order.needs_trial && !snapshot.is_silent(&order.member) => {
                Some(format!("{} runs a trial restore", order.member))
            }
            _ => leader.and_then(|it| it.restore_waits_for.clone()).or_else(of_member),
        },
        Kind::Backup => backup_progress(snapshot, operation).or_else(of_member),
        Kind::Upgrade => record.upgrades.running().map(|_| "the members convert their data".into()),
        Kind::Rotation => record.rotations.current.as_ref().map(|rotation| {
            let late = record.members.keys().find(|name| !rotation.ready.contains(name));
            match late.map(|name| (name, rotation.waiting.get(name))) {
                Some((name, Some(why))) => format!("it waits for {name}: {why}"),
                Some((name, None)) => format!("it waits for {name}"),
                None if rotation.waits_for_other_site() => "it waits for the other site".into(),
                None => "it is prepared, and waits for `sempre rotate`".into(),
            }
        }),
        Kind::RollingRestart => Some("its command has reported within the last 60 s".into()),
        Kind::Pairing => None,
    };
    known.unwrap_or_else(|| format!("the cluster is {}", record.phase.name()))
}

fn backup_progress(snapshot: &Snapshot, operation: &Operation) -> Option<String> {
    jobs::progress(snapshot, operation.member.as_ref()?, operation.repository.as_ref()?)
}

fn member_activity(snapshot: &Snapshot, name: &MemberId) -> Option<String> {
    let member = member_status(snapshot, snapshot.record.member(name)?);
    let detail =
        member.busy.as_ref().or(member.notes.first()).filter(|_| !snapshot.is_silent(name));
    let detail = detail.map(|detail| format!(": {detail}")).unwrap_or_default();
    Some(format!("the state of {name} is `{}`{detail}", member.state))
}

/// Whether this member's database runs again after a restart or a clone, or why it does not start.
/// `None` while neither is known.
pub fn own_start(snapshot: &Snapshot) -> Option<Result<(), String>> {
    let own = snapshot.observation(&snapshot.me)?;
    if own.record_version < snapshot.record.version || own.busy.is_some() {
        return None;
    }
    match own.database.as_ref().map(|database| &database.process) {
        Some(ProcessState::Failing(why)) => {
            Some(Err(format!("the database does not start: {why}")))
        }
        _ => {
            let runs = match member_status(snapshot, snapshot.own_member()?).state {
                MemberState::Running
                | MemberState::Streaming
                | MemberState::Delayed
                | MemberState::Voting => true,
                MemberState::NotStreaming => {
                    snapshot.record.is_standby_site() && !status(snapshot).has_writable_source()
                }
                _ => false,
            };
            runs.then_some(Ok(()))
        }
    }
}
