//! The database client of `sempre demo`.

use anyhow::Result;
use async_trait::async_trait;
use sempre_member::Config;
use std::{net::SocketAddr, path::PathBuf, sync::Arc};

/// The name of the demo's user and of its database.
pub const USER: &str = "demo";
/// The user as which the demo's router reads stored passwords.
pub const READER: &str = "demo_routing";

/// The credentials of a demo. The passwords need no escaping.
pub struct Login {
    /// The password of [`USER`].
    pub password: String,
    /// The password of [`READER`].
    pub reader_password: String,
    /// The TLS configuration of clients, if [`Demo::needs_tls`] is true.
    pub tls: Option<Arc<rustls::ClientConfig>>,
}

/// The engine-specific part of the demo.
#[async_trait]
pub trait Demo: Send + Sync {
    /// Whether clients send passwords only over TLS. The router then learns them from the logins.
    fn needs_tls(&self) -> bool {
        false
    }

    /// Adjusts the parameters of a new cluster, so that several servers fit on one machine.
    fn reduce_memory(&self, _parameters: &mut crate::member_settings::Parameters) {}

    /// The `pg_hba.conf` lines, if the engine has such rules.
    fn hba(&self) -> Option<Vec<String>> {
        None
    }

    /// The connection URL for an address.
    fn url(&self, login: &Login, address: SocketAddr) -> String;

    /// The interactive client: the path of the one that came with the server, or else its name.
    fn client(&self) -> PathBuf;

    /// The arguments with which that client connects to an address, quoted for the shell.
    fn client_arguments(&self, login: &Login, address: SocketAddr) -> String {
        format!("'{}'", self.url(login, address))
    }

    /// Creates the users and the database through the member's private socket.
    async fn create(&self, config: &Config, admin_password: &str, login: &Login) -> Result<()>;

    /// Logs in once at an address.
    async fn connect(&self, login: &Login, address: SocketAddr) -> Result<()>;
}
