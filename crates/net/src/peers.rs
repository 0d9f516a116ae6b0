//! The RPC client for other members, with hedged requests across network paths.

use crate::{
    authority::CertError,
    connect::Target,
    identity::Identity,
    names::server_name,
    path::{Call, PathFailure, PathState, PeerPath},
    rpc::RpcError,
    tls,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use rustls::ClientConfig;
use sempre_model::{Member, MemberId, Path};
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, RwLock},
    time::{Duration, Instant},
};
use tokio::time::{Instant as Deadline, sleep};

/// After this time without a response, the next path is tried as well. The delay is below the
/// heartbeat interval (200 ms), and below half of the write stall allowed for a lost network (250
/// ms).
const HEDGE_AFTER: Duration = Duration::from_millis(100);
/// A large body takes longer to send, so the hedge delay grows by one step per this many bytes.
const HEDGE_BYTES: usize = 1024 * 1024;

/// A call to a member failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// The peer responded with an error.
    #[error("{to} answered: {error}")]
    Answered {
        /// The member that was called.
        to: MemberId,
        /// The error in the response.
        error: RpcError,
    },
    /// The member is unknown.
    #[error("member `{0}` is unknown")]
    UnknownMember(MemberId),
    /// The member has no such network path.
    #[error("{to} has no network path {path}")]
    UnknownPath {
        /// The member to call.
        to: MemberId,
        /// The index of the path.
        path: usize,
    },
    /// All attempted paths failed or timed out.
    #[error("{to} cannot be reached: {}", tried.join("; "))]
    Unreachable {
        /// The member that was called.
        to: MemberId,
        /// The address and error of each attempted path.
        tried: Vec<String>,
        /// Whether the request was sent on any path. If false, it certainly did not arrive.
        sent: bool,
    },
}

impl CallError {
    /// The member's error, if the member responded.
    pub fn answered(&self) -> Option<&RpcError> {
        match self {
            CallError::Answered { error, .. } => Some(error),
            _ => None,
        }
    }
}

/// The other members and the connections to them. There is one connection per member and path,
/// opened by the first call.
pub struct Peers {
    /// The member that is never called.
    me: Option<MemberId>,
    my_paths: Vec<Path>,
    identity: Arc<Identity>,
    tls: Arc<ClientConfig>,
    peers: RwLock<BTreeMap<MemberId, Vec<Arc<PeerPath>>>>,
}

impl Peers {
    /// Creates a client without members. `my_paths` are this member's addresses. A call on path `i`
    /// uses address `i` as its source, if that is a local IP address, so that it travels on network
    /// `i`.
    pub fn new(
        me: MemberId,
        my_paths: Vec<Path>,
        identity: Arc<Identity>,
    ) -> Result<Self, CertError> {
        Ok(Self { me: Some(me), ..Self::including_self(my_paths, identity)? })
    }

    /// Like [`Peers::new`], for a client that can also call another machine with this member's name.
    pub fn including_self(my_paths: Vec<Path>, identity: Arc<Identity>) -> Result<Self, CertError> {
        let tls = tls::client_config(identity.clone())
            .map_err(|e| CertError::Unmakeable { what: "TLS settings", why: e.to_string() })?;
        Ok(Self { me: None, my_paths, identity, tls: Arc::new(tls), peers: RwLock::default() })
    }

