//! The reports of other tasks to the control loop.

use sempre_decide::Millis;
use sempre_model::{
    MemberId,
    backup::{ArchiveView, BackupProgress},
    cluster_state::Fenced,
    codes::Failure,
    observation::Database,
};
use std::collections::BTreeMap;

/// The newest report of the database watcher.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// When the watcher sent its query.
    pub asked_at: Millis,
    /// The database's last observation.
    pub database: Database,
    /// `database` is from an earlier report.
    pub is_old: bool,
    /// The database responds.
    pub answers: bool,
    /// The database responded earlier, but not within the last `hang_ms`.
    pub hung: bool,
    /// Why the agent cannot log in or query, although the server is alive.
    pub control_error: Option<String>,
}

/// The status of the warm-up before a switchover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WarmUpStatus {
    /// The standby that takes over.
    pub target: Option<MemberId>,
    /// A router is still warming up sessions.
    pub in_progress: bool,
}

/// This member's backup status, as its heartbeats report it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupView {
    /// The position of each archiver, by repository.
    pub archives: BTreeMap<String, ArchiveView>,
    /// The repositories that are fenced for a failover, with their end positions.
    pub fenced: BTreeMap<String, Fenced>,
    /// The progress of running backups, by repository or file set.
    pub backing_up: BTreeMap<String, BackupProgress>,
    /// The last error of each failing archiver, by repository.
    pub errors: BTreeMap<String, Failure>,
    /// The end of each repository, while the database may have to be compared with it.
    pub ends: BTreeMap<String, super::history::RepositoryEnd>,
}

impl BackupView {
    /// A warning for each failing archiver.
    pub fn notes(&self, log: &str) -> impl Iterator<Item = String> {
        let note = move |(name, why): (&String, &Failure)| {
            format!("{log} is not being archived in repository {name}: {why}")
        };
        self.errors.iter().map(note)
    }
}
