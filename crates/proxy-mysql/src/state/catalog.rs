//! Shared catalogs: lists of variables and sequences that are expensive to read, cached for all
//! sessions of a router.

use crate::{
    internal_query::{QueryError, Value, ascii, identifier, query},
    server_connection::Server,
};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::Instant};

/// The variable has no session value.
const GLOBAL_VARIABLE: u16 = 1238;
/// A list of sequences is used for this multiple of the time that it took to read.
const SEQUENCES_AGE_FACTOR: u32 = 100;
/// The time limit for that, seconds. The server reads the definition of every table while the client
/// waits.
const SEQUENCES_TIMEOUT_S: &str = "0.25";
/// The server's error for that limit.
const STATEMENT_TIMEOUT: u16 = 1969;
/// The next attempt for an account with too many tables is made after this time.
const TOO_MANY_TABLES_FOR: Duration = Duration::from_secs(600);

/// The session variables of one server version.
pub(super) struct Catalog {
    /// Sorted.
    pub names: Vec<String>,
    /// The values in the session that read the names. Other sessions store only their differences.
    pub baseline: Vec<Value>,
    /// The command that selects all values.
    pub select: Vec<u8>,
}

/// Quoted names. `None` if there are too many tables to find the sequences among them.
pub(super) type SequenceNames = Option<Arc<[Vec<u8>]>>;
/// The sequences that an account sees with one role, and the end of the list's validity.
type Sequences = Arc<Mutex<(SequenceNames, Instant)>>;

/// See the module. The locks are held during the queries, so that many sessions cause one query.
#[derive(Default)]
pub(crate) struct Catalogs {
    variables: Mutex<HashMap<Vec<u8>, Arc<Catalog>>>,
    sequences: Mutex<HashMap<(Value, Value), Sequences>>,
}

impl Catalogs {
    /// The catalog of this server. It is read again if it is `outdated`.
    pub(super) async fn variables(
        &self,
        server: &mut Server,
        outdated: Option<&Arc<Catalog>>,
    ) -> Result<Arc<Catalog>, QueryError> {
        let mut all = self.variables.lock().await;
        if let Some(known) = all.get(&server.version)
            && !outdated.is_some_and(|outdated| Arc::ptr_eq(outdated, known))
        {
            return Ok(known.clone());
        }
        let names = variable_names(server).await?;
        let columns: Vec<_> =
            names.iter().map(|name| format!("CAST(@@session.{name} AS BINARY) v")).collect();
        let select = query(format!("SELECT {} LIMIT 1", columns.join(",")));
        let baseline = server.command(select.clone()).await?.rows.pop().unwrap_or_default();
        let catalog = Arc::new(Catalog { names, baseline, select });
        all.insert(server.version.clone(), catalog.clone());
        Ok(catalog)
    }

    /// The quoted names of MariaDB's sequences that this account and role can see.
    pub(super) async fn sequences(
        &self,
        server: &mut Server,
        viewer: (Value, Value),
    ) -> Result<SequenceNames, QueryError> {
        let own = {
            let (mut all, now) = (self.sequences.lock().await, Instant::now());
            let is_valid = |list: &Sequences| list.try_lock().is_ok_and(|list| now < list.1);
            all.retain(|_, list| Arc::strong_count(list) > 1 || is_valid(list));
            all.entry(viewer).or_insert_with(|| Arc::new(Mutex::new((None, now)))).clone()
        };
        let mut own = own.lock().await;
        let start = Instant::now();
        if start < own.1 {
            return Ok(own.0.clone());
        }
        let list = format!(
            "SET STATEMENT max_statement_time={SEQUENCES_TIMEOUT_S},sql_big_selects=1,lock_wait_timeout=0 FOR \
             SELECT CAST(TABLE_SCHEMA AS BINARY),CAST(TABLE_NAME AS BINARY) FROM information_schema.TABLES \
             WHERE TABLE_SCHEMA NOT IN ('information_schema','mysql','performance_schema','sys') \
             AND TABLE_TYPE='SEQUENCE' LIMIT 1000000"
        );
        let quoted = |row: Vec<Value>| {
            row.iter().flatten().map(|part| identifier(part)).collect::<Vec<_>>().join(&b'.')
        };
        *own = match server.ask(list).await {
            Err(QueryError::Failed(failure)) if failure.code == STATEMENT_TIMEOUT => {
                (None, start + TOO_MANY_TABLES_FOR)
            }
            reply => {
                let names = reply?.rows.into_iter().map(quoted).collect();
                (Some(names), Instant::now() + start.elapsed() * SEQUENCES_AGE_FACTOR)
            }
        };
        Ok(own.0.clone())
    }
}

async fn variable_names(server: &mut Server) -> Result<Vec<String>, QueryError> {
    let list = server.select(match server.is_mariadb {
        true => {
            "VARIABLE_NAME FROM information_schema.SYSTEM_VARIABLES \
             WHERE VARIABLE_SCOPE<>'GLOBAL' AND READ_ONLY='NO'"
        }
        false => "VARIABLE_NAME FROM performance_schema.session_variables",
    });
    let names = server.command(list).await?.values().map(|name| ascii(&name).to_lowercase());
    let mut names: Vec<_> = names.filter(|name| super::variables::is_state(name)).collect();
    names.sort();
    if server.is_mariadb {
        return Ok(names);
    }
    // MySQL lists global variables, too, and does not show their scope.
    let probes: Vec<_> = names.iter().map(|name| query(format!("DO @@session.{name}"))).collect();
    let mut replies = server.commands(&probes).await?;
    let mut of_session = Vec::new();
    for name in names {
        match replies.take() {
            Ok(_) => of_session.push(name),
            Err(QueryError::Failed(failure)) if failure.code == GLOBAL_VARIABLE => {}
            Err(error) => return Err(error),
        }
    }
    Ok(of_session)
}
