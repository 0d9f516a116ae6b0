//! Applies archived transactions to a private server, or to a standby.
//!
//! The transactions are written to a relay log, which the server's own applier executes. They
//! therefore have the same effect as on a standby, and keep their GTIDs.

use crate::{
    definitions::{Definitions, Statement},
    plugins::install_missing,
    private::LOG,
    server::query,
    state::State,
    unreplayed::{ADVICE, Unreplayed},
};
use sempre_backup_jobs::{Error, Result};
use sempre_backup_log::{Piece, Replay};
use sempre_mysql::{Flavour, Session, quoted};
use sempre_wire::my::binlog::{self, Begin, Header, kind};
use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::Path,
    time::Duration,
};

/// The relay log that is being written.
pub(crate) const UNAPPLIED: &str = "sempre.transactions";
/// The approximate size of a relay log, which takes space in the target until it is applied.
const LOG_BYTES: u64 = 128 << 20;
/// The start of a body that holds its format event, an incident event and its GTID event.
const HEAD_BYTES: usize = 4 << 10;
/// The end of the server's log that is searched for an error.
const ERROR_TAIL_BYTES: u64 = 64 << 10;
/// The interval at which the applier's progress is read.
const POLL: Duration = Duration::from_millis(10);
/// The number of polls for which an applier may be idle before it has applied everything.
const IDLE_POLLS: u32 = 1_000;

/// Where a server keeps its relay logs.
pub(crate) struct RelayDir<'a> {
    pub path: &'a Path,
    /// A standby uses its default channel, so that an interruption leaves no second one.
    pub is_private: bool,
}

/// Applies the transactions of `replay` that `backup` lacks. With `unreplayed`, the server is private:
/// it gets the plugins that it lacks, and an object whose change fails is left behind.
pub(crate) async fn apply(
    session: &mut Session,
    work: RelayDir<'_>,
    mut replay: Replay,
    backup: &State,
    mut unreplayed: Option<&mut Unreplayed>,
) -> Result<()> {
    let flavour = session.flavour();
    let has_channel = work.is_private && flavour == Flavour::Mysql;
    let on = if has_channel { " FOR CHANNEL 'restore'" } else { "" };
    if flavour == Flavour::Mariadb {
        let start = quoted(&backup.position());
        query(session, &format!("SET GLOBAL gtid_slave_pos = {start}")).await?;
    }
    let path = work.path.join(UNAPPLIED);
    loop {
        let definitions = unreplayed.as_mut().map(|it| &mut it.definitions);
        let written = RelayLog::write(&path, &mut replay, backup, has_channel, definitions);
        let Some(end) = written.await? else { return Ok(()) };
        let name = closed_relay_log(session, on, &work).await?;
        let file = work.path.join(name.rsplit('/').next().unwrap_or_default());
        fs::rename(&path, &file).map_err(Error::io("write", &file))?;
        let from = format!("RELAY_LOG_FILE = {}, RELAY_LOG_POS = 4", quoted(&name));
        let start = match flavour {
            Flavour::Mariadb => {
                [format!("CHANGE MASTER TO {from}"), "START SLAVE SQL_THREAD".into()]
            }
            Flavour::Mysql => [
                format!("CHANGE REPLICATION SOURCE TO SOURCE_HOST = 'none', {from}{on}"),
                format!("START REPLICA SQL_THREAD{on}"),
            ],
        };
        session.run(&start).await.map_err(Error::engine)?;
        loop {
            let (error, cause) = match wait_for(session, on, &end, &work).await {
                Ok(None) => break,
                Ok(Some(cause)) => (Error::Refused(format!("{cause}{ADVICE}")), cause),
                Err(error) => {
                    let cause = error.to_string();
                    (error, cause)
                }
            };
            let (Some(unreplayed), Ok(now)) = (&mut unreplayed, applied(session).await) else {
                return Err(error);
            };
            // The threads that have not failed may still be ending.
            query(session, &(flavour.translate("STOP SLAVE SQL_THREAD") + on)).await?;
            if !install_missing(session).await? && !unreplayed.ignore_failed(session, &now).await? {
                if error.is_shortage() {
                    return Err(error);
                }
                let failed = unreplayed.omit_statement(session, &now, cause).await?;
                skip(session, &name, &failed.ok_or(error)?).await?;
            }
            query(session, &start[1]).await?;
        }
        let end = ["STOP SLAVE", "RESET SLAVE ALL"].map(|statement| flavour.translate(statement));
        session.run(end).await.map_err(Error::engine)?;
    }
}

