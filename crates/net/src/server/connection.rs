//! One inbound peer connection: TLS handshake, authentication and call dispatch.

use super::{
    IsMember, stop_requested,
    unauthenticated::{ConnectionPermit, UnauthenticatedLimit},
};
use crate::{
    connect::{CONNECTION_WINDOW, HEADERS_MAX, STREAM_WINDOW},
    log_limit::LogLimit,
    names::read_certificate,
    rpc::{
        BODY_MAX, BodyError, CLAIM, Caller, Handler, Origin, RpcError, STREAMED, Streamed,
        StreamedBody, collect, is_method,
    },
};
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use sempre_fs_util::locked;
use sempre_model::MemberId;
use socket2::SockRef;
use std::{
    collections::HashMap,
    convert::Infallible,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tokio::{
    net::TcpStream,
    sync::{Semaphore, watch},
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, rustls::ServerConnection};

/// The time allowed from accept to a completed TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// An unauthenticated connection is closed after this time, even if it is active. Joining takes
/// only one call.
const UNAUTHENTICATED_LIFETIME: Duration = Duration::from_secs(60);
/// The largest unauthenticated request, in bytes: a token, a certificate request and addresses.
const UNAUTHENTICATED_BODY_MAX: usize = 64 * 1024;
/// The time allowed from the headers of a request to the end of its body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Sent data may stay unacknowledged for this long on a connection with streamed requests. It is
/// longer than their clients wait.
const STREAMED_USER_TIMEOUT: Duration = Duration::from_secs(60);
/// Concurrent calls (HTTP/2 streams) per connection.
const STREAMS_MAX: u32 = 256;
/// Calls in progress per member, across its connections. A cancelled call keeps running but no
/// longer counts as a stream.
const CALLS_PER_MEMBER_MAX: usize = 256;
/// Calls in progress for all unauthenticated clients together.
const UNAUTHENTICATED_CALLS_MAX: usize = 16;

/// The state that all connections share.
pub struct Shared {
    pub acceptor: TlsAcceptor,
    pub cluster_id: String,
    pub identity: Arc<crate::Identity>,
    pub is_member: IsMember,
    pub handler: Arc<dyn Handler>,
    pub unauthenticated: UnauthenticatedLimit,
    pub callers: Mutex<HashMap<Option<MemberId>, Arc<Semaphore>>>,
    pub refused: LogLimit,
}

impl Shared {
    /// Logs a refusal, subject to the rate limit.
    pub fn refuse(&self, peer: SocketAddr, why: &str) {
        if let Some(suppressed) = self.refused.admit(Instant::now()) {
            tracing::warn!(%peer, why, suppressed, "refused a connection or call on the peer port");
        }
    }

    /// The semaphore that limits this caller's calls. The map stays small: it has one entry per
    /// member and one for all unauthenticated clients.
    fn permits(&self, member: Option<&MemberId>) -> Arc<Semaphore> {
        let most = if member.is_some() { CALLS_PER_MEMBER_MAX } else { UNAUTHENTICATED_CALLS_MAX };
        let mut callers = locked(&self.callers);
        callers.entry(member.cloned()).or_insert_with(|| Arc::new(Semaphore::new(most))).clone()
    }
}

/// The remote side, as identified by its certificate.
#[derive(Clone)]
enum Peer {
    Member { name: MemberId, not_after: i64 },
    Unauthenticated,
}

/// Serves a connection until it closes.
pub async fn serve(
    shared: Arc<Shared>,
    mut stopped: watch::Receiver<bool>,
    stream: TcpStream,
    address: SocketAddr,
    permit: ConnectionPermit,
) {
    let stream = match timeout(HANDSHAKE_TIMEOUT, shared.acceptor.accept(stream)).await {
        Err(_) => return shared.refuse(address, "no TLS handshake within 2 s"),
        Ok(Err(e)) => return shared.refuse(address, &format!("TLS handshake failed: {e}")),
        Ok(Ok(stream)) => stream,
    };
    let peer = match identify(&shared, stream.get_ref().1) {
        Ok(peer) => peer,
        Err(why) => return shared.refuse(address, &why),
    };
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
    let distrusted = async {
        match &certificate {
            Some(certificate) => shared.identity.distrusts(certificate).await,
            None => std::future::pending().await,
        }
    };
    // An authenticated connection releases its permit.
    let permit = Arc::new(Mutex::new(matches!(peer, Peer::Unauthenticated).then_some(permit)));
    let (calls, streamed, held) = (shared.clone(), shared.handler.streamed(), permit.clone());
    // The first request shows what the connection is for, and closes this second descriptor.
    let socket = streamed.as_ref().and_then(|_| SockRef::from(stream.get_ref().0).try_clone().ok());
    let socket = Mutex::new(socket);
    let service = service_fn(move |request: Request<Incoming>| {
        let is_streamed = request.uri().path().trim_start_matches('/').starts_with(STREAMED);
        if let Some(socket) = locked(&socket).take().filter(|_| is_streamed) {
            // This fails only if the socket is already closed.
            let _ = socket.set_tcp_user_timeout(Some(STREAMED_USER_TIMEOUT));
        }
        let (shared, peer, streamed) = (calls.clone(), peer.clone(), streamed.clone());
        let permit = held.clone();
        async move {
            Ok::<_, Infallible>(match streamed.filter(|_| is_streamed) {
                Some(streamed) if matches!(peer, Peer::Unauthenticated) => {
                    let response = streamed.serve(None, request).await;
                    match response.status() {
                        http::StatusCode::FORBIDDEN => {
                            shared.refuse(address, "a repository request was refused")
                        }
                        _ => drop(locked(&permit).take()),
                    }
                    response
                }
                Some(streamed) => stream_to(&*streamed, &shared, peer, address, request).await,
                None => respond(shared, peer, address, request).await,
            })
        }
    });
    let connection = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADERS_MAX)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let expired = async {
        sleep(UNAUTHENTICATED_LIFETIME).await;
        if locked(&permit).is_none() {
            std::future::pending().await
        }
    };
    tokio::select! {
        ended = connection.as_mut() => {
            if let Err(e) = ended {
                tracing::debug!(peer = %address, error = %e, "peer connection ended");
            }
        }
        () = distrusted => tracing::debug!(peer = %address, "closed a connection of a former CA"),
        () = expired => shared.refuse(address, "unauthenticated connection was open for more than 60 s"),
        () = stop_requested(&mut stopped) => {
            connection.as_mut().graceful_shutdown();
            // The listener limits this wait to one second.
            let _ = connection.await;
        }
    }
}

