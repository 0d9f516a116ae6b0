//! State that stored code may have left in a session, and that no read has shown.
//!
//! A session notes the names in its statements. Before it migrates, the router reads the definitions
//! of routines, triggers and views from the new server, once for all sessions, and looks the names
//! up. The definitions are replicated, so a crash does not lose them.

use super::{Catalogs, State};
use crate::{
    Accounts,
    internal_query::{QueryError, Value, query},
    server_connection::Server,
};
use sempre_wire::my::{
    Failure, code,
    text::{Conduct, Definition, NameFilter, StoredCode},
};
use std::{collections::HashMap, sync::Arc};
use tokio::{sync::Mutex, time::Instant};

const ROUTINES: &str = "CAST(ROUTINE_TYPE AS BINARY),CAST(ROUTINE_NAME AS BINARY),CAST(ROUTINE_DEFINITION AS BINARY) \
    FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA NOT IN ('mysql','sys')";
const TRIGGERS: &str = "CAST('TRIGGER' AS BINARY),CAST(EVENT_OBJECT_TABLE AS BINARY),CAST(ACTION_STATEMENT AS BINARY) \
    FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA NOT IN ('mysql','sys')";
const VIEWS: &str = "CAST('VIEW' AS BINARY),CAST(TABLE_NAME AS BINARY),CAST(VIEW_DEFINITION AS BINARY) \
    FROM information_schema.VIEWS WHERE TABLE_SCHEMA NOT IN ('information_schema','mysql','sys')";
/// The time limit for one query on MariaDB, which opens a file for each table, seconds.
const TIMEOUT_S: u32 = 10;

/// The stored code whose definitions are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CodeScope {
    /// Procedures, functions and packages.
    Routines,
    /// Triggers and views too.
    All,
}

impl CodeScope {
    /// The queries for the definitions. Each row has a kind, a name and a body.
    pub fn queries(self, is_mariadb: bool) -> Vec<String> {
        let lists: &[&str] = match self {
            Self::Routines => &[ROUTINES],
            Self::All => &[ROUTINES, TRIGGERS, VIEWS],
        };
        let select = match is_mariadb {
            true => {
                format!("SET STATEMENT sql_big_selects=1,max_statement_time={TIMEOUT_S} FOR SELECT")
            }
            false => "SELECT /*+ SET_VAR(sql_big_selects=1) */".to_owned(),
        };
        lists.iter().map(|list| format!("{select} {list} LIMIT 1000000")).collect()
    }
}

/// An account and its role. None: the router's own account, which sees all definitions.
type Viewer = Option<(Value, Value)>;
/// When a read began, and its result.
type Reading = (Instant, Result<Arc<StoredCode>, Failure>);

/// The latest definitions, shared by the sessions of a router. The lock is held during the queries,
/// so that many sessions cause one read.
pub(super) struct Definitions {
    accounts: Option<Arc<dyn Accounts>>,
    readings: Mutex<HashMap<(Viewer, CodeScope), Reading>>,
}

impl Definitions {
    pub fn new(accounts: Option<Arc<dyn Accounts>>) -> Self {
        Self { accounts, readings: Mutex::default() }
    }
}

/// What the statements of one session name.
#[derive(Default)]
pub(super) struct CodeUse {
    /// The names since the session came to its server.
    named: NameFilter,
    /// The names since the effects of stored code were last read.
    unread: NameFilter,
    /// A statement has written or called a routine.
    has_run_code: bool,
    /// The state was read completely before the session left its server.
    is_settled: bool,
    /// When the session left its server.
    left: Option<Instant>,
    /// The definitions at the latest migration, if they read values that it may have lost.
    readers: Option<Arc<StoredCode>>,
}

impl CodeUse {
    pub fn ran(&mut self, names: &NameFilter, runs_code: bool) {
        self.named.merge(names);
        self.unread.merge(names);
        self.has_run_code |= runs_code;
        self.is_settled = false;
    }

    /// `is_final`: the read has also shown all named locks.
    pub fn effects_read(&mut self, is_final: bool) {
        (self.unread, self.is_settled) = (NameFilter::default(), is_final);
    }

    pub fn disconnected(&mut self) {
        self.left = Some(Instant::now());
    }

    /// Whether a statement with these names may run code with this conduct after a migration.
    pub fn reaches(&self, names: &NameFilter, conduct: &Conduct) -> bool {
        self.readers.as_ref().is_some_and(|readers| readers.reads(names, conduct))
    }
}

