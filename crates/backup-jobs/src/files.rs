//! The jobs of file sets: backups, pruning and drills.

use crate::{
    Error, FilesTask, MassDeletion, Pruned, RepositoryLocation, Result,
    drill::{EXTRA_SPACE_BYTES, make_directory, run_checks},
    images::SourceDrillTask,
    prune::forget_expired,
    safeguards::conclude,
    unix_ms,
};
use sempre_backup::{Backup, Progress, Repository, Retention, Verdict};
use sempre_file_backup::{Files, Snapshot, SnapshotSettings, Snapshots};
use sempre_model::{
    MemberId,
    backup::{BackupResult, DrillReport, StoreAt},
};
use std::{collections::BTreeSet, path::Path, sync::Arc, time::Instant};

pub use sempre_file_backup::{Checked, RestoreSettings, check_excludes};

/// The environment variable that gives a check the directory of the restored files.
const FILES_VARIABLE: &str = "SEMPRE_FILES";
/// The space that a file may need besides its content.
const BLOCK_BYTES: u64 = 4096;

/// The file backups of a repository, with their flags.
pub struct FileBackups {
    repository: Repository,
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
        let mut opened =
            Self { repository, files: location.files()?, snapshots: Snapshots::default() };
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

    /// The verdict of retention on each snapshot of a set.
    pub async fn plan_prune(&self, set: &str, rules: &Retention) -> Result<Vec<Verdict>> {
        Ok(self.of_set(Some(set)).plan_retention(rules, &BTreeSet::new(), unix_ms()).await?)
    }

    /// Forgets the snapshots of a set that the rules do not retain.
    pub async fn expire(&self, set: &str, rules: &Retention, how: MassDeletion) -> Result<Pruned> {
        forget_expired(&self.of_set(Some(set)), self.plan_prune(set, rules).await?, how).await
    }

    /// Removes forgotten snapshots and unused data, repairs what it can, and adds that to `total`.
    pub async fn collect(&self, is_forced: bool, total: &mut Pruned) -> Result<()> {
        self.repository.expect_owner().await?;
        let (flags, mut files) = (self.of_set(None), self.files.clone());
        files.forgotten = flags.forgotten().await?;
        let collected = files.collect(unix_ms(), is_forced).await?;
        for id in &collected.removed {
            flags.remove_flags(id).await?;
        }
        total.bytes += collected.bytes;
        total.too_early += collected.too_early;
        total.blocked.extend(collected.blocked);
        total.blocked.extend((collected.retired_bytes > 0).then(|| {
            let megabytes = collected.retired_bytes.div_ceil(1 << 20);
            format!("{megabytes} MB of file backups stay for a day, because a running backup may use them")
        }));
        Ok(self.repository.fill_reserve().await?)
    }

    /// Restores the contents of a snapshot into the empty `directory`, and runs `checks` on them.
    pub async fn drill(
        &self,
        snapshot: &Snapshot,
        directory: &Path,
        threads: usize,
        checks: &[String],
        progress: Arc<Progress>,
    ) -> Result<DrillReport> {
        let (how, began) = (RestoreSettings { threads, contents_only: true }, Instant::now());
        let bytes = self.files.restore(snapshot, directory, how, progress).await?.bytes;
        let rto_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        run_checks(checks, FILES_VARIABLE, directory).await?;
        let (backup, checks) = (snapshot.id.clone(), checks.to_vec());
        Ok(DrillReport { backup, rto_ms, bytes, checks, ..DrillReport::default() })
    }
}

/// Creates the directory of a drill, and checks that it has room for a snapshot.
pub fn make_drill_directory(directory: &Path, snapshot: &Snapshot) -> Result<()> {
    let data_bytes = snapshot.bytes.saturating_sub(snapshot.stats.unread_bytes);
    make_directory(directory, data_bytes + snapshot.entries * BLOCK_BYTES + EXTRA_SPACE_BYTES)
}

pub(crate) async fn scheduled_drill(task: &SourceDrillTask) -> Result<DrillReport> {
    let backups = FileBackups::open(&task.location).await?;
    let (snapshot, directory) =
        (backups.snapshots.select(&task.name, None)?, task.directory.join("files"));
    make_drill_directory(&directory, snapshot)?;
    backups.drill(snapshot, &directory, task.threads, &task.checks, Arc::default()).await
}

pub(crate) async fn back_up(task: &FilesTask, progress: Arc<Progress>) -> Result<BackupResult> {
    let FilesTask { set, request, location, .. } = task;
    expect_no_overlap(task)?;
    let mut backups = FileBackups::open(location).await?;
    backups.repository.expect_owner().await?;
    if task.needs_single_key {
        backups.files.key_copies = 1;
    }
    if task.verifies_first {
        backups.files.damaged.extend(backups.files.check(progress.clone()).await?.known.objects);
    }
    let session = sempre_image_backup::helper::FileSession::begin(&set.paths)?.map(Arc::new);
    let how = SnapshotSettings {
        helper: session.clone().map(|it| it as _),
        full: request.full,
        max_bytes_per_s: task.max_bytes_per_s,
        threads: task.threads,
        baseline: backups.of_set(Some(&set.name)).baseline().await?,
    };
    let snapshot = backups.files.back_up(set, how, progress).await;
    let ended = session.map_or(Ok(()), |it| it.end());
    let snapshot = snapshot?;
    let made = manifest(&snapshot);
    backups.snapshots.readable.push(snapshot);
    let (view, backups) = (backups.of_set(Some(&set.name)), &backups);
    let prune = |mass_deletion| async move {
        let mut pruned = backups.expire(&set.name, &task.retention, mass_deletion).await?;
        backups.collect(false, &mut pruned).await.map(|()| pruned)
    };
    let result = conclude(&view, made, request.there, request.may_forget_many, prune).await;
    ended.map_err(|why| {
        Error::Refused(format!("snapshot {} is stored, but {why}", &result.id[..8]))
    })?;
    Ok(result)
}

/// The cluster compares the paths of a set with the repository's, but does not resolve links.
fn expect_no_overlap(task: &FilesTask) -> Result<()> {
    let StoreAt::Folder(repository) = &task.location.store else { return Ok(()) };
    let Ok(repository) = repository.canonicalize() else { return Ok(()) };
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
