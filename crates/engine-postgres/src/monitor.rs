//! Probes of a running PostgreSQL server.

use crate::PostgresServer;
use anyhow::Result;
use async_trait::async_trait;
use sempre_engine::Observer;
use sempre_guard::GuardStatus;
use sempre_model::{
    observation::{Database, Role},
    rollback::LogSample,
    site::LogPosition,
};
use sempre_postgres::{ArchiveBacklog, Error, Instance, Session};
use std::{sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    task::JoinSet,
    time::{sleep, timeout},
};

/// The time for which a shutdown waits for a silent replication client.
const SILENT_CLIENTS_AFTER: Duration = Duration::from_secs(2);
/// An SSLRequest. The postmaster answers it with one byte from a new process, which is a cheap proof
/// that the server still accepts connections.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
/// The SQLSTATE of a statement that timed out.
const QUERY_CANCELED: &str = "57014";
/// A shutdown does not wait for an archiver that is further behind than this.
const ARCHIVE_LAG_LIMIT: Duration = Duration::from_secs(3);
const ARCHIVER_POLL: Duration = Duration::from_millis(100);

/// The connection on which the agent observes the server.
pub struct SessionObserver {
    session: Session,
    instance: Arc<Instance>,
    /// No observation waits for a sample, because the disk may be stalled.
    sampling: JoinSet<Option<LogSample>>,
    sample: Option<LogSample>,
}

impl SessionObserver {
    pub async fn connect(server: &PostgresServer, hang_ms: u64) -> Result<Self> {
        let session = server.session().await?;
        // The server cancels a query that waits for a lock, which shows that it is alive.
        session.execute(&format!("SET statement_timeout = {}", hang_ms / 3)).await?;
        Ok(Self {
            session,
            instance: Arc::new(Instance::clone(&server.instance)),
            sampling: JoinSet::new(),
            sample: None,
        })
    }
}

#[async_trait]
impl Observer for SessionObserver {
    async fn observe(&mut self) -> Result<Database> {
        let mut database = self.session.observe().await?;
        self.sample = self.sampling.try_join_next().and_then(Result::ok).flatten().or(self.sample);
        let end = LogPosition { timeline: database.timeline, lsn: database.lsn };
        let is_new = self.sample.is_none_or(|sample| sample.end != end);
        if database.role == Role::Primary && is_new && self.sampling.is_empty() {
            let instance = self.instance.clone();
            self.sampling.spawn_blocking(move || instance.sample_wal(end));
        }
        database.log_sample = self.sample;
        Ok(database)
    }

    /// A catalog lock that cancels the query would also block a new login.
    fn survives(&self, error: &anyhow::Error) -> bool {
        matches!(error.downcast_ref(), Some(Error::Query { code: Some(code), .. }) if code == QUERY_CANCELED)
    }
}

impl PostgresServer {
    /// Succeeds if the postmaster answers a new connection.
    pub async fn probe_postmaster(&self) -> Result<()> {
        let mut stream = UnixStream::connect(self.socket()).await?;
        stream.write_all(&SSL_REQUEST).await?;
        stream.read_exact(&mut [0]).await?;
        Ok(())
    }

    /// Whether the postmaster is neither starting nor stopping, and answers.
    pub async fn is_ready(&self) -> bool {
        // The eighth line is the postmaster's status. Unlike an error message, it is not translated.
        let pid_file = tokio::fs::read_to_string(self.dir.data().join("postmaster.pid")).await;
        pid_file.is_ok_and(|text| text.lines().nth(7).map(str::trim) == Some("ready"))
            && self.probe_postmaster().await.is_ok()
    }

    /// Ends the silent replication clients of each shutdown that takes long.
    pub async fn watch_shutdowns(&self) {
        let mut status = self.guard.status();
        let is_stopping =
            |status: &GuardStatus| status.postmaster.as_ref().is_some_and(|p| p.stopping.is_some());
        while status.wait_for(is_stopping).await.is_ok() {
            let ends = async { status.wait_for(|status| !is_stopping(status)).await.is_ok() };
            if timeout(SILENT_CLIENTS_AFTER, ends).await.is_ok() {
                continue;
            }
            if let Err(error) = self.instance.shorten_sender_timeout() {
                tracing::warn!(%error, "could not limit the wait for replication clients");
            }
            // If the guard is gone, the loop ends.
            let _ = status.wait_for(|status| !is_stopping(status)).await;
        }
    }

    /// Returns when the data are shut down cleanly, and only a lagging archiver keeps the server up.
    pub async fn archiver_holds_up_shutdown(&self) -> ArchiveBacklog {
        loop {
            sleep(ARCHIVER_POLL).await;
            if let Some(backlog) = self.instance.archive_backlog()
                && backlog.age >= ARCHIVE_LAG_LIMIT
                && self.instance.shutdown_waits_for_archiver()
            {
                return backlog;
            }
        }
    }
}
