//! Reads a MariaDB or MySQL server for a comparison.
//!
//! Rows have no version, so a value can recur. A difference is therefore confirmed with a shared
//! lock on the standby's row. The primary's rows are never locked.

mod catalog;
mod chunk;
mod position;

use crate::MysqlServer;
use anyhow::Result;
use async_trait::async_trait;
use chunk::Chunk;
use sempre_backup_jobs::ScratchServer;
use sempre_engine::compare::{
    Damaged, DataObject, DataReader, ObjectKind, Plan, Read, Reading, Watchdog,
};
use sempre_model::{Engine, Topology};
use sempre_mysql::{ADMIN, Error, Flavour, Session, qualified, quoted};
use serde_json::Value;
use std::path::PathBuf;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// The time limits end the locks of an agent that has died or hangs.
const SETTINGS: &str = "SET lock_wait_timeout = 1, innodb_lock_wait_timeout = 1, wait_timeout = 5, \
    sql_quote_show_create = 1";
const MARIADB_SETTINGS: &str = "max_statement_time = 60, query_cache_type = 0";
const MYSQL_SETTINGS: &str = "max_execution_time = 60000, print_identified_with_as_hex = 1";
/// The errors for crashed tables, corrupt indexes and missing tablespaces.
const DAMAGE: [u16; 10] = [144, 145, 1034, 1194, 1195, 1712, 1812, 1814, 1877, 1932];
/// The errors for an unknown database, table or account.
const MISSING: [u16; 5] = [1049, 1133, 1141, 1146, 1396];

type Rows = Vec<Vec<String>>;

/// The server that is read.
#[derive(Clone)]
enum Source {
    Member(Arc<MysqlServer>),
    Restored { flavour: Flavour, socket: PathBuf, user: String, password: String },
}

pub(crate) struct Reader {
    source: Source,
    session: Option<Session>,
    /// The ID of the connection while it runs a statement, or 0.
    running: Arc<AtomicU64>,
    id: u64,
}

impl Reader {
    pub(crate) fn new(server: Arc<MysqlServer>) -> Self {
        Self::of(Source::Member(server))
    }

    pub(crate) fn restored(server: &dyn ScratchServer, engine: Engine) -> Self {
        let flavour = if engine == Engine::Mariadb { Flavour::Mariadb } else { Flavour::Mysql };
        let (user, password) = server.administrator();
        let (user, password) = (user.unwrap_or_default(), password.unwrap_or_default());
        Self::of(Source::Restored { flavour, socket: server.socket(), user, password })
    }

    fn of(source: Source) -> Self {
        Self { source, session: None, running: Arc::default(), id: 0 }
    }

    fn flavour(&self) -> Flavour {
        match &self.source {
            Source::Member(server) => server.instance.flavour(),
            Source::Restored { flavour, .. } => *flavour,
        }
    }

    fn is_group(&self) -> bool {
        matches!(&self.source, Source::Member(server) if server.record().topology() == Topology::Group)
    }

    fn is_galera(&self) -> bool {
        self.flavour() == Flavour::Mariadb && self.is_group()
    }

    async fn connect(&mut self) -> Result<Session> {
        let mut session = match &self.source {
            Source::Member(server) => server.session().await?,
            Source::Restored { socket, user, password, .. } => {
                Session::open(socket, user, password).await?
            }
        };
        let own =
            if self.flavour() == Flavour::Mariadb { MARIADB_SETTINGS } else { MYSQL_SETTINGS };
        session.query(&format!("{SETTINGS}, {own}")).await?;
        session.query("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ").await?;
        self.id = session.query("SELECT CONNECTION_ID()").await?.value().parse()?;
        Ok(session)
    }

    /// Runs a statement. NULL is returned as the empty string.
    async fn query(&mut self, sql: &str) -> Result<Rows> {
        let session = match self.session.take() {
            Some(session) => session,
            None => self.connect().await?,
        };
        self.running.store(self.id, Relaxed);
        let result = self.session.insert(session).query(sql).await;
        self.running.store(0, Relaxed);
        let found = result.map_err(|error| match &error {
            Error::Server { code, .. } if DAMAGE.contains(code) => {
                anyhow::Error::new(error).context(Damaged)
            }
            _ => error.into(),
        })?;
        let texts = |row: Vec<Option<String>>| row.into_iter().map(Option::unwrap_or_default);
        Ok(found.rows.into_iter().map(|row| texts(row).collect()).collect())
    }

