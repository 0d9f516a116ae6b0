//! The file backups of a repository, and the backup of a file set.

use crate::{
    Error, FilesTask, Pruned, RepositoryLocation, Result, SourcePlan, machine::SnapshotList,
    safeguards::conclude, unix_ms,
};
use sempre_backup::{Backup, Progress, Repository};
use sempre_file_backup::{Files, Snapshot, SnapshotSettings, access::Helper};
use sempre_image_backup::helper::{FileSession, Repositories};
use sempre_model::{
    MemberId,
    backup::{BackupResult, BackupWarnings, SourceId, StoreAt},
};
use std::{collections::BTreeSet, path::Path, sync::Arc};

pub use sempre_file_backup::{
    Change, Checked, Overwrite, RestoreSettings, Snapshots, check_excludes,
};

/// Why a set with the root directory is refused.
pub const SYSTEM_NEEDS_TABLE: &str = "the root directory needs a `[[files]]` table with `path = \"/\"` in the member's config file; \
     add one and restart the agent, or run `sempre setup --system`";
/// The number of missing snapshots that a message names.
const NAMED_MAX: usize = 10;

/// The file backups of a repository, with their flags.
pub struct FileBackups {
    pub(crate) repository: Repository,
    /// The file repository.
    pub files: Files,
    /// The snapshots that were not forgotten when it was opened.
    pub snapshots: Snapshots,
}

/// The manifest through which the shared safeguards see a snapshot.
fn manifest(snapshot: &Snapshot) -> Backup {
    let Snapshot { id, member, at_unix_ms, stats, alarms, notes, .. } = snapshot.clone();
    // `restic` stores a host name, which need not be a member's name.
    let member = MemberId::new(member).or_else(|_| MemberId::new("external"));
    let member = member.expect("the second name is valid");
    Backup { alarms, notes, ..Backup::without_log(id, member, at_unix_ms, stats) }
}

impl FileBackups {
    /// Opens the file backups, and lists their snapshots.
    pub async fn open(location: &RepositoryLocation) -> Result<Self> {
        Self::beside(location.open().await?, location).await
    }

    /// The same, if the repository at `location` is open.
    pub async fn beside(repository: Repository, location: &RepositoryLocation) -> Result<Self> {
        Self::list(repository, location.files()?).await
    }

    /// The same repository as it is now.
    pub(crate) async fn reopened(&self) -> Result<Self> {
        Self::list(self.repository.clone(), self.files.clone()).await
    }

    /// The engine of the cluster that made the backups.
    pub fn engine(&self) -> sempre_model::Engine {
        self.repository.identity().engine
    }

    async fn list(repository: Repository, files: Files) -> Result<Self> {
        let mut opened = Self { repository, files, snapshots: Snapshots::default() };
        opened.files.forgotten = opened.of_set(None).forgotten().await?;
        opened.files.damaged = opened.repository.known_damage().await?.objects;
        opened.snapshots = opened.files.snapshots().await?;
        Ok(opened)
    }

    /// The names of the sets that have snapshots.
    pub fn sets(&self) -> BTreeSet<&str> {
        self.snapshots.readable.iter().filter_map(|snapshot| snapshot.set.as_deref()).collect()
    }

    /// The view in which the snapshots of a set, or those of no set, are the backups.
    pub fn of_set(&self, set: Option<&str>) -> Repository {
        let own = self.snapshots.readable.iter().filter(|snapshot| snapshot.set.as_deref() == set);
        self.repository.file_set(own.map(manifest).collect(), self.snapshots.unreadable.clone())
    }

    /// For each snapshot whose ID begins with `wanted`, its set if that is known.
    pub fn sets_of(&self, wanted: &str) -> Vec<Option<&str>> {
        let readable = self.snapshots.readable.iter().map(|one| (&one.id, one.set.as_deref()));
        let others = self.snapshots.unreadable.iter().chain(&self.files.forgotten);
        let all = readable.chain(others.map(|id| (id, None)));
        all.filter(|(id, _)| id.starts_with(wanted)).map(|(_, set)| set).collect()
    }

