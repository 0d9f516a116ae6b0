//! The interface that a database engine implements to support backups.

use crate::{
    ArchiveTask, BaseBackupTask, Error, Result, Seeded,
    left_out::ArchivedCommits,
    undo::{Extracted, Extraction, Search, SearchResult},
};
use async_trait::async_trait;
use sempre_backup::{Backup, Progress, Repository, RestoreOptions, Restored};
use sempre_model::{
    ClusterState, Generation, Lsn, Member, Timeline, Topology,
    backup::{ArchiveView, RecoveryTarget, TargetPoint},
    site::LogPosition,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{process::Command, sync::watch};

/// The engine-specific part of backups. Each engine has one static value.
#[async_trait]
pub trait BackupEngine: Send + Sync {
    /// Streams the primary's log into the repository until an error occurs.
    async fn archive(&self, request: ArchiveRequest<'_>) -> Result<Infallible>;

    /// The end of the archived log along a timeline, or 0 if none is archived.
    async fn archived_end(&self, repository: &Repository, timeline: Timeline) -> Result<Lsn>;

    /// The end of the archived log on its newest timeline. `None` if the engine's archive has
    /// positions that cannot be compared with a server's.
    async fn newest_position(&self, _: &Repository) -> Result<Option<(Timeline, Lsn)>> {
        Ok(None)
    }

    /// Takes a base backup of the local server and publishes it.
    async fn base_backup(
        &self,
        task: &BaseBackupTask,
        repository: &Repository,
        progress: Arc<Progress>,
    ) -> Result<Backup>;

    /// Reads the server's configuration files. It blocks.
    fn read_configuration(
        &self,
        server: &ServerSpec,
        settings: ClusterSettings,
    ) -> Result<EngineData>;

    /// Stores a result of [`Self::read_configuration`], unless it is unchanged. `lsn` is the
    /// server's position.
    async fn save_configuration(
        &self,
        configuration: &EngineData,
        repository: &Repository,
        lsn: Lsn,
    ) -> Result<()>;

    /// Reads which parts of the log the repository has alongside these backups.
    async fn coverage(
        &self,
        repository: &Repository,
        backups: &[Backup],
    ) -> Result<Box<dyn LogCoverage>>;

    /// Fails if the repository cannot be restored to this target. The check is cheap: it does not
    /// search the log for a restore point or a transaction. Returns the base backup that a restore
    /// would use, unless only that search can tell.
    async fn check_recovery_target(
        &self,
        repository: &Repository,
        target: &RecoveryTarget,
    ) -> Result<Option<Backup>>;

    /// The same for an in-place restore, which replaces all data of the cluster.
    async fn check_in_place_target(
        &self,
        repository: &Repository,
        target: &RecoveryTarget,
    ) -> Result<()> {
        self.check_recovery_target(repository, target).await.map(drop)
    }

    /// The base backup that a restore would use. A search of the log works in the request's target.
    async fn choose_backup(&self, request: &RestoreRequest<'_>) -> Result<Option<Backup>> {
        self.check_recovery_target(request.repository, &request.moment).await
    }

    /// Seeds a member's data directory from a repository. The engine's driver made the request.
    async fn seed(&self, request: &EngineData, progress: Arc<Progress>) -> Result<Seeded>;

    /// The directory of the binaries of `server`, if it is configured or known.
    fn bin_dir(&self, server: &ServerSpec) -> Result<Option<PathBuf>>;

    /// Whether a restore without a `bin_dir` finds the binaries of the backup's major version.
    fn finds_binaries_by_version(&self) -> bool {
        false
    }

    /// Whether a restore can choose the directories of tablespaces.
    fn relocates_tablespaces(&self) -> bool {
        false
    }

    /// Whether a server can start on a backup before its files are copied.
    fn restores_instantly(&self) -> bool {
        false
    }

    /// Fails if a program that the restore needs is missing or has the wrong version.
    async fn check_binaries(&self, request: &RestoreRequest<'_>) -> Result<()>;

    /// Restores into a directory, which then is the data directory of a cleanly stopped server.
    async fn restore(
        &self,
        request: &RestoreRequest<'_>,
        progress: Arc<Progress>,
    ) -> Result<Recovered>;

    /// Like [`Self::restore`], for the first member of a new cluster. The repository has seen only
    /// generations below `generation`.
    async fn restore_first_member(
        &self,
        request: &RestoreRequest<'_>,
        _member: &Member,
        _generation: Generation,
        progress: Arc<Progress>,
    ) -> Result<Recovered> {
        self.restore(request, progress).await
    }

    /// Restores into a directory, and starts a private server there.
    async fn start_scratch(
        &self,
        request: &RestoreRequest<'_>,
        progress: Arc<Progress>,
    ) -> Result<(Recovered, Box<dyn ScratchServer>)>;

    /// Lists the destructive transactions in the archived log.
    async fn find_destructive(&self, _: &Repository, _: &Search) -> Result<SearchResult> {
        Err(Error::Refused("the log of this engine cannot be searched".into()))
    }

    /// Restores one table, collection or database.
    async fn extract(&self, _: &Extraction<'_>, _: Arc<Progress>) -> Result<Extracted> {
        Err(Error::Refused("single tables of this engine cannot be restored".into()))
    }
}

/// The parameters of an archiver.
pub struct ArchiveRequest<'a> {
    /// The task.
    pub task: &'a ArchiveTask,
    /// The repository.
    pub repository: Repository,
    /// Whether commits currently wait for this archiver.
    pub commits_wait: watch::Receiver<bool>,
    /// It is called after each flush.
    pub report: &'a mut (dyn FnMut(ArchiveView) + Send),
}

/// The parameters of a restore into a directory.
#[derive(Clone, Debug)]
pub struct RestoreRequest<'a> {
    /// The repository.
    pub repository: &'a Repository,
    /// The directory of the server's binaries. `None` searches for them.
    pub bin_dir: Option<&'a Path>,
    /// The target directory.
    pub target: &'a Path,
    /// The recovery target.
    pub moment: RecoveryTarget,
    /// The options for restoring files.
    pub options: RestoreOptions,
    /// Whether tablespaces without a directory in `options` go to their original directories
    /// instead of into the target.
    pub original_tablespaces: bool,
    /// The path under which a server can run the `sempre` binary.
    pub program: PathBuf,
}

impl<'a> RestoreRequest<'a> {
    /// A restore of the latest state into an empty directory, which also gets the tablespaces.
    pub fn new(
        repository: &'a Repository,
        target: &'a Path,
        threads: usize,
        program: PathBuf,
    ) -> Self {
        Self {
            repository,
            bin_dir: None,
            target,
            moment: TargetPoint::Latest.into(),
            options: RestoreOptions { threads, ..RestoreOptions::default() },
            original_tablespaces: false,
            program,
        }
    }
}

/// The last of these backups. Its coverage lists only the log after it.
pub fn newest(backups: &[Backup]) -> &[Backup] {
    &backups[backups.len().saturating_sub(1)..]
}

/// The note of a restore that avoids a backup in which a verification has found damage.
pub fn damage_note(damaged: &Backup, used: &Backup) -> String {
    format!("backup {} is damaged, so the restore began with backup {}", damaged.id, used.id)
}

/// The parts of the log that a repository has, in relation to the backups for which it was read.
#[async_trait]
pub trait LogCoverage: Send + Sync {
    /// The position up to which the log after a backup has no gap.
    fn end_after(&self, backup: &Backup) -> Lsn;

    /// The newest generation that was archived, and a position that its primary had, as the
    /// cluster reports positions.
    async fn end(&self, repository: &Repository) -> Result<(Generation, Option<LogPosition>)>;

    /// The size of the listed log in the repository.
    fn stored_bytes(&self) -> u64;

    /// The position of a backup in the engine's terms, if its `start` and `stop` are not that.
    fn position(&self, _backup: &Backup) -> Option<String> {
        None
    }

    /// Each range that is missing after one of these backups, with the backups that it follows.
    fn gaps(&self, backups: &[Backup]) -> BTreeMap<(Lsn, Lsn), Vec<String>>;

    /// The range that is missing after the newest backup, if `timeline` is the newest timeline.
    fn current_gap(&self, backups: &[Backup], timeline: Timeline) -> Option<(Lsn, Lsn)>;

    /// The IDs of backups that do not lead to the `current` timeline, because a failover or a
    /// restore abandoned their history. Without `current`, the repository's newest one is used.
    fn abandoned(&self, backups: &[Backup], current: Option<Timeline>) -> Result<BTreeSet<String>>;

    /// The transactions of the current history that a server at `own` lacks. Without a position,
    /// all of them. `backups` are all backups of the repository.
    async fn commits_after(
        &self,
        _repository: &Repository,
        _backups: &[Backup],
        _own: Option<LogPosition>,
    ) -> Result<Option<ArchivedCommits>> {
        Ok(None)
    }

    /// For each timeline, its transactions that the current history does not have. `backups` are
    /// all backups of the repository.
    async fn abandoned_commits(
        &self,
        _repository: &Repository,
        _backups: &[Backup],
    ) -> Result<Vec<ArchivedCommits>> {
        Ok(Vec::new())
    }

    /// The periods that can be restored. `archiving_unix_ms` is the current time if an archiver is
    /// up to date.
    async fn windows(
        &self,
        repository: &Repository,
        backups: &[Backup],
        archiving_unix_ms: Option<u64>,
    ) -> Result<Vec<RecoveryWindow>>;
}

/// A private server on restored data, for a drill. Dropping the value kills the server.
#[async_trait]
pub trait ScratchServer: Send + Sync {
    /// The engine's consistency check and its description, if the check is installed.
    fn consistency_check(&self) -> Option<(String, Command)> {
        None
    }

    /// Describes the objects that the failed consistency check could not examine, if its output
    /// reports nothing else.
    fn unchecked(&self, _output: &std::process::Output) -> Option<String> {
        None
    }

    /// Runs the engine's consistency check, if that is no program. Returns its description.
    async fn check_data(&self) -> Result<Option<String>> {
        Ok(None)
    }

    /// Sets the environment in which a command's database clients connect to this server.
    fn set_environment(&self, command: &mut Command);

    /// The server's Unix socket.
    fn socket(&self) -> PathBuf;

    /// The user with all privileges and its password, as far as the server needs them.
    fn administrator(&self) -> (Option<String>, Option<String>);

    /// Shuts the server down cleanly.
    async fn stop(self: Box<Self>) -> Result<()>;
}

/// A value that only its engine interprets. It may contain passwords, so it is not `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineData(serde_json::Value);

/// An engine's description of the local server: its binaries, files and credentials, and how to
/// connect to the primary if that is another member.
pub type ServerSpec = EngineData;

impl EngineData {
    /// Wraps an engine's value.
    pub fn encode(value: &impl Serialize) -> Result<Self> {
        Ok(Self(serde_json::to_value(value)?))
    }

    /// Unwraps the value.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T> {
        Ok(T::deserialize(&self.0)?)
    }
}

