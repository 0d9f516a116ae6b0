//! A server connection, and the login that opens it as the client's user.

use crate::{
    Proxy,
    access::{AccessPath, Admission, Denied},
    auth::{self, ClientAuth, Secret, ServerAuth},
    cancel::Cancelling,
    exchange::{Exchange, ExchangeError, ReceivedMessage, Responses, texts},
    parameters::ReportedParameters,
    pool::{Permit, PoolKey, ServerEntry, ServerInfo, Times},
    prepared::PreparedCache,
    rules::Rules,
    startup::StartupMessage,
};
use sempre_model::{Generation, MemberId};
use sempre_route::{
    Role, RoutedBackend, ServerTls,
    access::Demand,
    hold::RoutedConnection,
    local_socket::Address,
    sessions::{Cut, Ticket},
    stream::Stream,
};
use sempre_wire::pg::{
    Authentication, Backend, ErrorResponse, Scanner, Side, frontend, sqlstate, write,
};
use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    runtime::{self, Handle},
    time::Instant,
};

/// The maximum number of client messages in one login. SCRAM needs two.
const ROUNDS_MAX: usize = 8;

/// An authenticated connection to a server.
pub(crate) struct ServerConnection {
    pub stream: Stream,
    /// The runtime that polls `stream`.
    pub runtime: runtime::Id,
    pub ticket: Ticket,
    pub member: MemberId,
    pub generation: Generation,
    /// The address, process id and key for cancel requests.
    pub address: Option<Address>,
    pub process: u32,
    pub key: Vec<u8>,
    /// Output for the server. `out[sent..]` is not written yet.
    pub out: Vec<u8>,
    pub sent: usize,
    pub flush: bool,
    /// A write to the server has failed.
    pub write_failed: bool,
    /// How the connection failed, if it was not closed normally.
    pub failure: Option<io::ErrorKind>,
    /// An incomplete message from the server.
    pub kept: Vec<u8>,
    pub scanner: Scanner,
    /// The id query is prepared on this connection.
    pub xid_prepared: bool,
    /// Whether the routines query and the state query are prepared.
    pub state_prepared: [bool; 2],
    /// The client that has used the connection since its last reset; 0 if none.
    pub client: u64,
    /// The server's termination message (57P01).
    pub termination: Vec<u8>,
    /// How the server announced the end of the session.
    pub end_notice: EndNotice,
    pub role: Role,
    /// The pool permit of the client that uses the connection. An idle connection has none.
    pub permit: Option<Permit>,
    /// See [`PoolKey::variant`].
    pub variant: Arc<[u8]>,
    /// See [`super::pool::Pool::epoch`].
    pub epoch: u64,
    pub born: Instant,
    /// The parameters that the server last reported.
    pub parameters: ReportedParameters,
    pub info: ServerEntry,
    /// The cancel requests in flight to this backend.
    pub cancelling: Arc<Cancelling>,
    /// The shared statements that are prepared on this connection.
    pub known: PreparedCache,
    pub rules: Rules,
}

impl ServerConnection {
    /// Runs one cycle of the router's own messages, and records the parameters that the server
    /// reports. `None`: the connection is lost.
    pub async fn ask(&mut self, request: &[u8]) -> Option<Responses> {
        let kept = std::mem::take(&mut self.kept);
        let mut exchange = Exchange::new(&mut self.stream, Side::Backend, kept);
        let answers = exchange.ask(request, 1).await.ok()?;
        self.kept = exchange.rest();
        for (name, value) in &answers.parameters {
            self.parameters.set(name, value);
        }
        Some(answers)
    }

    /// The backend, for the list of clients.
    pub fn backend(&self) -> RoutedBackend {
        RoutedBackend {
            member: self.member.clone(),
            id: Some(self.process),
            source: self.info.local,
        }
    }

    /// Moves an unencrypted connection to the caller's runtime. Otherwise another thread would have
    /// to wake this one for each response.
    pub fn bring_here(mut self) -> io::Result<Self> {
        let here = Handle::current().id();
        if self.runtime != here && !self.stream.is_encrypted() {
            self.stream = self.stream.move_to_current_runtime()?;
            self.runtime = here;
        }
        Ok(self)
    }

    /// Assumes that all prepared statements were deallocated.
    pub fn forget_statements(&mut self) {
        (self.xid_prepared, self.state_prepared) = (false, [false; 2]);
        self.known.clear();
        self.info.prepared.store(0, Relaxed);
    }
}

/// A server's announcement that it ends the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndNotice {
    /// None so far.
    None,
    /// FATAL 57P01 before any other response: the running statement was rolled back.
    Shutdown,
    /// The server crashes or may have crashed, so the outcome is unknown.
    Crash,
    /// The session caused the error, and the client has received it.
    Told,
}

