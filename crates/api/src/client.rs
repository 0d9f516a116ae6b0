//! The REST client of the CLI. It sends one HTTP/1.1 request per connection, and tries the members
//! in order until one responds.

pub use crate::responses::Events;
use crate::{
    action::{Action, Done},
    backup::BackupRequest,
    codes::{self, ActionError},
    responses::History,
    status::Status,
};
use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use sempre_model::{cluster_state::HistoryEntry, host_port};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use std::{io, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::JoinHandle,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The connection timeout. A running member accepts connections immediately.
const CONNECT_TIME: Duration = Duration::from_secs(2);
/// The timeout of a read-only request.
const READ_TIME: Duration = Duration::from_secs(5);
/// The timeout of an action. The server's own limit is slightly shorter.
const ACT_TIME: Duration = Duration::from_secs(95);
/// The maximum size of a response, in bytes.
const RESPONSE_MAX: usize = 64 << 20;

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// A member returned an error.
    #[error(transparent)]
    Refused(#[from] ActionError),
    /// No member responded.
    #[error("could not reach any member ({code}): {tried}. {next}", code = codes::UNREACHABLE, next = codes::UNREACHABLE.entry().next)]
    Unreachable {
        /// The addresses that were tried, each with its error.
        tried: String,
    },
    /// The response could not be parsed.
    #[error("could not parse the response from {url}: {why} ({code}). {next}",
        code = codes::BAD_ANSWER, next = codes::BAD_ANSWER.entry().next)]
    BadAnswer {
        /// The requested URL.
        url: String,
        /// The parse error.
        why: String,
    },
    /// An address that is not `http://host:port`.
    #[error("`{0}` is not an address such as http://10.0.0.1:8008")]
    BadAddress(String),
    /// No usable CA certificate is available to verify the members.
    #[error("the token was not sent, because the members' certificates cannot be checked: {0}")]
    Untrusted(String),
}

impl ClientError {
    /// The error code.
    pub fn code(&self) -> codes::Code {
        match self {
            ClientError::Refused(error) => error.code,
            ClientError::Unreachable { .. } => codes::UNREACHABLE,
            ClientError::BadAnswer { .. } => codes::BAD_ANSWER,
            ClientError::BadAddress(_) | ClientError::Untrusted(_) => codes::CONFIG_FILE,
        }
    }
}

#[derive(Deserialize)]
struct Failure {
    error: ActionError,
}

/// A client of one cluster.
#[derive(Clone)]
pub struct Client {
    /// The members, in the order in which they are tried.
    endpoints: Vec<Endpoint>,
    token: Option<String>,
    /// The error to report when a member asks for the token that could not be read.
    token_error: Option<ActionError>,
    /// Why some members are missing from `endpoints`.
    missing_members: Option<String>,
    tls: Option<Arc<ClientConfig>>,
}

/// The REST address of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Endpoint {
    /// `host:port`.
    authority: String,
    /// Whether the URL's scheme requires TLS. Without a scheme, TLS is used if it is configured.
    tls: Option<bool>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

/// An HTTP response with any status.
struct Response {
    endpoint: Endpoint,
    url: String,
    status: u16,
    body: Bytes,
}

impl Client {
    /// Creates a client that tries these `host:port` addresses in order. It uses plain HTTP unless
    /// an address starts with `https://`. Write requests need the token.
    pub fn new(
        base_urls: impl IntoIterator<Item = impl AsRef<str>>,
        token: Option<String>,
    ) -> Result<Self, ClientError> {
        let endpoints = base_urls
            .into_iter()
            .map(|url| endpoint(url.as_ref()))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(Self { endpoints, token, token_error: None, missing_members: None, tls: None })
    }

    /// Reports this error when a member refuses a request for lack of the token.
    pub fn with_token_error(self, error: ActionError) -> Self {
        Self { token_error: Some(error), ..self }
    }

    /// Reports this reason for an incomplete list of members when none of them responds.
    pub fn with_missing_members(self, why: String) -> Self {
        Self { missing_members: Some(why), ..self }
    }

