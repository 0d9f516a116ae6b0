//! Repeats the acknowledgement of a synchronous MariaDB standby.
//!
//! A standby that connects by GTID does not acknowledge the transactions that it already has. If
//! two commit groups wait for such transactions, the second one holds the lock of the binary log.
//! The primary then writes nothing else that the standby could acknowledge, and waits forever.
//!
//! MariaDB counts the start position of a semi-synchronous binary log dump as an acknowledgement.
//! The standby's agent therefore starts a dump at the position that its receiver has reached. This
//! is as safe as an acknowledgement of the receiver:
//!
//! - The position is on disk, and a later fence reports at least this position.
//! - The dump uses the synchronous account, which the primary locks and disconnects when the member
//!   leaves the sync set.
//! - The primary must have the standby's GTID at this position, so a position in another server's
//!   binary log is never acknowledged.
//!
//! MySQL's waiting commit groups do not hold that lock, so the primary's marker transaction
//! releases them, unless a rotation of the binary log waits for them with the lock held. This
//! module must not be used for MySQL as it is: MySQL counts acknowledgements by server id, so one
//! standby would count twice.

use crate::{History, Result, Session, client::broken, quoted};
use std::{sync::Arc, time::Duration};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_rustls::rustls::ClientConfig;

/// The primary is asked whether commits wait after the receiver has been idle for this long. It is
/// also the interval between failed attempts.
const IDLE_FOR: Duration = Duration::from_millis(500);
/// The time limit for the login to the primary.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for the rest. The primary reads one binary log up to the position.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(120);

const WAITING: &str = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_wait_sessions'";
/// The variables with which a semi-synchronous standby introduces itself.
const AS_STANDBY: &str = "SET @rpl_semi_sync_slave = 1, @mariadb_slave_capability = 4, @master_binlog_checksum = @@global.binlog_checksum";
const COM_BINLOG_DUMP: u8 = 0x12;
/// The dump ends at the end of the binary log.
const BINLOG_DUMP_NON_BLOCK: u16 = 1;
/// With the standby's own server id, the dump would disconnect the receiver.
const NO_SERVER_ID: u32 = 0;

/// Returns the member's current TLS configuration and replication password.
pub type Credentials = Arc<dyn Fn() -> Result<(Arc<ClientConfig>, String)> + Send + Sync>;

/// The position up to which a standby has written its source's binary log to the relay log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourcePosition {
    /// The source's address.
    pub host: String,
    /// The source's port.
    pub port: u16,
    /// The receiver's account.
    pub user: String,
    /// The name of the source's binary log.
    pub file: String,
    /// The offset in that file.
    pub offset: u32,
    /// The last complete transactions.
    pub received: History,
}

impl SourcePosition {
    /// Acknowledges this position if commits wait on the source. Returns whether it did.
    pub async fn acknowledge(&self, credentials: &Credentials) -> Result<bool> {
        let (tls, password) = credentials()?;
        let login = Session::encrypted((&self.host, self.port), tls, &self.user, &password);
        let session = timeout(LOGIN_TIMEOUT, login).await;
        let session = session.map_err(|_| broken("the login timed out"))??;
        let done = timeout(ACKNOWLEDGE_TIMEOUT, self.acknowledge_in(session)).await;
        done.map_err(|_| broken("the acknowledgement timed out"))?
    }

    async fn acknowledge_in(&self, mut session: Session) -> Result<bool> {
        let commits_wait = session.query(WAITING).await?.get("Value") != "0";
        if !commits_wait || !self.matches_log(&mut session).await? {
            session.close().await;
            return Ok(false);
        }
        session.run([AS_STANDBY]).await?;
        let command = [
            &[COM_BINLOG_DUMP][..],
            &self.offset.to_le_bytes(),
            &BINLOG_DUMP_NON_BLOCK.to_le_bytes(),
            &NO_SERVER_ID.to_le_bytes(),
            self.file.as_bytes(),
        ];
        // The server has counted the position when it sends the first event.
        session.into_packets(&command.concat()).await?.begin().await
    }

    /// Whether the standby has received all that the source's binary log has up to this position.
    async fn matches_log(&self, session: &mut Session) -> Result<bool> {
        let query = format!("SELECT BINLOG_GTID_POS({}, {})", quoted(&self.file), self.offset);
        // The result is NULL if no event ends there.
        let logged: History = session.query(&query).await?.value().parse()?;
        Ok(logged != History::default()
            && logged.end() == self.received.end()
            && logged.is_within(&self.received))
    }
}

/// Acknowledges each position at which the receiver stays.
pub(crate) struct Acknowledger {
    credentials: Credentials,
    position: Option<SourcePosition>,
    /// The task for `position`. It is aborted when it is dropped.
    task: JoinSet<()>,
}

impl Acknowledger {
    pub(crate) fn new(credentials: Credentials) -> Self {
        Self { credentials, position: None, task: JoinSet::new() }
    }

    /// Takes the receiver's current position, or `None` if this server must not acknowledge.
    pub(crate) fn update(&mut self, position: Option<SourcePosition>) {
        if position == self.position {
            return;
        }
        self.task = JoinSet::new();
        self.position.clone_from(&position);
        if let Some(position) = position {
            self.task.spawn(acknowledge_when_idle(position, self.credentials.clone()));
        }
    }
}

async fn acknowledge_when_idle(position: SourcePosition, credentials: Credentials) {
    let SourcePosition { file, offset, .. } = &position;
    for attempt in 1_u64.. {
        sleep(IDLE_FOR).await;
        match position.acknowledge(&credentials).await {
            Ok(false) => return,
            Ok(true) => {
                tracing::info!(
                    file,
                    offset,
                    "commits were waiting on the primary; acknowledged the received position"
                );
                return;
            }
            // A single failure is normal when the primary or the sync set changes.
            Err(error) if attempt > 1 && attempt.is_power_of_two() => {
                tracing::warn!(%error, "could not check whether commits wait for this standby");
            }
            Err(_) => {}
        }
    }
}
