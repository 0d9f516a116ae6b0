//! The commands that request and end the backups and drills of a source, and their effects.
//!
//! Each kind has commands and event texts of its own. Members of earlier releases apply the same
//! commands, so their effects on the state must not change.

use super::{
    BackupChange, BackupEnded, BackupResult, DrillReport, FilesChange, ImageChange, NAME_MAX,
    PendingBackup, PendingDrill, Repository, SourceId, SourceState,
};
use crate::{
    ClusterState, FeatureLevel, MemberId,
    command::Rejected,
    refusal::{refused, stale},
};

/// The maximum number of file sets of a cluster, and that of images.
const SOURCES_MAX: usize = 64;

impl SourceId {
    /// The command that requests a backup. A file set and an image always use their own member.
    pub fn request_backup(self, member: MemberId, full: bool) -> BackupChange {
        match self {
            Self::Database(repository) => BackupChange::Order { repository, member, full },
            Self::Files(name) => BackupChange::Files { name, change: FilesChange::Order { full } },
            Self::Image(name) => BackupChange::Image { name, change: ImageChange::Order { full } },
        }
    }

    /// The command that ends the backup that was requested in `version`. Only an image has `notes`.
    pub fn end_backup(
        self,
        version: u64,
        outcome: Result<BackupResult, String>,
        notes: Vec<String>,
    ) -> BackupChange {
        match self {
            Self::Database(repository) => BackupChange::End { repository, version, outcome },
            Self::Files(name) => {
                BackupChange::Files { name, change: FilesChange::End { version, outcome } }
            }
            Self::Image(name) => {
                BackupChange::Image { name, change: ImageChange::End { version, outcome, notes } }
            }
        }
    }

    /// The command that requests a drill, like [`Self::request_backup`].
    pub fn request_drill(self, member: MemberId) -> BackupChange {
        match self {
            Self::Database(repository) => BackupChange::Drill { repository, member },
            Self::Files(name) => BackupChange::Files { name, change: FilesChange::Drill },
            Self::Image(name) => BackupChange::Image { name, change: ImageChange::Drill },
        }
    }

    /// The command that records the result of a drill.
    pub fn end_drill(self, outcome: Result<DrillReport, String>) -> BackupChange {
        match self {
            Self::Database(repository) => BackupChange::Prove { repository, outcome },
            Self::Files(name) => BackupChange::Files { name, change: FilesChange::Prove(outcome) },
            Self::Image(name) => BackupChange::Image { name, change: ImageChange::Prove(outcome) },
        }
    }

    pub(super) fn check_name(&self) -> Result<(), Rejected> {
        let (name, noun) = (self.name(), self.noun());
        if name.len() > NAME_MAX || MemberId::new(name).is_err() {
            return Err(refused(format!(
                "`{name}` is not a valid {noun} name: use up to {NAME_MAX} lower-case letters, digits, `_` or `-`, starting with a letter"
            )));
        }
        Ok(())
    }
}

/// Each method that applies a command returns the text of its event.
impl ClusterState {
    pub(super) fn known_source(&self, id: &SourceId) -> Result<SourceState, Rejected> {
        let unknown = || refused(format!("there is no {} `{}`", id.noun(), id.name()));
        self.backups.source(id).ok_or_else(unknown)
    }

    /// The repository with this name, if it receives backups and `member` can access it.
    pub(super) fn accessible_repository(
        &self,
        name: &str,
        member: &MemberId,
    ) -> Result<&Repository, Rejected> {
        match self.backups.repositories.get(name) {
            None => Err(refused(format!("there is no repository `{name}`"))),
            Some(known) if known.is_reached_by(member) => Ok(known),
            Some(_) => Err(refused(format!("{member} cannot access repository {name}"))),
        }
    }

    /// Checks a new file set or image, and returns its repository. `count` of its kind exist.
    pub(super) fn check_new_source(
        &self,
        id: &SourceId,
        count: usize,
        repository: &str,
        member: &MemberId,
    ) -> Result<&Repository, Rejected> {
        let (name, noun) = (id.name(), id.noun());
        id.check_name()?;
        if self.backups.source(id).is_some() {
            return Err(refused(format!("{noun} `{name}` already exists: remove it first")));
        }
        if count >= SOURCES_MAX {
            return Err(refused(format!(
                "the cluster already has the maximum of {SOURCES_MAX} {noun}s"
            )));
        }
        self.known(member)?;
        self.accessible_repository(repository, member)
    }

