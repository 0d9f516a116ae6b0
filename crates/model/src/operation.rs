//! The long operations of a cluster: which ones run, and how earlier ones ended (ADR 87).
//!
//! Each operation keeps its own state and steps. The log here is derived from that state after every
//! command, so no command can end an operation without an outcome.

mod conflict;
mod outcome;
#[cfg(test)]
mod tests;

use crate::{
    ClusterState, MemberId, Rejected,
    backup::{BackupChange, InPlaceChange},
    command::{Change, Refusal},
    major_upgrade::UpgradeChange,
    refusal::{refused, refused_as, stale},
    rotation::RotationChange,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The number of ended operations of each kind that are kept.
pub const ENDED_MAX: usize = 20;
/// A rolling restart fails if its command does not renew it for this long, ms.
pub const RENEW_WITHIN_MS: u64 = 60_000;
/// The number of characters of a reason that are kept.
const WHY_MAX: usize = 2_000;
/// The reason of an outcome that an operator has caused.
pub const BY_OPERATOR: &str = "an operator cancelled it";

/// The kind of a long operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = OperationKind)]
pub enum Kind {
    /// A planned change of primary.
    Switchover,
    /// The automatic return of the primary to its preferred place.
    Failback,
    /// A planned change of the primary site.
    SiteSwitchover,
    /// The restart of one database.
    Restart,
    /// The replacement of a member's data.
    Reinit,
    /// An in-place restore.
    Restore,
    /// A base backup of the database.
    Backup,
    /// A major upgrade.
    Upgrade,
    /// A rotation of secrets.
    Rotation,
    /// The restart of all databases in turn.
    RollingRestart,
    /// The acceptance of a standby site. It takes one command, so it is never in progress.
    Pairing,
}

impl Kind {
    /// The name in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::Failback => "failback",
            Self::SiteSwitchover => "site switchover",
            Self::Restart => "restart",
            Self::Reinit => "reinitialization",
            Self::Restore => "in-place restore",
            Self::Backup => "backup",
            Self::Upgrade => "major upgrade",
            Self::Rotation => "rotation of secrets",
            Self::RollingRestart => "rolling restart",
            Self::Pairing => "pairing",
        }
    }

    /// Whether the operation is a planned change of primary.
    pub fn is_switchover(self) -> bool {
        matches!(self, Self::Switchover | Self::Failback | Self::SiteSwitchover)
    }
}

/// Whether an operation runs, or how it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = OperationState)]
pub enum State {
    /// It is scheduled, pending or in progress.
    Running,
    /// It had its effect.
    Succeeded,
    /// It ended without its effect.
    Failed,
    /// An operator or another request withdrew it.
    Cancelled,
}

impl State {
    /// The name in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

/// An accepted request for a long operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Operation {
    /// Its number in this cluster, from 1.
    pub id: u64,
    /// The kind.
    pub kind: Kind,
    /// The version of the cluster state in which it was accepted.
    pub version: u64,
    /// The member that it acts on, or the target of a switchover.
    pub member: Option<MemberId>,
    /// The repository of a backup or a restore.
    pub repository: Option<String>,
    /// The primary that a switchover demotes. It is null until the demotion begins.
    pub demoted: Option<MemberId>,
    /// The data may belong to another history, so this reinitialization cannot be cancelled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mandatory: bool,
    /// The time of the request.
    pub began_unix_ms: u64,
    /// The time of its outcome.
    pub ended_unix_ms: Option<u64>,
    /// The state.
    pub state: State,
    /// Why it failed or was cancelled, or the protection that a completed switchover did not restore.
    /// For one that runs, the API says here what it waits for.
    pub why: Option<String>,
    /// What a switchover or a restart did to clients, if that was counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affected: Option<crate::drain::Affected>,
}

impl Operation {
    /// The kind and the subject, such as `restart of db2`.
    pub fn title(&self) -> String {
        let name = self.kind.name();
        match (self.kind, &self.member, &self.repository) {
            (Kind::Backup, _, Some(repository)) => format!("{name} to {repository}"),
            (Kind::Restore, _, Some(repository)) => format!("{name} from {repository}"),
            (kind, Some(member), _) if kind.is_switchover() => format!("{name} to {member}"),
            (_, Some(member), _) => format!("{name} of {member}"),
            _ => name.to_owned(),
        }
    }

