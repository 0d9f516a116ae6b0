//! Account lookup: reads stored password hashes from a server with a privileged user.

use crate::{
    Account, Accounts,
    secret::Secret,
    server_connection::{ConnectError, Greeted, Identity, Server},
    session::SessionEnd,
};
use sempre_model::MemberId;
use sempre_route::{
    ServerTls, Table, Target, connect,
    liveness::{dies, leaves},
};
use sempre_wire::my::{Login, capability};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};

/// Timeout for one server, including the login. The next server is then tried.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
const QUERY: &str = "SELECT plugin,authentication_string FROM mysql.user WHERE User=CONVERT(X'";

/// Queries the primary, or a standby if there is no primary. The user needs only `GRANT SELECT ON
/// mysql.user`. The connection is not encrypted.
pub struct QueryAccounts {
    table: watch::Receiver<Arc<Table>>,
    identity: Identity,
    /// The connection is kept open, so that a client login does not cost a second login.
    kept: Mutex<Option<CachedConnection>>,
}

struct CachedConnection {
    member: MemberId,
    /// The host of the connection.
    host: String,
    server: Server,
}

impl QueryAccounts {
    /// Queries as `user`, who must use `mysql_native_password` or `caching_sha2_password`.
    pub fn new(table: watch::Receiver<Arc<Table>>, user: &str, password: &str) -> Self {
        let login = Login {
            capabilities: capability::MYSQL,
            payload_max: 1 << 24,
            charset: 45,
            user: user.into(),
            ..Login::default()
        };
        let secret = Secret::Clear(password.into());
        Self {
            table,
            identity: Identity { login, encrypted: false, secret },
            kept: Mutex::default(),
        }
    }

    /// The servers to query, best first.
    fn targets(&self) -> Vec<Target> {
        let table = self.table.borrow();
        let standbys = table.standbys.iter().map(|standby| &standby.target);
        table.primary.iter().chain(standbys).cloned().collect()
    }

    async fn ask(&self, target: &Target, text: &str) -> Result<Vec<Account>, String> {
        let mut kept = self.kept.lock().await;
        // Take the connection out, so that one with an unfinished response is not reused.
        let mut known = kept.take().filter(|known| known.member == target.member);
        let reply = loop {
            let is_new = known.is_none();
            let mut open = match known.take() {
                Some(open) => open,
                None => self.connect(target).await?,
            };
            let answer = tokio::select! {
                biased;
                answer = open.server.ask(text.as_bytes()) => answer,
                // Another address may still be reachable.
                () = dies(&self.table, &open.host) => continue,
            };
            match answer {
                Ok(reply) => {
                    *kept = Some(open);
                    break reply;
                }
                Err(error) if is_new => return Err(error.to_string()),
                // The cached connection was closed since its last use.
                Err(_) => {}
            }
        };
        let account = |row: Vec<Option<Vec<u8>>>| {
            let [plugin, kept] = <[_; 2]>::try_from(row).ok()?;
            let plugin = String::from_utf8(plugin.unwrap_or_default()).ok()?;
            Some(Account { plugin, kept: kept.unwrap_or_default() })
        };
        Ok(reply.rows.into_iter().filter_map(account).collect())
    }

    async fn connect(&self, target: &Target) -> Result<CachedConnection, String> {
        let (stream, host) = connect::to_target(target).await?;
        let login = async {
            let greeted = Greeted::read(stream, host).await?;
            greeted.log_in(&ServerTls::Off, &mut self.identity.clone(), None).await
        };
        match login.await {
            Ok(server) => Ok(CachedConnection {
                member: target.member.clone(),
                host: host.to_owned(),
                server,
            }),
            Err(ConnectError::Retry(why) | ConnectError::Full(why)) => Err(why),
            Err(ConnectError::Login(SessionEnd::Silent)) => {
                Err("the server closed the connection during login".into())
            }
            Err(ConnectError::Login(SessionEnd::Failed(failure))) => {
                Err(String::from_utf8_lossy(&failure.message).into_owned())
            }
        }
    }
}

#[async_trait::async_trait]
impl Accounts for QueryAccounts {
    async fn accounts(&self, user: &[u8]) -> Result<Vec<Account>, String> {
        let text = format!("{QUERY}{}' USING utf8mb4)", hex::encode_upper(user));
        let mut why = String::from("no server is available");
        let mut asked = Vec::new();
        // Read the table each time, because the primary may have changed.
        while let Some(target) = self.targets().into_iter().find(|t| !asked.contains(&t.member)) {
            asked.push(target.member.clone());
            let answer = async {
                tokio::select! {
                    biased;
                    answer = self.ask(&target, &text) => answer,
                    () = leaves(&self.table, &target.member) => Err("the member is no longer available".into()),
                }
            };
            match timeout(QUERY_TIMEOUT, answer).await {
                Ok(Ok(found)) => return Ok(found),
                Ok(Err(error)) => why = format!("{}: {error}", target.member),
                Err(_) => why = format!("{} did not respond in time", target.member),
            }
        }
        Err(why)
    }
}