    /// Uses TLS for every address that does not start with `http://`. The client never falls back
    /// to plain HTTP, because an attacker on the network could force the fallback.
    pub fn with_tls(self, tls: Arc<ClientConfig>) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// `/v1/status`.
    pub async fn status(&self) -> Result<Status, ClientError> {
        self.get("/v1/status", READ_TIME).await
    }

    /// The status of the member with these REST addresses.
    pub async fn status_at(&self, addresses: &[String]) -> Result<Status, ClientError> {
        let endpoints = addresses.iter().map(|url| endpoint(url)).collect::<Result<_, _>>()?;
        Self { endpoints, missing_members: None, ..self.clone() }.status().await
    }

    /// The body of `/health`, which needs no token.
    pub async fn health(&self) -> Result<Value, ClientError> {
        let response = self.send(Method::GET, "/health", &Value::Null, READ_TIME).await?;
        read(&Response { status: 200, ..response })
    }

    /// What would stop working without a member.
    pub async fn removal_effects(
        &self,
        member: &sempre_model::MemberId,
    ) -> Result<Vec<String>, ClientError> {
        let mut answer: Value = self.get(&format!("/v1/remove?member={member}"), READ_TIME).await?;
        Ok(serde_json::from_value(answer["effects"].take()).unwrap_or_default())
    }

    /// `/v1/operations`.
    pub async fn operations(&self) -> Result<crate::operations::OperationList, ClientError> {
        self.get("/v1/operations", READ_TIME).await
    }

    /// `/v1/history`, oldest first.
    pub async fn history(&self) -> Result<Vec<HistoryEntry>, ClientError> {
        Ok(self.get::<History>("/v1/history", READ_TIME).await?.history)
    }

    /// `/v1/replays`.
    pub async fn replays(
        &self,
        since_unix_ms: u64,
    ) -> Result<crate::replays::Replays, ClientError> {
        self.get(&format!("/v1/replays?since_unix_ms={since_unix_ms}"), READ_TIME).await
    }

    /// The events after sequence number `after`, waiting up to `wait` for one. To follow the log,
    /// call it again with [`Events::last`].
    pub async fn events(&self, after: u64, wait: Duration) -> Result<Events, ClientError> {
        let path = format!("/v1/events?after={after}&wait_ms={}", wait.as_millis());
        self.get(&path, READ_TIME + wait).await
    }

    /// `/v1/config`: policy, parameters, hba, pending restarts.
    pub async fn config(&self) -> Result<Value, ClientError> {
        self.get("/v1/config", READ_TIME).await
    }

    /// The routed clients of the member at this REST address.
    pub async fn clients_at(&self, address: &str) -> Result<crate::Clients, ClientError> {
        self.get_at(address, crate::clients::CLIENTS_PATH, READ_TIME).await
    }

