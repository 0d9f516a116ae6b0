//! Session objects that cannot be migrated: temporary tables, locks and open handlers.
//!
//! Servers do not list them. Their names come from the text of statements, and the server confirms
//! that each still exists. Statement counters reveal those that stored code has created.

use super::{Outcome, variables::Variables};
use crate::{
    internal_query::{QueryError, Reply, ascii, number, query},
    server_connection::Server,
};
use sempre_wire::my::{
    Analysis,
    quote::raw_identifier,
    text::{Counts, Mark},
};
use std::collections::BTreeSet;

/// Maximum number of names of each kind.
const NAMES_MAX: usize = 1000;
/// Errors that prove that no temporary table has the name: it needs no privilege and no lock.
const NO_SUCH_TABLE: [u16; 7] = [1044, 1049, 1100, 1102, 1103, 1142, 1146];
const TABLES: &str = "temporary tables";

/// See the module.
#[derive(Default)]
pub(super) struct Objects {
    /// Quoted names.
    tables: BTreeSet<Vec<u8>>,
    /// A table may have been renamed since the last read.
    may_have_renamed: bool,
    locks: BTreeSet<Vec<u8>>,
    has_unnamed_locks: bool,
    handlers: u64,
    pub tables_are_locked: bool,
    /// State that no read can disprove.
    others: BTreeSet<&'static str>,
    /// The server's counters as they are if stored code has created nothing.
    pub expected: Counts,
    /// The counters may have changed since the last read.
    pub counters_are_stale: bool,
}

impl Objects {
    pub fn hold(&mut self, what: &'static str) {
        self.others.insert(what);
    }

    /// Whether the session cannot be migrated, whatever a read would find.
    pub fn prevent_migration(&self) -> bool {
        !self.others.is_empty()
    }

    /// Whether a temporary table may have another name now. It is checked immediately, so that a
    /// later `DROP` is not mistaken for a rename.
    pub fn may_have_renamed(&self) -> bool {
        self.may_have_renamed
    }

