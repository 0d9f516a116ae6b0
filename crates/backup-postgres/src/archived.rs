//! Makes sure that the archive has the WAL of a base backup.

use crate::{BaseBackup, Coverage, Error, PostgresServer, Result};
use sempre_backup::Repository;
use sempre_model::{Lsn, Timeline};
use sempre_postgres::{BackupStart, ControlData, History, Session};
use std::{
    ops::Range,
    time::{Duration, Instant},
};

/// Waiting ends when the archive or the standby has made no progress for this long.
const STALL: Duration = Duration::from_secs(600);
/// The longest pause between two checks.
const POLL_MAX: Duration = Duration::from_secs(1);
/// How often a backup is started before a gap after its start is an error.
const STARTS_MAX: usize = 3;

/// Waits for a position that advances.
struct Waiting {
    position: Lsn,
    since: Instant,
    pause: Duration,
}

impl Waiting {
    fn new() -> Self {
        Self { position: Lsn(0), since: Instant::now(), pause: Duration::from_millis(10) }
    }

    /// Pauses. False: the position has stalled.
    async fn pause(&mut self, position: Lsn) -> bool {
        if position > self.position {
            (self.position, self.since) = (position, Instant::now());
        }
        tokio::time::sleep(self.pause).await;
        self.pause = (self.pause * 3 / 2).min(POLL_MAX);
        self.since.elapsed() < STALL
    }
}

/// Starts a backup at a checkpoint from which the archive has all WAL.
///
/// A standby starts at its last restart point, which can be older than the archive or than a gap. It
/// gets a new one only from a checkpoint of the primary.
pub(crate) async fn begin_backup(
    base: &BaseBackup<'_>,
    label: &str,
) -> Result<(Session, BackupStart)> {
    let PostgresServer { instance, admin_password, primary } = &base.server;
    let mut starts = 0;
    loop {
        let session = instance.worker_session(admin_password).await?;
        let begun = session.begin_backup(label).await?;
        let control = instance.control_data()?;
        let timeline = control.timeline.max(control.min_recovery_timeline);
        let first = Lsn(begun.start.0 + 1);
        let (coverage, history) =
            wait_for_wal(base.repository, &control, timeline, begun.start..first).await?;
        let Some((from, to)) = coverage.gap(begun.start, begun.start, &history) else {
            return Ok((session, begun));
        };
        starts += 1;
        if starts == STARTS_MAX {
            return Err(Error::Gap { from, to });
        }
        if let Some(primary) = primary.as_ref().filter(|_| begun.on_standby) {
            wait_for_replay(&session, instance.checkpoint_on(primary, admin_password).await?)
                .await?;
        }
    }
}

async fn wait_for_replay(session: &Session, checkpoint: Lsn) -> Result<()> {
    let mut waiting = Waiting::new();
    loop {
        let replayed = session.replay_lsn().await?;
        if replayed >= checkpoint {
            return Ok(());
        }
        if !waiting.pause(replayed).await {
            return Err(Error::Unreachable(format!(
                "the standby needs the checkpoint before {checkpoint}, and has stopped replaying \
                 at {replayed}. Back up another member with --member"
            )));
        }
    }
}

/// Waits until the archive has reached the end of a range. There may be a gap before it.
pub(crate) async fn wait_for_wal(
    repository: &Repository,
    control: &ControlData,
    timeline: Timeline,
    Range { start, end: stop }: Range<Lsn>,
) -> Result<(Coverage, History)> {
    let mut waiting = Waiting::new();
    loop {
        let coverage = Coverage::since(repository, control.wal_segment_bytes, start).await?;
        let history = coverage.newest_from(timeline, stop);
        let end = coverage.end_along(&history).map_or(Lsn(0), |(_, end)| end);
        if end >= stop {
            return Ok((coverage, history));
        }
        if !waiting.pause(end).await {
            let repository = repository.store.name().to_owned();
            return Err(Error::NoWal { stop, repository, seconds: STALL.as_secs() });
        }
    }
}
