//! Brings a new server connection to the state of a session.

use super::{Catalogs, Context, State, TRACK, variables::assignment};
use crate::{
    internal_query::{QueryError, ascii, query},
    server_connection::Server,
};
use sempre_wire::my::{Failure, command, quote::raw_identifier, text::Counts};

/// The settings under which the router's statements mean what they say. Names are in UTF-8.
const NEUTRAL: &str = "SET SESSION character_set_client=utf8mb4,sql_mode=0";
const IDENTITY: &str =
    "SELECT CAST(CURRENT_USER() AS BINARY),CAST(CURRENT_ROLE() AS BINARY),_utf8mb4'x' LIMIT 1";

/// Adds to an error of the server which state could not be restored.
pub(super) fn naming(what: &str) -> impl Fn(QueryError) -> QueryError {
    move |error| match error {
        QueryError::Failed(failure) => {
            let message = [what.as_bytes(), b" (", &failure.message, b")"].concat();
            QueryError::Failed(Failure { message, ..failure })
        }
        lost @ QueryError::Lost(_) => lost,
    }
}

impl State {
    /// Restores the state on a connection that has logged in without a database. The message of an
    /// [`QueryError::Failed`] names the state that the server refused.
    pub async fn restore(
        &mut self,
        server: &mut Server,
        catalogs: &Catalogs,
    ) -> Result<(), QueryError> {
        if !self.variables.is_read() {
            self.variables.read(server, catalogs).await.map_err(naming("its variables"))?;
        }
        let mut replies = server.commands(&[TRACK, NEUTRAL, IDENTITY].map(query)).await?;
        let identity = replies.take().and(replies.take()).and(replies.take());
        let identity = identity.map_err(naming("its login"))?;
        let results_collation = identity.columns.last().map(|column| column.collation);
        let [account, role, _] = identity.row()?;
        if let Some(old) = self.account.as_ref().filter(|old| Some(*old) != account.as_ref()) {
            let what = format!("its account {}", String::from_utf8_lossy(old));
            let why = Failure::new(0, b"28000", "the new server chose another account");
            return Err(naming(&what)(why.into()));
        }
        let prepared = self.prepared.all();
        // A session keeps its database when it gives up the role that granted access to it.
        let mut database = None;
        if let Some(name) = &self.database
            && prepared.iter().all(|(context, _)| context.database.is_some())
            && server.command([&[command::INIT_DB], &name[..]].concat()).await.is_ok()
        {
            database = Some(name.as_slice());
        }
        if self.role != role {
            let role = match &self.role {
                None => b"NONE".to_vec(),
                Some(name) if server.is_mariadb => raw_identifier(name),
                // MySQL returns a quoted list.
                Some(list) => list.clone(),
            };
            server.ask([b"SET ROLE ", &role[..]].concat()).await.map_err(naming("its role"))?;
        }
        let code = Box::pin(self.check_stored_code(server, catalogs)).await?;
        for (context, commands) in &prepared {
            let prepare = async {
                context.enter(server, database).await?;
                server.commands(commands).await?.check()
            };
            prepare.await.map_err(naming("a prepared statement"))?;
            database = context.database.as_deref().or(database);
        }
        if self.database.is_none() && database.is_some() {
            let why = Failure::new(0, b"3D000", "the current database was dropped");
            return Err(naming("a prepared statement")(why.into()));
        }
        let current = Context { database: self.database.clone(), variables: vec![query(NEUTRAL)] };
        current.enter(server, database).await.map_err(naming("its current database"))?;
        let mut commands: Vec<_> = self.user_variables.assignments().collect();
        commands.push(query(format!("DO LAST_INSERT_ID({})", self.insert_id)));
        commands.extend(self.timestamp.iter().map(|at| assignment("timestamp", Some(at))));
        server.commands(&commands).await?.check().map_err(naming("its variables"))?;
        if let Some(id) = self.results_collation.filter(|id| Some(*id) != results_collation) {
            set_results_collation(server, id).await.map_err(naming("its character set"))?;
        }
        let variables = self.variables.restore(server, catalogs).await?;
        self.restore_results(server).await.map_err(naming("the results of its last statement"))?;
        self.objects.expected = Counts { prepares: prepared.len() as u64, ..Counts::default() };
        self.variables = variables;
        self.code = code;
        self.diagnostics.migrated(server.is_mariadb);
        Ok(())
    }
}

/// Only `SET NAMES` gives results a collation that is not the default of their character set.
async fn set_results_collation(server: &mut Server, id: u16) -> Result<(), QueryError> {
    let list = match server.is_mariadb {
        true => "FULL_COLLATION_NAME FROM information_schema.COLLATION_CHARACTER_SET_APPLICABILITY",
        false => "COLLATION_NAME FROM information_schema.COLLATIONS",
    };
    let find = server.select(format!("CHARACTER_SET_NAME,{list} WHERE ID={id}"));
    let names: Vec<_> = server.command(find).await?.values().map(|name| ascii(&name)).collect();
    let [charset, collation] = names.as_slice() else { return Ok(()) };
    match server.ask(format!("SET NAMES `{charset}` COLLATE `{collation}`")).await {
        // A character set that is not for statements, such as UTF-16, has its default collation.
        Ok(_) | Err(QueryError::Failed(_)) => Ok(()),
        Err(lost) => Err(lost),
    }
}
