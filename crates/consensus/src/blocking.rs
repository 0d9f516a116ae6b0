//! Runs blocking store operations outside the async threads.

use std::io;

/// Runs blocking work, and converts a panic to an error.
pub(crate) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, io::Error> {
    #[cfg(feature = "simulation")]
    if let Some(machine) = crate::simulation::machine() {
        // tokio's message has the task's ID, which would make two traces of one seed differ.
        let done = crate::simulation::disk_work(machine, work).await;
        return done.map_err(|error| match error.is_cancelled() {
            true => io::Error::other("the task was cancelled"),
            false => io::Error::other(error),
        });
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}
