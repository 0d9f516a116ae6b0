//! Password authentication: of clients to the router, and of the router to servers.
//!
//! The router checks the client's response against the user's stored verifier. The exchange reveals
//! the SCRAM client key or the md5 hash, which suffices to log in to every member. The router does
//! not learn the password.

use crate::{
    Credentials, LoginDelays, Proxy, StoredPassword,
    exchange::{Exchange, ReceivedMessage, violation},
    server_connection::ConnectError,
    server_loss::migration_error,
    startup::StartupMessage,
};
use sempre_route::access::Demand;
use sempre_wire::pg::{
    Authentication, Backend, ErrorResponse, SaslInitialResponse, frontend, md5,
    scram::{self, Client, ClientBinding, ClientKey, Server, ServerKey, Verifier},
    sqlstate, write,
};
use std::{sync::LazyLock, time::Duration};
use tokio::time::{self, Instant};

/// The maximum size of a password message from an unauthenticated client, in bytes. This is
/// PostgreSQL's limit.
const ANSWER_MAX: usize = 65_535;
/// The time limit for a server to send a user's salt.
const SALT_TIMEOUT: Duration = Duration::from_secs(2);
/// The seed of mock verifiers when no server supplies a salt. It is constant for the life of the
/// process.
static MOCK: LazyLock<[u8; 32]> = LazyLock::new(rand::random);

/// The secret with which the router repeats a login.
#[derive(Clone)]
pub(crate) enum Secret {
    /// The server required no authentication.
    None,
    /// A cleartext password.
    Clear(Vec<u8>),
    /// The md5 hash of the password.
    Md5(String),
    /// The SCRAM keys of the password.
    Scram(Box<(ClientKey, ServerKey)>),
    /// The exchange was relayed, and cannot be repeated.
    Relayed,
}

/// The authentication of a client by the router.
pub(crate) struct ClientAuth<'a, 'b> {
    pub exchange: &'a mut Exchange<'b>,
    pub user: &'a [u8],
    pub credentials: Option<&'a dyn Credentials>,
    /// The channel binding data of the router's certificate, if the client uses TLS.
    pub end_point: Option<&'a [u8]>,
    /// The time limit for each response.
    pub response_timeout: Duration,
    /// When the client connected.
    pub since: Instant,
    pub delays: &'a LoginDelays,
}

/// A mock verifier for a nonexistent user. `server_first` is the server-first-message for that user. All
/// servers of a cluster send the same salt, so a different one would reveal that the user does not
/// exist.
fn mock(user: &[u8], server_first: Option<&[u8]>) -> Verifier {
    let server_first = server_first.and_then(|first| Verifier::mock_from_server_first(first).ok());
    server_first.unwrap_or_else(|| Verifier::mock(user, &*MOCK))
}

pub(crate) fn refused(user: &[u8]) -> ConnectError {
    let user = String::from_utf8_lossy(user);
    let message = format!("password authentication failed for user \"{user}\"");
    ConnectError::Error(ErrorResponse::fatal(sqlstate::INVALID_PASSWORD, message, "", ""))
}

async fn stored(
    credentials: &dyn Credentials,
    user: &[u8],
) -> Result<Option<StoredPassword>, ConnectError> {
    let user = String::from_utf8_lossy(user);
    let stored = credentials.verifier(&user).await;
    stored.map_err(|why| {
        ConnectError::Retry(format!("the password of {user} cannot be checked: {why}"))
    })
}

impl Secret {
    /// Whether the secret matches the role's current password.
    pub async fn fits(
        &self,
        credentials: Option<&dyn Credentials>,
        user: &[u8],
    ) -> Result<bool, ConnectError> {
        let Some(credentials) = credentials else { return Ok(false) };
        let Some(StoredPassword { verifier, .. }) = stored(credentials, user).await? else {
            return Ok(false);
        };
        Ok(match (self, verifier.parse::<Verifier>()) {
            (Secret::Scram(keys), Ok(verifier)) => verifier.fits(&keys.0),
            (Secret::Clear(password), Ok(verifier)) => verifier.check(password).is_some(),
            (Secret::Clear(password), Err(_)) => md5::stored(user, password) == verifier,
            (Secret::Md5(hash), _) => *hash == verifier,
            _ => false,
        })
    }
}

