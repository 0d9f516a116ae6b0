//! A connection to a server as role `sempre`, with the agent's basic queries.

mod files;
mod login;
mod open_work;
mod rescue;
mod text;
pub(crate) mod vacate;
pub(crate) mod walsender;

use crate::{Error, History, Instance, Result, server::control::FLOORS};
pub use files::ServerEntry;
pub use login::admin_options;
pub(crate) use login::unprivileged_options;
use sempre_fs_util::locked;
use sempre_model::ids::{Lsn, MemberId, Timeline};
use sempre_wire::pg::state::STATE_QUERY;
use serde::de::DeserializeOwned;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use text::{Parameter, Row, bind, unexpected};
use tokio_postgres::{Client, SimpleQueryMessage};

/// The statement timeout, so that a cancelled caller leaves nothing running for long.
const STATEMENT_LIMIT_MS: u64 = 10_000;

/// The interval between checks for the end of a promotion.
const PROMOTION_POLL: Duration = Duration::from_millis(2);

/// A superuser connection to a server. It does not reconnect: replace it after any error other than
/// [`Error::Query`].
///
/// It uses the simple query protocol, so it also works on a walsender connection. Only
/// [`Session::read_file`] does not.
///
/// Calls on one session are serialized, so slow operations ([`Session::checkpoint`],
/// [`Session::promote`]) should use a dedicated session. No call waits for synchronous standbys.
pub struct Session {
    client: Client,
    pub(crate) instance: Option<Instance>,
    /// The names of the statements that are prepared.
    prepared: Mutex<BTreeSet<&'static str>>,
    fallback: bool,
    pub(crate) rules: Mutex<crate::server::access::LoadedRules>,
    pub(crate) state: Mutex<crate::server::observe::ObserverState>,
    /// System identifier, version and limits, which do not change while a connection lasts.
    pub(crate) system_identifier: u64,
    pub(crate) version_num: u32,
    pub(crate) standby_limits: BTreeMap<String, u64>,
}

impl Instance {
    /// The timeline history of another member's server, which must be a primary.
    pub async fn history_of(
        &self,
        source: &crate::Upstream,
        admin_password: &str,
    ) -> Result<History> {
        self.remote_session(source, admin_password).await?.history().await
    }

    /// Runs a checkpoint on another member's server, and returns its position afterwards.
    pub async fn checkpoint_on(
        &self,
        primary: &crate::Upstream,
        admin_password: &str,
    ) -> Result<Lsn> {
        let session = self.remote_session(primary, admin_password).await?;
        session.checkpoint().await?;
        session.flush_lsn().await
    }
}