    /// Removes forgotten snapshots and unused data, repairs what it can, and adds that to `total`.
    pub(crate) async fn collect(&self, is_forced: bool, total: &mut Pruned) -> Result<()> {
        self.repository.expect_owner().await?;
        let (flags, mut files) = (self.of_set(None), self.files.clone());
        files.forgotten = flags.forgotten().await?;
        // A full repository must still be pruned. Flags that stay explain the absent snapshots.
        let unlisted = SnapshotList::remove(&self.repository, &files.forgotten).await;
        let collected = match files.collect(unix_ms(), is_forced).await {
            Err(sempre_file_backup::Error::Store(error)) if error.is_out_of_space() => {
                self.repository.release_reserve().await?;
                files.collect_when_full(unix_ms()).await?
            }
            collected => collected?,
        };
        for id in collected.removed.iter().filter(|_| unlisted.is_ok()) {
            flags.remove_flags(id).await?;
        }
        total.bytes += collected.bytes;
        total.too_early += collected.too_early;
        total.stopped = total.stopped.take().or(collected.blocked.clone());
        total.blocked.extend(collected.blocked);
        total.blocked.extend((collected.retired_bytes > 0).then(|| {
            let megabytes = collected.retired_bytes.div_ceil(1 << 20);
            format!("{megabytes} MB of file backups stay for a day, because a running backup may use them")
        }));
        // The flags of snapshots use a reserve of their own.
        flags.fill_reserve().await?;
        Ok(self.repository.fill_reserve().await?)
    }
}

pub(crate) async fn back_up(task: &FilesTask, progress: Arc<Progress>) -> Result<BackupResult> {
    let FilesTask { set, request, location, .. } = task;
    expect_no_overlap(task)?;
    let mut backups = FileBackups::open(location).await?;
    task.writer.begin(&backups.repository).await?;
    let missing = SnapshotList::missing(&backups, task.newest.as_ref()).await?;
    if task.verifies_first {
        backups.files.damaged.extend(backups.files.check(progress.clone()).await?.known.objects);
    }
    let own = match &location.store {
        StoreAt::Folder(folder) => Some(folder.clone()),
        StoreAt::Member(on) if on.member.as_str() == set.member => Some(on.folder.clone()),
        _ => None,
    };
    let repositories = Repositories { all: task.local_repositories.clone(), own };
    let session = FileSession::begin(&set.paths, &repositories)?.map(Arc::new);
    if is_system(set)
        && !session.as_ref().is_some_and(|it| it.roots().iter().any(|it| it == Path::new("/")))
    {
        return Err(Error::Refused(SYSTEM_NEEDS_TABLE.into()));
    }
    let how = SnapshotSettings {
        helper: session.clone().map(|it| it as _),
        full: request.full,
        max_bytes_per_s: task.max_bytes_per_s,
        threads: task.threads,
        alarm: (!missing.is_empty()).then(|| describe_missing(&missing)),
        baseline: backups.of_set(Some(&set.name)).baseline().await?,
    };
    let snapshot = backups.files.back_up(set, how, progress).await;
    let ended = session.map_or(Ok(()), |it| it.end());
    let snapshot = snapshot?;
    let made = manifest(&snapshot);
    let warnings = snapshot.warnings.clone();
    backups.snapshots.readable.push(snapshot);
    let (source, view) = (SourceId::Files(set.name.clone()), backups.of_set(Some(&set.name)));
    let prune = async |mass_deletion| {
        SnapshotList::refresh(&backups, &missing).await?;
        let plan = SourcePlan::new(&source, view.clone(), &task.retention).await?;
        let mut pruned = plan.execute(mass_deletion).await?;
        backups.collect(false, &mut pruned).await.map(|()| pruned)
    };
    let mut result = conclude(&view, made, request.there, request.may_forget_many, prune).await;
    result.warnings = BackupWarnings { retention: result.warnings.retention, ..warnings };
    ended.map_err(|why| {
        Error::Refused(format!("snapshot {} is stored, but {why}", &result.id[..8]))
    })?;
    Ok(result)
}

fn is_system(set: &crate::FileSet) -> bool {
    set.paths.iter().any(|path| path == Path::new("/"))
}

/// Names listed snapshots that do not exist.
pub(crate) fn describe_missing(ids: &[String]) -> String {
    let first =
        Vec::from_iter(ids.iter().take(NAMED_MAX).map(|id| id.get(..8).unwrap_or(id))).join(", ");
    format!("{} file snapshots have disappeared without being forgotten: {first}", ids.len())
}

/// The cluster compares the paths of a set with the repository's, but does not resolve links.
fn expect_no_overlap(task: &FilesTask) -> Result<()> {
    let StoreAt::Folder(repository) = &task.location.store else { return Ok(()) };
    // The backup of a system leaves out the repository.
    let (Ok(repository), false) = (repository.canonicalize(), is_system(&task.set)) else {
        return Ok(());
    };
    let mut paths = task.set.paths.iter().filter_map(|path| path.canonicalize().ok());
    match paths.find(|path| path.starts_with(&repository) || repository.starts_with(path)) {
        Some(path) if task.set.excludes.is_empty() || path.starts_with(&repository) => {
            Err(Error::Refused(format!(
                "{} and the repository in {} overlap; exclude the repository, or choose other paths",
                path.display(),
                repository.display()
            )))
        }
        _ => Ok(()),
    }
}