/// The settings that `sempre config` manages, as a repository stores them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterSettings {
    /// The cluster's name.
    pub name: String,
    /// The cluster's topology.
    pub topology: Topology,
    /// The policy. It stays JSON, so that a key of a later release does not prevent a restore.
    pub policy: serde_json::Map<String, serde_json::Value>,
    /// The database parameters.
    pub parameters: BTreeMap<String, String>,
    /// The `pg_hba.conf` lines.
    pub hba: Vec<String>,
    /// The URL of each webhook.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub webhooks: BTreeMap<String, sempre_model::webhook::Url>,
    /// The file sets, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, sempre_model::backup::FileSet>,
    /// The disk images, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<String, sempre_model::backup::DiskImage>,
    /// The location of each repository, if there are several. Their keys are not stored.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub repositories: BTreeMap<String, String>,
}

impl ClusterSettings {
    /// The settings in a cluster state.
    pub fn of(state: &ClusterState) -> Self {
        let policy = serde_json::to_value(&state.policy).and_then(serde_json::from_value);
        Self {
            name: state.cluster.as_ref().map(|cluster| cluster.name.clone()).unwrap_or_default(),
            topology: state.topology(),
            policy: policy.unwrap_or_default(),
            parameters: state.parameters.clone(),
            hba: state.hba.clone(),
            webhooks: by_name(&state.webhooks.receivers, |webhook| webhook.url.clone()),
            files: by_name(&state.backups.files, |kept| kept.set.clone()),
            images: by_name(&state.backups.images, |kept| kept.image.clone()),
            repositories: match state.backups.repositories.len() {
                0 | 1 => BTreeMap::new(),
                _ => by_name(&state.backups.repositories, |known| known.store.to_string()),
            },
        }
    }
}

