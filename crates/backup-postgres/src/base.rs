//! A base backup of a running server.

use crate::{
    Configuration, Error, PostgresServer, Result,
    archived::{begin_backup, wait_for_wal},
    coverage::{Coverage, is_on},
    file_rules::RelationRules,
    pages::PAGE_BYTES,
    summaries::{self, Server},
};
use sempre_backup::{
    Backup, CONTROL_FILE, Options, Progress, Repository, Source, SourceContent, Stats, Writer,
    Writing,
};
use sempre_backup_jobs::{BaseBackupTask, unix_ms};
use sempre_model::Lsn;
use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// The number of attempts to read the control file while the server writes it.
const CONTROL_TRIES: usize = 100;

/// The parameters of a base backup.
pub struct BaseBackup<'a> {
    /// The task.
    pub task: &'a BaseBackupTask,
    /// The server to back up.
    pub server: PostgresServer,
    /// The repository.
    pub repository: &'a Repository,
}

/// Takes a base backup of a running primary or standby. Its WAL must be archived to the same
/// repository.
pub async fn back_up(base: &BaseBackup<'_>, progress: Arc<Progress>) -> Result<Backup> {
    let BaseBackup { task, server: PostgresServer { instance, .. }, repository } = base;
    let began_unix_ms = unix_ms();
    repository.expect_cluster(instance.me.as_str(), instance.control_data()?.system_identifier)?;
    repository.expect_owner().await?;
    repository.fill_reserve().await?;
    let newest = repository.backups().await?.pop();
    let detached = repository.list_histories().await?.detached.pop_last();
    let is_detached = newest.as_ref().is_some_and(|backup| Some(backup.timeline) < detached);
    let is_upgraded = newest.is_some_and(|b| b.version_num / 10_000 != instance.installation.major);
    let is_incremental = !task.full && !is_upgraded && !is_detached;
    let writer =
        Writer::announce_of(repository, began_unix_ms, is_incremental, Some(task.owner.as_str()))
            .await?;
    let id = writer.id().to_owned();
    let made = copy(base, writer, began_unix_ms, progress).await;
    if matches!(&made, Err(Error::Repository(error)) if error.is_out_of_space()) {
        repository.discard_attempt(&id, unix_ms()).await;
    }
    made
}

