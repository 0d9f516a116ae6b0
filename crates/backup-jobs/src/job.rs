//! The protocol between the agent and a worker process.
//!
//! A worker reads its job as one line of JSON and writes each message as one line of JSON. Both
//! sides run the same binary, so the format needs no compatibility between releases.

use crate::{ClusterSettings, EngineData, FileSet, RepositoryLocation, ServerSpec};
use sempre_backup::Retention;
use sempre_model::{
    Engine, Lsn, Timeline,
    backup::{ArchiveView, BackupProgress, BackupResult, DrillReport, RecoveryTarget},
};
use serde::{Deserialize, Serialize};

/// The input of a worker.
#[derive(Serialize, Deserialize)]
pub struct Job {
    /// The engine whose [`BackupEngine`](crate::BackupEngine) runs the task.
    pub engine: Engine,
    /// The work.
    pub task: Task,
}

/// The work of a job.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// Archives the primary's log until an error occurs.
    Archive(ArchiveTask),
    /// Fences the archivers of older generations, and reads the end of a timeline.
    Fence(FenceTask),
    /// Reads the end of the newest history.
    ReadEnd(RepositoryLocation),
    /// Takes a base backup and applies retention.
    BaseBackup(BaseBackupTask),
    /// Seeds a data directory from a backup. The engine's driver makes the request.
    Seed(EngineData),
    /// Runs a restore drill.
    Drill(DrillTask),
    /// Tries an in-place restore in the drill directory.
    Trial(DrillTask, RecoveryTarget),
    /// Backs up a file set and applies retention.
    Files(FilesTask),
    /// Backs up a disk image and applies retention.
    Image(crate::images::ImageTask),
    /// Runs a restore drill of a file set or a disk image.
    SourceDrill(crate::SourceDrill),
    /// Copies a repository.
    Copy(crate::copy::CopyTask),
    /// Verifies a repository or a copy.
    Verify(RepositoryLocation, crate::expected::Expected),
    /// Lists a directory of a snapshot, or reads a file.
    Browse(RepositoryLocation, sempre_model::backup::browse::BrowseRequest),
}

/// The parameters of [`Task::Archive`].
#[derive(Serialize, Deserialize)]
pub struct ArchiveTask {
    /// The local server, and the primary if that is another member.
    pub server: ServerSpec,
    /// The name under which the primary sees the connection.
    pub connection_name: String,
    /// The replication slot that retains the log until it is archived.
    pub slot: String,
    /// The repository.
    pub location: RepositoryLocation,
    /// The generation whose log is archived.
    pub generation: u64,
    /// Whether the archiver may be in the sync set.
    pub synchronous: bool,
    /// The primary must have all that was archived in this generation or a later one. `None` if a
    /// failover has just compared the primary with the repository.
    pub intact_since: Option<u64>,
    /// The time of the newest base backup, if a gap was found after it. A newer backup changes the
    /// job, so the archiver restarts and checks for gaps again.
    pub gap_after_backup: Option<u64>,
    /// The minimum time between two flushes while no commit waits, in ms.
    pub flush_interval_ms: u64,
    /// Whether the store is S3 and every failover seals its partial segments.
    pub partials_are_sealed: bool,
    /// The number of segments that may be stored concurrently.
    pub uploads: usize,
}

/// The number of threads of a backup or a restore that a member runs beside its database.
pub fn threads(policy: &sempre_model::Policy) -> usize {
    match policy.backup_threads {
        0 => (std::thread::available_parallelism().map_or(1, |cpus| cpus.get()) / 4).clamp(2, 4),
        count => count as usize,
    }
}

/// The parameters of [`Task::Fence`].
#[derive(Serialize, Deserialize)]
pub struct FenceTask {
    /// The repository.
    pub location: RepositoryLocation,
    /// The repository refuses the log of generations below this one.
    pub below: u64,
    /// The timeline of the last primary that served.
    pub timeline: Timeline,
}