    pub fn migration_blockers(&self) -> impl Iterator<Item = &'static str> {
        let all = [
            (!self.tables.is_empty(), TABLES),
            (!self.locks.is_empty() || self.has_unnamed_locks, "locks of GET_LOCK"),
            (self.tables_are_locked, "locked tables"),
            (self.handlers > 0, "an open HANDLER"),
        ];
        all.into_iter().filter_map(|(has, what)| has.then_some(what)).chain(self.others.clone())
    }

    pub fn ran(&mut self, analysis: &Analysis, outcome: &Outcome, database: Option<&[u8]>) {
        let effects = &analysis.effects;
        self.expected += effects.counts;
        self.counters_are_stale |=
            effects.runs_code || effects.flushes || effects.counts != Counts::default();
        // The statements before the failed one have run.
        let may_have_run = !outcome.failed || analysis.is_batch;
        for mark in &effects.marks {
            match mark {
                Mark::TemporaryTable(named, name) if may_have_run => {
                    let current = outcome.databases.iter().map(Vec::as_slice).chain(database);
                    for database in named.as_deref().map_or(current.collect(), |name| vec![name]) {
                        let name = [raw_identifier(database), raw_identifier(name)].join(&b'.');
                        self.tables.insert(name);
                    }
                }
                Mark::Lock(Some(name)) => drop(self.locks.insert(name.clone())),
                Mark::Lock(None) => self.has_unnamed_locks = true,
                Mark::OpenHandler if may_have_run => self.handlers += 1,
                Mark::CloseHandler if !outcome.failed => {
                    self.handlers = self.handlers.saturating_sub(1);
                }
                Mark::Takes(what) if may_have_run || *mark == Mark::SEQUENCE => self.hold(what),
                Mark::Releases(what) if !outcome.failed => drop(self.others.remove(what)),
                _ => {}
            }
        }
        self.may_have_renamed |= (effects.renames || effects.calls) && !self.tables.is_empty();
        if self.tables.len().max(self.locks.len()) > NAMES_MAX {
            (self.tables, self.locks) = Default::default();
            self.hold("more temporary tables or locks than the router can track");
        }
    }

    /// Drops the names of tables and locks that the server does not confirm.
    pub async fn read(
        &mut self,
        server: &mut Server,
        settings: &Variables,
    ) -> Result<(), QueryError> {
        let show = |name: &Vec<u8>| query([b"SHOW CREATE TABLE ", &name[..]].concat());
        let is_held = |name: &Vec<u8>| {
            server.select([b"IS_USED_LOCK('", &name[..], b"')=CONNECTION_ID()"].concat())
        };
        let commands: Vec<_> =
            self.tables.iter().map(show).chain(self.locks.iter().map(is_held)).collect();
        let mut replies = server.commands(&commands).await?;
        for name in self.tables.clone() {
            let exists = match replies.take() {
                _ if !settings.can_name(&name) => true,
                Ok(reply) => reply.values().any(|v| ascii(&v).starts_with("CREATE TEMPORARY")),
                Err(QueryError::Failed(failure)) if NO_SUCH_TABLE.contains(&failure.code) => false,
                Err(error) => return Err(error),
            };
            if !exists && self.tables.remove(&name) && self.may_have_renamed {
                self.hold(TABLES);
            }
        }
        self.may_have_renamed = false;
        // The server refuses a name that no lock can have.
        self.locks.retain(|_| match replies.take() {
            Ok(reply) => count(reply) > 0,
            Err(QueryError::Failed(failure)) => !matches!(failure.code, 1059 | 3057 | 4163),
            Err(QueryError::Lost(_)) => true,
        });
        Ok(())
    }

    /// Takes the result of `RELEASE_ALL_LOCKS()`, which is exact.
    pub fn released_locks(&mut self, reply: Reply) {
        (self.locks, self.has_unnamed_locks) = (BTreeSet::new(), count(reply) > 0);
    }

    /// Takes the server's counters. Returns whether stored code has run `PREPARE` or `DEALLOCATE`.
    pub fn counted(&mut self, now: Counts, is_mariadb: bool, code_has_run: bool) -> bool {
        let expected = std::mem::replace(&mut self.expected, now);
        self.counters_are_stale = false;
        if !code_has_run {
            return false;
        }
        // MySQL has no counter for temporary tables alone.
        let has_tables = match is_mariadb {
            true => now.temporary_tables > expected.temporary_tables,
            false => now.tables > expected.tables,
        };
        if has_tables {
            self.hold("temporary tables that stored code may have created");
        }
        self.handlers += now.handlers.saturating_sub(expected.handlers);
        let prepares = now.prepares.saturating_sub(expected.prepares);
        let deallocates = now.deallocates.saturating_sub(expected.deallocates);
        if prepares > deallocates {
            self.hold("statements that stored code has prepared");
        }
        prepares > 0 || deallocates > 0
    }
}

fn count(reply: Reply) -> u64 {
    number(reply.values().next().as_deref())
}

/// Reads the session's statement counters.
pub(super) async fn counters(
    server: &mut Server,
    settings: &Variables,
) -> Result<Counts, QueryError> {
    const NAMES: [&str; 5] = [
        "Com_create_table",
        "Com_create_temporary_table",
        "Com_prepare_sql",
        "Com_dealloc_sql",
        "Com_ha_open",
    ];
    let show = format!("SHOW SESSION STATUS WHERE Variable_name IN ('{}')", NAMES.join("','"));
    // SHOW has no LIMIT clause, and obeys this variable.
    let limit = number(settings.get("sql_select_limit"));
    let reply = if limit >= NAMES.len() as u64 {
        server.ask(show).await?
    } else {
        let set = |limit| query(format!("SET SESSION sql_select_limit={limit}"));
        let mut replies = server.commands(&[set(u64::MAX), query(show), set(limit)]).await?;
        let (raised, reply) = (replies.take(), replies.take());
        // The session must not continue with another limit.
        replies.check().map_err(std::io::Error::other)?;
        raised.and(reply)?
    };
    let [tables, temporary_tables, prepares, deallocates, handlers] = NAMES.map(|name| {
        reply.rows.iter().fold(0, |found, row| match row.as_slice() {
            [Some(known), value] if ascii(known) == name => number(value.as_deref()),
            _ => found,
        })
    });
    Ok(Counts { tables, temporary_tables, prepares, deallocates, handlers })
}