async fn copy(
    base: &BaseBackup<'_>,
    mut writer: Writer,
    began_unix_ms: u64,
    progress: Arc<Progress>,
) -> Result<Backup> {
    let BaseBackup { task, server: PostgresServer { instance, .. }, repository } = base;
    let (session, begun) = begin_backup(base, &format!("sempre {}", writer.id())).await?;
    let control = instance.control_data()?;
    let unsaved = save_configuration(base, begun.start).await?;
    if let Err(error) = repository.renew_protection().await {
        tracing::warn!(
            "the Object Lock retention of the repository's keys was not renewed: {error}"
        );
    }
    let check_parent = repository.check_parent(&mut writer).await?;
    let parent = writer.parent().cloned();
    let options = Options {
        threads: task.threads,
        splits_files: true,
        max_bytes_per_s: task.max_bytes_per_s,
        trust_stamps: parent.as_ref().is_some_and(|p| p.member == instance.me),
        ..Options::default()
    };
    let has_checksums = control.data_checksums && control.page_bytes == PAGE_BYTES as u64;
    let segment_pages =
        u32::try_from(control.segment_pages).ok().filter(|n| has_checksums && *n > 0);
    let mut writing = Writing::begin(writer, options, progress.clone());

    let server = Server { instance, session: &session, control: &control, begun: &begun };
    let (changes, timeline, compared_because) =
        match summaries::changes_since(parent.as_ref(), &server).await {
            Ok((changes, timeline)) => (Some(changes), Some(timeline), None),
            Err(why) => {
                tracing::info!("WAL summaries are not used, so files are read and compared: {why}");
                (None, None, Some(why))
            }
        };
    let rules = Arc::new(RelationRules { changes, segment_pages, bad_pages: Default::default() });
    writing.set_rules(rules.clone());
    let data_dir = &instance.layout.data_dir;
    let listed = {
        let data_dir = data_dir.clone();
        let listing = tokio::task::spawn_blocking(move || sempre_backup::list(&data_dir));
        listing.await.unwrap_or_else(sempre_backup::resume_panic)?
    };
    progress.expect(listed.iter().map(Source::file_bytes).sum());
    let sorted_segments = writing.copy(listed).await?;
    let kept = ControlCopy::read(data_dir, &instance.layout.config_dir).await?;
    let late_segments = writing.copy(vec![kept.source()?]).await?;
    drop(kept);
    let ended = session.end_backup().await?;
    // A standby may switch to a new primary's timeline before the backup ends. The backup then
    // belongs to that timeline.
    let timeline_of_end = ended.timeline.max(instance.control_data()?.min_recovery_timeline);
    let ended_unix_ms = unix_ms();
    drop(session);
    if let Some(timeline) = timeline.filter(|timeline| *timeline != ended.timeline) {
        // Blocks were skipped on the basis of another timeline's summaries.
        return Err(Error::OtherTimeline { thought: timeline, is: ended.timeline });
    }

    let (coverage, history) =
        wait_for_wal(repository, &control, timeline_of_end, begun.start..ended.stop).await?;
    if let Some((from, to)) = coverage.gap(begun.start, ended.stop, &history) {
        return Err(Error::Gap { from, to });
    }
    let earlier = repository.backups().await?;
    let previous = earlier.iter().rfind(|backup| is_on(backup, &history));
    let from = previous.map_or(begun.start, |previous| previous.start);
    let coverage = Coverage::since(repository, control.wal_segment_bytes, from).await?;
    let gap = coverage.newest_gap(&earlier, &history);
    let gap = gap.filter(|(from, _)| !coverage.upgrades.contains(from));
    let wrong = rules.bad_pages.not_restored_by_wal(begun.start, ended.stop);
    let stats = Stats { wrong_pages: wrong.pages, ..writing.stats() };
    let mut alarms = repository.alarms_of(&stats).await?;
    alarms.extend(check_parent.into_iter().chain(unsaved));
    // The archiver's warning ends with this backup, and the gap stays.
    alarms.extend(gap.filter(|(from, to)| from < to).map(|(from, to)| {
        format!("WAL from {from} to {to} is missing, so the time between that gap and this backup cannot be restored")
    }));
    if wrong.pages > 0 {
        if task.refuse_wrong_pages {
            return Err(Error::WrongPages(wrong.to_string()));
        }
        alarms.insert(0, wrong.to_string());
    }
    let relied_on_summaries = match (&parent, timeline) {
        (Some(parent), Some(_)) => parent.relied_on_summaries.saturating_add(1),
        _ => 0,
    };
    let backup = Backup {
        id: writing.id().to_owned(),
        parent: parent.map(|p| p.id),
        member: instance.me.clone(),
        from_standby: begun.on_standby,
        version_num: begun.version_num,
        began_unix_ms,
        ended_unix_ms,
        timeline: timeline_of_end,
        start: begun.start,
        stop: ended.stop,
        wal_segment_bytes: control.wal_segment_bytes,
        label: ended.label,
        tablespaces: begun.tablespaces,
        block_bytes: sempre_backup::BLOCK_BYTES,
        sorted_segments,
        late_segments,
        stats,
        alarms,
        data_checksums: Some(control.data_checksums),
        relied_on_summaries,
        notes: Vec::new(),
        compared_because,
    };
    Ok(writing.publish(backup).await?)
}

/// Saves the configuration. Returns an alarm if it cannot be read, which does not prevent the backup.
async fn save_configuration(base: &BaseBackup<'_>, lsn: Lsn) -> Result<Option<String>> {
    let BaseBackup { task, server: PostgresServer { instance, .. }, repository } = base;
    let is_saved =
        task.primary_saves_configuration && !repository.configuration_versions().await?.is_empty();
    match Configuration::read(instance, task.settings.clone()) {
        Ok(_) if is_saved => Ok(None),
        Ok(configuration) => configuration.save(repository, lsn).await.map(|()| None),
        Err(error) => Ok(Some(format!("the configuration was not saved: {error}"))),
    }
}

/// A copy of the control file, made while the server may be writing it.
struct ControlCopy(PathBuf);

impl ControlCopy {
    async fn read(data_dir: &Path, beside: &Path) -> Result<Self> {
        let file = data_dir.join(CONTROL_FILE);
        let read = || fs::read(&file).map_err(Error::io("read", &file));
        for _ in 0..CONTROL_TRIES {
            // A torn read would differ from the next read.
            let (first, again) = (read()?, read()?);
            if again == first {
                // Backups into other repositories may be made at the same time, by other processes.
                let kept = beside.join(format!("pg_control.backup-{}", std::process::id()));
                fs::write(&kept, &again).map_err(Error::io("write", &kept))?;
                return Ok(Self(kept));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let source = std::io::Error::other("the file kept changing while it was read");
        Err(Error::io("read", file)(source))
    }

    fn source(&self) -> Result<Source> {
        let metadata = fs::metadata(&self.0).map_err(Error::io("stat", &self.0))?;
        Ok(Source {
            path: CONTROL_FILE.to_owned(),
            from: self.0.clone(),
            mode: 0o600,
            what: SourceContent::File(metadata.len(), Default::default()),
        })
    }
}

impl Drop for ControlCopy {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
