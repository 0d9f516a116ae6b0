//! Backup writers. A writer announces itself in the repository before it writes anything else, so
//! that garbage collection keeps the objects it needs.
//!
//! A writer stores heartbeats. If it is silent for longer than [`LEASE`], garbage collection may
//! *revoke* it by creating the object with which the writer would publish. An object is created
//! only once, so exactly one of the two succeeds, regardless of clocks and of how long the writer
//! was paused.

use crate::{
    Adopted, Backup, Error, Repository, Result,
    names::{self, BACKUPS, FORGOTTEN},
    seal::Kind,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::task::JoinHandle;

/// A writer that is silent for longer may be revoked.
pub const LEASE: Duration = Duration::from_secs(60 * 60);
/// The interval between a writer's heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// The content of a writer's announcement and heartbeats.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Announcement {
    /// The backup whose blocks the writer may reference.
    pub(crate) parent: Option<String>,
    /// The owner takes one backup at a time, so its next attempt treats an earlier one without an
    /// outcome as failed.
    pub(crate) owner: Option<String>,
}

/// A writer that has been announced.
pub struct Writer {
    pub(crate) repository: Repository,
    pub(crate) id: String,
    pub(crate) parent: Option<Backup>,
    pub(crate) adopted: Adopted,
    /// The task that stores heartbeats.
    heartbeats: JoinHandle<()>,
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.heartbeats.abort();
    }
}

impl Writer {
    /// Announces a writer. If `parent` is set, the newest backup becomes its parent. It resumes the
    /// failed attempts of `owner`, which must take one backup at a time.
    pub async fn announce_of(
        repository: &Repository,
        now_unix_ms: u64,
        parent: bool,
        owner: Option<&str>,
    ) -> Result<Self> {
        let id = new_id(now_unix_ms);
        let mut newest = None;
        if parent {
            newest = repository.backups().await?.into_iter().next_back();
        }
        let parent = newest.as_ref().map(|b| b.id.clone());
        let announcement = Announcement { parent, owner: owner.map(str::to_owned) };
        repository.put(Kind::Writer, &names::writer(&id, 0), &announcement).await?;
        repository.store.barrier().await?;
        if let Some(parent) = &newest {
            // A collection that starts now sees this writer. Check whether the parent was forgotten
            // earlier.
            let marks = repository.marks(&parent.id).await?;
            let there = repository.store.list(BACKUPS).await?;
            let name = names::backup(&parent.id);
            if marks.iter().any(|m| m == FORGOTTEN) || !there.iter().any(|l| l.key == name) {
                newest = None;
            }
        }
        let adopted = match owner {
            Some(owner) => Adopted::take(repository, &id, owner).await?,
            None => Adopted::default(),
        };
        let heartbeats = tokio::spawn(heartbeat(repository.clone(), id.clone(), announcement));
        Ok(Self { repository: repository.clone(), id, parent: newest, adopted, heartbeats })
    }

    /// The ID of its backup.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The parent backup, whose blocks are reused.
    pub fn parent(&self) -> Option<&Backup> {
        self.parent.as_ref()
    }

    pub(crate) fn revoked(&self) -> Error {
        Error::Revoked { id: self.id.clone(), lease_minutes: LEASE.as_secs() / 60 }
    }
}

async fn heartbeat(repository: Repository, id: String, announcement: Announcement) {
    for heartbeat in 1..=u32::MAX {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        if let Err(error) =
            repository.put(Kind::Writer, &names::writer(&id, heartbeat), &announcement).await
        {
            tracing::warn!("backup {id} could not store its heartbeat: {error}");
        }
    }
}

/// A new backup ID. IDs sort by time.
fn new_id(now_unix_ms: u64) -> String {
    let seconds = i64::try_from(now_unix_ms / 1000).unwrap_or(0);
    let at = jiff::Timestamp::from_second(seconds).unwrap_or_default();
    format!("{}-{:08x}", at.strftime("%Y%m%dT%H%M%SZ"), rand::random::<u32>())
}