    fn end(&mut self, at_unix_ms: u64, (state, why): Outcome) {
        (self.state, self.ended_unix_ms) = (state, Some(at_unix_ms));
        self.why = why.map(|why| why.chars().take(WHY_MAX).collect());
    }
}

/// The final state of an operation, with its reason.
type Outcome = (State, Option<String>);

/// The operations of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operations {
    /// The running and the recently ended operations, oldest first.
    pub log: Vec<Operation>,
    /// The version of the cluster state in which a rolling restart was last begun or renewed.
    pub renewed: u64,
    /// The last rolling restart does not wait for transactions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forces_restarts: bool,
}

impl Operations {
    pub(crate) fn is_default(&self) -> bool {
        self.log.is_empty()
    }

    /// The operations that have no outcome yet.
    pub fn running(&self) -> impl DoubleEndedIterator<Item = &Operation> {
        self.log.iter().filter(|operation| operation.state == State::Running)
    }

    /// The rolling restart in progress.
    pub fn rolling_restart(&self) -> Option<&Operation> {
        self.running().find(|operation| operation.kind == Kind::RollingRestart)
    }

    fn expect_running(&mut self, id: u64) -> Result<&mut Operation, Rejected> {
        let why = match self.log.iter_mut().find(|operation| operation.id == id) {
            Some(operation) if operation.state == State::Running => return Ok(operation),
            Some(Operation { why: Some(why), .. }) => format!("operation {id} has ended: {why}"),
            Some(_) => format!("operation {id} has succeeded"),
            None => format!("there is no operation {id}"),
        };
        Err(refused_as(Refusal::NothingToCancel, why))
    }
}

/// A change of the operations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationChange {
    /// Registers a rolling restart, whose steps a command runs.
    BeginRollingRestart,
    /// Confirms that the command of this rolling restart still runs.
    Renew(u64),
    /// Ends the rolling restart, unless it was renewed after this version.
    Expire(u64),
    /// Stores an outcome that the cluster state does not show.
    End {
        /// The operation.
        id: u64,
        /// Why it failed, or what a completed switchover did not restore.
        failure: Option<String>,
    },
    /// Cancels this operation.
    Cancel(u64),
    /// Requests a reinitialization that cannot be cancelled.
    RequireReinit(MemberId),
}

impl ClusterState {
    /// Applies a change. Returns the change of the operation's own state that must follow.
    pub(crate) fn change_operations(
        &mut self,
        at: u64,
        change: &OperationChange,
    ) -> Result<Option<Change>, Rejected> {
        match change {
            OperationChange::BeginRollingRestart => {
                self.operations.forces_restarts = false;
                self.operations.renewed = self.version + 1;
                return Ok(self.failback.requested.then_some(Change::CancelSwitchover));
            }
            OperationChange::Renew(id) => {
                self.operations.expect_running(*id)?;
                self.operations.renewed = self.version + 1;
            }
            OperationChange::Expire(renewed) => {
                let all = &mut self.operations;
                let id = all.rolling_restart().filter(|_| all.renewed == *renewed).map(|it| it.id);
                let id = id.ok_or_else(|| stale("the rolling restart was renewed or has ended"))?;
                let why = "its command was interrupted, or could not reach the cluster";
                all.expect_running(id)?.end(at, (State::Failed, Some(why.into())));
            }
            OperationChange::End { id, failure } => {
                let may_amend = self.feature_level >= crate::FeatureLevel::REDUCED_PROTECTION;
                let is_completed = |it: &&mut Operation| {
                    it.id == *id && it.kind.is_switchover() && it.state == State::Succeeded
                };
                if may_amend && let Some(done) = self.operations.log.iter_mut().find(is_completed) {
                    done.end(done.ended_unix_ms.unwrap_or(at), (State::Succeeded, failure.clone()));
                    return Ok(None);
                }
                let operation = self.operations.expect_running(*id)?.clone();
                if operation.kind == Kind::Restart && failure.is_some() {
                    self.restarts.retain(|member, _| operation.member.as_ref() != Some(member));
                }
                let may_fail = self.feature_level >= crate::FeatureLevel::FAILED_REINIT
                    && !operation.mandatory;
                if operation.kind == Kind::Reinit && failure.is_some() && may_fail {
                    let is_its = |member: &MemberId| operation.member.as_ref() == Some(member);
                    self.reinits.retain(|member, _| !is_its(member));
                    self.backups.fills.retain(|member, _| !is_its(member));
                }
                if operation.kind != Kind::RollingRestart && !self.awaits_start(&operation) {
                    return Err(refused(format!("the {} has not ended", operation.title())));
                }
                let state = if failure.is_some() { State::Failed } else { State::Succeeded };
                self.operations.expect_running(*id)?.end(at, (state, failure.clone()));
            }
            OperationChange::RequireReinit(member) => {
                return Ok(Some(Change::RequestReinit(member.clone())));
            }
            OperationChange::Cancel(id) => return self.cancel_operation(at, *id),
        }
        Ok(None)
    }

