//! Decides which operations may run at the same time.
//!
//! A failover is not in the table, so no operation can block one.

use super::{Kind, OperationChange};
use crate::{
    ClusterState, FeatureLevel, Phase, Rejected,
    backup::{BackupChange, InPlaceChange},
    command::Change,
    failback::FailbackChange,
    major_upgrade::UpgradeChange,
    refusal::refused,
    rotation::RotationChange,
    site::SiteChange,
};

/// What happens to a request while another operation runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    Allow,
    /// The request is refused. A Raft log of a lower feature level may contain it.
    Refuse(FeatureLevel),
    /// The running operation is cancelled.
    Abort,
}

/// The match has no wildcard, so that a new kind must be given its rules.
#[rustfmt::skip]
pub(super) fn conflict(requested: Kind, running: Kind) -> Conflict {
    const GO: Conflict = Conflict::Allow;
    const END: Conflict = Conflict::Abort;
    const NO: Conflict = Conflict::Refuse(FeatureLevel::FIRST);
    const NO3: Conflict = Conflict::Refuse(FeatureLevel::OPERATIONS);
    // A restore may be the only way to a database that runs, so it does not wait for a rotation. A
    // second restore, backup or rotation has its own checks.
    let                         [switch, back, site, restart, reinit, restore, backup, upgrade, rotation, rolling] = match requested {
        Kind::Switchover =>     [END,    END,  END,  GO,      GO,     GO,      GO,     NO3,     GO,       GO],
        Kind::Failback =>       [NO,     GO,   NO,   NO,      NO,     NO,      NO,     NO,      NO,       NO3],
        Kind::SiteSwitchover => [NO3,    NO3,  NO3,  GO,      GO,     NO3,     GO,     NO3,     GO,       NO3],
        Kind::Restart =>        [GO,     END,  GO,   GO,      GO,     GO,      GO,     NO3,     GO,       GO],
        Kind::Reinit =>         [GO,     END,  GO,   GO,      GO,     GO,      GO,     NO3,     GO,       GO],
        Kind::Restore =>        [GO,     END,  NO3,  GO,      GO,     GO,      GO,     END,     GO,       END],
        Kind::Backup =>         [GO,     END,  GO,   GO,      GO,     GO,      GO,     NO3,     GO,       GO],
        Kind::Upgrade =>        [NO,     NO,   NO,   NO3,     NO,     NO,      NO,     NO,      NO3,      NO3],
        Kind::Rotation =>       [GO,     END,  NO3,  GO,      GO,     NO3,     GO,     NO3,     GO,       NO3],
        Kind::RollingRestart => [GO,     END,  NO3,  GO,      GO,     NO3,     GO,     NO3,     GO,       END],
        Kind::Pairing =>        [GO,     GO,   NO,   GO,      GO,     NO3,     GO,     NO,      NO,       GO],
    };
    match running {
        Kind::Switchover => switch,
        Kind::Failback => back,
        Kind::SiteSwitchover => site,
        Kind::Restart => restart,
        Kind::Reinit => reinit,
        Kind::Restore => restore,
        Kind::Backup => backup,
        Kind::Upgrade => upgrade,
        Kind::Rotation => rotation,
        Kind::RollingRestart => rolling,
        Kind::Pairing => GO,
    }
}

impl ClusterState {
    /// The operation that a change requests.
    pub(super) fn requested_by(&self, change: &Change) -> Option<Kind> {
        Some(match change {
            Change::RequestSwitchover(request) => match &request.to {
                Some(to) if self.is_remote(to) => Kind::SiteSwitchover,
                _ => Kind::Switchover,
            },
            Change::Failback(FailbackChange::Begin { .. }) => Kind::Failback,
            Change::RequestRestart(_) => Kind::Restart,
            Change::RequestReinit(_) => Kind::Reinit,
            Change::Backup(change) => match **change {
                BackupChange::InPlace(InPlaceChange::Order { .. }) => Kind::Restore,
                BackupChange::Order { .. } => Kind::Backup,
                _ => return None,
            },
            Change::Upgrade(UpgradeChange::Begin { .. }) => Kind::Upgrade,
            Change::Rotation(change) if matches!(**change, RotationChange::Begin { .. }) => {
                Kind::Rotation
            }
            Change::Operation(OperationChange::BeginRollingRestart) => Kind::RollingRestart,
            Change::Site(change)
                if matches!(**change, SiteChange::IssueToken(_) | SiteChange::Pair { .. }) =>
            {
                Kind::Pairing
            }
            Change::Together(all) => return all.iter().find_map(|one| self.requested_by(one)),
            _ => return None,
        })
    }

    /// The kind of the switchover that is requested and has not begun.
    pub(super) fn pending_switchover(&self) -> Option<Kind> {
        Some(match &self.switchover.as_ref()?.to {
            _ if self.failback.requested => Kind::Failback,
            Some(to) if self.is_remote(to) => Kind::SiteSwitchover,
            _ => Kind::Switchover,
        })
    }

    /// Describes the first operation in progress that forbids `requested` by the rules of `level`.
    ///
    /// The texts and their order are part of the event of a withdrawn failback, which members of all
    /// releases must compute alike.
    pub(crate) fn obstacle(&self, requested: Kind, level: FeatureLevel) -> Option<&'static str> {
        let pending = self.pending_switchover();
        let leaves_site = pending == Some(Kind::SiteSwitchover)
            || matches!(&self.phase, Phase::HandingOver { to, .. } if self.is_remote(to));
        let (backups, rolling) = (&self.backups, self.operations.rolling_restart());
        let running = [
            (Kind::Switchover, pending == Some(Kind::Switchover), "a switchover is requested"),
            (Kind::Failback, pending == Some(Kind::Failback), "a switchover is requested"),
            (Kind::SiteSwitchover, leaves_site, "a site switchover is in progress"),
            (Kind::Restart, !self.restarts.is_empty(), "a member is being restarted"),
            (Kind::Reinit, !self.reinits.is_empty(), "a member is being reinitialized"),
            (Kind::Restore, backups.in_place.is_some(), "an in-place restore is in progress"),
            (Kind::Backup, !backups.orders.is_empty(), "a backup is in progress"),
            (Kind::Upgrade, self.upgrades.running().is_some(), "a major upgrade is in progress"),
            (
                Kind::Rotation,
                self.rotations.current.is_some(),
                "a rotation of secrets is in progress",
            ),
            (Kind::RollingRestart, rolling.is_some(), "a rolling restart is in progress"),
        ];
        let refuses =
            |kind| matches!(conflict(requested, kind), Conflict::Refuse(from) if from <= level);
        running.into_iter().find_map(|(kind, runs, why)| (runs && refuses(kind)).then_some(why))
    }

    /// Describes the first operation in progress that forbids a new request of this kind.
    pub fn conflicting_operation(&self, requested: Kind) -> Option<&'static str> {
        self.obstacle(requested, FeatureLevel::SUPPORTED)
    }

    /// Refuses a change that requests an operation which another one forbids by the rules of `level`.
    pub(crate) fn check_conflicts(
        &self,
        change: &Change,
        level: FeatureLevel,
    ) -> Result<(), Rejected> {
        let Some(kind) = self.requested_by(change) else { return Ok(()) };
        self.obstacle(kind, level).map_or(Ok(()), |why| {
            Err(refused(format!(
                "no {} can begin while {why}; see `sempre operations`",
                kind.name()
            )))
        })
    }
}