impl State {
    /// Fails with a description of the state that stored code may have left on the previous server.
    /// Otherwise returns the record with which the session continues.
    pub(super) async fn check_stored_code(
        &self,
        server: &mut Server,
        catalogs: &Catalogs,
    ) -> Result<CodeUse, QueryError> {
        let mut readers = self.code.readers.clone();
        // A complete read on MariaDB has shown all state but the variables of packages.
        let is_listed = self.code.is_settled && server.is_mariadb;
        if let Some(left) = self.code.left
            && !self.code.named.is_empty()
            && (!is_listed || self.code.has_run_code)
        {
            let scope = if is_listed { CodeScope::Routines } else { CodeScope::All };
            let stored = self.definitions(server, &catalogs.definitions, scope, left).await?;
            if let Some(what) = self.left_by(&stored, server.is_mariadb) {
                return Err(Failure::new(0, b"HY000", what).into());
            }
            readers = stored.reads_earlier_values().then_some(stored).or(readers);
        }
        Ok(CodeUse { readers, ..CodeUse::default() })
    }

    fn left_by(&self, stored: &StoredCode, is_mariadb: bool) -> Option<String> {
        const LOCKS: &str = "locks of GET_LOCK";
        let CodeUse { named, unread, is_settled, .. } = &self.code;
        if *named == NameFilter::ALL && !*is_settled {
            return Some(format!("{LOCKS} that dynamic SQL may have taken"));
        }
        let variable =
            |name: &[u8]| format!("the user variable @{}", String::from_utf8_lossy(name));
        let lasting = stored.reached_by(named).into_iter().find_map(|(conduct, name)| {
            let what = match conduct {
                Conduct::Locks if !*is_settled => LOCKS.to_owned(),
                Conduct::Unknown if !*is_settled => {
                    "unknown state (the router cannot see the definition)".to_owned()
                }
                Conduct::KeepsPackageVariables => "package variables".to_owned(),
                // MySQL does not list user variables.
                Conduct::Assigns(it) if !is_mariadb && self.user_variables.get(it).is_none() => {
                    variable(it)
                }
                _ => return None,
            };
            Some((what, name))
        });
        let recent =
            stored.reached_by(unread).into_iter().find_map(|(conduct, name)| match conduct {
                Conduct::Assigns(it) => Some((variable(it), name)),
                Conduct::Creates(what) => Some(((*what).to_owned(), name)),
                _ => None,
            });
        let (what, name) = lasting.or(recent)?;
        Some(format!(
            "{what}, which the stored code of `{}` may have left",
            String::from_utf8_lossy(name)
        ))
    }

    /// The definitions as they were at some time after `since`.
    async fn definitions(
        &self,
        server: &mut Server,
        shared: &Definitions,
        scope: CodeScope,
        since: Instant,
    ) -> Result<Arc<StoredCode>, QueryError> {
        let mut readings = shared.readings.lock().await;
        let own: Viewer = Some((self.account.clone(), self.role.clone()));
        for viewer in [None, own.clone()] {
            if let Some((began, result)) = readings.get(&(viewer, scope))
                && *began >= since
            {
                return result.clone().map_err(QueryError::Failed);
            }
        }
        readings.retain(|_, (began, _)| *began >= since);
        let began = Instant::now();
        let privileged = match &shared.accounts {
            Some(accounts) => accounts.stored_code(scope).await,
            None => None,
        };
        let (viewer, rows) = match privileged {
            Some(rows) => (None, Ok(rows.into_iter().map(to_bytes).collect::<Vec<_>>())),
            None => (own, read(server, scope).await?),
        };
        let result = rows.map(|rows| {
            let all: Vec<Definition> = rows.into_iter().filter_map(definition).collect();
            Arc::new(StoredCode::of(&all, &|name: &str| self.variables.get(name).is_some()))
        });
        readings.insert((viewer, scope), (began, result.clone()));
        result.map_err(QueryError::Failed)
    }
}

/// Reads the definitions that a session's account sees. The inner error holds for all its sessions.
async fn read(
    server: &mut Server,
    scope: CodeScope,
) -> Result<Result<Vec<Vec<Value>>, Failure>, QueryError> {
    let mut rows = Vec::new();
    for text in scope.queries(server.is_mariadb) {
        match server.command(query(text)).await {
            Ok(reply) => rows.extend(reply.rows),
            Err(QueryError::Failed(failure)) if !code::UNAVAILABLE.contains(&failure.code) => {
                let why = String::from_utf8_lossy(&failure.message);
                let what = format!(
                    "the state of stored code, whose definitions could not be read ({why})"
                );
                return Ok(Err(Failure::new(0, b"HY000", what)));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(Ok(rows))
}

fn to_bytes(row: Vec<Option<String>>) -> Vec<Value> {
    row.into_iter().map(|value| value.map(String::into_bytes)).collect()
}

fn definition(row: Vec<Value>) -> Option<Definition> {
    let [kind, name, body] = <[Value; 3]>::try_from(row).ok()?;
    Some(Definition { kind: kind?, name: name?, body })
}
