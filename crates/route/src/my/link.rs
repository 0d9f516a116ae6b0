//! A connection to a server, logged in as the client's user.

use super::{
    Front,
    begin::{LOGIN_MAX, NotIn},
    channel::Channel,
    prove::{Newcomer, prove, refused},
    secret::Secret,
};
use crate::{
    ServerTls, choose::Candidate, hold::Led, near::Address, sessions::Ticket, stream::Stream,
};
use rustls::{ClientConfig, pki_types::ServerName};
use sempre_model::{Generation, MemberId};
use sempre_wire::my::{Done, Failure, Greeting, Login, capability, command};
use std::{io, sync::Arc, time::Duration};
use tokio::time;
use tokio_rustls::TlsConnector;

/// How long saying good-bye may take.
const QUIT_TIMEOUT: Duration = Duration::from_millis(100);
/// What every server must be able to do, besides what the client was promised.
const NEEDED: u64 = capability::PROTOCOL_41
    | capability::SECURE_CONNECTION
    | capability::PLUGIN_AUTH
    | capability::SESSION_TRACK;

/// A server that is logged in to.
pub(super) struct Server {
    pub channel: Channel,
    /// What the server calls the connection.
    pub connection: u32,
    pub capabilities: u64,
    pub is_mariadb: bool,
    /// The newest [`status`].
    pub status: u16,
}

/// The same, as a session's.
pub(super) struct Link {
    pub server: Server,
    pub ticket: Ticket,
    pub member: MemberId,
    /// Of which it was the primary then.
    pub generation: Generation,
}

/// Who a session is.
#[derive(Clone)]
pub(super) struct Who {
    pub login: Login,
    /// The client came encrypted, or may say its password as it is.
    pub encrypted: bool,
    pub secret: Secret,
}

impl Who {
    pub fn new(login: Login, secret: Secret, client: &Stream) -> Self {
        // By a Unix-domain socket it may, and from here the password must not go on like that.
        let encrypted = match secret {
            Secret::Relayed => client.is_private(),
            _ => client.is_encrypted(),
        };
        Self { login, encrypted, secret }
    }
}

/// Why there is no link.
pub(super) enum NoLink {
    /// Not now: wait and try again.
    NotYet(String),
    /// The same, as the server has no room for more connections.
    Full(String),
    /// For good.
    NotIn(NotIn),
}

impl From<io::Error> for NoLink {
    fn from(error: io::Error) -> Self {
        NoLink::NotYet(format!("the server did not answer: {error}"))
    }
}

impl From<Failure> for NoLink {
    fn from(failure: Failure) -> Self {
        NoLink::NotIn(NotIn::Failed(failure))
    }
}

/// Logs in where a client was led to. `client`: it answers what nobody else can.
pub(super) async fn log_in(
    led: Led,
    front: &Front,
    who: &mut Who,
    client: Option<&mut Channel>,
) -> Result<Link, NoLink> {
    let Led { server, ticket, candidate, host, address } = led;
    let (stream, tls) = match address {
        Some(Address::Socket(_)) => (Stream::plain(server).near()?, &ServerTls::Off),
        _ => (Stream::plain(server), &front.settings.server_tls),
    };
    let comes_plain = client.is_some() && !who.encrypted;
    let client = client.map(|channel| Newcomer::new(channel, front));
    let (server, greeting) = Server::log_in(stream, tls, &host, who, client).await?;
    if comes_plain && let Secret::Clear(password) = &who.secret {
        front.unsealed.remember(&who.login.user, password);
    }
    front.greeted(greeting);
    let Candidate { target, generation, .. } = candidate;
    Ok(Link { server, ticket, member: target.member, generation })
}

impl Server {
    /// Logs in on a new connection.
    pub async fn log_in(
        stream: Stream,
        tls: &ServerTls,
        host: &str,
        who: &mut Who,
        client: Option<Newcomer<'_>>,
    ) -> Result<(Self, Greeting), NoLink> {
        let mut channel = Channel::new(stream);
        let said = channel.hear(LOGIN_MAX).await?;
        if let Ok(failure) = Failure::decode(&said) {
            return Err(refused(failure));
        }
        let greeting =
            Greeting::decode(&said).map_err(|error| NoLink::NotYet(error.to_string()))?;
        let mut login = who.login.clone();
        login.capabilities |= NEEDED;
        let lacks = login.capabilities & !greeting.capabilities;
        if lacks & !capability::MYSQL & !capability::CONNECT_WITH_DB != 0 {
            return Err(NoLink::NotYet("the server cannot do what the client was promised".into()));
        }
        login.plugin = who.secret.plugin().to_vec();
        login.proof = who.secret.proof(&login.plugin, &greeting.scramble).unwrap_or_default();
        let offers = greeting.capabilities & capability::SSL != 0;
        if let Some(config) = wanted(tls, who.encrypted, offers)? {
            channel.say(&login.encode_encrypt()).await?;
            channel = encrypt(channel, config, host).await?;
        }
        channel.say(&login.encode()).await?;
        let done = prove(&mut channel, who, greeting.scramble, client).await?;
        let done = Done::decode(&done, login.capabilities).unwrap_or_default();
        let server = Server {
            channel,
            connection: greeting.connection,
            capabilities: login.capabilities,
            is_mariadb: greeting.capabilities & capability::MYSQL == 0,
            status: done.status,
        };
        Ok((server, greeting))
    }

    /// Ends it, in peace.
    pub async fn quit(mut self) {
        self.channel.sequence = 0;
        self.channel.put_packet(&[command::QUIT]);
        // The kernel's buffer is empty and takes it; if not, the server finds out by itself.
        let _ = time::timeout(QUIT_TIMEOUT, self.channel.flush()).await;
    }
}

/// TLS as the settings want it. None: none.
fn wanted(
    tls: &ServerTls,
    client_encrypts: bool,
    offers: bool,
) -> Result<Option<&Arc<ClientConfig>>, NoLink> {
    let (config, required) = match tls {
        ServerTls::AsClient(config) if client_encrypts => (config, true),
        ServerTls::Off | ServerTls::AsClient(_) => return Ok(None),
        ServerTls::Prefer(config) => (config, false),
        ServerTls::Require(config) => (config, true),
    };
    match offers {
        false if required => {
            Err(NoLink::NotYet("the server does not do TLS, which is required".into()))
        }
        offers => Ok(offers.then_some(config)),
    }
}

async fn encrypt(
    server: Channel,
    config: &Arc<ClientConfig>,
    host: &str,
) -> Result<Channel, NoLink> {
    let handshake = async |stream| {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(TlsConnector::from(config.clone()).connect(name, stream).await?.into())
    };
    let encrypted = server.encrypt(handshake).await;
    encrypted.map_err(|error| NoLink::NotYet(format!("TLS with {host} failed: {error}")))
}
