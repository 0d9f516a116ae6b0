//! Finds the locks of clients that block writes, and the sessions that hold them.

use crate::{ADMIN, Error, Flavour, Result, Session, replication::primary::OF_CLIENTS};
use sempre_model::{Condition, MemberId, Warning};
use std::time::{Duration, Instant};

/// A lock on all writes is reported after this time. Backups take one for a moment.
const BLOCKED_AFTER: Duration = Duration::from_secs(3);
/// A statement that waits for any other lock is reported after this time, seconds.
const WAITING_S: u32 = 10;
/// The number of sessions that a message names.
const NAMED_MAX: usize = 8;

/// The states of a MySQL thread that waits for `FLUSH TABLES WITH READ LOCK`.
pub(crate) const WAITS_FOR_READ_LOCK: &str =
    "STATE IN ('Waiting for global read lock', 'Waiting for commit lock')";

/// The scope and the session of each lock that an administrator's statement has taken. MariaDB shows
/// them only if the user has loaded `metadata_lock_info`, which may show them to every account.
const HELD_IN_MARIADB: &str = "SELECT CASE \
    WHEN LOCK_MODE IN ('MDL_BACKUP_FTWRL1', 'MDL_BACKUP_FTWRL2', 'MDL_BACKUP_WAIT_COMMIT') THEN 'all' \
    WHEN LOCK_MODE IN ('MDL_BACKUP_START', 'MDL_BACKUP_FLUSH', 'MDL_BACKUP_WAIT_FLUSH', \
      'MDL_BACKUP_WAIT_DDL') THEN 'backup' \
    WHEN LOCK_MODE IN ('MDL_SHARED_READ_ONLY', 'MDL_SHARED_NO_READ_WRITE') THEN 'table' \
    END AS scope, THREAD_ID FROM information_schema.METADATA_LOCK_INFO HAVING scope IS NOT NULL";
const HELD_IN_MYSQL: &str = "SELECT CASE OBJECT_TYPE WHEN 'TABLE' THEN 'table' \
    WHEN 'BACKUP LOCK' THEN 'backup' ELSE 'all' END, PROCESSLIST_ID \
    FROM performance_schema.metadata_locks JOIN performance_schema.threads ON THREAD_ID = OWNER_THREAD_ID \
    WHERE LOCK_STATUS = 'GRANTED' AND PROCESSLIST_ID IS NOT NULL \
    AND (OBJECT_TYPE IN ('GLOBAL', 'COMMIT', 'BACKUP LOCK') AND LOCK_TYPE = 'SHARED' \
    OR OBJECT_TYPE = 'TABLE' AND LOCK_TYPE IN ('SHARED_READ_ONLY', 'SHARED_NO_READ_WRITE'))";

/// Fails with [`LOCK_WAIT_TIMEOUT`] under MariaDB's `FLUSH TABLES WITH READ LOCK`, and locks no row.
const READ_LOCK_PROBE: &str = "SET STATEMENT lock_wait_timeout=0 FOR SELECT 1 FROM mysql.innodb_table_stats LIMIT 0 FOR UPDATE";
const LOCK_WAIT_TIMEOUT: u16 = 1205;

const SESSION_NAME: &str = "CONCAT(ID, ' (', USER, '@', HOST, ')')";

/// What the status says about locks.
#[derive(Debug, Default)]
pub struct LockFindings {
    /// Why no client can write.
    pub not_writable: Option<String>,
    /// The warning that some statements wait, while others can write.
    pub warning: Option<Warning>,
}

/// Measures for how long a server has blocked all writes.
#[derive(Default)]
pub struct LockWatch {
    since: Option<Instant>,
}

