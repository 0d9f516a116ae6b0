//! Reads the state of a session from its server.

use super::{Catalogs, Outcome, State, TRACK, next_transaction, objects};
use crate::{
    exchange::is_out_of_group,
    internal_query::{QueryError, number, query},
    server_connection::Server,
};
use sempre_wire::my::{
    code, status,
    text::{Effects, Mark},
};

const BASICS: &str = "SELECT FOUND_ROWS(),LAST_INSERT_ID(),CAST(CURRENT_USER() AS BINARY),\
    CAST(CURRENT_ROLE() AS BINARY),CAST(DATABASE() AS BINARY),CAST(@@timestamp AS BINARY) LIMIT 1";
/// The second column shows the collation of results, which no variable does.
const TIMESTAMP: &str = "SELECT CAST(@@timestamp AS BINARY),_utf8mb4'x' LIMIT 1";
const USER_VARIABLES: &str = "CAST(VARIABLE_NAME AS BINARY) FROM information_schema.USER_VARIABLES";
/// The plugin that provides a table of the information schema is not loaded.
const UNKNOWN_TABLE: u16 = 1109;
/// Errors for a sequence that was dropped or that the account cannot read.
const NO_SEQUENCE: [u16; 5] = [1044, 1142, 1146, 4089, 4091];

impl State {
    /// Reads the state of a connection that has just logged in or was reset.
    pub async fn start(
        &mut self,
        server: &mut Server,
        catalogs: &Catalogs,
    ) -> Result<(), QueryError> {
        self.unread.change = true;
        let read = async {
            self.query(server, catalogs, false).await?;
            self.restore_results(server).await
        };
        match read.await {
            Err(QueryError::Failed(failure)) if is_out_of_group(&failure) => Err(failure.into()),
            // With an expired password no query runs. The read is repeated before each statement.
            Err(QueryError::Failed(failure)) if failure.code != code::ABORTED => Ok(()),
            result => result,
        }
    }

    /// Reads the state of a session that continues on this connection.
    pub async fn read(
        &mut self,
        server: &mut Server,
        catalogs: &Catalogs,
    ) -> Result<(), QueryError> {
        self.unread.is_attempted = true;
        let result = self.query(server, catalogs, false).await;
        if !matches!(result, Err(QueryError::Lost(_))) {
            self.restore_results(server).await?;
        }
        result
    }

    /// Reads the state before the connection is closed, and releases its named locks.
    pub async fn read_finally(
        &mut self,
        server: &mut Server,
        catalogs: &Catalogs,
    ) -> Result<(), QueryError> {
        if self.objects.prevent_migration() {
            return Ok(());
        }
        // Views call functions that no statement shows.
        (self.unread.sequences, self.objects.counters_are_stale) = (true, true);
        let result = self.query(server, catalogs, true).await;
        // Changes by stored code may be lost only if the server itself is lost.
        if let Err(QueryError::Failed(failure)) = &result {
            self.unread.change |= !code::UNAVAILABLE.contains(&failure.code);
        }
        result
    }

    /// Reads the values that a statement uses and that a migration may have lost. Returns a
    /// description of one that the new server does not have.
    pub async fn find_missing(
        &mut self,
        effects: &Effects,
        server: &mut Server,
        catalogs: &Catalogs,
    ) -> Result<Option<String>, QueryError> {
        if self.lacks_last_value(effects) {
            let what = "the last value of a sequence (LASTVAL), if it had one";
            return Ok(Some(what.into()));
        }
        let doubtful = self.user_variables.doubtful(effects);
        doubtful.iter().for_each(|name| self.user_variables.add(name));
        self.read(server, catalogs).await?;
        if self.lacks_insert_id(effects) {
            return Ok(Some("the value of LAST_INSERT_ID()".into()));
        }
        let is_null =
            |name: &&[u8]| self.user_variables.get(name).is_none_or(|v| v.bytes.is_none());
        Ok(doubtful.into_iter().find(is_null).map(|name| {
            let name = String::from_utf8_lossy(name);
            format!("the user variable @{name}, which a stored routine may have set")
        }))
    }

    /// Undoes the effects of the router's queries on the next statement of the client.
    pub(super) async fn restore_results(&self, server: &mut Server) -> Result<(), QueryError> {
        let characteristics = next_transaction(&self.transaction, server.status);
        let commands = self.diagnostics.commands(server.is_mariadb, &characteristics);
        server.commands(&commands).await?.check()
    }