/// The reason why no server connection was opened.
pub(crate) enum ConnectError {
    /// A temporary failure: wait and try again.
    Retry(String),
    /// A temporary failure: the server has reached its connection limit.
    Full(String),
    /// The server rejected the login with this message.
    Refused(Vec<u8>),
    /// An error of the router, for the client.
    Error(ErrorResponse),
    /// The client disconnected.
    ClientGone,
}

impl From<Denied> for ConnectError {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::Refused(error) => Self::Error(error),
            Denied::Retry(why) => Self::Retry(why),
        }
    }
}

impl ConnectError {
    /// The routing table names another server now.
    pub fn replaced() -> Self {
        Self::Retry("the server was replaced meanwhile".into())
    }
}

/// The result of a login on a server.
pub(crate) struct LoggedIn {
    pub link: ServerConnection,
    pub secret: Secret,
    pub parameters: Vec<(Vec<u8>, Vec<u8>)>,
    /// Notices for the client.
    pub notices: Vec<u8>,
}

/// The party that answers the server's authentication requests.
pub(crate) enum Answerer<'a, 'b, 'c> {
    /// The client, at its first login. The second field receives the secret that it reveals.
    Client(&'a mut ClientAuth<'b, 'c>, &'a mut Option<Secret>),
    /// The router, with a stored secret.
    Router(&'a Secret),
}

impl Answerer<'_, '_, '_> {
    /// The server admits the router without a password. The client must still prove what its own
    /// rule demands, and a password that it proved earlier must still be the role's.
    async fn prove_unasked(
        &mut self,
        proxy: &Proxy,
        startup: &StartupMessage,
        demand: Demand,
    ) -> Result<(), ConnectError> {
        let secret = match self {
            Answerer::Router(secret) => *secret,
            Answerer::Client(_, Some(secret)) => &*secret,
            Answerer::Client(..) if demand == Demand::Nothing => return Ok(()),
            Answerer::Client(client, known) => {
                **known = Some(client.prove(demand).await?);
                return Ok(());
            }
        };
        let is_checked =
            demand != Demand::Nothing || matches!(secret, Secret::Scram(_) | Secret::Md5(_));
        let credentials = proxy.settings.credentials.as_deref();
        match !is_checked || secret.fits(credentials, startup.user()).await? {
            true => Ok(()),
            false => Err(auth::refused(startup.user())),
        }
    }
}