impl Session {
    async fn start(client: Client, instance: Option<Instance>, fallback: bool) -> Result<Session> {
        let mut session = Session {
            client,
            instance,
            prepared: Mutex::default(),
            fallback,
            rules: Mutex::default(),
            state: Mutex::default(),
            system_identifier: 0,
            version_num: 0,
            standby_limits: BTreeMap::new(),
        };
        // The first two are not startup options, which would hide the server's values from
        // `Session::settings`.
        let limits = FLOORS.map(|(_, name)| format!("current_setting('{name}')")).join(", ");
        let sql = format!(
            "SET synchronous_commit = local; SET default_transaction_read_only = off; \
             SET statement_timeout = {STATEMENT_LIMIT_MS}; SET lock_timeout = {STATEMENT_LIMIT_MS}; \
             SET client_connection_check_interval = 1000; \
             SELECT system_identifier, current_setting('server_version_num'), {limits} \
             FROM pg_control_system()"
        );
        let row = session.row("report its identity", &sql, &[]).await?;
        // PostgreSQL shows the 64 bits as a signed number.
        session.system_identifier = row.get::<i64>(0)? as u64;
        session.version_num = row.get(1)?;
        for (index, (_, name)) in FLOORS.into_iter().enumerate() {
            session.standby_limits.insert(name.to_owned(), row.get(2 + index)?);
        }
        Ok(session)
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, crate::server::observe::ObserverState> {
        locked(&self.state)
    }

    pub(crate) async fn row(
        &self,
        doing: &'static str,
        sql: &str,
        values: &[&dyn Parameter],
    ) -> Result<Row> {
        let rows = self.rows(doing, sql, values).await?;
        let [row] = <[Row; 1]>::try_from(rows)
            .map_err(|rows| unexpected(doing, format!("{} rows instead of one", rows.len())))?;
        Ok(row)
    }

    pub(crate) async fn rows(
        &self,
        doing: &'static str,
        sql: &str,
        values: &[&dyn Parameter],
    ) -> Result<Vec<Row>> {
        let messages = self.client.simple_query(&bind(sql, values)).await;
        let rows = messages.map_err(|e| Error::query(doing, &e))?.into_iter();
        let row = |message| match message {
            SimpleQueryMessage::Row(columns) => Some(Row { columns, doing }),
            _ => None,
        };
        Ok(rows.filter_map(row).collect())
    }

    /// Runs a query with text parameters. NULL is returned as the empty string.
    pub async fn texts(&self, sql: &str, values: &[&str]) -> Result<Vec<Vec<String>>> {
        let values: Vec<_> = values.iter().map(|value| value as &dyn Parameter).collect();
        let texts = |Row { columns, .. }: &Row| {
            (0..columns.len()).map(|at| columns.get(at).unwrap_or_default().to_owned()).collect()
        };
        Ok(self.rows("run a query", sql, &values).await?.iter().map(texts).collect())
    }

    /// Runs a query whose result is one JSON value.
    pub(crate) async fn json<T: DeserializeOwned>(
        &self,
        doing: &'static str,
        sql: &str,
    ) -> Result<T> {
        let text: String = self.row(doing, sql, &[]).await?.get(0)?;
        serde_json::from_str(&text).map_err(|error| unexpected(doing, error))
    }

    /// Like [`Self::json`], with a prepared statement for a frequent query.
    pub(crate) async fn prepared_json<T: DeserializeOwned>(
        &self,
        doing: &'static str,
        name: &'static str,
        sql: impl FnOnce() -> String,
    ) -> Result<T> {
        let is_new = locked(&self.prepared).insert(name);
        let prepare = if is_new { format!("PREPARE {name} AS {}; ", sql()) } else { String::new() };
        self.json(doing, &format!("{prepare}EXECUTE {name}")).await
    }

    /// Runs statements and discards their results.
    pub async fn execute(&self, sql: &str) -> Result<()> {
        self.client.batch_execute(sql).await.map_err(|e| Error::query("run a statement", &e))
    }

    /// Whether the ordinary login was refused, and the session uses a fallback.
    pub fn is_fallback(&self) -> bool {
        self.fallback
    }

    /// Whether the connection is closed.
    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Whether the server is a primary (not in recovery).
    pub async fn is_primary(&self) -> Result<bool> {
        self.row("report its role", "SELECT NOT pg_is_in_recovery()", &[]).await?.get(0)
    }

    /// Promotes a standby and waits for completion. The server first replays all WAL that it has
    /// received. Use a dedicated session and a deadline.
    pub async fn promote(&self) -> Result<()> {
        if self.is_primary().await? {
            return Ok(());
        }
        self.row("promote", "SELECT pg_promote(false)", &[]).await?;
        while !self.is_primary().await? {
            tokio::time::sleep(PROMOTION_POLL).await;
        }
        Ok(())
    }

    /// Requests a configuration reload, which the server performs asynchronously.
    pub async fn reload(&self) -> Result<()> {
        self.row("reload", "SELECT pg_reload_conf()", &[]).await.map(|_| ())
    }

    /// Runs an immediate checkpoint. It can take long, so use a dedicated session.
    pub async fn checkpoint(&self) -> Result<()> {
        self.execute("SET statement_timeout = 0").await?;
        let done = self.client.batch_execute("CHECKPOINT").await;
        self.execute(&format!("SET statement_timeout = {STATEMENT_LIMIT_MS}")).await?;
        done.map_err(|e| Error::query("checkpoint", &e))
    }

    /// Switches a primary to a new WAL segment if the current one is more than a third full.
    ///
    /// After a promotion, a standby streams the last segment from its start, once per timeline.
    /// After the switch it streams the empty remainder instead, which is less data.
    pub async fn switch_filled_segment(&self) -> Result<()> {
        let sql = "SELECT count(pg_switch_wal()) FROM pg_walfile_name_offset(pg_current_wal_insert_lsn()) \
             WHERE file_offset > pg_size_bytes(current_setting('wal_segment_size')) / 3";
        self.row("switch the WAL segment", sql, &[]).await.map(drop)
    }

    /// The beginning of the segment that a primary writes.
    pub async fn segment_start(&self) -> Result<Lsn> {
        let sql = "SELECT (at - file_offset)::text FROM pg_current_wal_lsn() at, pg_walfile_name_offset(at)";
        self.row("report its WAL segment", sql, &[]).await?.lsn(0)
    }

    /// A primary's flush position, or the greater of a standby's flushed and replayed positions.
    pub async fn flush_lsn(&self) -> Result<Lsn> {
        let sql = "SELECT CASE WHEN pg_is_in_recovery() \
             THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) \
             ELSE pg_current_wal_flush_lsn() END::text";
        self.row("report its position", sql, &[]).await?.lsn(0)
    }

    /// The parameters that wait for a restart. The query scans all parameters and takes about 1 ms.
    ///
    /// PostgreSQL also reports a parameter whose line was removed, even if its default equals the
    /// current value. Such parameters are omitted.
    pub async fn pending_restart(&self) -> Result<Vec<String>> {
        let doing = "report parameters pending restart";
        let sql = "SELECT s.name FROM pg_settings s \
             WHERE s.pending_restart AND s.setting IS DISTINCT FROM coalesce( \
               (SELECT f.setting FROM pg_file_settings f WHERE f.name = s.name \
                ORDER BY f.seqno DESC LIMIT 1), s.boot_val) \
             ORDER BY s.name";
        self.rows(doing, sql, &[]).await?.iter().map(|row| row.get(0)).collect()
    }

    /// The first error in `pg_hba.conf` on disk. PostgreSQL keeps its previous rules while there is
    /// one.
    pub async fn hba_error(&self) -> Result<Option<String>> {
        let doing = "report pg_hba.conf errors";
        let sql = "SELECT format('pg_hba.conf line %s: %s', line_number, error) \
             FROM pg_hba_file_rules WHERE error IS NOT NULL ORDER BY line_number LIMIT 1";
        self.rows(doing, sql, &[]).await?.first().map(|row| row.get(0)).transpose()
    }

    /// The history of the timeline this primary writes.
    pub async fn history(&self) -> Result<History> {
        let doing = "report its timeline";
        let row =
            self.row(doing, "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)", &[]).await?;
        let hex: String = row.get(0)?;
        let timeline = u32::from_str_radix(&hex, 16)
            .map(Timeline)
            .map_err(|_| Error::format("the name of a WAL file", &hex))?;
        if timeline.0 <= 1 {
            return Ok(History::first());
        }
        let file = format!("pg_wal/{hex}.history");
        let row = self.row(doing, "SELECT pg_read_file($1, 0, 10000000, false)", &[&file]).await?;
        History::parse(timeline, &row.get::<String>(0)?)
    }

    /// The time by the server's clock.
    pub async fn clock(&self) -> Result<SystemTime> {
        let sql = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint";
        Ok(UNIX_EPOCH + Duration::from_micros(self.row("report its time", sql, &[]).await?.get(0)?))
    }

    /// The number of client backends, excluding sempre's roles and replication, and the number of
    /// those with an open transaction or statement. With `before`, a time from [`Session::clock`],
    /// only work that started earlier counts as open, and a router's query for a session's state.
    pub async fn client_counts(&self, before: Option<SystemTime>) -> Result<(i64, i64)> {
        // A procedure may commit, and begin the next transaction, within one statement.
        let began = "coalesce(least(xact_start, query_start), '-infinity')";
        let sql = format!(
            "SELECT count(*), count(*) FILTER (WHERE state <> 'idle' \
               AND ($1::bigint IS NULL OR extract(epoch FROM {began}) * 1000000 < $1::bigint \
                 OR starts_with(query, $2))) {CLIENTS}"
        );
        let micros =
            |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        let before = before.map(|time| micros(time).to_string());
        let state_query = String::from_utf8_lossy(&STATE_QUERY[..64]).into_owned();
        let row = self.row("count its clients", &sql, &[&before, &state_query]).await?;
        Ok((row.get(0)?, row.get(1)?))
    }

    /// Whether a backend waits for standbys to acknowledge its commit.
    pub async fn waits_for_standbys(&self, process: i32) -> Result<bool> {
        let sql =
            "SELECT EXISTS (SELECT FROM pg_stat_get_activity($1) WHERE wait_event = 'SyncRep')";
        self.row("report a backend's wait event", sql, &[&process]).await?.get(0)
    }

    /// The stored password of a role (`SCRAM-SHA-256$...`, `md5...`), and whether the role may log
    /// in. None: there is no such role, or it has no password that is valid now.
    pub async fn password_verifier(&self, role: &str) -> Result<Option<(String, bool)>> {
        let sql = "SELECT rolpassword, rolcanlogin FROM pg_authid WHERE rolname = $1 \
             AND rolpassword IS NOT NULL AND (rolvaliduntil IS NULL OR rolvaliduntil > now())";
        let rows = self.rows("look up a password verifier", sql, &[&role]).await?;
        rows.first().map(|row| Ok((row.get(0)?, row.get(1)?))).transpose()
    }

    /// Terminates a member's walsenders, optionally only those from one address. This frees its
    /// slot immediately, so it can reconnect on another network path. Returns their number.
    pub async fn terminate_walsender(
        &self,
        member: &MemberId,
        client_address: Option<&str>,
    ) -> Result<i64> {
        let sql = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication \
             WHERE split_part(application_name, '.', 1) = $1 \
             AND ($2::text IS NULL OR host(client_addr) = $2)";
        self.row("terminate a walsender", sql, &[&member.as_str(), &client_address]).await?.get(0)
    }

    /// Terminates the walsenders of clones. One whose client is stalled would hold up a shutdown.
    pub async fn terminate_clones(&self) -> Result<()> {
        let sql = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication \
             WHERE application_name LIKE '%:clone'";
        self.row("terminate the walsenders of clones", sql, &[]).await.map(drop)
    }
}

/// Client backends other than sempre's. After a fallback login, sempre's use another role.
pub(crate) const CLIENTS: &str = "FROM pg_stat_activity WHERE backend_type = 'client backend' \
     AND pid <> pg_backend_pid() AND usename IS NOT NULL AND application_name <> 'sempre' \
     AND usename NOT IN ('sempre', 'sempre_replication')";
