//! Stops replicas outside the sync set that acknowledge commits.
//!
//! A primary counts the acknowledgement of any replica that offers one, and no privilege controls
//! that. It reports only the number of such replicas; its log says which connections they are.
//!
//! A replica whose connection is killed returns immediately, and its account may be shared with
//! asynchronous readers. On MySQL, the agent requests the binary log under the replica's identity,
//! which ends the older connection with an error that a replica does not retry. The same request
//! can hang MariaDB (seen with 10.11.19), so there the user is locked for the replica's address.

use crate::{ADMIN, ARCHIVER, Flavour, Instance, Result, SYNC, Session, member_of, quoted};
use sempre_fs_util::{locked, log_tail};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::time::timeout;

const DUMPS: &str = "SELECT ID, USER, HOST FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%' ORDER BY ID";
const CLIENTS: &str = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_clients'";
/// The attribute of a locked MariaDB account that holds the statement which undoes the lock.
const UNDO: &str = "$.sempre_undo";
/// Selects MariaDB's accounts. One that locks a replica out has the statement that admits it again.
pub const ACCOUNTS_WITH_UNDO: &str = "SELECT User, Host, IF(JSON_VALUE(Priv, '$.account_locked') \
    IN ('1', 'true'), IFNULL(JSON_VALUE(Priv, '$.sempre_undo'), ''), '') FROM mysql.global_priv";
/// The length of the log tail in which connections are looked up.
const TAIL_BYTES: u64 = 256 << 10;
/// A surplus of clients that the log does not explain must last this long.
const UNEXPLAINED_FOR: Duration = Duration::from_millis(200);
/// The same while a connection is ending. It counts as a client for up to a second more.
const UNEXPLAINED_WHILE_ENDING: Duration = Duration::from_secs(3);
const ENDING: &str =
    "SELECT ID FROM information_schema.PROCESSLIST WHERE COMMAND IN ('Killed', 'Busy')";
/// The time limit for stopping one replica. The monitor waits for it.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);
/// A stopped replica is reported for this long, unless it returns as an asynchronous one.
const REPORTED_FOR: Duration = Duration::from_secs(24 * 3_600);
/// A request for the binary log, without the server id and the file: `COM_BINLOG_DUMP`, offset 4,
/// non-blocking.
const DUMP_REQUEST: [u8; 7] = [0x12, 4, 0, 0, 0, 1, 0];

/// A connection that reads the binary log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Dump {
    id: u64,
    user: String,
    host: String,
}

impl Dump {
    fn name(&self) -> String {
        format!("{}@{}", self.user, self.host)
    }
}

/// The replicas that were stopped, as `USER@HOST`.
#[derive(Clone, Default)]
pub struct StoppedReplicas(Arc<Mutex<BTreeMap<String, Instant>>>);

impl StoppedReplicas {
    /// Those that have not returned as asynchronous replicas.
    pub fn names(&self) -> BTreeSet<String> {
        let mut stopped = locked(&self.0);
        stopped.retain(|_, at| at.elapsed() < REPORTED_FOR);
        stopped.keys().cloned().collect()
    }
}

/// Watches the readers of a primary's binary log.
#[derive(Default)]
pub(crate) struct Outsiders {
    /// The connections that were open while only the sync set acknowledged.
    asynchronous: BTreeSet<u64>,
    /// The highest connection id at the time of the last stop.
    newest_at_stop: u64,
    unexplained_since: Option<Instant>,
    /// MySQL's `log_error_verbosity`, while it is raised.
    verbosity: Option<String>,
}

impl Outsiders {
    /// Stops every acknowledging replica that has no synchronous account.
    pub(crate) async fn check(&mut self, instance: &Instance, session: &mut Session) -> Result<()> {
        let dumps = session.dumps().await?;
        let others: Vec<_> =
            dumps.iter().filter(|dump| instance.may_be_outsider(&dump.user)).collect();
        let since = self.unexplained_since.take();
        if others.is_empty() {
            return Ok(());
        }
        let clients = session.query(&session.translate(CLIENTS)).await?;
        let clients: usize = clients.get("Value").parse().unwrap_or_default();
        if session.dumps().await? != dumps {
            return Ok(());
        }
        if clients <= dumps.iter().filter(|dump| instance.may_acknowledge(&dump.user)).count() {
            for returned in others.iter().filter(|dump| dump.id > self.newest_at_stop) {
                locked(&instance.shared.stopped_replicas.0).remove(&returned.name());
            }
            self.asynchronous = others.iter().map(|dump| dump.id).collect();
            return Ok(());
        }
        self.newest_at_stop = dumps.last().map_or(0, |dump| dump.id);
        let log = log_tail(&instance.layout.log_file, TAIL_BYTES).unwrap_or_default();
        let logged = acknowledging(&String::from_utf8_lossy(&log));
        let known: Vec<_> = others.iter().filter(|dump| logged.contains_key(&dump.id)).collect();
        if known.is_empty() {
            let is_ending = !session.query(ENDING).await?.rows.is_empty();
            let limit = if is_ending { UNEXPLAINED_WHILE_ENDING } else { UNEXPLAINED_FOR };
            if since.is_some_and(|since| since.elapsed() >= limit) {
                return self.reconnect(session, others).await;
            }
            self.unexplained_since = since.or_else(|| Some(Instant::now()));
            return Ok(());
        }
        for dump in known {
            stop(instance, session, dump, logged[&dump.id]).await;
        }
        let usual = self.verbosity.take();
        session.run(usual.map(|usual| format!("SET GLOBAL log_error_verbosity = {usual}"))).await
    }

