//! The client for streamed requests, whose bodies may have any length. Workers and commands on a
//! member's host use it, and authenticate with that member's current certificate files.
//!
//! All requests share one connection, which is opened on demand. Pings detect a stopped peer whose
//! kernel still accepts data. A request continues for as long as the connection moves data.

use crate::{
    connect::{Connection, Pings, Target, connect},
    identity::Identity,
    names::server_name,
    rpc::{STREAMED, chain},
    tls,
};
use bytes::{Bytes, BytesMut};
use http::{HeaderName, HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use sempre_fs_util::locked;
use sempre_model::MemberId;
use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

/// How long a request waits on a connection that moves no data. A busy disk may take a while to sync.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// That time grows by one second for this many bytes, which the peer must store or produce.
const MIN_BYTES_PER_SECOND: u64 = 256 << 10;
/// The header with the request's parameters, as JSON.
const ASK: HeaderName = HeaderName::from_static("sempre-ask");

/// A request received no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct LinkError {
    /// The address and the cause.
    pub why: String,
    /// Whether the request was sent, and therefore may have been executed.
    pub sent: bool,
}

/// A response.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The HTTP status.
    pub status: StatusCode,
    /// The complete body.
    pub body: Bytes,
}

/// A client for streamed requests to one member.
pub struct Link {
    member: MemberId,
    hosts: Vec<String>,
    port: u16,
    tls: PathBuf,
    ca_fingerprint: Option<String>,
    connect_timeout: Duration,
    silence: Duration,
    open: tokio::sync::Mutex<Option<LinkConnection>>,
}

/// One connection. An operation that spans several requests can continue while it stays open.
#[derive(Clone)]
pub struct LinkConnection(Arc<Open>);

struct Open {
    connection: Connection,
    address: String,
    has_other_address: bool,
    /// Whether a request on this connection has failed.
    broken: Mutex<bool>,
}

impl LinkConnection {
    fn is_usable(&self) -> bool {
        !self.0.connection.is_closed() && !*locked(&self.0.broken)
    }

    /// Gives the connection up after a fraction of a second of network loss, if the member has
    /// another address. It suits small requests for which commits wait.
    pub fn fail_fast(&self) {
        if self.0.has_other_address {
            self.0.connection.fail_fast();
        }
    }

    /// Sends the request `verb` with the parameters `ask` (JSON). `expected` is the size of the
    /// response in bytes, and extends the timeout.
    pub async fn ask(
        &self,
        verb: &str,
        ask: &str,
        body: Bytes,
        expected: u64,
    ) -> Result<Answer, LinkError> {
        let within = REQUEST_TIMEOUT
            + Duration::from_secs((body.len() as u64 + expected) / MIN_BYTES_PER_SECOND);
        let asked = self.0.connection.traffic.while_flowing(within, self.exchange(verb, ask, body));
        let stalled = || Err((format!("no answer within {} s", within.as_secs()), true));
        let asked = asked.await.unwrap_or_else(stalled);
        asked.map_err(|(why, sent)| {
            *locked(&self.0.broken) = true;
            let why = self.0.connection.ended().unwrap_or(why);
            LinkError { why: format!("{}: {why}", self.0.address), sent }
        })
    }

    async fn exchange(&self, verb: &str, ask: &str, body: Bytes) -> Result<Answer, (String, bool)> {
        let ask = HeaderValue::from_bytes(ask.as_bytes()).map_err(|e| (e.to_string(), false))?;
        let request = Request::post(format!("https://member/{STREAMED}{verb}"))
            .header(ASK, ask)
            .body(Full::new(body))
            .map_err(|e| (e.to_string(), false))?;
        let response = self.0.connection.sender().send_request(request).await;
        let response = response.map_err(|e| (chain(&e), !e.is_canceled()))?;
        let (head, mut body) = response.into_parts();
        let mut bytes = BytesMut::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|e| (chain(&e), true))?;
            if let Ok(data) = frame.into_data() {
                bytes.extend_from_slice(&data);
            }
        }
        Ok(Answer { status: head.status, body: bytes.freeze() })
    }
}

impl Link {
    /// Creates a client for the member at these addresses. `tls` is the certificate directory.
    pub fn new(member: MemberId, hosts: Vec<String>, port: u16, tls: PathBuf) -> Self {
        let (connect_timeout, silence) = (Duration::from_secs(3), Duration::from_secs(20));
        let open = tokio::sync::Mutex::default();
        Self { member, hosts, port, tls, ca_fingerprint: None, connect_timeout, silence, open }
    }

    /// Connects without a certificate to a member of the cluster whose CA has this fingerprint.
    #[must_use]
    pub fn outside_cluster(self, ca_fingerprint: String) -> Self {
        Self { ca_fingerprint: Some(ca_fingerprint), ..self }
    }

    /// Sets the TCP connect timeout per address, and how long the peer may be silent while a
    /// response is outstanding.
    #[must_use]
    pub fn with_timeouts(self, connect_timeout: Duration, silence: Duration) -> Self {
        Self { connect_timeout, silence, ..self }
    }

    /// Returns the open connection, or connects to the first address that works.
    pub async fn connection(&self) -> Result<LinkConnection, LinkError> {
        let mut open = self.open.lock().await;
        if let Some(known) = open.as_ref().filter(|known| known.is_usable()) {
            return Ok(known.clone());
        }
        *open = None;
        let linked = self.connect().await.map_err(|why| LinkError { why, sent: false })?;
        *open = Some(linked.clone());
        Ok(linked)
    }

    async fn connect(&self) -> Result<LinkConnection, String> {
        let (name, tls) = match &self.ca_fingerprint {
            Some(fingerprint) => {
                (server_name(&self.member, "other"), tls::join_config(fingerprint, || ()))
            }
            None => {
                // Load the certificate for each connection, because it may have been renewed.
                let identity = Identity::load(&self.tls).map_err(|e| {
                    format!("cannot load the member certificate from {}: {e}", self.tls.display())
                })?;
                (
                    server_name(&self.member, identity.cluster_id()),
                    tls::client_config(Arc::new(identity)),
                )
            }
        };
        let (name, tls) =
            (name.map_err(|e| e.to_string())?, Arc::new(tls.map_err(|e| e.to_string())?));
        let mut tried = Vec::new();
        for host in &self.hosts {
            let (host, port, name) = (host.clone(), self.port, name.clone());
            let target = Target { host, port, from: None, name };
            let address = format!("{}:{}", target.host, target.port);
            let every = self.silence / 4;
            let pings = Pings { every, within: self.silence - every };
            match connect(&target, tls.clone(), self.connect_timeout, Some(pings)).await {
                Ok(connection) => {
                    let (has_other_address, broken) = (self.hosts.len() > 1, Mutex::default());
                    let open = Open { connection, address, has_other_address, broken };
                    return Ok(LinkConnection(Arc::new(open)));
                }
                Err(why) => tried.push(format!("{address}: {why}")),
            }
        }
        if tried.is_empty() {
            tried.push(format!("no address of {} is known", self.member));
        }
        Err(tried.join("; "))
    }
}