    /// Gets an endpoint from the member at this REST address.
    pub async fn get_at<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        within: Duration,
    ) -> Result<T, ClientError> {
        // The status has `http` URLs, but the token must be encrypted if that is possible.
        let endpoints = vec![Endpoint { tls: None, ..endpoint(address)? }];
        let one = Self { endpoints, missing_members: None, ..self.clone() };
        one.get(path, within).await
    }

    /// Stores the report of a recovery plan on the member with these REST addresses.
    pub async fn add_plan_report_at(
        &self,
        addresses: &[String],
        report: &crate::plan::PlanReport,
    ) -> Result<(), ClientError> {
        let endpoints = addresses.iter().map(|url| endpoint(url)).collect::<Result<_, _>>()?;
        let one = Self { endpoints, missing_members: None, ..self.clone() };
        let body = serde_json::to_value(report).unwrap_or_default();
        read::<Value>(&one.send(Method::POST, crate::plan::PLANS_PATH, &body, READ_TIME).await?)?;
        Ok(())
    }

    /// Gets any endpoint as JSON.
    pub async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        within: Duration,
    ) -> Result<T, ClientError> {
        read(&self.send(Method::GET, path, &Value::Null, within).await?)
    }

    /// Requests an action.
    ///
    /// The next member is tried only if nothing was sent to the previous one, so that no action
    /// runs twice.
    pub async fn act(&self, action: &Action) -> Result<Done, ClientError> {
        self.act_as(action).await
    }

    /// Like [`Client::act`]. The response to a change of the configuration is the new configuration,
    /// of which [`Done`] has only the message.
    pub async fn act_as<T: DeserializeOwned>(&self, action: &Action) -> Result<T, ClientError> {
        let (method, path, body) = action.to_request();
        read(&self.send(method.parse().unwrap_or(Method::POST), path, &body, ACT_TIME).await?)
    }

    /// Sends a backup request.
    pub async fn backups<T: DeserializeOwned>(
        &self,
        request: &BackupRequest,
        within: Duration,
    ) -> Result<T, ClientError> {
        let body = serde_json::to_value(request).unwrap_or_default();
        read(&self.send(Method::POST, "/v1/backups", &body, within).await?)
    }

    /// `/v1/site`.
    pub async fn site_status(&self) -> Result<crate::site::SiteStatus, ClientError> {
        self.get("/v1/site", READ_TIME).await
    }

    /// Starts or polls a comparison of the members' data. Only the member that answers knows the
    /// comparison, so this client then asks no other.
    pub async fn compare(
        &mut self,
        request: &crate::compare::CompareRequest,
    ) -> Result<crate::compare::CompareReport, ClientError> {
        let body = serde_json::to_value(request).unwrap_or_default();
        let response = self.send(Method::POST, "/v1/compare", &body, ACT_TIME).await?;
        (self.endpoints, self.missing_members) = (vec![response.endpoint.clone()], None);
        read(&response)
    }

    /// Starts a scrub on members.
    pub async fn scrub(
        &self,
        request: &crate::scrub::ScrubRequest,
    ) -> Result<crate::scrub::ScrubsStarted, ClientError> {
        let body = serde_json::to_value(request).unwrap_or_default();
        read(&self.send(Method::POST, "/v1/scrub", &body, ACT_TIME).await?)
    }

    /// Executes a request about the pair of sites.
    pub async fn site(
        &self,
        request: &crate::site::SiteRequest,
        within: Duration,
    ) -> Result<crate::site::SiteAnswer, ClientError> {
        let body = serde_json::to_value(request).unwrap_or_default();
        read(&self.send(Method::POST, "/v1/site", &body, within).await?)
    }

    /// Executes a step of a major upgrade.
    pub async fn upgrade(
        &self,
        request: &crate::upgrade::UpgradeRequest,
        within: Duration,
    ) -> Result<crate::upgrade::UpgradeState, ClientError> {
        let body = serde_json::to_value(request).unwrap_or_default();
        read(&self.send(Method::POST, "/v1/upgrade", &body, within).await?)
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: &Value,
        within: Duration,
    ) -> Result<Response, ClientError> {
        let mut tried = Vec::new();
        for endpoint in &self.endpoints {
            match self.send_to(endpoint, &method, path, body, within).await {
                Ok(response) => {
                    return match &self.token_error {
                        Some(error) if response.status == 401 => Err(error.clone().into()),
                        _ => Ok(response),
                    };
                }
                Err(Failed { why, sent }) => {
                    tried.push(format!("{}: {why}", endpoint.authority));
                    if sent && method != Method::GET {
                        break;
                    }
                }
            }
        }
        tried.extend(self.missing_members.clone());
        let tried = if tried.is_empty() { "no address is known".into() } else { tried.join("; ") };
        Err(ClientError::Unreachable { tried })
    }

    async fn send_to(
        &self,
        endpoint: &Endpoint,
        method: &Method,
        path: &str,
        body: &Value,
        within: Duration,
    ) -> Result<Response, Failed> {
        let unsent = |why: String| Failed { why, sent: false };
        let authority = endpoint.authority.as_str();
        let stream = tokio::time::timeout(CONNECT_TIME, TcpStream::connect(authority))
            .await
            .map_err(|_| unsent("connection timed out".into()))?
            .map_err(|error| unsent(error.to_string()))?;
        let encrypted = endpoint.tls.unwrap_or(self.tls.is_some());
        let scheme = if encrypted { "https" } else { "http" };
        let (mut sender, driver) = match encrypted {
            false => http_handshake(stream).await.map_err(unsent)?,
            true => http_handshake(self.encrypt(authority, stream).await.map_err(unsent)?)
                .await
                .map_err(unsent)?,
        };
        let body = if body.is_null() { Bytes::new() } else { Bytes::from(body.to_string()) };
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, authority)
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Full::new(body)).map_err(|error| unsent(error.to_string()))?;
        let exchange = async {
            let response = sender.send_request(request).await.map_err(|e| e.to_string())?;
            let status = response.status().as_u16();
            let body = Limited::new(response.into_body(), RESPONSE_MAX).collect().await;
            Ok((status, body.map_err(|error| error.to_string())?.to_bytes()))
        };
        let result = tokio::time::timeout(within, exchange).await;
        driver.abort();
        match result {
            Ok(Ok((status, body))) => {
                let url = format!("{scheme}://{authority}{path}");
                Ok(Response { endpoint: endpoint.clone(), url, status, body })
            }
            Ok(Err(why)) => Err(Failed { why, sent: true }),
            Err(_) => Err(Failed { why: "timed out waiting for the response".into(), sent: true }),
        }
    }
}

