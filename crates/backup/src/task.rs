//! Passes the failure of a task on to its caller.

use tokio::task::JoinError;

/// Continues the panic of a task. A task that the runtime's shutdown has cancelled also ends its
/// caller, but prints no panic message.
pub fn resume_panic<T>(error: JoinError) -> T {
    std::panic::resume_unwind(error.try_into_panic().unwrap_or_else(|error| Box::new(error)))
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