/// Logs in on a new connection. The login is aborted if the server is replaced meanwhile, but a
/// pending client response is awaited, because it cannot be requested again. `admission` is `None`
/// if the client was admitted earlier and the connection comes from the router's own address.
pub(crate) async fn log_in(
    led: RoutedConnection,
    proxy: &Proxy,
    pool: &PoolKey,
    startup: &StartupMessage,
    admission: Option<&Admission>,
    mut answerer: Answerer<'_, '_, '_>,
) -> Result<LoggedIn, ConnectError> {
    let RoutedConnection { server, ticket, candidate, host, address, .. } = led;
    let (member, role) = (candidate.target.member, candidate.role);
    let generation = candidate.generation;
    let epoch = pool.pool.epoch();
    let cut = ticket.cut.clone();
    // A cleartext password from a Unix-domain socket must not cross the network unencrypted.
    let exposed = startup.by_socket && !is_here(&server);
    let confides = exposed && matches!(answerer, Answerer::Router(Secret::Clear(_)));
    let demand = admission.map_or(Demand::Nothing, Admission::demand);
    let is_delegated = admission.is_some_and(|admission| admission.way == AccessPath::Delegated);
    let user = String::from_utf8_lossy(startup.user());
    let name = if is_delegated { Some(&*user) } else { startup.certificates.name.as_deref() };
    let encrypts = startup.encrypted || confides || is_delegated;
    let encrypted = encrypted(server, proxy, name, encrypts, &host);
    let encrypted = cut.during(encrypted).await;
    let mut stream = encrypted.unwrap_or_else(|| Err(ConnectError::replaced()))?;
    let exposed = exposed && !stream.is_encrypted();
    let mut asked = false;
    let gone = |error: ExchangeError, asked: bool| match asked {
        // The client's response cannot be reused for another server.
        true => ConnectError::Error(crate::final_message::server_gone()),
        false => ConnectError::Retry(format!("{member} did not answer: {error}")),
    };
    let mut exchange = Exchange::new(&mut stream, Side::Backend, Vec::new());
    unless_cut(&cut, exchange.send(&startup.encode())).await.map_err(|error| gone(error, asked))?;
    let mut secret = Secret::None;
    let (mut rounds, mut server_auth) = (0, ServerAuth::default());
    let (mut parameters, mut notices) = (Vec::new(), Vec::new());
    let (mut process, mut key) = (0, Vec::new());
    loop {
        let received =
            unless_cut(&cut, exchange.receive()).await.map_err(|error| gone(error, asked))?;
        let message = Backend::decode(received.tag, &received.body)
            .map_err(|error| gone(error.into(), asked))?;
        match message {
            Backend::Authentication(Authentication::Ok) if rounds == 0 => {
                answerer.prove_unasked(proxy, startup, demand).await?;
            }
            Backend::Authentication(Authentication::Ok) => {}
            Backend::Authentication(Authentication::Md5Password { .. })
                if demand == Demand::Scram =>
            {
                return Err(auth::refused(startup.user()));
            }
            Backend::Authentication(request) => {
                rounds += 1;
                if rounds > ROUNDS_MAX {
                    return Err(ConnectError::Retry(
                        "the server sent too many authentication requests".into(),
                    ));
                }
                if let Answerer::Client(client, known) = &mut answerer
                    && known.is_none()
                {
                    **known =
                        client.secret(&request, Some((&mut exchange, &mut server_auth))).await?;
                }
                let known = match &answerer {
                    Answerer::Router(known) => Some((*known).clone()),
                    Answerer::Client(_, known) => (*known).clone(),
                };
                let clear = request == Authentication::CleartextPassword;
                match (&mut answerer, known) {
                    (_, Some(_)) if clear && exposed => {
                        return Err(ConnectError::Error(needs_encryption()));
                    }
                    (_, Some(known)) => {
                        let answer = server_auth.answer(&known, startup.user(), &request)?;
                        if let Some(answer) = answer {
                            let sent = unless_cut(&cut, exchange.send(&answer)).await;
                            sent.map_err(|error| gone(error, asked))?;
                        }
                    }
                    (Answerer::Router(_), None) => {}
                    (Answerer::Client(client, known), None) => {
                        let sent = client.exchange.send(&relayed(&received, &request)).await;
                        sent.map_err(|_| ConnectError::ClientGone)?;
                        asked = true;
                        if matches!(request, Authentication::SaslFinal(_)) {
                            continue;
                        }
                        let answer = client.receive().await?;
                        secret = Secret::Relayed;
                        if clear && let Ok(password) = frontend::password(&answer.body) {
                            // A cleartext password can be reused for another server.
                            **known = Some(Secret::Clear(password.to_vec()));
                            asked = false;
                        }
                        if clear && exposed {
                            return Err(ConnectError::Retry(
                                "the password requires an encrypted connection to the server"
                                    .into(),
                            ));
                        }
                        let sent = unless_cut(&cut, exchange.send(&answer.raw())).await;
                        sent.map_err(|error| gone(error, asked))?;
                    }
                }
            }
            Backend::ParameterStatus { name, value } => {
                parameters.push((name.to_vec(), value.to_vec()));
            }
            Backend::BackendKeyData { process: id, key: secret } => {
                (process, key) = (id, secret.to_vec());
            }
            Backend::NoticeResponse(_) => notices.extend_from_slice(&received.raw()),
            Backend::ErrorResponse(fields) => {
                let (code, text) = texts(&fields);
                let full = code == sqlstate::TOO_MANY_CONNECTIONS;
                // Idle pooled connections count towards the server's limit, so closing them may
                // help.
                let freed = full && role != Role::Warm && proxy.pools.close_idle();
                let not_yet = code == sqlstate::CANNOT_CONNECT_NOW
                    || (code == sqlstate::ADMIN_SHUTDOWN)
                    || (full && (freed || matches!(answerer, Answerer::Router(_))));
                // The password matched the primary's verifier. A lagging standby may still have the
                // old one.
                let known = match &answerer {
                    Answerer::Router(known) => Some(*known),
                    Answerer::Client(_, known) => known.as_ref(),
                };
                let checked = matches!(known, Some(Secret::Scram(_) | Secret::Md5(_)));
                let lags = code == sqlstate::INVALID_PASSWORD && role == Role::Standby && checked;
                let reason = format!("{member} reported: {text}");
                return Err(match (not_yet || lags) && !asked {
                    true if full => ConnectError::Full(reason),
                    true => ConnectError::Retry(reason),
                    false => ConnectError::Refused(received.raw()),
                });
            }
            Backend::ReadyForQuery(_) => break,
            _ => {}
        }
    }
    let kept = exchange.rest();
    let local = stream.tcp().and_then(|tcp| tcp.local_addr().ok());
    if let Some(Address::Socket(_)) = address {
        stream = stream.near().map_err(|error| ConnectError::Retry(error.to_string()))?;
    }
    let info = proxy.pools.new_server(ServerInfo {
        number: proxy.pools.number(),
        user: startup.user().to_vec(),
        database: startup.database().to_vec(),
        member: member.clone(),
        address: address.as_ref().and_then(Address::tcp),
        local,
        process,
        tls: stream.buffers(),
        times: Times::new(),
        checks: Default::default(),
        cut: ticket.cut.clone(),
        epoch,
        client: Default::default(),
        prepared: Default::default(),
    });
    let mut link = ServerConnection {
        stream,
        runtime: Handle::current().id(),
        ticket,
        member,
        generation,
        address,
        process,
        key,
        out: Vec::new(),
        sent: 0,
        flush: false,
        write_failed: false,
        failure: None,
        kept,
        scanner: Scanner::new(Side::Backend),
        xid_prepared: false,
        state_prepared: [false; 2],
        client: 0,
        termination: Vec::new(),
        end_notice: EndNotice::None,
        role,
        permit: None,
        variant: pool.variant.clone(),
        epoch,
        born: Instant::now(),
        parameters: ReportedParameters::default(),
        info,
        cancelling: Arc::default(),
        known: PreparedCache::default(),
        rules: Rules::Unknown,
    };
    for (name, value) in &parameters {
        link.parameters.set(name, value);
    }
    let secret = match answerer {
        Answerer::Router(known) => known.clone(),
        Answerer::Client(_, known) => known.clone().unwrap_or(secret),
    };
    Ok(LoggedIn { link, secret, parameters, notices })
}

