//! Runs blocking work on several threads.

use crate::Result;
use std::sync::{Mutex, PoisonError};

/// Runs `work` on the blocking pool of the runtime.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(sempre_backup::resume_panic)
}

/// Gives each worker a thread, which takes jobs until none is left or any job has failed.
pub(crate) fn share<W: Send, J>(
    workers: &mut [W],
    jobs: impl Iterator<Item = Result<J>> + Send,
    work: impl Fn(&mut W, J) -> Result<()> + Sync,
) -> Result<()> {
    let queue = Mutex::new(Ok(jobs));
    let lock = || queue.lock().unwrap_or_else(PoisonError::into_inner);
    let next = || lock().as_mut().ok().and_then(Iterator::next);
    std::thread::scope(|scope| {
        for worker in workers {
            scope.spawn(|| {
                while let Some(job) = next() {
                    if let Err(error) = job.and_then(|job| work(worker, job)) {
                        let mut queue = lock();
                        if queue.is_ok() {
                            *queue = Err(error);
                        }
                    }
                }
            });
        }
    });
    queue.into_inner().unwrap_or_else(PoisonError::into_inner).map(drop)
}
