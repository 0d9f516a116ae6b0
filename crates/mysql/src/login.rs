//! Client authentication: by challenge and response, or with the cleartext password if the server
//! requests it on a secure connection.

use crate::{
    Error, Flavour, Result, Session,
    client::{Stream, broken},
};
use nix::unistd::Pid;
use sempre_wire::my::{
    Asked, Greeting, Login, SCRAMBLE,
    auth::{CACHING_SHA2, NATIVE, NativeKey, SHA2_ENOUGH, SHA2_PASSWORD, sha2_proof},
    capability::{MYSQL, PLUGIN_AUTH, PROTOCOL_41, SECURE_CONNECTION, SSL},
};
use std::{path::Path, sync::Arc};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, pki_types::ServerName},
};

/// The maximum packet size in bytes.
const PACKET_MAX: u32 = 0x00ff_ffff;
/// utf8mb4.
const CHARSET: u16 = 45;

impl Session {
    /// Connects through a Unix-domain socket.
    pub async fn connect(socket: &Path, user: &str, password: &str) -> Result<Self> {
        let stream = UnixStream::connect(socket).await.map_err(Error::io("connect to", socket))?;
        let process = stream.peer_cred().ok().and_then(|peer| peer.pid()).map(Pid::from_raw);
        let mut session = Self::log_in(Box::new(stream), true, None, user, password).await?;
        session.process = process;
        Ok(session)
    }

    /// Like [`Self::connect`], followed by [`Self::set_up`].
    pub async fn open(socket: &Path, user: &str, password: &str) -> Result<Self> {
        let mut session = Self::connect(socket, user, password).await?;
        session.set_up().await.map(|()| session)
    }

    /// Logs in over TCP, with TLS if the server offers it. Only MySQL requires TLS.
    pub async fn over(
        stream: TcpStream,
        tls: Option<Arc<ClientConfig>>,
        user: &str,
        password: &str,
    ) -> Result<Self> {
        let peer = stream.peer_addr().map_err(|e| broken(&e.to_string()))?;
        let tls = tls.map(|config| (config, ServerName::from(peer.ip())));
        Self::log_in(Box::new(stream), false, tls, user, password).await
    }

    /// Logs in to `host` with TLS, and fails if the server does not offer it.
    pub async fn encrypted(
        (host, port): (&str, u16),
        tls: Arc<ClientConfig>,
        user: &str,
        password: &str,
    ) -> Result<Self> {
        let name = ServerName::try_from(host.to_owned()).map_err(|e| broken(&e.to_string()))?;
        let stream = TcpStream::connect((host, port)).await.map_err(|e| broken(&e.to_string()))?;
        let session =
            Self::log_in(Box::new(stream), false, Some((tls, name)), user, password).await?;
        match session.is_encrypted {
            true => Ok(session),
            false => Err(broken("the server does not offer TLS")),
        }
    }

    pub(crate) async fn log_in(
        stream: Box<dyn Stream>,
        private: bool,
        tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
        user: &str,
        password: &str,
    ) -> Result<Self> {
        let malformed = |error: sempre_wire::my::DecodeError| broken(&error.to_string());
        let mut session = Self::begin(stream);
        let greeting = Greeting::decode(&session.read_checked().await?).map_err(malformed)?;
        session.flavour = Flavour::of_version(&greeting.version);
        let mut login = Login {
            capabilities: MYSQL | PROTOCOL_41 | SECURE_CONNECTION | PLUGIN_AUTH,
            payload_max: PACKET_MAX,
            charset: CHARSET,
            user: user.into(),
            plugin: greeting.plugin.clone(),
            ..Login::default()
        };
        let mut private = private;
        if let Some((config, name)) = tls.filter(|_| greeting.capabilities & SSL != 0) {
            session.write(&login.encode_encrypt()).await?;
            let (sequence, flavour) = (session.sequence.wrapping_add(1), session.flavour);
            let encrypted = TlsConnector::from(config).connect(name, session.into_stream()).await;
            let encrypted = encrypted.map_err(|e| broken(&e.to_string()))?;
            session = Self::begin(Box::new(encrypted));
            (session.sequence, session.flavour) = (sequence, flavour);
            (private, session.is_encrypted) = (true, true);
        }
        login.proof = proof(&login.plugin, password, &greeting.scramble);
        session.write(&login.encode()).await?;
        loop {
            match Asked::decode(&session.read_checked().await?).map_err(malformed)? {
                Asked::Done => {
                    session.is_open = true;
                    return Ok(session);
                }
                Asked::Switch { plugin, data } => {
                    let scramble = data.get(..SCRAMBLE).and_then(|data| data.try_into().ok());
                    let scramble = scramble.unwrap_or(greeting.scramble);
                    session.write(&proof(&plugin, password, &scramble)).await?;
                }
                Asked::More(more) if more == [SHA2_ENOUGH] => {}
                Asked::More(more) if more == [SHA2_PASSWORD] && private => {
                    session.write(&[password.as_bytes(), &[0]].concat()).await?;
                }
                Asked::More(more) if more == [SHA2_PASSWORD] => {
                    return Err(broken("the server requires TLS for password authentication"));
                }
                Asked::More(_) | Asked::Failed(_) => {
                    return Err(broken("the server requires an unsupported authentication method"));
                }
            }
        }
    }
}

/// The first authentication response for a plugin. It is empty for an unknown plugin, and the
/// server then requests another.
fn proof(plugin: &[u8], password: &str, scramble: &[u8; SCRAMBLE]) -> Vec<u8> {
    match plugin {
        _ if password.is_empty() => Vec::new(),
        NATIVE => NativeKey::of(password.as_bytes()).proof(scramble),
        CACHING_SHA2 => sha2_proof(password.as_bytes(), scramble),
        _ => Vec::new(),
    }
}
