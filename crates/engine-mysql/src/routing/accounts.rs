//! Account lookup for routing. Accounts are replicated, so a member reads them from its own server,
//! whether that is the primary or a standby. It asks the primary if that does not confirm a login.

use bytes::Bytes;
use sempre_engine::Host;
use sempre_mysql::{Flavour, Instance, Session};
use sempre_proxy_mysql::{Account, Accounts, CodeScope};
use std::{sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::timeout};

/// The peer call that returns the accounts of the user in its body.
pub const ACCOUNTS: &str = "mysql/accounts";
/// The peer call that returns the definitions of routines. With a body, it adds triggers and views.
pub const STORED_CODE: &str = "mysql/stored-code";
/// The timeout for the definitions, for which MariaDB opens a file for each table.
const STORED_CODE_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for one lookup.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Looks users up in this member's database.
pub struct OwnAccounts {
    host: Arc<Host>,
    server: Instance,
    /// Kept open, so that a client's login does not need a second login.
    kept: Mutex<Option<Session>>,
}

impl OwnAccounts {
    /// Creates the lookup for the routers of a data member.
    pub fn new(host: Arc<Host>, server: Instance) -> Self {
        Self { host, server, kept: Mutex::default() }
    }

    async fn ask(&self, statement: &str) -> anyhow::Result<Vec<Account>> {
        let mut kept = self.kept.lock().await;
        // The session is taken out, so that it is not reused after an error or a timeout.
        if let Some(mut session) = kept.take()
            && let Ok(rows) = session.query(statement).await
        {
            *kept = Some(session);
            return Ok(decode(rows.rows));
        }
        let mut session = self.server.session(&self.host.secrets()?.admin).await?;
        let rows = session.query(statement).await?;
        *kept = Some(session);
        Ok(decode(rows.rows))
    }
}

fn statement(user: &[u8]) -> String {
    // The name is hex-encoded to prevent SQL injection.
    let name = hex::encode_upper(user);
    format!(
        "SELECT plugin,authentication_string FROM mysql.user WHERE User=CONVERT(X'{name}' USING utf8mb4)"
    )
}

fn decode(rows: Vec<Vec<Option<String>>>) -> Vec<Account> {
    let account = |row: Vec<Option<String>>| {
        let [plugin, kept] = <[_; 2]>::try_from(row).ok()?;
        Some(Account { plugin: plugin?, kept: kept.unwrap_or_default().into_bytes() })
    };
    rows.into_iter().filter_map(account).collect()
}

/// Answers [`ACCOUNTS`].
pub async fn serve_accounts(mut session: Session, user: &[u8]) -> anyhow::Result<Bytes> {
    Ok(serde_json::to_vec(&session.query(&statement(user)).await?.rows)?.into())
}

async fn read_stored_code(
    mut session: Session,
    scope: CodeScope,
) -> anyhow::Result<Vec<Vec<Option<String>>>> {
    let mut rows = Vec::new();
    let queries = scope.queries(session.flavour() == Flavour::Mariadb);
    for query in queries {
        rows.extend(session.query(&query).await?.rows);
    }
    Ok(rows)
}

/// Answers [`STORED_CODE`].
pub async fn serve_stored_code(session: Session, body: &[u8]) -> anyhow::Result<Bytes> {
    let scope = if body.is_empty() { CodeScope::Routines } else { CodeScope::All };
    Ok(serde_json::to_vec(&read_stored_code(session, scope).await?)?.into())
}

#[async_trait::async_trait]
impl Accounts for OwnAccounts {
    async fn accounts(&self, user: &[u8]) -> Result<Vec<Account>, String> {
        match timeout(ANSWER_TIMEOUT, self.ask(&statement(user))).await {
            Ok(found) => found.map_err(|error| format!("{error:#}")),
            Err(_) => Err("the account lookup timed out".into()),
        }
    }

    async fn on_primary(&self, user: &[u8]) -> Option<Vec<Account>> {
        let primary =
            self.host.record().primary.clone().filter(|it| *it != self.host.config.name)?;
        let reply = self.host.peers.call(&primary, ACCOUNTS, user.to_vec().into(), ANSWER_TIMEOUT);
        serde_json::from_slice(&reply.await.ok()?).ok().map(decode)
    }

    async fn stored_code(&self, scope: CodeScope) -> Option<Vec<Vec<Option<String>>>> {
        // This member's own server may be the one that has failed, or may lag.
        let primary = self.host.record().primary.clone().filter(|it| *it != self.host.config.name);
        if let Some(primary) = primary {
            let body =
                if scope == CodeScope::All { Bytes::from_static(b"all") } else { Bytes::new() };
            // A primary of 0.4.0 does not know the call.
            if let Ok(reply) =
                self.host.peers.call(&primary, STORED_CODE, body, STORED_CODE_TIMEOUT).await
            {
                return serde_json::from_slice(&reply).ok();
            }
        }
        let read = async {
            let secrets = self.host.secrets().ok()?;
            let session = self.server.session(&secrets.admin).await.ok()?;
            read_stored_code(session, scope).await.ok()
        };
        timeout(STORED_CODE_TIMEOUT, read).await.ok().flatten()
    }
}