/// Identifies the peer. The handshake has verified the certificate's signature and validity period.
fn identify(shared: &Shared, tls: &ServerConnection) -> Result<Peer, String> {
    let Some(certificate) = tls.peer_certificates().and_then(|chain| chain.first()) else {
        return Ok(Peer::Unauthenticated);
    };
    let info = read_certificate(certificate).map_err(|e| e.to_string())?;
    if info.cluster_id != shared.cluster_id {
        return Err(format!("its certificate is for cluster {}", info.cluster_id));
    }
    let name = info.member.ok_or("its certificate names no member")?;
    Ok(Peer::Member { name, not_after: info.not_after })
}

/// Serves a streamed request, whose request and response bodies may have any length.
async fn stream_to(
    streamed: &dyn Streamed,
    shared: &Shared,
    peer: Peer,
    address: SocketAddr,
    request: Request<Incoming>,
) -> Response<StreamedBody> {
    match admit(shared, &peer, address, STREAMED) {
        Ok((Caller::Member(name), _)) => streamed.serve(Some(&name), request).await,
        Ok((Caller::Unauthenticated(_), _)) => {
            refusal(RpcError::Refused("this request needs a member's certificate".into()))
        }
        Err(error) => refusal(error),
    }
}

fn whole(bytes: Bytes) -> StreamedBody {
    Full::new(bytes).map_err(|never| match never {}).boxed_unsync()
}

