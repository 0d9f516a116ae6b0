//! Reads PostgreSQL's WAL summaries to find the blocks that an incremental backup need not read.
//!
//! The parent's copy of a block is valid for the new backup if no WAL record names the block
//! between the starts of the two backups. A change from before the parent's start was on disk when
//! the parent copied it. A change after the new start is in the WAL, as a full-page image the first
//! time. [`rules`] decides which summaries are needed. If any is missing, all blocks are read and
//! compared.

mod rules;

use crate::changes::{Changes, RelationFiles};
use rules::{Backups, Gap, NewBackup, WalRange};
use sempre_backup::Backup;
use sempre_model::{Lsn, Timeline};
use sempre_postgres::{
    BackupStart, ControlData, Fork, Instance, Session, Summarized, read_wal_summary,
};
use std::time::{Duration, Instant};

/// The wait ends if the WAL summarizer makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The limit on the whole wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The main fork: see [`Changes`].
const MAIN_FORK: u32 = 0;

/// The state of the server that is backed up.
pub(crate) struct Server<'a> {
    pub(crate) instance: &'a Instance,
    pub(crate) session: &'a Session,
    pub(crate) control: &'a ControlData,
    pub(crate) begun: &'a BackupStart,
}

/// The changes since the parent's start, and the timeline on which this backup begins. The error
/// says why the changes are unknown.
pub(crate) async fn changes_since(
    parent: Option<&Backup>,
    server: &Server<'_>,
) -> Result<(Changes, Timeline), String> {
    let Some(parent) = parent else { return Err("there is no parent backup".to_owned()) };
    let Server { instance, control, begun, .. } = server;
    let now = instance.control_data().map_err(|error| error.to_string())?;
    if now.redo_lsn != begun.start {
        // The timeline on which the backup began is then uncertain.
        return Err("another checkpoint immediately followed the backup's".to_owned());
    }
    let timeline = now.timeline;
    let history = instance.timeline_history(timeline).map_err(|error| error.to_string())?;
    let here = NewBackup {
        version_num: begun.version_num,
        start: begun.start,
        data_checksums: control.data_checksums,
        history: &history,
    };
    let ranges = Backups { parent, here: &here }.ranges()?;
    let empty = Changes::new(control.page_bytes, control.segment_pages);
    let empty = empty.ok_or("the server has a nonstandard page or segment size")?;
    let needed = wait(server, &ranges).await?;
    let reading = tokio::task::spawn_blocking(move || read(empty, &needed));
    let changes = reading.await.unwrap_or_else(sempre_backup::resume_panic)?;
    Ok((changes, timeline))
}

/// Waits until the server has the summaries of these ranges, and returns them.
async fn wait(
    server: &Server<'_>,
    ranges: &[WalRange],
) -> Result<Vec<sempre_postgres::WalSummary>, String> {
    let began = Instant::now();
    let mut moved = (Lsn(0), began);
    loop {
        // Read before the files are listed, so that a summary written in between is not taken for
        // missing.
        let state = server.session.summarizer().await.map_err(|error| error.to_string())?;
        let there = server.instance.wal_summaries().map_err(|error| error.to_string())?;
        let Gap { timeline, at } = match rules::covering(ranges, &there) {
            Ok(needed) => return Ok(needed),
            Err(gap) => gap,
        };
        let missing = format!("the WAL of timeline {timeline} from {at} is not summarized");
        let Some(state) = state.filter(|state| state.running) else {
            return Err(format!(
                "{missing}, and the WAL summarizer is not running (`summarize_wal`)"
            ));
        };
        // Summaries are written in order, so a skipped range is never summarized.
        if state.summarized > at {
            return Err(missing);
        }
        if state.pending > moved.0 {
            moved = (state.pending, Instant::now());
        }
        if moved.1.elapsed() > STALL_TIMEOUT || began.elapsed() > WAIT_TIMEOUT {
            return Err(format!("{missing} after {} s", began.elapsed().as_secs()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn read(mut into: Changes, needed: &[sempre_postgres::WalSummary]) -> Result<Changes, String> {
    for summary in needed {
        let take = |fork: Fork, said: Summarized| {
            if fork.fork != MAIN_FORK || into.is_too_much() {
                return;
            }
            let (tablespace, database, number) = (fork.tablespace, fork.database, fork.relation);
            let files = RelationFiles { tablespace, database, number };
            match said {
                Summarized::Limit(pages) => into.cut(files, pages),
                Summarized::Block(page) => into.mark(files, page),
            }
        };
        read_wal_summary(&summary.path, take).map_err(|error| error.to_string())?;
        if into.is_too_much() {
            return Err("too many relations have changed".to_owned());
        }
    }
    Ok(into)
}