fn by_name<A, B>(all: &BTreeMap<String, A>, part: fn(&A) -> B) -> BTreeMap<String, B> {
    all.iter().map(|(name, one)| (name.clone(), part(one))).collect()
}

/// A period in which every point in time can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryWindow {
    /// The start, in ms since 1970.
    pub from_unix_ms: u64,
    /// The end, in ms since 1970.
    pub to_unix_ms: u64,
    /// Whether the window is still growing.
    pub open: bool,
}

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The base backup that was used.
    pub backup: Backup,
    /// Counts of the restored files.
    pub files: Restored,
    /// The time to restore the files.
    pub files_took: Duration,
    /// The time to start the server and replay the log.
    pub replay_took: Duration,
    /// The new timeline.
    pub timeline: Timeline,
    /// The end of the replayed log, where the new timeline begins.
    pub end: Lsn,
    /// The cluster's settings at the recovery target, if the repository has them.
    pub settings: Option<ClusterSettings>,
    /// What the user must know about the restored copy, one fact each.
    pub notes: Vec<String>,
    /// The note on values that the replay could not reproduce.
    pub inexact_note: Option<String>,
    /// The note on settings that keep the copy from reaching other systems.
    pub isolation_note: Option<String>,
}

impl Recovered {
    /// The result of the job that has restored the data of a member.
    pub fn seeded(self) -> Seeded {
        let Self { backup, files: Restored { bytes, fetched_bytes, .. }, timeline, end, .. } = self;
        Seeded { backup: backup.id, bytes, fetched_bytes, timeline, end }
    }

    /// Fails if the replay was inexact, so that the copy does not replace the original values.
    pub fn expect_exact(&self) -> Result<()> {
        let note = self.inexact_note.as_ref();
        let refuse = |note| format!("{note}. A restore with --target or --into accepts that");
        note.map_or(Ok(()), |note| Err(crate::Error::Refused(refuse(note))))
    }
}
