//! A minimal HTTP/1.1 client for the standalone router.

use crate::{connect, lock, probe::Endpoint};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{Request, StatusCode, client::conn::http1::SendRequest, header};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use sempre_model::host_port;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{self, Instant},
};
use tokio_rustls::TlsConnector;

/// Timeout for connecting to a member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of a response body. A table of a hundred members needs less than a tenth of it.
const BODY_MAX: usize = 1 << 20;
/// An idle connection is reused for this long. A member closes it after 10 s.
const IDLE_FOR: Duration = Duration::from_secs(5);
/// Maximum number of idle connections to all members.
const IDLE_MAX: usize = 16;

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HttpError {
    #[error("the request timed out")]
    Timeout,
    #[error("cannot connect: {0}")]
    Connect(String),
    #[error("TLS handshake failed: {0}")]
    Tls(#[from] std::io::Error),
    #[error("{0}")]
    Protocol(#[from] hyper::Error),
    #[error("invalid request: {0}")]
    Request(#[from] http::Error),
    #[error("could not read the response: {0}")]
    Body(Box<dyn std::error::Error + Send + Sync>),
}

/// A persistent connection to one member's REST API, opened on demand.
pub(crate) struct Client {
    host: String,
    port: u16,
    /// `None` for plain HTTP.
    tls: Option<Arc<ClientConfig>>,
    sender: Option<SendRequest<Empty<Bytes>>>,
    pub token: Option<String>,
}

impl Client {
    pub fn new(host: impl Into<String>, port: u16, tls: Option<Arc<ClientConfig>>) -> Self {
        Self { host: host.into(), port, tls, sender: None, token: None }
    }

    /// Gets `path`, within `timeout`.
    pub async fn get(
        &mut self,
        path: &str,
        timeout: Duration,
    ) -> Result<(StatusCode, Bytes), HttpError> {
        // Take the connection out, because an incomplete response makes it unusable.
        let kept = self.sender.take().filter(|sender| sender.is_ready());
        let exchange = async {
            let mut sender = match kept {
                Some(sender) => sender,
                None => self.connect().await?,
            };
            let host = host_port::join(&self.host, self.port);
            let mut request = Request::get(path).header(header::HOST, host);
            if let Some(token) = &self.token {
                request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
            }
            let request = request.body(Empty::<Bytes>::new())?;
            let response = sender.send_request(request).await?;
            let status = response.status();
            let body = Limited::new(response.into_body(), BODY_MAX);
            let body = body.collect().await.map_err(HttpError::Body)?.to_bytes();
            Ok((sender, status, body))
        };
        let (sender, status, body) =
            time::timeout(timeout, exchange).await.unwrap_or(Err(HttpError::Timeout))?;
        self.sender = Some(sender);
        Ok((status, body))
    }

    async fn connect(&self) -> Result<SendRequest<Empty<Bytes>>, HttpError> {
        let connecting = connect::to_any(std::slice::from_ref(&self.host), self.port);
        let (stream, _) = time::timeout(CONNECT_TIMEOUT, connecting)
            .await
            .map_err(|_| HttpError::Timeout)?
            .map_err(HttpError::Connect)?;
        let Some(tls) = &self.tls else { return handshake(stream).await };
        let name = ServerName::try_from(self.host.clone()).map_err(std::io::Error::other)?;
        let connecting = TlsConnector::from(tls.clone()).connect(name, stream);
        let stream = time::timeout(CONNECT_TIMEOUT, connecting).await;
        handshake(stream.map_err(|_| HttpError::Timeout)??).await
    }
}

/// Sends occasional requests, and reuses their connections. Held clients wait for these requests,
/// and a new connection costs one round trip more, or two with TLS.
pub(crate) struct Pool {
    pub token: tokio::sync::watch::Sender<Option<String>>,
    tls: Option<Arc<ClientConfig>>,
    /// The idle connections with the end of their last request, oldest first.
    idle: Mutex<Vec<(Client, Instant)>>,
}

impl Pool {
    pub fn new(tls: Option<Arc<ClientConfig>>) -> Self {
        Self { token: Default::default(), tls, idle: Mutex::default() }
    }

    fn take(&self, (host, port): &Endpoint) -> Option<Client> {
        let mut idle = lock(&self.idle);
        idle.retain(|(_, since)| since.elapsed() < IDLE_FOR);
        let at =
            idle.iter().rposition(|(client, _)| client.host == *host && client.port == *port)?;
        Some(idle.remove(at).0)
    }

    /// Like [`Client::get`].
    pub async fn get(
        &self,
        endpoint: &Endpoint,
        path: &str,
        timeout: Duration,
    ) -> Result<(StatusCode, Bytes), HttpError> {
        let (began, kept) = (Instant::now(), self.take(endpoint));
        let is_reused = kept.is_some();
        let mut client =
            kept.unwrap_or_else(|| Client::new(&endpoint.0, endpoint.1, self.tls.clone()));
        client.token = self.token.borrow().clone();
        let response = match client.get(path, timeout).await {
            // The member may have closed the connection just now.
            Err(HttpError::Protocol(_)) if is_reused => {
                client.get(path, timeout.saturating_sub(began.elapsed())).await?
            }
            response => response?,
        };
        let mut idle = lock(&self.idle);
        if idle.len() >= IDLE_MAX {
            idle.remove(0);
        }
        idle.push((client, Instant::now()));
        Ok(response)
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<SendRequest<Empty<Bytes>>, HttpError> {
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The task ends when the sender is dropped or the member closes the connection.
    tokio::spawn(connection);
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    #[tokio::test]
    async fn pool_reuses_a_connection_and_replaces_one_that_closes_under_a_request() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = ("127.0.0.1".to_owned(), listener.local_addr().unwrap().port());
        // Each connection answers two requests with its number, and closes at the third.
        tokio::spawn(async move {
            for number in 0..2 {
                let (mut stream, _) = listener.accept().await.unwrap();
                for request in 0..3 {
                    if stream.read(&mut [0; 1024]).await.unwrap() > 0 && request < 2 {
                        let reply = format!("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{number}");
                        stream.write_all(reply.as_bytes()).await.unwrap();
                    }
                }
            }
        });
        let pool = Pool::new(None);
        for number in ["0", "0", "1", "1"] {
            let (_, body) = pool.get(&endpoint, "/", Duration::from_secs(10)).await.unwrap();
            assert_eq!(body, number);
            // The connection's task becomes ready for the next request.
            tokio::task::yield_now().await;
        }
    }
}