    async fn query(
        &mut self,
        server: &mut Server,
        catalogs: &Catalogs,
        is_final: bool,
    ) -> Result<(), QueryError> {
        let mut commands = ["SHOW WARNINGS", BASICS, TRACK, TIMESTAMP].map(query).to_vec();
        if server.is_mariadb {
            commands.push(server.select(USER_VARIABLES));
        }
        let mut replies = server.commands(&commands).await?;
        let (warnings, basics) = (replies.take()?, replies.take()?);
        let tracked = replies.take()?;
        // The server sends the reports that an error or an EOF packet had no room for.
        for done in [&warnings.done, &basics.done, &tracked.done] {
            self.take(done, &Effects::default(), &mut Outcome::default());
        }
        let [found_rows, insert_id, account, role, database, timestamp] = basics.row()?;
        self.diagnostics.read(warnings, number(found_rows.as_deref()));
        self.insert_id = number(insert_id.as_deref());
        self.lost_insert_id &= self.insert_id == 0;
        (self.account, self.role, self.database) = (account, role, database);
        // The clock advances between two statements unless the session has set it.
        let reply = replies.take()?;
        self.results_collation = reply.columns.last().map(|column| column.collation);
        let [later, _] = reply.row()?;
        self.timestamp = timestamp.filter(|earlier| Some(earlier) == later.as_ref());
        if server.is_mariadb {
            let names = match replies.take() {
                Err(QueryError::Failed(failure)) if failure.code == UNKNOWN_TABLE => None,
                reply => Some(reply?.values()),
            };
            self.user_variables.list(names);
        }
        self.variables.read(server, catalogs).await?;
        self.user_variables.read(server, &self.variables).await?;
        self.prepared.resolve(&self.user_variables);
        self.objects.read(server, &self.variables).await?;
        if self.objects.counters_are_stale {
            let counters = objects::counters(server, &self.variables).await?;
            let code_has_run = self.unread.code.is_some() || is_final;
            if self.objects.counted(counters, server.is_mariadb, code_has_run) {
                self.prepared.forget_all();
            }
        }
        // Inside a transaction the queries would hold locks until its end.
        if self.unread.sequences && (is_final || server.status & status::IN_TRANSACTION == 0) {
            self.query_sequences(server, catalogs).await?;
        }
        if is_final {
            // Galera has no named locks, and refuses the function.
            match server.command(server.select("RELEASE_ALL_LOCKS()")).await {
                Err(QueryError::Failed(_)) => {}
                reply => self.objects.released_locks(reply?),
            }
        }
        if is_final || self.unread.code.is_some() {
            self.code.effects_read(is_final);
        }
        (self.unread.change, self.unread.code) = (false, None);
        Ok(())
    }

    async fn query_sequences(
        &mut self,
        server: &mut Server,
        catalogs: &Catalogs,
    ) -> Result<(), QueryError> {
        if server.is_mariadb && !self.objects.tables_are_locked {
            let viewer = (self.account.clone(), self.role.clone());
            let (names, expired) = catalogs.sequences.of(server, viewer).await?;
            self.expired_sequences = expired;
            self.has_unlisted_sequences = names.is_none();
            let names = names.unwrap_or_default();
            let select = |name: &Vec<u8>| server.select([b"LASTVAL(", &name[..], b")"].concat());
            let mut commands: Vec<_> = names.iter().map(select).collect();
            let begins = server.status & (status::AUTOCOMMIT | status::IN_TRANSACTION) == 0;
            if begins && !names.is_empty() {
                commands.push(query("ROLLBACK AND NO CHAIN NO RELEASE"));
            }
            let mut replies = server.commands(&commands).await?;
            for _ in names.iter() {
                let has_value = match replies.take() {
                    Err(QueryError::Failed(failure)) if NO_SEQUENCE.contains(&failure.code) => {
                        false
                    }
                    reply => reply?.values().next().is_some(),
                };
                if let (true, Mark::Takes(what)) = (has_value, Mark::SEQUENCE) {
                    self.objects.hold(what);
                }
            }
        }
        self.unread.sequences = false;
        Ok(())
    }
}
