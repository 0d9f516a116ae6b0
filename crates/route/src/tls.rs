//! TLS settings for the client side and the server side of a router.

use std::sync::Arc;

/// TLS to clients.
#[derive(Clone)]
pub struct ClientTls {
    /// The certificate, the key, and the accepted client certificates. The server, not the router,
    /// compares a client certificate with the user name.
    pub config: Arc<rustls::ServerConfig>,
    /// Offer TLS regardless of the table, even if the databases use the administrator's
    /// certificate. Otherwise [`crate::Limits::client_tls`] decides, and TLS is passed through
    /// under [`crate::Limits::database_tls`].
    pub always: bool,
    /// Refuse clients that do not encrypt.
    pub required: bool,
}

/// TLS to servers.
#[derive(Clone, Default)]
pub enum ServerTls {
    /// No TLS.
    #[default]
    Off,
    /// Use TLS exactly for clients that use TLS. A client then gets the requested protection end to
    /// end, and `hostssl` lines in `pg_hba.conf` keep their meaning.
    AsClient(Arc<rustls::ClientConfig>),
    /// Use TLS if the server supports it.
    Prefer(Arc<rustls::ClientConfig>),
    /// Always use TLS. The configuration determines the trusted certificates, and the name to
    /// verify is the host of the connection.
    Require(Arc<rustls::ClientConfig>),
}