/// Makes the server create and close a relay log, which the caller replaces. Returns its name.
///
/// MySQL examines the logs that exist when it creates a channel, and truncates them at the first
/// repeated XID. XIDs repeat after a restart or a failover.
async fn closed_relay_log(
    session: &mut Session,
    channel: &str,
    work: &RelayDir<'_>,
) -> Result<String> {
    let flavour = session.flavour();
    let source = match flavour {
        Flavour::Mariadb => "MASTER TO MASTER_HOST = 'none', MASTER_USE_GTID = no",
        Flavour::Mysql => "REPLICATION SOURCE TO SOURCE_HOST = 'none', SOURCE_AUTO_POSITION = 0",
    };
    query(session, &format!("CHANGE {source}{channel}")).await?;
    query(session, &format!("FLUSH LOCAL RELAY LOGS{channel}")).await?;
    let index = if channel.is_empty() { "relay.index" } else { "relay-restore.index" };
    let index = work.path.join(index);
    let index = fs::read_to_string(&index).map_err(Error::io("read", &index))?;
    let first = index.lines().next().unwrap_or_default();
    // In its data directory, MariaDB finds only a name without a directory.
    let is_bare = !work.is_private && flavour == Flavour::Mariadb;
    Ok(if is_bare { first.trim_start_matches("./") } else { first }.to_owned())
}

/// Makes the stopped applier continue after a statement of the relay log `file`.
async fn skip(session: &mut Session, file: &str, statement: &Statement) -> Result<()> {
    let (Statement { commit, end, .. }, file) = (statement, quoted(file));
    let statements = match session.flavour() {
        Flavour::Mariadb => {
            let position = quoted(&State::parse(&commit.state)?.position());
            vec![
                format!("SET GLOBAL gtid_slave_pos = {position}"),
                format!("CHANGE MASTER TO RELAY_LOG_FILE = {file}, RELAY_LOG_POS = {end}"),
            ]
        }
        Flavour::Mysql => {
            let next = format!("SET gtid_next = {}", quoted(&commit.id));
            [&next, "BEGIN", "COMMIT", "SET gtid_next = AUTOMATIC"].map(String::from).into()
        }
    };
    session.run(statements).await.map_err(Error::engine)
}

/// The transactions that a private server has applied. For MariaDB it is only the last ones.
pub(crate) async fn applied(session: &mut Session) -> Result<State> {
    let statement = match session.flavour() {
        Flavour::Mariadb => "SELECT @@global.gtid_slave_pos",
        Flavour::Mysql => "SELECT @@global.gtid_executed",
    };
    State::parse(query(session, statement).await?.value())
}