    fn cancel_operation(&mut self, at: u64, id: u64) -> Result<Option<Change>, Rejected> {
        let (operation, why) = (self.operations.expect_running(id)?, BY_OPERATOR.to_owned());
        let backup = |change| Some(Change::Backup(Box::new(change)));
        let is_its = |member: &MemberId| operation.member.as_ref() == Some(member);
        let next = match (operation.kind, self.upgrades.running()) {
            (Kind::Upgrade, _) if self.phase == crate::Phase::Following => {
                return Err(refused(
                    "the primary site may have committed the upgrade; cancel it there",
                ));
            }
            (kind, _) if kind.is_switchover() && operation.demoted.is_none() => {
                Some(Change::CancelSwitchover)
            }
            (Kind::Restore, _) => {
                backup(BackupChange::InPlace(InPlaceChange::GiveUp { version: None, why }))
            }
            (Kind::Backup, _) => {
                let repository = operation.repository.clone().unwrap_or_default();
                let version = self.backups.orders.get(&repository).map_or(0, |it| it.version);
                backup(BackupChange::End { repository, version, outcome: Err(why) })
            }
            (Kind::Upgrade, Some(upgrade)) => {
                Some(Change::Upgrade(UpgradeChange::Abort { version: upgrade.version, why }))
            }
            (Kind::RollingRestart, _) => None,
            (Kind::Reinit, _) if operation.mandatory => {
                return Err(refused(
                    "the member's data may belong to another history, so it must be cloned",
                ));
            }
            (Kind::Reinit, _) if self.reinits.keys().any(is_its) => {
                self.reinits.retain(|member, _| !is_its(member));
                self.backups.fills.retain(|member, _| !is_its(member));
                None
            }
            (Kind::Restart, _) if self.restarts.keys().any(is_its) => {
                self.restarts.retain(|member, _| !is_its(member));
                None
            }
            // It ends when every member has dropped the new secrets.
            (Kind::Rotation, _) => {
                return Ok(Some(Change::Rotation(RotationChange::Cancel.into())));
            }
            _ => {
                let title = operation.title();
                return Err(refused(format!(
                    "the {title} may have stopped a database, so it cannot be cancelled"
                )));
            }
        };
        operation.end(at, (State::Cancelled, Some(BY_OPERATOR.into())));
        Ok(next)
    }

    /// The ID of the operation that `change` has requested, in the state that contains the change.
    pub fn operation_of(&self, change: &Change) -> Option<u64> {
        let (member, repository) = match change {
            Change::Together(all) => return all.iter().find_map(|one| self.operation_of(one)),
            Change::Operation(OperationChange::RequireReinit(member)) => {
                return self.operation_of(&Change::RequestReinit(member.clone()));
            }
            Change::RequestRestart(member) | Change::RequestReinit(member) => (Some(member), None),
            Change::Backup(change) => match &**change {
                BackupChange::Order { repository, .. } => (None, Some(repository)),
                _ => (None, None),
            },
            _ => (None, None),
        };
        let kind = self.requested_by(change)?;
        let is_own = |it: &&Operation| {
            it.kind == kind
                && (member.is_none() || it.member.as_ref() == member)
                && (repository.is_none() || it.repository.as_ref() == repository)
        };
        self.operations.running().rfind(is_own).map(|it| it.id)
    }

    /// Whether a restart or a reinitialization lacks only the report that its database runs again.
    pub fn awaits_start(&self, operation: &Operation) -> bool {
        match (operation.kind, &operation.member) {
            (Kind::Restart, Some(member)) => !self.restarts.contains_key(member),
            (Kind::Reinit, Some(member)) => !self.reinits.contains_key(member),
            _ => false,
        }
    }
}
