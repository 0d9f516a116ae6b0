//! Runs requests concurrently, and passes the failure of a task on to its caller.

use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, Buffered, Iter, TryCollect},
};
use sempre_fs_util::locked;
use std::sync::{Mutex, PoisonError};
use tokio::task::JoinError;

/// The number of small requests in flight. A remote store takes 20 ms or more for each.
pub(crate) const REQUESTS_AT_ONCE: usize = 16;

/// The future of [`concurrently`].
type Concurrent<F, T> = TryCollect<Buffered<Iter<std::vec::IntoIter<F>>>, Vec<T>>;

/// Runs small requests concurrently, and returns their results in order.
pub fn concurrently<T, E, F>(requests: impl IntoIterator<Item = F>) -> Concurrent<F, T>
where
    F: Future<Output = Result<T, E>>,
{
    at_most(REQUESTS_AT_ONCE, requests)
}

/// The same with `count` requests in flight.
pub fn at_most<T, E, F>(count: usize, requests: impl IntoIterator<Item = F>) -> Concurrent<F, T>
where
    F: Future<Output = Result<T, E>>,
{
    // With the iterator's closure in its type, the compiler cannot prove that a caller is `Send`.
    stream::iter(Vec::from_iter(requests)).buffered(count).try_collect()
}

/// Continues the panic of a task. A task that the runtime's shutdown has cancelled also ends its
/// caller, but prints no panic message.
pub fn resume_panic<T>(error: JoinError) -> T {
    std::panic::resume_unwind(error.try_into_panic().unwrap_or_else(|error| Box::new(error)))
}

/// Runs `work` on the blocking pool of the runtime.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(resume_panic)
}

/// Gives each worker a thread, which takes jobs until none is left or any job has failed.
pub fn share<W: Send, J, E: Send>(
    workers: &mut [W],
    jobs: impl Iterator<Item = Result<J, E>> + Send,
    work: impl Fn(&mut W, J) -> Result<(), E> + Sync,
) -> Result<(), E> {
    let queue = Mutex::new(Ok(jobs));
    let next = || locked(&queue).as_mut().ok().and_then(Iterator::next);
    std::thread::scope(|scope| {
        for worker in workers {
            scope.spawn(|| {
                while let Some(job) = next() {
                    if let Err(error) = job.and_then(|job| work(worker, job)) {
                        let mut queue = locked(&queue);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cancelled_task_causes_no_new_panic() {
        let task = tokio::spawn(std::future::pending::<()>());
        task.abort();
        let caller = tokio::spawn(async { task.await.unwrap_or_else(resume_panic) });
        assert!(caller.await.unwrap_err().into_panic().is::<JoinError>());
    }
}