    /// Like [`Self::query`], with no rows if the object does not exist.
    async fn query_if_exists(&mut self, sql: &str) -> Result<Rows> {
        self.query(sql).await.or_else(|error| match error.downcast_ref() {
            Some(Error::Server { code, .. }) if MISSING.contains(code) => Ok(Rows::new()),
            _ => Err(error),
        })
    }

    async fn value(&mut self, sql: &str) -> Result<String> {
        Ok(self.query(sql).await?.into_iter().flatten().next().unwrap_or_default())
    }
}

impl Drop for Reader {
    /// The server logs a warning for a connection that is not closed properly.
    fn drop(&mut self) {
        if let Some((session, runtime)) =
            self.session.take().zip(tokio::runtime::Handle::try_current().ok())
        {
            runtime.spawn(session.close());
        }
    }
}

fn table_name(object: &DataObject) -> String {
    qualified(&object.database, &object.table)
}

#[async_trait]
impl DataReader for Reader {
    async fn databases(&mut self) -> Result<Vec<String>> {
        catalog::databases(self).await
    }

    async fn objects(&mut self, database: &str) -> Result<Vec<DataObject>> {
        catalog::objects(self, database).await
    }

    async fn position(&mut self, strict: bool) -> Result<String> {
        position::current(self, strict).await
    }

    async fn has_applied(&mut self, position: &str) -> Result<bool> {
        position::has_applied(self, position).await
    }

    async fn plan(&mut self, object: &DataObject, from: &Value, rows: u64) -> Result<Plan> {
        chunk::plan(self, object, from, rows).await
    }

    async fn read(&mut self, read: &Read) -> Result<Reading> {
        match read.object.kind {
            ObjectKind::Accounts => catalog::accounts(self, &read.select).await,
            ObjectKind::Database => catalog::database(self, &read.object.database).await,
            ObjectKind::Definition => catalog::table(self, &read.object).await,
            _ => {
                let chunk: Chunk = serde_json::from_value(read.chunk.clone())?;
                Reading::of_groups(&self.query(&chunk.query(&read.select)?).await?)
            }
        }
    }

    async fn pin(&mut self, read: &Read, gaps: bool) -> Result<Reading> {
        let table = table_name(&read.object);
        if !gaps {
            self.query("SET TRANSACTION ISOLATION LEVEL READ COMMITTED").await?;
        }
        self.query("START TRANSACTION").await?;
        if read.object.kind == ObjectKind::Definition {
            // The transaction keeps the metadata lock.
            self.query_if_exists(&format!("SELECT 1 FROM {table} LIMIT 0")).await?;
        } else if read.object.kind == ObjectKind::Rows {
            let chunk: Chunk = serde_json::from_value(read.chunk.clone())?;
            if chunk.has_row_locks {
                let sql = format!("{} LOCK IN SHARE MODE", chunk.query(&read.select)?);
                return Reading::of_groups(&self.query(&sql).await?);
            }
            // A group replicates only InnoDB tables.
            if !self.is_group() {
                self.query(&format!("LOCK TABLES {table} READ")).await?;
            }
        }
        self.read(read).await
    }

    /// The applier of a group aborts a transaction whose lock it needs. `COMMIT` then fails.
    async fn unpin(&mut self) -> Result<()> {
        self.query("COMMIT").await?;
        self.query("UNLOCK TABLES").await.map(drop)
    }

    fn watchdog(&self) -> Option<Box<dyn Watchdog>> {
        Some(Box::new(LockWatch(Reader::of(self.source.clone()), self.running.clone())))
    }
}

/// A second connection, and the connection that it watches.
struct LockWatch(Reader, Arc<AtomicU64>);

#[async_trait]
impl Watchdog for LockWatch {
    /// The server does not show the holder of a metadata lock, so the statement's text decides.
    async fn is_blocking(&mut self, table: &str) -> Result<bool> {
        let sql = format!(
            "SELECT ID FROM information_schema.PROCESSLIST WHERE ID <> {} \
             AND (STATE IN ('Waiting for table flush', 'Waiting for table level lock') \
             OR STATE = 'Waiting for table metadata lock' AND (INFO IS NULL OR LOCATE({}, INFO)))",
            self.1.load(Relaxed),
            quoted(table)
        );
        Ok(!self.0.query(&sql).await?.is_empty())
    }

    async fn cancel(&mut self) -> Result<()> {
        let id = self.1.load(Relaxed);
        let own = format!(
            "SELECT ID FROM information_schema.PROCESSLIST WHERE ID = {id} AND USER = '{ADMIN}'"
        );
        if id != 0 && !self.0.query(&own).await?.is_empty() {
            self.0.query(&format!("KILL QUERY {id}")).await?;
        }
        Ok(())
    }
}