async fn unless_cut<T>(
    cut: &Cut,
    work: impl Future<Output = Result<T, ExchangeError>>,
) -> Result<T, ExchangeError> {
    cut.during(work).await.unwrap_or(Err(ExchangeError::Ended))
}

/// The server's authentication request as the client gets it. Channel binding is removed, because
/// the client does not see the server's certificate.
fn relayed(received: &ReceivedMessage, request: &Authentication<'_>) -> Vec<u8> {
    match request {
        Authentication::Sasl(mechanisms) => {
            let mut out = Vec::new();
            let names: Vec<_> = mechanisms
                .iter()
                .filter(|name| !name.ends_with(b"-PLUS"))
                .filter_map(|name| std::str::from_utf8(name).ok())
                .collect();
            write::authentication_sasl(&mut out, &names);
            out
        }
        _ => received.raw(),
    }
}

/// Whether the server is on this machine. Neither end of a Unix-domain socket has an IP address.
fn is_here(server: &TcpStream) -> bool {
    let ip = |address: io::Result<SocketAddr>| address.ok().map(|address| address.ip());
    ip(server.peer_addr()) == ip(server.local_addr())
}

/// The error for a cleartext password that would cross the network unencrypted.
fn needs_encryption() -> ErrorResponse {
    ErrorResponse::fatal(
        sqlstate::INVALID_AUTHORIZATION,
        "the server requests a cleartext password, which needs an encrypted connection from the router to the server",
        "",
        "Enable TLS between the router and the servers.",
    )
}

/// Negotiates TLS according to the settings. `client_encrypts`: the client uses TLS, or must be
/// treated as if it did. `certified`: the name for the client certificate.
async fn encrypted(
    mut server: TcpStream,
    proxy: &Proxy,
    certified: Option<&str>,
    client_encrypts: bool,
    host: &str,
) -> Result<Stream, ConnectError> {
    let (config, required) = match &proxy.settings.server_tls {
        ServerTls::AsClient(config) if client_encrypts => (config, true),
        ServerTls::Off | ServerTls::AsClient(_) => return Ok(Stream::plain(server)),
        ServerTls::Prefer(config) => (config, false),
        ServerTls::Require(config) => (config, true),
    };
    let not_yet = |why: String| ConnectError::Retry(why);
    let mut request = Vec::new();
    write::ssl_request(&mut request);
    let mut answer = [0];
    let asked = async {
        server.write_all(&request).await?;
        server.read_exact(&mut answer).await
    };
    asked.await.map_err(|error| not_yet(format!("the server did not answer: {error}")))?;
    match answer[0] {
        b'S' => {}
        b'N' if !required => return Ok(Stream::plain(server)),
        _ => return Err(not_yet("the server does not support TLS, which is required".into())),
    }
    let name = rustls::pki_types::ServerName::try_from(host.to_owned())
        .map_err(|error| not_yet(format!("{host} is not a valid TLS server name: {error}")))?;
    let delegated = match (&proxy.settings.certificate_issuer, certified) {
        (Some(issuer), Some(name)) => issuer.client_config(name),
        _ => None,
    };
    let stream = tokio_rustls::TlsConnector::from(delegated.unwrap_or_else(|| config.clone()))
        .connect(name, server)
        .await
        .map_err(|error| not_yet(format!("TLS with {host} failed: {error}")))?;
    Ok(Stream::encrypted(stream.into()))
}
