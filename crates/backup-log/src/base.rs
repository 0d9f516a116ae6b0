//! The steps of a base backup that do not depend on the engine.

use crate::{Commit, Configuration, Coverage, Piece, Scan, Scanned, history::Point, log::Log};
use sempre_backup::{
    BLOCK_BYTES, Backup, Options, Progress, Repository, Source, SourceContent, Writer, Writing,
    stamp,
};
use sempre_backup_jobs::{BaseBackupTask, Error, Result, unix_ms};
use sempre_model::{Lsn, MemberId};
use serde::{Deserialize, Serialize};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

/// A backup fails if the log that it waits for does not grow for this long.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(600);
/// The first and the longest interval at which the archive is polled.
const POLL_MIN: Duration = Duration::from_millis(25);
const POLL_MAX: Duration = Duration::from_secs(2);

/// Whether the first [`Commit::state`] has every transaction of the second.
pub type Contains = fn(&str, &str) -> bool;

/// The position of a backup in the log. The manifest stores it as JSON in `label`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// The last transaction up to which the backup has all.
    pub start: Commit,
    /// The first transaction after which it has none. Usually it equals `start`.
    pub stop: Commit,
    /// What the engine needs for a restore.
    pub engine: serde_json::Value,
}

impl Label {
    /// The label of a backup.
    pub fn of(backup: &Backup) -> Result<Self> {
        Ok(serde_json::from_str(&backup.label)?)
    }
}

/// What an engine reports after it has copied the files.
#[derive(Clone, Debug)]
pub struct Copied {
    /// The transactions that the files have, as a [`Commit::state`].
    pub state: String,
    /// The comparison of states.
    pub contains: Contains,
    /// Whether the server was a standby.
    pub from_standby: bool,
    /// The server's version, such as 101111.
    pub version_num: u32,
    /// The number of file list segments that are sorted by path.
    pub sorted_segments: u32,
    /// The number of further segments.
    pub late_segments: u32,
    /// The value of [`Label::engine`].
    pub engine: serde_json::Value,
    /// The engine's own alarms.
    pub alarms: Vec<String>,
    /// See [`Backup::notes`].
    pub notes: Vec<String>,
}

/// A base backup in progress.
pub struct BaseBackup {
    /// Stores the files.
    pub writing: Writing,
    /// The archived log has no gap after this transaction. The files must have it, so a standby
    /// that is behind must catch up first.
    pub log_start: Commit,
    repository: Repository,
    member: MemberId,
    parent: Option<String>,
    began_unix_ms: u64,
    alarms: Vec<String>,
}

impl BaseBackup {
    /// Waits until the repository has a log, announces the backup, and saves the configuration.
    pub async fn begin(
        task: &BaseBackupTask,
        repository: &Repository,
        member: MemberId,
        configuration: Result<Configuration>,
        progress: Arc<Progress>,
    ) -> Result<Self> {
        repository.expect_owner().await?;
        repository.fill_reserve().await?;
        let mut wait = Wait::new();
        let log = loop {
            match Log::open_from(repository, None, u64::MAX).await? {
                Some(log) => break log,
                None => wait.pause(Lsn(0), "no log is archived").await?,
            }
        };
        let first = log.history.spans.iter().rfind(|span| !span.continues);
        let log_start = first.unwrap_or(log.history.last()).after.clone();
        let began_unix_ms = unix_ms();
        let owner = Some(task.owner.as_str());
        let mut writer = Writer::announce_of(repository, began_unix_ms, !task.full, owner).await?;
        let mut alarms = Vec::from_iter(repository.check_parent(&mut writer).await?);
        let is_saved = task.primary_saves_configuration
            && !repository.configuration_versions().await?.is_empty();
        match configuration {
            Ok(_) if is_saved => {}
            Ok(configuration) => configuration.save(repository, log_start.lsn).await?,
            Err(error) => alarms.push(format!("the configuration was not saved: {error}")),
        }
        if let Err(error) = repository.renew_protection().await {
            tracing::warn!("the Object Lock retention of the keys was not renewed: {error}");
        }
        let options = Options {
            threads: task.threads,
            splits_files: true,
            max_bytes_per_s: task.max_bytes_per_s,
            trust_stamps: writer.parent().is_some_and(|parent| parent.member == member),
            ..Options::default()
        };
        let parent = writer.parent().map(|parent| parent.id.clone());
        let (writing, repository) = (Writing::begin(writer, options, progress), repository.clone());
        Ok(Self { writing, log_start, repository, member, parent, began_unix_ms, alarms })
    }

    /// Ends the backup with the result of the engine's copy. It waits until the log is archived up
    /// to the files' position, and publishes the backup.
    pub async fn finish(self, copied: Result<Copied>) -> Result<Backup> {
        let (repository, id) = (self.repository.clone(), self.writing.id().to_owned());
        let made = async { self.publish(copied?).await }.await;
        if matches!(&made, Err(Error::Repository(error)) if error.is_out_of_space()) {
            repository.discard_attempt(&id, unix_ms()).await;
        }
        made
    }

