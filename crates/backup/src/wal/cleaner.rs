//! Deletes the partial objects of completed WAL segments in the background, so that no commit waits
//! for it.

use super::SegmentName;
use crate::{Error, Repository, Result, unless_damaged};
use tokio::{
    runtime::Handle,
    sync::mpsc,
    task::{JoinHandle, spawn_blocking},
};

/// The number of segments that may wait.
const QUEUE_MAX: usize = 1024;

/// The partial objects of a segment that is now stored as one object.
pub(super) struct Obsolete {
    pub segment: SegmentName,
    /// The writer's own partial object, which is deleted without being read.
    pub own: Option<String>,
    /// Whether an earlier writer may have left partial objects.
    pub others: bool,
}

pub(super) struct Cleaner {
    queue: mpsc::Sender<Obsolete>,
    task: JoinHandle<()>,
}

impl Cleaner {
    /// Starts a thread, because the calls of a directory store may block.
    pub fn start(repository: Repository, segment_bytes: u64) -> Self {
        let (queue, mut waiting) = mpsc::channel::<Obsolete>(QUEUE_MAX);
        let runtime = Handle::current();
        let run = async move {
            while let Some(obsolete) = waiting.recv().await {
                if let Err(error) = repository.clean(obsolete, segment_bytes).await {
                    tracing::warn!(
                        "could not delete a partial WAL segment; retention will delete it: {error}"
                    );
                }
            }
        };
        Self { queue, task: spawn_blocking(move || runtime.block_on(run)) }
    }

    pub fn queue(&self) -> mpsc::Sender<Obsolete> {
        self.queue.clone()
    }

    /// Waits until the queue is empty.
    pub async fn finish(self) {
        drop(self.queue);
        self.task.await.unwrap_or_else(crate::resume_panic);
    }
}

impl Repository {
    async fn clean(&self, obsolete: Obsolete, segment_bytes: u64) -> Result<()> {
        let Obsolete { segment, own, others } = obsolete;
        if let Some(own) = &own {
            self.delete_piece(own).await?;
        }
        if others
            && self.partials_of(segment).await?.iter().any(|name| Some(name) != own.as_ref())
            && let Some(whole) = self.fetch_whole(segment, segment_bytes).await?
        {
            self.drop_partials(segment, &whole.content, own.as_deref()).await?;
        }
        Ok(())
    }

    /// Deletes the partial objects whose WAL is in `content`. One with other WAL, or a damaged one,
    /// stays.
    pub(super) async fn drop_partials(
        &self,
        segment: SegmentName,
        content: &[u8],
        except: Option<&str>,
    ) -> Result<()> {
        let begin = content.len() as u64 * segment.number;
        for name in self.partials_of(segment).await?.iter().filter(|n| Some(n.as_str()) != except) {
            let Some(partials) = unless_damaged(self.read_partial(name).await)? else { continue };
            let is_in_whole = partials.iter().all(|partial| {
                let from =
                    usize::try_from(partial.start.0.saturating_sub(begin)).unwrap_or(usize::MAX);
                content.get(from..).is_some_and(|rest| rest.starts_with(&partial.bytes))
            });
            if is_in_whole {
                self.delete_piece(name).await?;
            }
        }
        Ok(())
    }

    async fn delete_piece(&self, name: &str) -> Result<()> {
        match self.store.delete_appended(name).await {
            Err(Error::TooEarly { .. }) => Ok(()),
            deleted => deleted,
        }
    }
}