impl Client {
    async fn encrypt(
        &self,
        authority: &str,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, String> {
        let Some(tls) = &self.tls else {
            return Err("no CA is known with which to verify its certificate".into());
        };
        let host = host_port::split(authority, None).map_or(authority, |(host, _)| host);
        let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
        let connecting = TlsConnector::from(tls.clone()).connect(name, stream);
        match tokio::time::timeout(CONNECT_TIME, connecting).await {
            Ok(connected) => connected.map_err(|error| match error.kind() {
                // A member without TLS closes the connection.
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                    "it closed the connection during the TLS handshake; check whether its `[rest] tls` is off".into()
                }
                _ => format!("TLS: {error}"),
            }),
            Err(_) => Err("the TLS handshake timed out".into()),
        }
    }
}

type Body = Full<Bytes>;

/// Starts HTTP/1.1 on a connection.
async fn http_handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<(SendRequest<Body>, JoinHandle<hyper::Result<()>>), String> {
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (sender, connection) = handshake.map_err(|error| error.to_string())?;
    Ok((sender, tokio::spawn(connection)))
}

struct Failed {
    why: String,
    /// The request may have arrived.
    sent: bool,
}

fn endpoint(url: &str) -> Result<Endpoint, ClientError> {
    let bad = || ClientError::BadAddress(url.chars().take(100).collect());
    let schemes = [("http://", false), ("https://", true)];
    let explicit = schemes.iter().find_map(|(s, tls)| Some((url.strip_prefix(s)?, Some(*tls))));
    let (rest, tls) = explicit.unwrap_or((url, None));
    let rest = rest.trim_end_matches('/');
    let authority: http::uri::Authority = rest.parse().map_err(|_| bad())?;
    if authority.port_u16().is_none() || authority.host().is_empty() || rest.contains('@') {
        return Err(bad());
    }
    Ok(Endpoint { authority: rest.to_owned(), tls })
}

fn read<T: DeserializeOwned>(response: &Response) -> Result<T, ClientError> {
    let bad = |why: String| ClientError::BadAnswer { url: response.url.clone(), why };
    if response.status >= 400 {
        return Err(match serde_json::from_slice::<Failure>(&response.body) {
            Ok(failure) => failure.error.into(),
            Err(_) => bad(format!("HTTP status {}", response.status)),
        });
    }
    serde_json::from_slice(&response.body).map_err(|error| bad(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_addresses_are_accepted() {
        for good in ["http://10.0.0.1:8008", "https://a:1", "http://[::1]:8008/", "db1:8008"] {
            assert!(endpoint(good).is_ok(), "{good}");
        }
        assert_eq!(
            endpoint("https://a:1").unwrap(),
            Endpoint { authority: "a:1".into(), tls: Some(true) }
        );
        assert_eq!(endpoint("a:1").unwrap().tls, None);
        for bad in ["", "http://", "ftp://a:1", "a", "http://a", "a:b", "x@y:1", "a b:1"] {
            assert!(endpoint(bad).is_err(), "{bad}");
        }
    }
}