    /// Makes the suspects connect again, so that the log shows which of them acknowledge.
    async fn reconnect(&mut self, session: &mut Session, mut suspects: Vec<&Dump>) -> Result<()> {
        if session.flavour() == Flavour::Mysql {
            let usual = session.query("SELECT @@global.log_error_verbosity").await?;
            self.verbosity.get_or_insert_with(|| usual.value().to_owned());
            session.run(["SET GLOBAL log_error_verbosity = 3"]).await?;
        }
        if suspects.iter().any(|dump| !self.asynchronous.contains(&dump.id)) {
            suspects.retain(|dump| !self.asynchronous.contains(&dump.id));
        }
        for dump in suspects {
            tracing::warn!(
                replica = dump.name(),
                "disconnecting a replica that may acknowledge commits"
            );
            session.kill_dump(dump).await;
        }
        Ok(())
    }
}

impl Instance {
    /// Whether this is the synchronous account of a member of the sync set.
    pub(crate) fn may_acknowledge(&self, user: &str) -> bool {
        let member = member_of(user).filter(|_| user.starts_with(SYNC));
        member.is_some_and(|member| self.shared.is_synchronous.get().is_none_or(|is| is(&member)))
    }

    /// Whether a reader with this account must not acknowledge, but could.
    pub(crate) fn may_be_outsider(&self, user: &str) -> bool {
        ![ADMIN, ARCHIVER].contains(&user) && !self.may_acknowledge(user)
    }
}

async fn stop(instance: &Instance, session: &mut Session, dump: &Dump, server_id: u32) {
    let name = dump.name();
    let stopped = &instance.shared.stopped_replicas;
    // The agent of a member switches its acknowledgements off.
    if member_of(&dump.user).is_some() {
        return session.kill_dump(dump).await;
    }
    let is_mariadb = session.flavour() == Flavour::Mariadb;
    if locked(&stopped.0).insert(name.clone(), Instant::now()).is_none() {
        let text = format!(
            "the replica {name} (server id {server_id}) was stopped, because it acknowledged commits and is not a member"
        );
        session.repairs().report("stop-outside-replica", text);
    }
    if is_mariadb {
        if !matches!(timeout(STOP_TIMEOUT, lock_out(instance, dump)).await, Ok(Some(()))) {
            tracing::warn!(replica = name, "could not lock the account of the replica yet");
        }
    } else if let Ok(Some(())) = timeout(STOP_TIMEOUT, displace(instance, dump, server_id)).await {
        return;
    }
    session.kill_dump(dump).await;
}

/// Locks the replica's user for its address, on this server only. The most specific account
/// decides a login, so one is created if necessary.
async fn lock_out(instance: &Instance, dump: &Dump) -> Option<()> {
    let mut session = instance.session_again().await?;
    // An administrator needs the socket to undo the lock.
    let host = if dump.host == "localhost" { "127.0.0.1" } else { &dump.host };
    let (user, host) = (quoted(&dump.user), quoted(host));
    let row = format!("WHERE User = {user} AND Host = {host}");
    let exists = session.query(&format!("SELECT 1 FROM mysql.global_priv {row}")).await.ok()?;
    let (lock, undo) = match exists.rows.is_empty() {
        true => (
            format!(
                "CREATE USER {user}@{host} IDENTIFIED VIA mysql_native_password USING 'invalid' ACCOUNT LOCK"
            ),
            format!("DROP USER IF EXISTS {user}@{host}"),
        ),
        false => (
            format!("ALTER USER {user}@{host} ACCOUNT LOCK"),
            format!("ALTER USER IF EXISTS {user}@{host} ACCOUNT UNLOCK"),
        ),
    };
    let note = format!(
        "UPDATE mysql.global_priv SET Priv = JSON_INSERT(Priv, '{UNDO}', {}) {row}",
        quoted(&undo)
    );
    // In a task, so that a timeout leaves no lock without its note.
    tokio::spawn(async move { session.run_unlogged(vec![lock, note]).await }).await.ok()?.ok()
}