    /// The member that runs a job: the source's own, or else the one that the command has chosen.
    fn job_member(
        &self,
        source: &SourceState,
        chosen: Option<&MemberId>,
    ) -> Result<MemberId, Rejected> {
        let member = source.member.as_ref().or(chosen);
        let member = member.ok_or_else(|| refused("the request names no member"))?;
        self.known(member).map(|_| member.clone())
    }

    pub(super) fn begin_backup(
        &mut self,
        at_unix_ms: u64,
        mut source: SourceState,
        chosen: Option<&MemberId>,
        full: bool,
    ) -> Result<String, Rejected> {
        let member = self.job_member(&source, chosen)?;
        let (id, repository, key) = (&source.id, &source.repository, source.id.key());
        let conflict = match (id, &source.request) {
            (SourceId::Database(_), Some(PendingBackup { member, .. })) => Some(format!(
                "{member} is already running a backup to {repository}; see `sempre operations`"
            )),
            (SourceId::Files(_), _) if self.backups.files_are_written(repository) => {
                Some(format!("a file backup to {repository} is already running"))
            }
            (_, running) => {
                running.as_ref().map(|_| format!("a backup of {id} is already running"))
            }
        };
        if let Some(why) = conflict {
            return Err(refused(why));
        }
        let text = format!("{member} started a backup {}", id.phrase("to"));
        source.request = Some(PendingBackup {
            member,
            full,
            version: self.version + 1,
            at_unix_ms,
            may_forget_many: self.backups.may_forget_many.contains(&key),
            there: self.backups.there.get(&key).copied(),
        });
        self.backups.store_source(source);
        Ok(text)
    }

    pub(super) fn finish_backup(
        &mut self,
        at_unix_ms: u64,
        mut source: SourceState,
        version: u64,
        outcome: &Result<BackupResult, String>,
    ) -> Result<String, Rejected> {
        let request = source.request.take().filter(|request| request.version == version);
        let PendingBackup { member, may_forget_many, .. } = request.ok_or_else(stale_request)?;
        let (key, subject) = (source.id.key(), source.id.phrase("to"));
        let is_files = matches!(source.id, SourceId::Files(_));
        let text = match outcome {
            Ok(made @ BackupResult { id, .. }) => {
                source.newest_unix_ms = Some(at_unix_ms);
                self.set_newest_backup(&key, id, at_unix_ms);
                // An earlier release applies the result of a file backup without its alarms.
                let alarm = match is_files && self.feature_level < FeatureLevel::BACKUP_SAFEGUARDS {
                    true => String::new(),
                    false => self.backups.raise(&key, made, may_forget_many, at_unix_ms),
                };
                match is_files {
                    true => format!("backup {subject} completed on {member}: snapshot {id}{alarm}"),
                    false => format!("backup {id} {subject} completed on {member}{alarm}"),
                }
            }
            Err(why) => format!("backup {subject} failed on {member}: {why}"),
        };
        source.ended = Some(BackupEnded { member, at_unix_ms, outcome: outcome.clone() });
        self.backups.store_source(source);
        Ok(text)
    }

    pub(super) fn begin_drill(
        &mut self,
        at_unix_ms: u64,
        mut source: SourceState,
        chosen: Option<&MemberId>,
    ) -> Result<String, Rejected> {
        let member = self.job_member(&source, chosen)?;
        let text = format!("{member} started a restore drill {}", source.id.phrase("from"));
        source.drill = Some(PendingDrill { member, version: self.version + 1, at_unix_ms });
        self.backups.store_source(source);
        Ok(text)
    }

    pub(super) fn finish_drill(
        &mut self,
        at_unix_ms: u64,
        mut source: SourceState,
        outcome: &Result<DrillReport, String>,
    ) -> String {
        let subject = source.id.phrase("from");
        (source.drill, source.drilled_unix_ms) = (None, Some(at_unix_ms));
        source.last_drill = Some(outcome.clone().map(|done| DrillReport { at_unix_ms, ..done }));
        self.backups.store_source(source);
        match outcome {
            Ok(report) => format!("restore drill {subject} succeeded in {} ms", report.rto_ms),
            Err(why) => format!("restore drill {subject} failed: {why}"),
        }
    }
}

pub(super) fn stale_request() -> Rejected {
    stale("the request was cancelled or replaced")
}