impl<'a, 'b> ClientAuth<'a, 'b> {
    pub fn new(
        exchange: &'a mut Exchange<'b>,
        proxy: &'a Proxy,
        startup: &'a StartupMessage,
    ) -> Self {
        Self {
            exchange,
            user: startup.user(),
            credentials: proxy.settings.credentials.as_deref(),
            end_point: startup.certificates.end_point.as_deref(),
            response_timeout: proxy.settings.password_timeout,
            since: startup.at,
            delays: &proxy.delays,
        }
    }

    /// Authenticates the client with the method that the server requests, if verifiers are
    /// available. `server` is the connection to that server and its login state, if there is one.
    pub async fn secret(
        &mut self,
        request: &Authentication<'_>,
        server: Option<(&mut Exchange<'_>, &mut ServerAuth)>,
    ) -> Result<Option<Secret>, ConnectError> {
        let Some(credentials) = self.credentials else { return Ok(None) };
        let is_ours = match request {
            // PostgreSQL 18 has other SASL mechanisms.
            Authentication::Sasl(names) => names.contains(scram::MECHANISM),
            Authentication::Md5Password { .. } => true,
            _ => false,
        };
        if !is_ours {
            return Ok(None);
        }
        match server {
            Some(_) => self.delays.asked.answered(self.since).await,
            None => self.delays.asked.imitate(self.since).await,
        }
        let stored = stored(credentials, self.user).await?;
        // Only a server refuses a role without LOGIN.
        if server.is_none() && stored.as_ref().is_some_and(|stored| !stored.can_log_in) {
            return Ok(None);
        }
        let stored = stored.map(|stored| stored.verifier);
        match request {
            Authentication::Sasl(_) => {
                let stored = stored.and_then(|stored| stored.parse().ok());
                self.scram(stored, server).await.map(Some)
            }
            _ => self.md5(stored.filter(|stored| md5::is_stored(stored))).await.map(Some),
        }
    }

    /// Asks the client for the password that its rule demands.
    pub async fn prove(&mut self, demand: Demand) -> Result<Secret, ConnectError> {
        let credentials = self.credentials.ok_or_else(|| refused(self.user))?;
        match stored(credentials, self.user).await?.map(|stored| stored.verifier) {
            Some(hash) if md5::is_stored(&hash) && demand != Demand::Scram => {
                self.md5(Some(hash)).await
            }
            stored => self.scram(stored.and_then(|stored| stored.parse().ok()), None).await,
        }
    }

    /// Receives the client's response. A client that times out counts as disconnected.
    pub async fn receive(&mut self) -> Result<ReceivedMessage, ConnectError> {
        self.exchange.reader.longest = ANSWER_MAX;
        let received = time::timeout(self.response_timeout, self.exchange.receive()).await;
        let received = received
            .map_err(|_| ConnectError::ClientGone)?
            .map_err(|_| ConnectError::ClientGone)?;
        match received.tag {
            b'p' => Ok(received),
            tag => Err(ConnectError::Error(violation(format!(
                "expected password response, got message type {tag}"
            )))),
        }
    }

    async fn send(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), ConnectError> {
        let mut out = Vec::new();
        write(&mut out);
        self.exchange.send(&out).await.map_err(|_| ConnectError::ClientGone)
    }

    async fn scram(
        &mut self,
        stored: Option<Verifier>,
        server: Option<(&mut Exchange<'_>, &mut ServerAuth)>,
    ) -> Result<Secret, ConnectError> {
        let end_point = self.end_point;
        self.send(|out| write::authentication_sasl(out, Server::mechanisms(end_point))).await?;
        // The salt is requested for every user, although only nonexistent users need it. Otherwise
        // the delay would reveal which users exist.
        let (since, delays) = (Instant::now(), &self.delays.salt);
        let server_first = match server {
            Some((server, server_auth)) => {
                let server_first = server_auth.begin(server).await;
                delays.answered(since).await;
                server_first
            }
            None => {
                delays.imitate(since).await;
                None
            }
        };
        let verifier = stored.unwrap_or_else(|| mock(self.user, server_first));
        let server_key = verifier.server_key().clone();
        let received = self.receive().await?;
        let malformed = |_| ConnectError::Error(violation("malformed SCRAM message"));
        let initial = SaslInitialResponse::decode(&received.body).map_err(malformed)?;
        let mechanism = initial.mechanism.to_vec();
        let first = match initial.response {
            Some(response) => response.to_vec(),
            None => {
                self.send(|out| write::authentication_sasl_continue(out, b"")).await?;
                self.receive().await?.body
            }
        };
        let user = self.user;
        let failed = |error: scram::ScramError| match error {
            scram::ScramError::Refused => refused(user),
            scram::ScramError::Binding(_) => ConnectError::Error(ErrorResponse::fatal(
                sqlstate::INVALID_AUTHORIZATION,
                error.to_string(),
                "",
                "",
            )),
            _ => ConnectError::Error(violation(error)),
        };
        let (server, answer) =
            Server::first(verifier, &mechanism, &first, rand::random(), end_point)
                .map_err(failed)?;
        self.send(|out| write::authentication_sasl_continue(out, &answer)).await?;
        let last = self.receive().await?;
        let accepted = server.last(&last.body).map_err(failed)?;
        self.send(|out| write::authentication_sasl_final(out, &accepted.server_final)).await?;
        Ok(Secret::Scram(Box::new((accepted.client_key, server_key))))
    }

    async fn md5(&mut self, stored: Option<String>) -> Result<Secret, ConnectError> {
        let salt: [u8; 4] = rand::random();
        self.send(|out| write::authentication_md5(out, salt)).await?;
        let received = self.receive().await?;
        let given = frontend::password(&received.body)
            .map_err(|error| ConnectError::Error(violation(error)))?;
        match stored {
            Some(stored) if md5::check(&stored, salt, given) => Ok(Secret::Md5(stored)),
            _ => Err(refused(self.user)),
        }
    }
}

/// The authentication of the router to a server.
#[derive(Default)]
pub(crate) struct ServerAuth {
    scram: Option<Client>,
    /// The server-first-message, if the exchange began before the secret was known.
    server_first: Option<Vec<u8>>,
}

impl ServerAuth {
    /// Begins a SCRAM exchange without the secret, and returns the server-first-message if one
    /// arrives.
    async fn begin(&mut self, server: &mut Exchange<'_>) -> Option<&[u8]> {
        let client = self.scram.insert(Client::new(rand::random(), ClientBinding::None));
        let mut out = Vec::new();
        write::sasl_initial_response(&mut out, client.mechanism(), client.first());
        let server_first = async {
            server.send(&out).await.ok()?;
            let received = server.receive().await.ok()?;
            match Backend::decode(received.tag, &received.body) {
                Ok(Backend::Authentication(Authentication::SaslContinue(first))) => {
                    Some(first.to_vec())
                }
                _ => None,
            }
        };
        self.server_first = time::timeout(SALT_TIMEOUT, server_first).await.ok().flatten();
        self.server_first.as_deref()
    }

    /// The response to a server's authentication request. `None`: the request needs no response.
    pub fn answer(
        &mut self,
        secret: &Secret,
        user: &[u8],
        request: &Authentication<'_>,
    ) -> Result<Option<Vec<u8>>, ConnectError> {
        let mut out = Vec::new();
        let unknown = |why: &str| ConnectError::Error(migration_error(why));
        match (request, secret) {
            (Authentication::CleartextPassword, Secret::Clear(password)) => {
                write::password(&mut out, password);
            }
            (Authentication::Md5Password { salt }, Secret::Clear(password)) => {
                let answer = md5::answer(&md5::stored(user, password), *salt);
                write::password(&mut out, answer.as_bytes());
            }
            (Authentication::Md5Password { salt }, Secret::Md5(stored)) => {
                write::password(&mut out, md5::answer(stored, *salt).as_bytes());
            }
            (Authentication::Sasl(_), _) if self.scram.is_some() => {
                let Some(first) = self.server_first.take() else {
                    return Err(ConnectError::Retry(
                        "the server did not continue the SCRAM exchange".into(),
                    ));
                };
                return self.answer(secret, user, &Authentication::SaslContinue(&first));
            }
            (Authentication::Sasl(names), Secret::Clear(_) | Secret::Scram(_))
                if names.contains(scram::MECHANISM) =>
            {
                let client = Client::new(rand::random(), ClientBinding::None);
                write::sasl_initial_response(&mut out, client.mechanism(), client.first());
                self.scram = Some(client);
            }
            (Authentication::SaslContinue(first), _) => {
                let client = self
                    .scram
                    .as_mut()
                    .ok_or_else(|| unknown("The server sent an unexpected SASL message."))?;
                let secret = match secret {
                    Secret::Clear(password) => scram::Secret::Password(password),
                    Secret::Scram(keys) => {
                        scram::Secret::Keys { client: &keys.0, server: Some(&keys.1) }
                    }
                    _ => {
                        return Err(unknown(
                            "The server requests a password that the router does not have.",
                        ));
                    }
                };
                let answer = client.answer(first, secret);
                let answer = answer.map_err(|error| ConnectError::Retry(error.to_string()))?;
                write::sasl_response(&mut out, &answer);
            }
            (Authentication::SaslFinal(last), _) => {
                let client = self
                    .scram
                    .as_mut()
                    .ok_or_else(|| unknown("The server sent an unexpected SASL message."))?;
                client.finish(last).map_err(|error| ConnectError::Retry(error.to_string()))?;
                return Ok(None);
            }
            _ => {
                return Err(unknown(
                    "The new primary requests a password that the router does not have.",
                ));
            }
        }
        Ok(Some(out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_route::stream::Stream;
    use sempre_wire::pg::Side;
    use tokio::net::{TcpListener, TcpStream};

    /// Returns the same verifier for every user.
    struct Stored(Option<String>);

    #[async_trait::async_trait]
    impl Credentials for Stored {
        async fn verifier(&self, _: &str) -> Result<Option<StoredPassword>, String> {
            Ok(self.0.clone().map(|verifier| StoredPassword { verifier, can_log_in: true }))
        }
    }

    /// Both ends of a connection.
    async fn connected() -> (Stream, Stream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (Stream::plain(near), Stream::plain(listener.accept().await.unwrap().0))
    }

    /// The content and timing of the responses do not depend on whether the user exists.
    #[tokio::test]
    async fn salt_is_requested_for_known_and_unknown_users() {
        let verifier = Verifier::of_password(b"secret", b"salt", 1);
        let request = Backend::decode(b'R', b"\0\0\0\x0aSCRAM-SHA-256\0\0");
        let Ok(Backend::Authentication(request)) = request else {
            panic!("expected an authentication request")
        };
        for stored in [Some(verifier.to_string()), None] {
            let there = stored.is_some();
            let credentials = Stored(stored);
            let (mut near_client, mut client) = connected().await;
            let (mut near_server, mut server) = connected().await;
            let mut server_auth = ServerAuth::default();
            let routing = async {
                let mut client = Exchange::new(&mut near_client, Side::Frontend, Vec::new());
                let mut server = Exchange::new(&mut near_server, Side::Backend, Vec::new());
                let mut client_auth = ClientAuth {
                    exchange: &mut client,
                    user: b"ann",
                    credentials: Some(&credentials),
                    end_point: None,
                    response_timeout: Duration::from_secs(30),
                    since: Instant::now(),
                    delays: &LoginDelays::default(),
                };
                client_auth.secret(&request, Some((&mut server, &mut server_auth))).await
            };
            let others = async {
                let mut client = Exchange::new(&mut client, Side::Backend, Vec::new());
                let mut server = Exchange::new(&mut server, Side::Frontend, Vec::new());
                client.receive().await.unwrap();
                // The client has not responded yet.
                let asked = server.receive().await.unwrap();
                let asked = SaslInitialResponse::decode(&asked.body).unwrap();
                let first = asked.response.unwrap();
                let (end, salt) =
                    Server::first(verifier.clone(), asked.mechanism, first, [1; 18], None).unwrap();
                let mut out = Vec::new();
                write::authentication_sasl_continue(&mut out, &salt);
                server.send(&out).await.unwrap();
                let mut exchange = Client::new([2; 18], ClientBinding::None);
                let mut out = Vec::new();
                write::sasl_initial_response(&mut out, exchange.mechanism(), exchange.first());
                client.send(&out).await.unwrap();
                let salt = client.receive().await.unwrap();
                let password = scram::Secret::Password(b"secret");
                let answer = exchange.answer(&salt.body[4..], password).unwrap();
                let mut out = Vec::new();
                write::sasl_response(&mut out, &answer);
                client.send(&out).await.unwrap();
                end
            };
            let (secret, end) = tokio::join!(routing, others);
            match secret {
                Ok(Some(secret)) if there => {
                    // The router's response matches the server's salt and nonce.
                    let answer =
                        server_auth.answer(&secret, b"ann", &request).ok().flatten().unwrap();
                    assert!(end.last(&answer[5..]).is_ok());
                }
                Err(ConnectError::Error(error)) if !there => {
                    assert_eq!(error.code, sqlstate::INVALID_PASSWORD);
                }
                _ => panic!("a user that there is: {there}"),
            }
        }
    }
}