/// Requests the binary log as this replica, and waits until the replica's connection has ended.
async fn displace(instance: &Instance, dump: &Dump, server_id: u32) -> Option<()> {
    let (mut twin, mut session) =
        (instance.session_again().await?, instance.session_again().await?);
    // MySQL identifies a replica by its UUID, which is the last column.
    let (replicas, id) = (twin.query("SHOW REPLICAS").await.ok()?, Some(server_id.to_string()));
    let replica = replicas.rows.into_iter().find(|row| row.first() == Some(&id))?;
    twin.run([format!("SET @replica_uuid = {}", quoted(replica.last()?.as_ref()?))]).await.ok()?;
    let request = [&DUMP_REQUEST[..], &server_id.to_le_bytes(), b"none"].concat();
    // The server ends the other connection before it finds that the file does not exist.
    let _ = twin.into_packets(&request).await.ok()?.begin().await;
    while session.dumps().await.ok()?.contains(dump) {
        tokio::time::sleep(STOP_TIMEOUT / 100).await;
    }
    session.close().await;
    Some(())
}

/// The server id of each semi-synchronous connection that a server has logged since its start.
fn acknowledging(log: &str) -> BTreeMap<u64, u32> {
    let log = log.rsplit(crate::server::instance::STARTS).next().unwrap_or(log);
    let entry = |line: &str| {
        let (head, tail) = line.split_once("Start semi-sync binlog_dump to ")?;
        let connection = head.split_once(" [Note]")?.0.rsplit(' ').next()?;
        let server_id = tail.split_once("server_id: ")?.1.split_once(')')?.0;
        // MySQL prints the id as a signed number.
        Some((connection.parse().ok()?, server_id.parse::<i64>().ok()? as u32))
    };
    log.lines().filter_map(entry).collect()
}

impl Session {
    async fn dumps(&mut self) -> Result<Vec<Dump>> {
        let dump = |[id, user, host]: [String; 3]| {
            let host = host.rsplit_once(':').map_or(host.as_str(), |(host, _)| host).to_owned();
            Some(Dump { id: id.parse().ok()?, user, host })
        };
        Ok(self.query(DUMPS).await?.texts::<3>().filter_map(dump).collect())
    }

    /// The connections that read the binary log, as `USER@HOST`.
    pub(crate) async fn log_readers(&mut self) -> Result<Vec<String>> {
        let names: BTreeSet<String> = self.dumps().await?.iter().map(Dump::name).collect();
        Ok(names.into_iter().collect())
    }

    async fn kill_dump(&mut self, dump: &Dump) {
        self.kill(&[vec![Some(dump.id.to_string())]]).await;
    }

    /// The replicas that are locked out, each with the statement that admits it again.
    pub async fn locked_replicas(&mut self) -> Result<BTreeMap<String, String>> {
        if self.flavour() == Flavour::Mysql {
            return Ok(BTreeMap::new());
        }
        let locked = |[user, host, undo]: [String; 3]| {
            (!undo.is_empty()).then(|| (format!("{user}@{host}"), undo))
        };
        Ok(self.query(ACCOUNTS_WITH_UNDO).await?.texts::<3>().filter_map(locked).collect())
    }

    /// The members that replicate from this server.
    pub async fn connected_members(&mut self) -> Result<BTreeSet<sempre_model::MemberId>> {
        Ok(self.dumps().await?.iter().filter_map(|dump| member_of(&dump.user)).collect())
    }

    /// Makes members and archivers connect again. The server then checks their positions.
    pub async fn reconnect_members(&mut self) -> Result<()> {
        for dump in self.dumps().await?.iter().filter(|dump| dump.user.starts_with(ADMIN)) {
            self.kill_dump(dump).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_names_the_acknowledging_connections_since_the_last_start() {
        let log = "2026-01-01  1:00:00 5 [Note] Start semi-sync binlog_dump to slave (server_id: 1), pos(, 4)\n\
            2026-01-01  1:00:01 0 [Note] Starting MariaDB as process 8\n\
            2026-01-01  1:00:02 7 [Note] Start semi-sync binlog_dump to slave (server_id: 777), pos(, 4)\n\
            2026-01-01T01:00:03Z 8 [Note] [MY-011170] [Repl] Start asynchronous binlog_dump to replica (server_id: 2), pos(, 4).\n\
            2026-01-01T01:00:04Z 9 [Note] [MY-011170] [Repl] Start semi-sync binlog_dump to replica (server_id: -1), pos(, 4).\n";
        assert_eq!(acknowledging(log), [(7, 777), (9, u32::MAX)].into());
    }
}