    async fn publish(self, copied: Copied) -> Result<Backup> {
        let (repository, ended_unix_ms) = (&self.repository, unix_ms());
        let (start, stop, segment_bytes) = locate(repository, &copied).await?;
        let (stats, earlier) = (self.writing.stats(), repository.backups().await?);
        // An alarm suspends retention, so a lasting omission raises it only once.
        let is_known =
            !copied.notes.is_empty() && earlier.last().is_some_and(|b| b.notes == copied.notes);
        let mut alarms = if is_known { Vec::new() } else { copied.alarms };
        alarms.extend(repository.alarms_of(&stats).await?);
        alarms.extend(self.alarms);
        // The archiver's warning ends with this backup, and the gap stays.
        if Coverage::of_newest(repository, &earlier).await?.newest_gap(&earlier).is_some() {
            let log = repository.identity().engine.capabilities().log_name;
            alarms.push(format!(
                "a part of the {log} is missing, so the time between that gap and this backup cannot be restored"
            ));
        }
        let label = Label { start: start.commit, stop: stop.commit, engine: copied.engine };
        let backup = Backup {
            parent: self.parent,
            from_standby: copied.from_standby,
            version_num: copied.version_num,
            ended_unix_ms,
            timeline: stop.timeline,
            start: start.offset,
            stop: stop.offset,
            wal_segment_bytes: segment_bytes,
            label: serde_json::to_string(&label)?,
            block_bytes: BLOCK_BYTES,
            sorted_segments: copied.sorted_segments,
            late_segments: copied.late_segments,
            alarms,
            notes: copied.notes,
            ..Backup::without_log(self.writing.id().into(), self.member, self.began_unix_ms, stats)
        };
        Ok(self.writing.publish(backup).await?)
    }
}

/// Waits until the log has every transaction of the files. Returns the points of [`Label`], and the
/// segment size.
async fn locate(repository: &Repository, copied: &Copied) -> Result<(Point, Point, u64)> {
    let (Copied { state, contains, .. }, mut wait) = (copied, Wait::new());
    let mut from = u64::MAX;
    let refused = |why: String| Error::Refused(format!("the copy is at {state}, but {why}"));
    loop {
        let log = Log::open_from(repository, None, from).await?;
        let log = log.ok_or_else(|| refused("the archived log is gone".into()))?;
        let start = log.last_where(Lsn::MAX, &|at| contains(state, &at.commit.state)).await?;
        let start = start.ok_or_else(|| refused("the archived log begins later".into()))?;
        let segment_bytes = log.history.segment_bytes;
        from = log.number_at(start.offset);
        let (mut stop, mut scan) = (start.clone(), Scan::new(log, start.offset));
        while !contains(&stop.commit.state, state) {
            match scan.next().await? {
                Some(Scanned::Piece(Piece::Commit(commit))) => stop = scan.point(commit),
                Some(Scanned::Piece(Piece::Data(_))) => {}
                Some(Scanned::Gap(why)) => return Err(refused(why)),
                None => break,
            }
        }
        if contains(&stop.commit.state, state) {
            return Ok((start, stop, segment_bytes));
        }
        // Only a later start is progress. A copy that has diverged never gets one.
        let why = format!(
            "the copy is at {state}, and the archived log has its transactions only up to {}",
            start.commit.state
        );
        wait.pause(start.offset, &why).await?;
    }
}

/// A wait for the archiver.
struct Wait {
    offset: Lsn,
    since: Instant,
    pause: Duration,
}

impl Wait {
    fn new() -> Self {
        Self { offset: Lsn(0), since: Instant::now(), pause: POLL_MIN }
    }

    /// Pauses, or fails with `why` if `offset` has not advanced for too long.
    async fn pause(&mut self, offset: Lsn, why: &str) -> Result<()> {
        if offset > self.offset {
            (self.offset, self.since) = (offset, Instant::now());
        }
        if self.since.elapsed() > ARCHIVE_TIMEOUT {
            return Err(Error::Refused(format!(
                "{why}. `sempre status` shows whether the log is being archived"
            )));
        }
        tokio::time::sleep(self.pause).await;
        self.pause = (self.pause * 2).min(POLL_MAX);
        Ok(())
    }
}

/// Lists a directory that does not change, sorted by path. Links are followed, so that a restore
/// writes only to its target. `skip` gets each relative path. It blocks.
pub fn list_files(dir: &Path, skip: &dyn Fn(&str) -> bool) -> Result<Vec<Source>> {
    let (mut found, mut pending) = (Vec::new(), vec![(dir.to_owned(), String::new())]);
    while let Some((dir, prefix)) = pending.pop() {
        for entry in fs::read_dir(&dir).map_err(Error::io("list", &dir))? {
            let from = entry.map_err(Error::io("list", &dir))?.path();
            let Some(name) = from.file_name().and_then(|name| name.to_str()) else {
                return Err(Error::Refused(format!("the name of {} is not UTF-8", from.display())));
            };
            let path = format!("{prefix}{name}");
            if path == "lost+found" || skip(&path) {
                continue;
            }
            let metadata = fs::metadata(&from).map_err(Error::io("stat", &from))?;
            let what = if metadata.is_dir() {
                pending.push((from.clone(), format!("{path}/")));
                SourceContent::Dir
            } else if metadata.is_file() {
                SourceContent::File(metadata.len(), stamp(&metadata))
            } else {
                continue;
            };
            found.push(Source { path, from, mode: metadata.permissions().mode() & 0o7777, what });
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(found)
}
