//! Runs the replay's own statements in a client's session, and leaves no trace of them there.

use crate::exchange::{Exchange, ExchangeError};
use sempre_wire::pg::write;

/// The name of the statement and of its portal. The unnamed ones belong to the client.
const NAME: &[u8] = b"sempre_replay_check";

/// Returns whether replay is on, and whether the lexer's assumptions hold. Then stores the search
/// path in `sempre.schemas`, and replaces the settings that could change the meaning of a catalog
/// query or make it slow. Its plan should consist of index lookups.
const SETUP: &str = "with session as materialized (select \
        coalesce(pg_catalog.lower(pg_catalog.current_setting('sempre.replay', true)), '') \
            in ('', 'exact', 'on', 'true', 'yes', '1') is_on, \
        pg_catalog.concat(pg_catalog.current_setting('standard_conforming_strings'), \
            pg_catalog.pg_client_encoding(), pg_catalog.getdatabaseencoding()) \
            in ('onUTF8UTF8', 'onUTF8SQL_ASCII', 'onSQL_ASCIISQL_ASCII') is_standard, \
        pg_catalog.set_config('sempre.schemas', pg_catalog.current_schemas(true)::pg_catalog.text, true)) \
    select is_on, is_standard, pg_catalog.count(pg_catalog.set_config(name, value, true)) from session, \
        (values ('search_path', 'pg_catalog, pg_temp'), ('jit', 'off'), ('statement_timeout', '0'), \
            ('max_parallel_workers_per_gather', '0'), ('enable_indexscan', 'on'), ('enable_nestloop', 'on'), \
            ('enable_seqscan', 'off'), ('enable_bitmapscan', 'off'), ('enable_hashjoin', 'off'), \
            ('enable_mergejoin', 'off')) settings(name, value) group by 1, 2";

/// Where the session is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Position {
    Idle,
    InBlock,
}

/// The result of a catalog query.
pub(crate) struct Answer {
    /// `sempre.replay` is on.
    pub is_on: bool,
    /// The encoding and the syntax of strings are those that the lexer assumes.
    pub is_standard: bool,
    /// NULL is the empty string.
    pub rows: Vec<Vec<String>>,
}

/// Statements that are sent in one round trip.
#[derive(Default)]
pub(crate) struct Batch {
    out: Vec<u8>,
    cycles: usize,
}

impl Batch {
    pub fn add(&mut self, text: &str, parameters: &[&str]) {
        let parameters: Vec<_> = parameters.iter().map(|value| Some(value.as_bytes())).collect();
        write::parse(&mut self.out, NAME, text.as_bytes(), &[]);
        write::bind(&mut self.out, NAME, NAME, &parameters);
        write::execute(&mut self.out, NAME, 0);
        self.close();
    }

    fn close(&mut self) {
        write::close_portal(&mut self.out, NAME);
        write::close_statement(&mut self.out, NAME);
    }

    /// Ends a cycle. After an error, the server skips the Close messages before this point.
    fn sync(&mut self) {
        write::sync(&mut self.out);
        self.cycles += 1;
        self.close();
    }

    /// Returns the rows of all statements, or `None` if one failed.
    pub async fn run(
        mut self,
        server: &mut Exchange<'_>,
    ) -> Result<Option<Vec<Vec<String>>>, ExchangeError> {
        self.sync();
        write::sync(&mut self.out);
        let responses = server.ask(&self.out, self.cycles + 1).await?;
        server.unread(responses.notifications);
        if let Some((_, code, error)) = responses.errors.first() {
            tracing::debug!(%code, %error, "a statement that prepares a replay failed");
            return Ok(None);
        }
        let row = |row: Vec<Option<String>>| -> Vec<String> {
            row.into_iter().map(Option::unwrap_or_default).collect()
        };
        Ok(Some(responses.rows.into_iter().map(row).collect()))
    }
}

/// Runs a query on the catalog. `None`: it failed, which leaves a transaction block usable.
pub(crate) async fn query(
    server: &mut Exchange<'_>,
    position: Position,
    text: &str,
    parameters: &[&str],
) -> Result<Option<Answer>, ExchangeError> {
    let mut batch = Batch::default();
    if position == Position::InBlock {
        batch.add("savepoint sempre_replay_check", &[]);
    }
    batch.add(SETUP, &[]);
    batch.add(text, parameters);
    if position == Position::InBlock {
        batch.sync();
        batch.add("rollback to sempre_replay_check", &[]);
        batch.add("release sempre_replay_check", &[]);
    }
    let mut rows = batch.run(server).await?.unwrap_or_default().into_iter();
    let Some(session) = rows.next() else { return Ok(None) };
    let is_true = |at: usize| session.get(at).is_some_and(|value| value == "t");
    Ok(Some(Answer { is_on: is_true(0), is_standard: is_true(1), rows: rows.collect() }))
}

/// An array constant.
pub(crate) fn array(items: impl Iterator<Item = String>) -> String {
    let quote = |item: String| format!("\"{}\"", item.replace('\\', "\\\\").replace('"', "\\\""));
    format!("{{{}}}", items.map(quote).collect::<Vec<_>>().join(","))
}
