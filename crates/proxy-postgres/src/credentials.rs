//! Reads password verifiers from `pg_authid` with a query.

use crate::{Credentials, StoredPassword};
use sempre_model::MemberId;
use sempre_route::{
    Table, Target, connect,
    liveness::{dies, leaves},
    lock,
};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    sync::{OnceCell, watch},
    task::AbortHandle,
    time::timeout,
};
use tokio_postgres::{Client, Config, NoTls, Statement};

/// The time limit for one server. The next server is tried afterwards.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// The time limit for connecting.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
const QUERY: &str = "SELECT rolpassword, rolcanlogin FROM pg_catalog.pg_authid WHERE rolname = $1 \
     AND rolpassword IS NOT NULL AND (rolvaliduntil IS NULL OR rolvaliduntil > now())";

/// Reads verifiers from the primary, or from a standby while there is no primary. The role needs
/// only `GRANT SELECT ON pg_authid`. Its connection is not encrypted.
pub struct QueryCredentials {
    table: watch::Receiver<Arc<Table>>,
    user: String,
    password: String,
    /// The connection stays open, so that a client login does not need a second login. All lookups
    /// share it concurrently: on a slow network, a queue would exceed the clients' timeouts.
    kept: Slot,
    /// Held by the task that connects.
    connecting: tokio::sync::Mutex<()>,
}

type Slot = Mutex<Option<Arc<Connection>>>;

struct Connection {
    member: MemberId,
    /// The address of the connection.
    host: String,
    client: Client,
    /// [`QUERY`].
    statement: OnceCell<Statement>,
    driver: AbortHandle,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// A lookup in flight. If it is dropped without a response, its connection is discarded.
struct Lookup<'a> {
    slot: &'a Slot,
    kept: Arc<Connection>,
    answered: bool,
}

impl Drop for Lookup<'_> {
    fn drop(&mut self) {
        let mut slot = lock(self.slot);
        if !self.answered && slot.as_ref().is_some_and(|kept| Arc::ptr_eq(kept, &self.kept)) {
            *slot = None;
        }
    }
}

impl QueryCredentials {
    /// Connects as `user` to the database `postgres`.
    pub fn new(table: watch::Receiver<Arc<Table>>, user: String, password: String) -> Self {
        let (kept, connecting) = Default::default();
        Self { table, user, password, kept, connecting }
    }

    /// The servers to query, best first.
    fn targets(&self) -> Vec<Target> {
        let table = self.table.borrow();
        let standbys = table.standbys.iter().map(|standby| &standby.target);
        table.primary.iter().chain(standbys).cloned().collect()
    }

    async fn ask(&self, target: &Target, user: &str) -> Result<Option<StoredPassword>, String> {
        loop {
            let kept = self.connection(target).await?;
            let mut lookup = Lookup { slot: &self.kept, kept, answered: false };
            let Connection { client, statement, .. } = &*lookup.kept;
            let found = async {
                let statement = statement.get_or_try_init(|| client.prepare(QUERY)).await?;
                let Some(row) = client.query_opt(statement, &[&user]).await? else {
                    return Ok(None);
                };
                Ok(Some(StoredPassword { verifier: row.try_get(0)?, can_log_in: row.try_get(1)? }))
            };
            let found = tokio::select! {
                biased;
                found = found => found,
                // This address is unreachable and another one works, so reconnect immediately.
                () = dies(&self.table, &lookup.kept.host) => continue,
                () = leaves(&self.table, &target.member) => return Err("the member left the routing table".into()),
            };
            let found = found.map_err(|error| describe(&error))?;
            lookup.answered = true;
            return Ok(found);
        }
    }

    /// Returns the open connection, or opens a new one.
    async fn connection(&self, target: &Target) -> Result<Arc<Connection>, String> {
        let usable = || {
            let kept = lock(&self.kept).clone();
            kept.filter(|kept| kept.member == target.member && !kept.client.is_closed())
        };
        if let Some(kept) = usable() {
            return Ok(kept);
        }
        let _alone = self.connecting.lock().await;
        if let Some(kept) = usable() {
            return Ok(kept);
        }
        let kept = timeout(CONNECT_WITHIN, self.connect(target)).await;
        let kept = Arc::new(kept.map_err(|_| "the connection attempt timed out".to_owned())??);
        *lock(&self.kept) = Some(kept.clone());
        Ok(kept)
    }

    async fn connect(&self, target: &Target) -> Result<Connection, String> {
        let (stream, host) = connect::to_target(target).await?;
        let mut config = Config::new();
        config.user(&self.user).password(&self.password).dbname("postgres");
        config.application_name("sempre routing");
        let (client, connection) =
            config.connect_raw(stream, NoTls).await.map_err(|error| describe(&error))?;
        let driver = tokio::spawn(async move { drop(connection.await) }).abort_handle();
        Ok(Connection {
            member: target.member.clone(),
            host: host.to_owned(),
            client,
            statement: OnceCell::new(),
            driver,
        })
    }
}

fn describe(error: &tokio_postgres::Error) -> String {
    error.as_db_error().map_or_else(|| error.to_string(), |db| db.to_string())
}

#[async_trait::async_trait]
impl Credentials for QueryCredentials {
    async fn verifier(&self, user: &str) -> Result<Option<StoredPassword>, String> {
        let mut why = String::from("no server is available");
        let mut asked = Vec::new();
        // The table is read on each iteration, because the primary may have changed.
        while let Some(target) = self.targets().into_iter().find(|t| !asked.contains(&t.member)) {
            asked.push(target.member.clone());
            match timeout(ANSWER_WITHIN, self.ask(&target, user)).await {
                Ok(Ok(found)) => return Ok(found),
                Ok(Err(error)) => why = format!("{}: {error}", target.member),
                Err(_) => why = format!("{} did not respond", target.member),
            }
        }
        Err(why)
    }
}