async fn respond(
    shared: Arc<Shared>,
    peer: Peer,
    address: SocketAddr,
    request: Request<Incoming>,
) -> Response<StreamedBody> {
    match work(&shared, peer, address, request).await {
        Ok(bytes) if bytes.len() <= BODY_MAX => Response::new(whole(bytes)),
        Ok(bytes) => refusal(RpcError::TooLarge(format!(
            "a response of {} bytes; the limit is {BODY_MAX}",
            bytes.len()
        ))),
        Err(error) => refusal(error),
    }
}

fn refusal(error: RpcError) -> Response<StreamedBody> {
    let (status, text) = error.into_parts();
    let mut response = Response::new(whole(Bytes::from(text)));
    *response.status_mut() = status;
    response
}

async fn work(
    shared: &Shared,
    peer: Peer,
    address: SocketAddr,
    request: Request<Incoming>,
) -> Result<Bytes, RpcError> {
    let method = request.uri().path().trim_start_matches('/').to_owned();
    if request.method() != Method::POST || !is_method(&method) {
        return Err(RpcError::BadRequest("calls are POST /<method>".into()));
    }
    let (caller, body_max) = admit(shared, &peer, address, &method)?;
    let permits = shared.permits(match &caller {
        Caller::Member(name) => Some(name),
        Caller::Unauthenticated(_) => None,
    });
    let permit = permits
        .try_acquire_owned()
        .map_err(|_| RpcError::Busy("too many calls from this caller are in progress".into()))?;
    let claim = request.headers().get(CLAIM).map(|claim| claim.as_bytes().to_vec());
    let body = match timeout(BODY_TIMEOUT, collect(request.into_body(), body_max)).await {
        Ok(Ok(body)) => body,
        Ok(Err(BodyError::TooLarge)) => {
            return Err(RpcError::TooLarge(format!("a request of more than {body_max} bytes")));
        }
        Ok(Err(BodyError::Broken(why))) => return Err(RpcError::BadRequest(why)),
        Err(_) => {
            return Err(RpcError::BadRequest("the request body did not arrive within 30 s".into()));
        }
    };
    // Use a separate task: HTTP/2 drops this future when the caller cancels, and a handler must not
    // be interrupted.
    let handler = shared.handler.clone();
    let handled = tokio::spawn(async move {
        let _permit = permit;
        handler.handle_from(caller, Origin { address, claim }, &method, body).await
    });
    handled.await.unwrap_or_else(|_| Err(RpcError::Failed("the request handler panicked".into())))
}

/// Authorizes a call. Every call is checked, because a connection may outlive a membership or a
/// certificate.
fn admit(
    shared: &Shared,
    peer: &Peer,
    address: SocketAddr,
    method: &str,
) -> Result<(Caller, usize), RpcError> {
    let refused = |why: String| {
        shared.refuse(address, &why);
        Err(RpcError::Refused(why))
    };
    match peer {
        Peer::Unauthenticated if shared.handler.allows_unauthenticated(method) => {
            Ok((Caller::Unauthenticated(address), UNAUTHENTICATED_BODY_MAX))
        }
        Peer::Unauthenticated => refused(format!("`{method}` needs a member's certificate")),
        Peer::Member { name, not_after } => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            if now.as_secs() > u64::try_from(*not_after).unwrap_or(0) {
                return refused(format!("the certificate of {name} has expired"));
            }
            if !(shared.is_member)(name) && !shared.handler.allows_former_members(method) {
                return refused(format!("{name} is not a member of this cluster (any more)"));
            }
            Ok((Caller::Member(name.clone()), BODY_MAX))
        }
    }
}