/// Waits until the applier has reached `end`. Returns the reason if it has stopped earlier.
async fn wait_for(
    session: &mut Session,
    channel: &str,
    end: &State,
    work: &RelayDir<'_>,
) -> Result<Option<String>> {
    let (flavour, mut idle) = (session.flavour(), 0);
    let status = &(flavour.translate("SHOW SLAVE STATUS") + channel);
    loop {
        let (status, now) = (query(session, status).await?, applied(session).await?);
        if now.contains(end) {
            return Ok(None);
        }
        let get = |column| status.get(&flavour.translate(column));
        let is_idle = get("Slave_SQL_Running_State").contains("has read all relay log")
            && (flavour == Flavour::Mariadb
                || query(session, "SELECT @@global.gtid_owned").await?.value().is_empty());
        idle = if is_idle { idle + 1 } else { 0 };
        if get("Slave_SQL_Running") != "Yes" || idle > IDLE_POLLS {
            let logged = work.is_private.then(|| worker_error(&work.path.join(LOG))).flatten();
            return Ok(Some(format!(
                "the transaction after {now} could not be applied: {}",
                Some(without_password(logged.as_deref().unwrap_or(get("Last_SQL_Error"))))
                    .filter(|why| !why.is_empty())
                    .unwrap_or("it was skipped")
            )));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// The last error of a worker of MySQL, whose status only refers to the log.
fn worker_error(log: &Path) -> Option<String> {
    let tail = sempre_fs_util::log_tail(log, ERROR_TAIL_BYTES).ok()?;
    let tail = String::from_utf8_lossy(&tail);
    let is_error = |line: &&str| line.contains("[ERROR]");
    let mut errors = tail.lines().filter(is_error);
    errors
        .rfind(|line| line.contains("failed executing transaction"))?
        .split_once("; ")
        .map(|(_, why)| why.to_owned())
}

/// Cuts the statement from an error of the applier, if it may have a password.
fn without_password(error: &str) -> &str {
    let has_password = |statement: &str| {
        let statement = statement.to_uppercase();
        ["IDENTIFIED", "PASSWORD", "CONNECTION"].iter().any(|word| statement.contains(word))
    };
    let parts = error.split_once(". Query: ");
    parts.filter(|(_, statement)| has_password(statement)).map_or(error, |(before, _)| before)
}

/// A relay log that is being written.
struct RelayLog {
    file: BufWriter<File>,
    bytes: u64,
    /// The last format event, and the last transaction's number within its binary log.
    format: Vec<u8>,
    sequence: u64,
}

impl RelayLog {
    /// Writes the next transactions. Returns the state after the last, or `None` if none is left.
    async fn write(
        path: &Path,
        replay: &mut Replay,
        backup: &State,
        keeps_key: bool,
        mut definitions: Option<&mut Definitions>,
    ) -> Result<Option<State>> {
        if let Some(definitions) = &mut definitions {
            definitions.begin_relay_log();
        }
        let failed = |error| Error::io("write", path)(error);
        let file = BufWriter::with_capacity(256 << 10, File::create(path).map_err(failed)?);
        let mut log = Self { file, bytes: 0, format: Vec::new(), sequence: 0 };
        log.add(&binlog::MAGIC).map_err(failed)?;
        // Whether the current transaction is written is known once its head is complete.
        let (mut head, mut is_written, mut end) = (Vec::new(), None, None);
        while let Some(piece) = replay.next().await? {
            match (&piece, is_written) {
                (Piece::Data(data), None) => head.extend_from_slice(data),
                (Piece::Data(data), Some(true)) => log.add(data).map_err(failed)?,
                _ => {}
            }
            let is_commit = matches!(piece, Piece::Commit(_));
            if is_written.is_none() && (is_commit || head.len() >= HEAD_BYTES) {
                let (format, begin) = split_head(&head)?;
                is_written = Some(!backup.has(&begin.gtid));
                if is_written == Some(true) {
                    if keeps_key {
                        crate::key_rotation::neutralize(&mut head[format..]);
                    }
                    log.begin(head.split_at(format), &begin).map_err(failed)?;
                }
                head.clear();
            }
            if let Some(definitions) = &mut definitions {
                definitions.add(&piece, (is_written == Some(true)).then_some(log.bytes));
            }
            if let Piece::Commit(commit) = piece
                && is_written.take() == Some(true)
            {
                end = Some(commit.state);
                if log.bytes >= LOG_BYTES || definitions.as_ref().is_some_and(|it| it.is_full()) {
                    break;
                }
            }
        }
        log.file.flush().map_err(failed)?;
        end.map(|state| State::parse(&state)).transpose()
    }

    /// Writes the head of a transaction. MySQL's applier needs a format event wherever another
    /// binary log begins.
    fn begin(&mut self, (format, events): (&[u8], &[u8]), begin: &Begin) -> io::Result<()> {
        let restarts = begin.length.is_some() && begin.sequence <= self.sequence;
        self.sequence = begin.sequence;
        if restarts || self.format != format {
            let is_first = std::mem::replace(&mut self.format, format.to_vec()).is_empty();
            self.add(format)?;
            if is_first && begin.length.is_some() {
                self.add(&binlog::no_previous_gtids(format))?;
            }
        }
        self.add(events)
    }

    fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.file.write_all(bytes)
    }
}

/// The length of a body's format event, and the content of its GTID event.
fn split_head(head: &[u8]) -> Result<(usize, Begin)> {
    let header = |at: usize| Header::first(head.get(at..)?);
    let format = header(0).filter(|header| header.kind == kind::FORMAT).map_or(0, |it| it.length);
    if header(format).is_some_and(|header| header.kind == kind::INCIDENT) {
        return Err(Error::Refused(
            "the primary has logged an incident, so its binary log lacks a change. Choose an earlier target, or a later backup".into(),
        ));
    }
    let begin = head.get(format..).and_then(Begin::parse).filter(|_| format > 0);
    let invalid = || Error::Refused("an archived transaction does not begin with a GTID".into());
    Ok((format, begin.ok_or_else(invalid)?))
}

#[cfg(test)]
mod tests {
    #[test]
    fn error_keeps_its_statement_unless_that_has_a_password() {
        let error = |statement| format!("Error 'failed' on query. Query: '{statement}'");
        assert!(super::without_password(&error("DROP TABLE t")).contains("DROP TABLE t"));
        let with_password = error("create user u identified by 'secret'");
        assert_eq!(super::without_password(&with_password), "Error 'failed' on query");
    }
}
