//! Account lookup for routing. Accounts are replicated, so a member reads them from its own server,
//! whether that is the primary or a standby.

use sempre_engine::Host;
use sempre_mysql::{Instance, Session};
use sempre_proxy_mysql::{Account, Accounts};
use std::{sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::timeout};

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
        let mut answer = None;
        if let Some(mut session) = kept.take()
            && let Ok(rows) = session.query(statement).await
        {
            answer = Some((session, rows));
        }
        let (session, rows) = match answer {
            Some(answer) => answer,
            None => {
                let mut session = self.server.session(&self.host.secrets()?.admin).await?;
                let rows = session.query(statement).await?;
                (session, rows)
            }
        };
        *kept = Some(session);
        let account = |row: Vec<Option<String>>| {
            let [plugin, kept] = <[_; 2]>::try_from(row).ok()?;
            Some(Account { plugin: plugin?, kept: kept.unwrap_or_default().into_bytes() })
        };
        Ok(rows.rows.into_iter().filter_map(account).collect())
    }
}

#[async_trait::async_trait]
impl Accounts for OwnAccounts {
    async fn accounts(&self, user: &[u8]) -> Result<Vec<Account>, String> {
        // The name is hex-encoded to prevent SQL injection.
        let name: String = user.iter().map(|byte| format!("{byte:02X}")).collect();
        let statement = format!(
            "SELECT plugin,authentication_string FROM mysql.user WHERE User=CONVERT(X'{name}' USING utf8mb4)"
        );
        match timeout(ANSWER_TIMEOUT, self.ask(&statement)).await {
            Ok(found) => found.map_err(|error| format!("{error:#}")),
            Err(_) => Err("the account lookup timed out".into()),
        }
    }
}
