//! Completes an interrupted clone from any member.
//!
//! `pg_basebackup` cannot continue. So a new base backup is taken through SQL, and the source sends
//! only the blocks that differ from the files of the earlier attempt. Every block is compared, so
//! the result does not depend on where those files came from.

mod file;
mod tree;
mod wal;

use file::Copier;
use sempre_backup::{CONTROL_FILE, at_most};
use sempre_fs_util::locked;
use sempre_postgres::{Error, Instance, PartialClone, Result, Session, Upstream};
use std::{
    fs, io,
    path::Path,
    sync::{Mutex, PoisonError},
    time::Duration,
};
use wal::WalCopier;

/// The number of files that are read concurrently, which hides the latency of the network.
const FILES_AT_ONCE: usize = 8;
/// The number of files whose requests are prepared together.
const BATCH_FILES: usize = 1024;
/// The interval at which the new WAL is copied.
const WAL_INTERVAL: Duration = Duration::from_secs(2);

/// The progress of a resumed clone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resumed {
    /// The size of the source's files.
    pub total_bytes: u64,
    /// The part that is complete.
    pub done_bytes: u64,
    /// The part of that which the earlier attempt had received.
    pub reused_bytes: u64,
}

/// Completes an interrupted clone, and makes it the data directory. Returns `None` if there is none.
pub async fn resume_clone(
    instance: &Instance,
    (source, admin_password): (&Upstream, &str),
    progress: impl Fn(Resumed) + Sync,
) -> Result<Option<Resumed>> {
    let Some(clone) = instance.partial_clone(source).await? else { return Ok(None) };
    let session = instance.transfer_session(source, admin_password).await?;
    let completed = complete(&session, &clone, &progress).await;
    instance.conclude_clone(&clone, completed).map(Some)
}

async fn complete(
    session: &Session,
    clone: &PartialClone,
    progress: &(dyn Fn(Resumed) + Sync),
) -> Result<Resumed> {
    wal::retain(session).await?;
    let begun = session.begin_backup("sempre clone").await?;
    let copier = Copier::new(session, &clone.dir, begun.start).await?;
    let mut wal = WalCopier::new(session, &copier, begun.start).await?;
    let files = tree::mirror(session, clone, &begun).await?;

    let total_bytes = files.iter().map(|(_, bytes)| bytes).sum();
    let state = Mutex::new(Resumed { total_bytes, ..Resumed::default() });
    let count = |bytes: u64, reused: u64| {
        let mut state = locked(&state);
        let before = state.done_bytes;
        state.done_bytes += bytes;
        state.reused_bytes += reused;
        if state.done_bytes >> 20 != before >> 20 {
            progress(*state);
        }
    };
    let copy_files = async {
        for batch in files.chunks(BATCH_FILES) {
            let copies = at_most(
                FILES_AT_ONCE,
                batch.iter().map(|(path, bytes)| copier.copy(path, *bytes, &count)),
            );
            copies.await?;
        }
        Ok::<_, Error>(())
    };
    let follow_wal = async {
        loop {
            tokio::time::sleep(WAL_INTERVAL).await;
            if let Err(error) = wal.copy_complete().await {
                return error;
            }
        }
    };
    tokio::select! {
        copied = copy_files => copied?,
        error = follow_wal => return Err(error),
    }
    copier.copy_stable(CONTROL_FILE).await?;
    let ended = session.end_backup().await?;
    wal.copy_through(ended.stop).await?;
    let label = clone.dir.join("backup_label");
    fs::write(&label, ended.label).map_err(io_error("write", &label))?;
    Ok(state.into_inner().unwrap_or_else(PoisonError::into_inner))
}

/// Runs a query that returns one number.
async fn number(session: &Session, sql: &str) -> Result<u64> {
    let value = session.texts(sql, &[]).await?.concat().concat();
    value.parse().map_err(|_| unusable(format!("`{value}` is not a number")))
}

fn unusable(why: String) -> Error {
    Error::Format { what: "the source of the clone".into(), why }
}

fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { doing, path: path.to_owned(), source }
}
