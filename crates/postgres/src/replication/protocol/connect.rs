//! Opens replication connections as a standby does: with TLS if it is enabled, and SCRAM.

use super::{READ_BYTES, Replication, refused};
use crate::{
    ADMIN_ROLE, Error, Instance, REPLICATION_ROLE, Result, Upstream,
    replication::tls::Connector,
    server::{
        roles::DATABASE,
        session::{admin_options, unprivileged_options},
    },
};
use bytes::BytesMut;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use sempre_wire::pg::{Authentication, Backend, write};
use std::time::Duration;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, UnixStream},
    time::timeout,
};
use tokio_postgres::tls::TlsConnect;

/// A connection over any transport.
pub(super) type Stream = Box<dyn AnyStream>;

pub(super) trait AnyStream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> AnyStream for T {}

/// The connection timeout for each address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The login timeout.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

impl Instance {
    /// A replication connection to the running server, over its private socket. `name` is its
    /// `application_name`.
    pub async fn replication(&self, admin_password: &str, name: &str) -> Result<Replication> {
        let socket = self.socket();
        let at = socket.display().to_string();
        let stream = connecting(&at, CONNECT_TIMEOUT, UnixStream::connect(&socket)).await?;
        let options = admin_options(self.installation.major) + self.sender_timeout_option();
        let login = LoginParameters { role: ADMIN_ROLE, password: admin_password, name, options };
        log_in(Box::new(stream), at, &login, None).await
    }

    /// A replication connection to another member's server, on its first address that answers.
    pub async fn remote_replication(&self, upstream: &Upstream, name: &str) -> Result<Replication> {
        let options = unprivileged_options(self.installation.major) + self.sender_timeout_option();
        let login =
            LoginParameters { role: REPLICATION_ROLE, password: &upstream.password, name, options };
        let mut failures = Vec::new();
        for host in &upstream.hosts {
            match self.try_host(upstream, host, &login).await {
                Ok(replication) => return Ok(replication),
                Err(error) => failures.push(error),
            }
        }
        Err(failures.pop().unwrap_or_else(|| Error::Connect {
            at: upstream.member.to_string(),
            why: "it has no address".to_owned(),
        }))
    }

    async fn try_host(
        &self,
        upstream: &Upstream,
        host: &str,
        login: &LoginParameters<'_>,
    ) -> Result<Replication> {
        let at = format!("{host} port {}", upstream.port);
        let broken = |why: String| Error::Connect { at: at.clone(), why };
        let stream = TcpStream::connect((host, upstream.port));
        let mut stream = connecting(&at, CONNECT_TIMEOUT, stream).await?;
        stream.set_nodelay(true).map_err(|e| broken(e.to_string()))?;
        if !upstream.encryption.is_on() {
            return log_in(Box::new(stream), at, login, None).await;
        }
        let tls = Connector::new(self, upstream.encryption)?;
        let encrypted = async {
            let mut request = Vec::new();
            write::ssl_request(&mut request);
            stream.write_all(&request).await?;
            match stream.read_u8().await? {
                b'S' => tls.connect(stream).await,
                _ => Err(std::io::Error::other("the server does not support TLS")),
            }
        };
        let encrypted = connecting(&at, LOGIN_TIMEOUT, encrypted).await?;
        // Authentication always uses channel binding to the server's certificate.
        let end_point = encrypted.end_point();
        let end_point = end_point
            .ok_or_else(|| broken("its certificate does not support channel binding".into()))?;
        log_in(Box::new(encrypted), at, login, Some(end_point)).await
    }
}

/// The parameters of a login.
struct LoginParameters<'a> {
    role: &'a str,
    password: &'a str,
    name: &'a str,
    options: String,
}

async fn log_in(
    stream: Stream,
    at: String,
    login: &LoginParameters<'_>,
    end_point: Option<Vec<u8>>,
) -> Result<Replication> {
    let mut replication = Replication { stream, input: BytesMut::with_capacity(READ_BYTES), at };
    let done = timeout(LOGIN_TIMEOUT, replication.log_in(login, end_point)).await;
    let what = format!("login to {}", replication.at);
    done.unwrap_or(Err(Error::TimedOut { what, after: LOGIN_TIMEOUT })).map(|()| replication)
}

/// Runs one stage of the connection to `at`.
async fn connecting<T>(
    at: &str,
    limit: Duration,
    stage: impl Future<Output = std::io::Result<T>>,
) -> Result<T> {
    let late = |_| Error::TimedOut { what: format!("connecting to {at}"), after: limit };
    let done = timeout(limit, stage).await.map_err(late)?;
    done.map_err(|error| Error::Connect { at: at.to_owned(), why: error.to_string() })
}

impl Replication {
    async fn log_in(
        &mut self,
        login: &LoginParameters<'_>,
        end_point: Option<Vec<u8>>,
    ) -> Result<()> {
        let mut out = Vec::new();
        // With `replication=database`, the connection also accepts SQL.
        let parameters: [(&[u8], &[u8]); 6] = [
            (b"user", login.role.as_bytes()),
            (b"database", DATABASE.as_bytes()),
            (b"replication", b"database"),
            (b"application_name", login.name.as_bytes()),
            (b"client_encoding", b"UTF8"),
            (b"options", login.options.as_bytes()),
        ];
        write::startup(&mut out, 0, parameters);
        self.write(&out).await?;
        let mut scram: Option<ScramSha256> = None;
        loop {
            let message = self.message_forever().await?;
            let mut answer = Vec::new();
            match message.decode(&self.at)? {
                Backend::Authentication(Authentication::Ok) => {}
                Backend::Authentication(Authentication::Sasl(offered)) => {
                    // Over TLS, channel binding is mandatory.
                    let (mechanism, binding) = match &end_point {
                        Some(hash) => {
                            let binding = ChannelBinding::tls_server_end_point(hash.clone());
                            (SCRAM_SHA_256_PLUS, binding)
                        }
                        None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
                    };
                    if !offered.contains(mechanism) {
                        return Err(self.broken(format!("it does not offer {mechanism}")));
                    }
                    let exchange = ScramSha256::new(login.password.as_bytes(), binding);
                    write::sasl_initial_response(&mut answer, mechanism, exchange.message());
                    scram = Some(exchange);
                }
                Backend::Authentication(Authentication::SaslContinue(data)) => {
                    let exchange =
                        scram.as_mut().ok_or_else(|| self.malformed("the login response"))?;
                    exchange.update(data).map_err(|e| self.broken(e))?;
                    write::sasl_response(&mut answer, exchange.message());
                }
                Backend::Authentication(Authentication::SaslFinal(data)) => {
                    let exchange =
                        scram.as_mut().ok_or_else(|| self.malformed("the login response"))?;
                    exchange.finish(data).map_err(|e| self.broken(e))?;
                }
                Backend::Authentication(_) => {
                    return Err(
                        self.broken("it requested an authentication method other than SCRAM")
                    );
                }
                Backend::ErrorResponse(fields) => return Err(refused(&fields)),
                Backend::ReadyForQuery(_) => return Ok(()),
                _ => {}
            }
            if !answer.is_empty() {
                self.write(&answer).await?;
            }
        }
    }
}
