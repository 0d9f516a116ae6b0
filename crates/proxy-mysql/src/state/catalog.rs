//! Shared catalogs: lists of variables and sequences that are expensive to read, cached for all
//! sessions of a router.

use super::{sequences::Sequences, stored_code::Definitions};
use crate::{
    Accounts,
    internal_query::{QueryError, Value, ascii, query},
    server_connection::Server,
};
use std::{collections::HashMap, sync::Arc};
use tokio::sync::Mutex;

/// The variable has no session value.
const GLOBAL_VARIABLE: u16 = 1238;

/// The session variables of one server version.
pub(super) struct Catalog {
    /// Sorted.
    pub names: Vec<String>,
    /// The values in the session that read the names. Other sessions store only their differences.
    pub baseline: Vec<Value>,
    /// The command that selects all values.
    pub select: Vec<u8>,
}

/// See the module. The locks are held during the queries, so that many sessions cause one query.
pub(crate) struct Catalogs {
    variables: Mutex<HashMap<Vec<u8>, Arc<Catalog>>>,
    pub(super) sequences: Sequences,
    pub(super) definitions: Definitions,
}

impl Catalogs {
    /// `accounts` reads the definitions of stored code.
    pub fn new(accounts: Option<Arc<dyn Accounts>>) -> Self {
        Self {
            variables: Mutex::default(),
            sequences: Sequences::default(),
            definitions: Definitions::new(accounts),
        }
    }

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
