//! The client's startup message, which is kept to log in again on other servers.

use crate::{
    access::{Applicant, Encryption},
    negotiate::Certificates,
};
use sempre_route::{Login, origin::Origin, stream::Stream};
use sempre_wire::pg::{Startup, write};
use tokio::time::Instant;

/// The startup message and the properties of the client connection.
#[derive(Clone)]
pub(crate) struct StartupMessage {
    /// Minor version of protocol 3 that the client asked for.
    pub minor: u32,
    /// Protocol options (`_pq_.*`). The router supports none.
    pub options: Vec<Vec<u8>>,
    /// The client uses TLS.
    pub encrypted: bool,
    pub origin: Origin,
    /// The client uses a Unix-domain socket.
    pub by_socket: bool,
    /// Data from the certificates of the TLS handshake.
    pub certificates: Certificates,
    /// When the message arrived.
    pub at: Instant,
    parameters: Vec<(Vec<u8>, Vec<u8>)>,
}

impl StartupMessage {
    pub fn new(
        startup: &Startup<'_>,
        client: &Stream,
        origin: Origin,
        certificates: Certificates,
    ) -> Self {
        let (options, parameters) = startup
            .parameters()
            .map(|(name, value)| (name.to_vec(), value.to_vec()))
            .partition::<Vec<_>, _>(|(name, _)| name.starts_with(b"_pq_."));
        let options = options.into_iter().map(|(name, _)| name).collect();
        let (encrypted, by_socket) = (client.is_encrypted(), client.is_local_socket());
        let at = Instant::now();
        Self {
            minor: startup.minor,
            options,
            encrypted,
            origin,
            by_socket,
            certificates,
            at,
            parameters,
        }
    }

    /// The version of protocol 3 that the router speaks with this client. Version 3.2 differs from
    /// 3.0 only in the length of cancel keys, so the servers need not support it. 3.1 is unused.
    pub fn negotiated_minor(&self) -> u16 {
        if self.minor >= 2 { 2 } else { 0 }
    }

    pub fn parameter(&self, name: &str) -> Option<&[u8]> {
        // The server takes the last of several.
        let found = self.parameters.iter().rfind(|(known, _)| known == name.as_bytes());
        found.map(|(_, value)| value.as_slice())
    }

    /// The user name. It is empty if missing, which servers reject.
    pub fn user(&self) -> &[u8] {
        self.parameter("user").unwrap_or_default()
    }

    /// The database name, which defaults to the user name.
    pub fn database(&self) -> &[u8] {
        self.parameter("database").filter(|name| !name.is_empty()).unwrap_or(self.user())
    }

    /// The client as the access rules see it.
    pub fn applicant(&self) -> Applicant {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let is_logical = self.parameter("replication") == Some(b"database");
        let replication = self.is_replication() && !is_logical;
        let login = Login { user: text(self.user()), database: text(self.database()), replication };
        let encryption = if self.encrypted { Encryption::Tls } else { Encryption::None };
        Applicant { origin: self.origin, login: Some(login), encryption }
    }

    /// A copy that names another database.
    pub fn for_database(&self, name: &str) -> Self {
        let mut parameters = self.parameters.clone();
        parameters.retain(|(name, _)| name != b"database");
        parameters.push((b"database".to_vec(), name.into()));
        Self { parameters, ..self.clone() }
    }

    /// The application name; empty if missing.
    pub fn application_name(&self) -> &[u8] {
        self.parameter("application_name").unwrap_or_default()
    }

    /// The properties that distinguish server connections of the same user and database.
    /// `application_name` is excluded, because it is set when a connection is reused.
    pub fn variant(&self) -> Vec<u8> {
        let apart = [&b"user"[..], b"database", b"application_name"];
        let mut others: Vec<_> =
            self.parameters.iter().filter(|(name, _)| !apart.contains(&&name[..])).collect();
        others.sort();
        let mut out = vec![u8::from(self.encrypted)];
        out.extend_from_slice(self.certificates.name.as_deref().unwrap_or_default().as_bytes());
        out.push(0);
        for (name, value) in others {
            out.extend_from_slice(name);
            out.push(0);
            out.extend_from_slice(value);
            out.push(0);
        }
        out
    }

    /// Whether the client requests replication. The value is a PostgreSQL boolean or `database`.
    pub fn is_replication(&self) -> bool {
        let Some(value) = self.parameter("replication") else { return false };
        let value = value.to_ascii_lowercase();
        !["false", "off", "no", "0"].iter().any(|no| no.as_bytes().starts_with(&value))
    }

    /// Encodes the message for a server, in protocol 3.0, which all servers support.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let parameters = self.parameters.iter().map(|(name, value)| (&name[..], &value[..]));
        write::startup(&mut out, 0, parameters);
        out
    }
}
