//! Settings of the MySQL proxy.

use crate::CodeScope;
use sempre_route::{ClientTls, ServerTls};
use std::{fmt, sync::Arc};

/// The frontend for the MySQL protocol, with its settings.
#[derive(Clone, Default)]
pub struct MySqlSettings {
    /// TLS for clients that request it. With `None`, TLS is not offered.
    pub client_tls: Option<ClientTls>,
    /// TLS to servers.
    pub server_tls: ServerTls,
    /// The source of stored password hashes. Without it, authentication is relayed, and most
    /// sessions that need a password end with their server connection.
    pub accounts: Option<Arc<dyn Accounts>>,
    /// Request the password, encrypted with the router's key, from all MySQL clients without TLS,
    /// and from MariaDB users with `ed25519`, whose signature is valid for only one server.
    /// Otherwise it is requested only from clients that always comply, or when a server needs it.
    pub ask_passwords: bool,
    /// Send a write outside a transaction unchanged, so that its outcome is unknown if its server is
    /// lost. This is `resolve_autocommit = false`.
    pub writes_directly: bool,
}

/// One account of a user. A user may have several, for different hosts.
#[derive(Clone, PartialEq, Eq)]
pub struct Account {
    /// The authentication plugin, such as `mysql_native_password`.
    pub plugin: String,
    /// The stored password hash.
    pub kept: Vec<u8>,
}

// Keep the hash out of logs.
impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Account").field("plugin", &self.plugin).finish_non_exhaustive()
    }
}

/// A source of account information.
#[async_trait::async_trait]
pub trait Accounts: Send + Sync {
    /// All accounts of `user`, for any host. Fails if they cannot be read at present.
    async fn accounts(&self, user: &[u8]) -> Result<Vec<Account>, String>;

    /// The same from the primary, if [`Self::accounts`] reads another server, which may lag or be down.
    async fn on_primary(&self, _user: &[u8]) -> Option<Vec<Account>> {
        None
    }

    /// The rows of [`CodeScope::queries`] for an account that sees all definitions. With `None`, each
    /// session reads the definitions that its own account sees.
    async fn stored_code(&self, _scope: CodeScope) -> Option<Vec<Vec<Option<String>>>> {
        None
    }
}
