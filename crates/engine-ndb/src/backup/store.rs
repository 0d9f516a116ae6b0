//! The worker's part of a backup: it stores the collected parts in a repository.

use super::{Spec, job_error, manifest::Manifest};
use sempre_backup::{BLOCK_BYTES, Backup, Options, Progress, Repository, Writer, Writing};
use sempre_backup_jobs::{BaseBackupTask, Error, Result, unix_ms};
use sempre_model::{Lsn, Timeline};
use std::sync::Arc;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::UnixStream,
};

/// There is no log, but the repository computes segment numbers from this size.
const SEGMENT_BYTES: u64 = 16 << 20;

pub async fn back_up(
    task: &BaseBackupTask,
    repository: &Repository,
    progress: Arc<Progress>,
) -> Result<Backup> {
    let (spec, began_unix_ms) = (task.server.decode::<Spec>()?, unix_ms());
    repository.expect_owner().await?;
    repository.fill_reserve().await?;
    let mut agent = BufReader::new(
        UnixStream::connect(&spec.socket).await.map_err(Error::io("connect to", &spec.socket))?,
    );
    let mut line = String::new();
    agent.read_line(&mut line).await.map_err(Error::io("read from", &spec.socket))?;
    serde_json::from_str::<std::result::Result<(), String>>(&line)?.map_err(Error::Refused)?;
    let manifest = Manifest::open(&spec.staging).map_err(job_error)?;

    let mut writer =
        Writer::announce_of(repository, unix_ms(), !task.full, Some(task.owner.as_str())).await?;
    let mut alarms = Vec::from_iter(repository.check_parent(&mut writer).await?);
    if let Err(error) = repository.renew_protection().await {
        tracing::warn!("the Object Lock retention of the keys was not renewed: {error}");
    }
    // An alarm suspends retention, so a lasting omission raises it only once.
    let earlier = repository.backups().await?.pop().map(|it| it.notes).unwrap_or_default();
    let omission = manifest.notes.last().filter(|_| !manifest.definitions.local_tables.is_empty());
    alarms.extend(omission.filter(|note| !earlier.contains(note)).cloned());
    let options = Options {
        threads: task.threads,
        splits_files: true,
        max_bytes_per_s: task.max_bytes_per_s,
        ..Options::default()
    };
    let parent = writer.parent().map(|it| it.id.clone());
    progress.expect(sempre_fs_util::bytes_below(&spec.staging));
    let mut writing = Writing::begin(writer, options, progress);
    let id = writing.id().to_owned();
    let publish = async {
        let sorted_segments =
            writing.copy(sempre_backup_log::list_files(&spec.staging, &|_| false)?).await?;
        // A file that vanishes during the copy is left out without an error.
        Manifest::open(&spec.staging).map_err(job_error)?;
        let stats = writing.stats();
        alarms.extend(repository.alarms_of(&stats).await?);
        let backup = Backup {
            id: id.clone(),
            parent,
            member: spec.me,
            from_standby: false,
            version_num: manifest.version_num,
            began_unix_ms,
            ended_unix_ms: manifest.ended_unix_ms,
            timeline: Timeline(1),
            start: Lsn(0),
            stop: Lsn(0),
            wal_segment_bytes: SEGMENT_BYTES,
            label: serde_json::to_string(&task.settings)?,
            tablespaces: Vec::new(),
            block_bytes: BLOCK_BYTES,
            sorted_segments,
            late_segments: 0,
            stats,
            alarms,
            notes: manifest.notes,
            data_checksums: None,
            relied_on_summaries: 0,
            compared_because: None,
        };
        Ok(writing.publish(backup).await?)
    };
    let published = publish.await;
    if matches!(&published, Err(Error::Repository(error)) if error.is_out_of_space()) {
        repository.discard_attempt(&id, unix_ms()).await;
    }
    published
}
