//! Stores the member's copy of the watermark in `watermark.json`.
//!
//! The file is overwritten in place at each change, which needs no free space, and is flushed once
//! a second. No commit waits for it. A file that cannot be read is no evidence.

use crate::state::State;
use sempre_engine::{AgentSnapshot, Instance};
use sempre_member::{MemberDir, member_dir::read_json};
use sempre_model::rollback::Watermark;
use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, timeout},
};

const FILE: &str = "watermark.json";
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping member may take to store its final position.
const FINAL_TIMEOUT: Duration = Duration::from_secs(3);

pub fn load(dir: &MemberDir) -> Option<Watermark> {
    read_json(&dir.root().join(FILE)).ok().flatten()
}

async fn store(dir: &MemberDir, mark: &Watermark, flush: bool) -> io::Result<()> {
    let (path, mut bytes) = (dir.root().join(FILE), serde_json::to_vec(mark)?);
    let write = move || {
        let file =
            File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        bytes.resize(bytes.len().max(file.metadata()?.len() as usize), b' ');
        file.write_all_at(&bytes, 0)?;
        if flush { file.sync_data() } else { Ok(()) }
    };
    spawn_blocking(write).await?
}

/// Stores each change until the control loop ends.
pub async fn keep(dir: MemberDir, mut snapshot: watch::Receiver<Arc<AgentSnapshot>>) {
    let (mut written, mut flushed, mut flushed_at) = (None, None, Instant::now());
    let own = |snapshot: &AgentSnapshot| {
        snapshot.heard.get(&snapshot.me)?.observation.history.as_ref()?.watermark.clone()
    };
    while snapshot.changed().await.is_ok() {
        let Some(mark) = own(&snapshot.borrow_and_update()) else { continue };
        let flush = flushed.as_ref() != Some(&mark) && flushed_at.elapsed() >= FLUSH_INTERVAL;
        if written.as_ref() == Some(&mark) && !flush {
            continue;
        }
        let stored = store(&dir, &mark, flush).await;
        if let Err(error) = &stored {
            tracing::debug!(%error, "could not store the watermark");
        }
        if flush {
            (flushed, flushed_at) = (stored.is_ok().then(|| mark.clone()), Instant::now());
        }
        written = Some(mark);
    }
}

/// Stores the end of a primary that was shut down. The last sample precedes its last commits.
pub async fn store_final(dir: &MemberDir, state: &State, instance: &dyn Instance) {
    let record = &state.record;
    let is_own = record.topology().has_standbys() && record.may_hold_lease(&state.me);
    let Some(mut mark) = state.history.watermark.clone().filter(|_| is_own) else { return };
    let work = async {
        let end = instance.log_end().await.ok().filter(|end| end.timeline == mark.timeline)?;
        mark.written = mark.written.max(end.lsn);
        store(dir, &mark, true).await.ok()
    };
    if !matches!(timeout(FINAL_TIMEOUT, work).await, Ok(Some(()))) {
        tracing::info!("the final position of the database was not stored");
    }
}