impl LockWatch {
    /// Checks once. `is_locked`: the caller's own write has just waited for a lock, so a moment
    /// without a waiting statement does not end the block.
    pub async fn check(
        &mut self,
        me: &MemberId,
        session: &mut Session,
        is_locked: bool,
    ) -> Result<LockFindings> {
        let waits = format!(
            "SELECT MAX({WAITS_FOR_READ_LOCK}) AS read_lock, \
             MAX(STATE = 'Waiting for backup lock' \
             AND INFO RLIKE '(?i)^[[:space:]]*(INSERT|UPDATE|DELETE|REPLACE|COMMIT)') AS backup_lock, \
             MAX(TIME >= {WAITING_S} AND USER NOT IN ('{ADMIN}', 'system user') AND STATE IN \
             ('Waiting for backup lock', 'Waiting for table metadata lock', \
             'Waiting for table level lock', 'Waiting for table flush')) AS is_long \
             FROM information_schema.PROCESSLIST"
        );
        let waits = session.query(&waits).await?;
        let is_mariadb = session.flavour() == Flavour::Mariadb;
        let held = if is_mariadb { HELD_IN_MARIADB } else { HELD_IN_MYSQL };
        let held = optional_rows::<2>(session, held).await?;
        let has_read_lock = session.has_read_lock().await?;
        let holders = |wanted: &str| {
            Vec::from_iter(
                held.iter().filter(|[scope, _]| scope == wanted).map(|[_, id]| id.clone()),
            )
        };
        // MariaDB has one state for the read lock and for a backup stage that blocks only DDL.
        let blocks_all = !holders("all").is_empty()
            || has_read_lock
            || waits.get("read_lock") == "1"
            || is_mariadb && waits.get("backup_lock") == "1" && holders("backup").is_empty();
        if blocks_all {
            self.since.get_or_insert_with(Instant::now);
        } else if !is_locked {
            self.since = None;
        }
        let mut found = LockFindings::default();
        if self.since.is_some_and(|since| since.elapsed() >= BLOCKED_AFTER) {
            let whose = describe(session, &holders("all"), true).await?;
            found.not_writable = Some(format!(
                "writes wait for a global read lock or a backup lock; {whose}; release the lock, or end its session with `KILL`"
            ));
        } else if self.since.is_none() && waits.get("is_long") == "1" {
            let ids = [holders("backup"), holders("table")].concat();
            found.warning = Some(Condition::StatementsBlocked.of(me).warning(
                format!("statements on {me} have waited more than {WAITING_S} s for a table lock or a backup lock"),
                describe(session, &ids, false).await?,
                "Release the lock, or end its session with `KILL`. `SHOW PROCESSLIST` lists the waiting statements.",
            ));
        }
        Ok(found)
    }
}

impl Session {
    /// Whether a session of MariaDB holds the global read lock.
    async fn has_read_lock(&mut self) -> Result<bool> {
        if self.flavour() != Flavour::Mariadb {
            return Ok(false);
        }
        match self.query(READ_LOCK_PROBE).await {
            Err(Error::Server { code, .. }) => Ok(code == LOCK_WAIT_TIMEOUT),
            other => other.map(|_| false),
        }
    }

    /// Ends the client sessions whose locks would keep this group member from taking writes as the
    /// new primary. Returns whether there were any.
    pub async fn end_blocking_sessions(&mut self) -> Result<bool> {
        let held = if self.flavour() == Flavour::Mariadb { HELD_IN_MARIADB } else { HELD_IN_MYSQL };
        let held = optional_rows::<2>(self, held).await?;
        let ids = Vec::from_iter(held.iter().filter(|it| it[0] == "all").map(|it| it[1].as_str()));
        let holders = format!("SELECT ID {OF_CLIENTS} AND FIND_IN_SET(ID, '{}')", ids.join(","));
        if !self.query(&holders).await?.rows.is_empty() {
            return self.kill_selected(&holders).await.map(|()| true);
        }
        // The holder of any other lock is not known.
        let appliers = "SELECT 1 FROM information_schema.PROCESSLIST \
            WHERE USER = 'system user' AND STATE LIKE 'Waiting for%lock' AND TIME >= 2";
        let is_blocked =
            self.has_read_lock().await? || !self.query(appliers).await?.rows.is_empty();
        if is_blocked {
            self.disconnect_clients().await?;
        }
        Ok(is_blocked)
    }
}

/// Names the sessions with these IDs, and those that wait to take the read lock. If there are none,
/// names the sessions whose accounts may take a global lock.
async fn describe(session: &mut Session, ids: &[String], is_global: bool) -> Result<String> {
    let known = format!(
        "SELECT {SESSION_NAME} FROM information_schema.PROCESSLIST \
         WHERE FIND_IN_SET(ID, '{}') OR INFO LIKE 'FLUSH%READ LOCK%' ORDER BY ID LIMIT {NAMED_MAX}",
        ids.join(",")
    );
    let possible = format!(
        "SELECT {SESSION_NAME} {OF_CLIENTS} AND COALESCE(STATE, '') NOT LIKE 'Waiting for%lock' \
         AND CAST(USER AS BINARY) IN (SELECT CAST(User AS BINARY) FROM mysql.user WHERE Reload_priv = 'Y') \
         ORDER BY ID LIMIT {NAMED_MAX}"
    );
    let mut names = optional_rows::<1>(session, &known).await?;
    let mut intro = "sessions that hold such a lock";
    if names.is_empty() && is_global {
        names = optional_rows::<1>(session, &possible).await?;
        intro = "the server does not show the holder; sessions with the privilege RELOAD";
    }
    Ok(match names.concat().join(", ").replace(char::is_control, "?") {
        names if names.is_empty() => {
            "the server does not show the holder, which may be an open transaction".into()
        }
        names => format!("{intro}: {names}"),
    })
}

/// No rows if the server refuses the query, for example because it lacks a plugin.
async fn optional_rows<const N: usize>(
    session: &mut Session,
    query: &str,
) -> Result<Vec<[String; N]>> {
    match session.query(query).await {
        Err(Error::Server { .. }) => Ok(Vec::new()),
        found => Ok(found?.texts::<N>().collect()),
    }
}