    /// Sets the members and their addresses. A path whose address is unchanged keeps its
    /// connection. This member is skipped.
    pub fn set_members<'a>(&self, members: impl IntoIterator<Item = &'a Member>) {
        let mine = &self.my_paths;
        let mut peers = self.peers.write().unwrap_or_else(|e| e.into_inner());
        let mut next = BTreeMap::new();
        for member in members {
            if self.me.as_ref() == Some(&member.name) {
                continue;
            }
            let Ok(name) = server_name(&member.name, self.identity.cluster_id()) else {
                tracing::error!(member = %member.name, "the member name is not valid in a certificate");
                continue;
            };
            let known = peers.remove(&member.name).unwrap_or_default();
            let port = member.ports.peer;
            let paths = member.paths.iter().enumerate().map(|(index, path)| {
                match known.get(index).filter(|known| known.is_to(&path.host, port)) {
                    Some(known) => known.clone(),
                    None => {
                        let from = mine.get(index).and_then(|p| p.host.parse::<IpAddr>().ok());
                        let (host, name) = (path.host.clone(), name.clone());
                        let target = Target { host, port, from, name };
                        PeerPath::new(target, self.identity.clone(), self.tls.clone())
                    }
                }
            });
            next.insert(member.name.clone(), paths.collect());
        }
        *peers = next;
    }

    /// Calls a member over any working path. The best path is tried first. If it fails or does not
    /// respond within 100 ms, the next one is tried as well. The call fails only when all paths
    /// have failed or `timeout` has passed.
    pub async fn call(
        &self,
        to: &MemberId,
        method: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let hedge_after = HEDGE_AFTER * (1 + (body.len() / HEDGE_BYTES) as u32);
        let call = call_for(method, body, timeout, false);
        let mut waiting = ranked(self.paths_to(to)?).into_iter();
        let mut running = FuturesUnordered::new();
        let mut began: Vec<(Arc<PeerPath>, Instant)> = Vec::new();
        let mut tried = Vec::new();
        let mut sent = false;
        let mut start_next = true;
        loop {
            if std::mem::take(&mut start_next)
                && let Some(path) = waiting.next()
            {
                began.push((path.clone(), Instant::now()));
                let call = &call;
                running.push(async move {
                    let outcome = path.call(call).await;
                    (path, outcome)
                });
            }
            let hedge = async {
                match waiting.len() {
                    0 => std::future::pending().await,
                    _ => sleep(hedge_after).await,
                }
            };
            tokio::select! {
                biased;
                finished = running.next() => match finished {
                    None => return Err(CallError::Unreachable { to: to.clone(), tried, sent }),
                    Some((path, Err(failure))) if !matches!(failure, PathFailure::Answered(_)) => {
                        let (why, was_sent) = failure.describe();
                        sent |= was_sent;
                        tried.push(format!("{}: {why}", path.address()));
                        began.retain(|(other, _)| !Arc::ptr_eq(other, &path));
                        start_next = true;
                    }
                    Some((path, outcome)) => {
                        for (other, since) in began.iter().filter(|(o, _)| !Arc::ptr_eq(o, &path)) {
                            other.overtaken(*since);
                        }
                        return outcome.map_err(|failure| failed(to, &path, failure));
                    }
                },
                () = hedge => start_next = true,
            }
        }
    }

    /// Calls a member over exactly this path. Heartbeats use it to probe each network.
    pub async fn call_on(
        &self,
        to: &MemberId,
        path: usize,
        method: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let paths = self.paths_to(to)?;
        let chosen = paths.get(path).ok_or(CallError::UnknownPath { to: to.clone(), path })?;
        chosen
            .call(&call_for(method, body, timeout, true))
            .await
            .map_err(|failure| failed(to, chosen, failure))
    }

    /// The state of each path to a member. Empty for an unknown member.
    pub fn paths(&self, to: &MemberId) -> Vec<PathState> {
        let paths = self.paths_to(to).unwrap_or_default();
        paths.iter().map(|path| path.state()).collect()
    }

    fn paths_to(&self, to: &MemberId) -> Result<Vec<Arc<PeerPath>>, CallError> {
        let peers = self.peers.read().unwrap_or_else(|e| e.into_inner());
        peers.get(to).cloned().ok_or_else(|| CallError::UnknownMember(to.clone()))
    }
}

fn call_for(method: &str, body: Bytes, timeout: Duration, measures: bool) -> Call {
    Call { method: method.into(), body, deadline: Deadline::now() + timeout, measures }
}

/// Sorts paths best first: working before recently failed, connected before unconnected, then by
/// round-trip time, then by index. Times are compared by powers of two, so that jitter does not
/// move calls between paths.
fn ranked(paths: Vec<Arc<PeerPath>>) -> Vec<Arc<PeerPath>> {
    let mut ranked: Vec<_> = paths
        .into_iter()
        .enumerate()
        .map(|(index, path)| {
            let state = path.state();
            let slowness = state.rtt_us.map_or(u32::MAX, |us| us.max(1).ilog2());
            ((state.failures > 0, !state.connected, slowness, index), path)
        })
        .collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, path)| path).collect()
}

fn failed(to: &MemberId, path: &PeerPath, failure: PathFailure) -> CallError {
    match failure {
        PathFailure::Answered(error) => CallError::Answered { to: to.clone(), error },
        other => {
            let (why, sent) = other.describe();
            let tried = vec![format!("{}: {why}", path.address())];
            CallError::Unreachable { to: to.clone(), tried, sent }
        }
    }
}