/// The parameters of [`Task::BaseBackup`].
#[derive(Serialize, Deserialize)]
pub struct BaseBackupTask {
    /// The server to back up, and the primary if that is another member.
    pub server: ServerSpec,
    /// The repository.
    pub location: RepositoryLocation,
    /// Identifies a writer that takes one backup at a time, so it may resume its failed attempts.
    pub owner: String,
    /// Whether to take a full backup instead of an incremental one.
    pub full: bool,
    /// The number of threads that copy files.
    pub threads: usize,
    /// The stored data may be damaged.
    pub verifies_first: bool,
    /// The limit of the read rate.
    pub max_bytes_per_s: Option<u64>,
    /// Whether a page checksum failure fails the backup.
    pub refuse_wrong_pages: bool,
    /// The retention rules to apply afterwards.
    pub retention: Retention,
    /// Whether an operator has confirmed that retention may expire many backups in one run.
    pub mass_deletion_confirmed: bool,
    /// The number of backups at the last count.
    pub previous_count: Option<u32>,
    /// The cluster's settings at the start of the backup.
    pub settings: ClusterSettings,
    /// Whether the primary saves its configuration in the repository. A standby's configuration
    /// must not replace it.
    pub primary_saves_configuration: bool,
}

/// The parameters of [`Task::Drill`].
#[derive(Serialize, Deserialize)]
pub struct DrillTask {
    /// The server whose binaries are used.
    pub server: ServerSpec,
    /// The empty [`drill_dir`](crate::drill_dir). The agent removes it afterwards.
    pub directory: std::path::PathBuf,
    /// The directory of the agent's sockets.
    #[serde(default)]
    pub run_dir: std::path::PathBuf,
    /// The repository.
    pub location: RepositoryLocation,
    /// The primary's position and the archive's lag in ms, if they are known.
    pub primary: Option<(Lsn, u64)>,
    /// The user's checks, as shell commands.
    pub checks: Vec<String>,
    /// The number of files to restore concurrently.
    pub threads: usize,
}

/// The parameters of [`Task::Files`].
#[derive(Serialize, Deserialize)]
pub struct FilesTask {
    /// The files.
    pub set: FileSet,
    /// The repository.
    pub location: RepositoryLocation,
    /// The request.
    pub request: sempre_model::backup::PendingBackup,
    /// The stored data may be damaged.
    pub verifies_first: bool,
    /// The ID of the newest snapshot that the cluster knows.
    pub newest: Option<String>,
    /// This member as the writer of the repository.
    pub writer: crate::machine::Writer,
    /// The directories of the repositories and copies that members access directly.
    pub local_repositories: Vec<std::path::PathBuf>,
    /// The number of threads that compress and encrypt.
    pub threads: usize,
    /// The limit of the read rate.
    pub max_bytes_per_s: Option<u64>,
    /// The retention rules to apply afterwards.
    pub retention: Retention,
}

/// A message from a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "a job sends few messages")]
pub enum WorkerMessage {
    /// The position of the archive.
    Archived(ArchiveView),
    /// The progress of a backup or a restore.
    Progress(BackupProgress),
    /// The job succeeded.
    Done(JobResult),
    /// The job failed.
    Failed(sempre_model::codes::Failure),
}

/// The result of a successful job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobResult {
    /// The repository is fenced, and the timeline ends here.
    Fenced(Lsn),
    /// The newest history ends here.
    End(sempre_model::rollback::ArchivedEnd),
    /// A base backup or a file backup was taken.
    Backup(BackupResult),
    /// A disk image was backed up. The texts are remarks about how it was read.
    Image(BackupResult, Vec<String>),
    /// A data directory was seeded.
    Seeded(Seeded),
    /// A drill succeeded.
    Drill(DrillReport),
    /// A trial restore found no fault. The text says why it has not replayed the log.
    Trial(Option<String>),
    /// A copy or a verification has ended.
    Repository(sempre_model::backup::copies::RepositoryReport),
    /// The entries of a snapshot.
    Entries(Vec<sempre_model::backup::browse::SnapshotEntry>),
}

/// The result of seeding a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seeded {
    /// The ID of the base backup.
    pub backup: String,
    /// The size of the backup's files.
    pub bytes: u64,
    /// The bytes that were fetched from the repository. The rest was already in the directory.
    pub fetched_bytes: u64,
    /// The timeline of the data.
    pub timeline: Timeline,
    /// The end of the replayed log.
    pub end: Lsn,
}
