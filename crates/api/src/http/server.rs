//! The REST server's listeners, connections and connection limits.

use super::{
    Connection, Gateway, REQUEST_TIME, Transport, response, router,
    transport::{Opened, Origin, open},
};
use crate::{backend::Backend, codes};
use axum::Router;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{convert::Infallible, io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::{Semaphore, watch},
    task::JoinHandle,
};

/// The maximum number of concurrent connections. Long polls ([`POLLS_MAX`]) and actions leave most
/// of them for health checks. A member has at most a few hundred REST clients.
pub const CONNECTIONS_MAX: usize = 1_024;
/// The timeout for receiving request headers, which is also the idle timeout.
const HEAD_TIME: Duration = Duration::from_secs(10);
/// The maximum lifetime of a connection. It is closed after the current request, and the client
/// reconnects. A client that does not read its response is disconnected.
const CONNECTION_TIME: Duration = Duration::from_secs(600);
/// The time that a closing connection gets to finish its request.
const GRACE_TIME: Duration = Duration::from_secs(5);
/// The maximum size of the request headers, in bytes.
const HEAD_MAX: usize = 64 << 10;
/// The pause after a failed accept, which avoids a busy loop when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Why the REST server did not start.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// Binding an address failed.
    #[error("the REST server cannot listen on {address}: {source} ({code}). {next}", next = listen_advice(*code))]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The error code.
        code: codes::Code,
        /// The cause.
        source: io::Error,
    },
    /// No address was given.
    #[error(
        "the REST server has no address to listen on; configure at least one network path for the member"
    )]
    NoAddress,
    /// The server was started outside a tokio runtime.
    #[error("the REST server needs a running tokio runtime")]
    NoRuntime,
}

/// A running REST server. Dropping it closes its sockets.
#[derive(Debug)]
pub struct ApiServer {
    addresses: Vec<SocketAddr>,
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl ApiServer {
    /// The bound addresses, with their actual ports.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Stops listening, and gives requests in progress a short time to finish.
    pub async fn shutdown(mut self) {
        self.stop.send_replace(true);
        for task in self.tasks.drain(..) {
            // A task that was aborted or has ended needs no handling.
            let _ended = task.await;
        }
        // Each connection holds a receiver; GRACE_TIME bounds the wait.
        self.stop.closed().await;
    }
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// Serves the REST API of `backend` until the [`ApiServer`] is dropped. It binds all addresses or
/// none, and must be called within a tokio runtime. It also serves the routes that `pages` returns,
/// whose requests have a [`Connection`] as an extension.
pub fn serve_with_pages(
    listen: Vec<SocketAddr>,
    backend: Arc<dyn Backend>,
    transport: Transport,
    pages: impl FnOnce(Gateway) -> Router,
) -> Result<ApiServer, ApiError> {
    let gateway = Gateway::new(backend);
    let router = router(&gateway).merge(pages(gateway.clone()));
    serve_router(listen, router, transport, Some(gateway))
}

/// Serves `router` on every address.
pub(super) fn serve_router(
    listen: Vec<SocketAddr>,
    router: Router,
    transport: Transport,
    gateway: Option<Gateway>,
) -> Result<ApiServer, ApiError> {
    if listen.is_empty() {
        return Err(ApiError::NoAddress);
    }
    let runtime = tokio::runtime::Handle::try_current().map_err(|_| ApiError::NoRuntime)?;
    let _guard = runtime.enter();
    let listeners = listen
        .into_iter()
        .map(|address| bind(address).map_err(|source| listen_error(address, source)))
        .collect::<Result<Vec<_>, _>>()?;
    let site = Site { router, transport: Arc::new(transport), gateway };
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let stop = watch::Sender::new(false);
    let addresses = listeners.iter().map(|(address, _)| *address).collect();
    let tasks = listeners
        .into_iter()
        .map(|(_, listener)| {
            let accepting =
                accept(listener, site.clone(), Arc::clone(&connections), stop.subscribe());
            runtime.spawn(accepting)
        })
        .collect();
    Ok(ApiServer { addresses, stop, tasks })
}

/// The state that all connections share.
#[derive(Clone)]
struct Site {
    router: Router,
    transport: Arc<Transport>,
    /// Logs refusals. A standalone router has no audit log.
    gateway: Option<Gateway>,
}

fn bind(address: SocketAddr) -> io::Result<(SocketAddr, TcpListener)> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    Ok((listener.local_addr()?, TcpListener::from_std(listener)?))
}

fn listen_advice(code: codes::Code) -> &'static str {
    match code {
        codes::PORT_IN_USE => code.entry().next,
        _ => {
            "Check that this host has the configured address, and that this user may use the port."
        }
    }
}

fn listen_error(address: SocketAddr, source: io::Error) -> ApiError {
    let code = match source.kind() {
        io::ErrorKind::AddrInUse => codes::PORT_IN_USE,
        _ => codes::CONFIG_FILE,
    };
    ApiError::Listen { address, code, source }
}

async fn accept(
    listener: TcpListener,
    site: Site,
    connections: Arc<Semaphore>,
    mut stop: watch::Receiver<bool>,
) {
    loop {
        // Without a permit the next client waits in the kernel's queue.
        let Ok(permit) = Arc::clone(&connections).acquire_owned().await else { return };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stop.wait_for(|stopping| *stopping) => return,
        };
        match accepted {
            Ok((stream, peer)) => {
                let site = site.clone();
                let stop = stop.clone();
                tokio::spawn(async move {
                    begin(stream, peer, site, stop).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "could not accept a REST connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn begin(stream: TcpStream, peer: SocketAddr, site: Site, mut stop: watch::Receiver<bool>) {
    // Responses are small and are written in one piece.
    let _unsupported = stream.set_nodelay(true);
    let opened = tokio::select! {
        opened = open(stream, &site.transport) => opened,
        _ = stop.wait_for(|stopping| *stopping) => return,
    };
    let origin = |encrypted| Origin { encrypted, from: peer.ip() };
    match opened {
        Ok(Opened::Clear(stream)) => connection(stream, origin(false), site, stop).await,
        Ok(Opened::Encrypted(stream)) => connection(*stream, origin(true), site, stop).await,
        Err(error) => tracing::debug!(%peer, %error, "could not establish a REST connection"),
    }
}

async fn connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    origin: Origin,
    site: Site,
    mut stop: watch::Receiver<bool>,
) {
    let connection = Connection {
        from: origin.from,
        encrypted: origin.encrypted,
        may_write: site.transport.clear.check(origin, &http::Method::POST).is_ok(),
        stopping: stop.clone(),
    };
    let service = hyper::service::service_fn(move |mut request: hyper::Request<_>| {
        request.extensions_mut().insert(connection.clone());
        handle_request(site.clone(), origin, request)
    });
    let serving = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIME)
        .max_buf_size(HEAD_MAX)
        // Load balancers often close their side immediately after the request.
        .half_close(true)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(serving);
    tokio::select! {
        result = serving.as_mut() => {
            if let Err(error) = result {
                tracing::debug!(%error, "a REST connection ended with an error");
            }
            return;
        }
        () = tokio::time::sleep(CONNECTION_TIME) => {}
        _ = stop.wait_for(|stopping| *stopping) => {}
    }
    serving.as_mut().graceful_shutdown();
    let _late = tokio::time::timeout(GRACE_TIME, serving).await;
}

async fn handle_request(
    site: Site,
    origin: Origin,
    request: hyper::Request<hyper::body::Incoming>,
) -> Result<response::Response, Infallible> {
    use hyper::service::Service;
    if let Err(refused) = site.transport.clear.check(origin, request.method()) {
        // Unauthenticated clients can trigger this at any rate, so it is logged at debug level.
        tracing::debug!(from = %origin.from, path = request.uri().path(), "rejected an unencrypted request");
        if let (Some(gateway), Some(connection)) = (&site.gateway, request.extensions().get()) {
            let text = format!("{} {}", request.method(), super::shown_path(request.uri()));
            gateway.permit(connection, None).refuse(&text, refused.clone());
        }
        return Ok(response::error(&refused));
    }
    let service = hyper_util::service::TowerToHyperService::new(site.router);
    if super::wait::PATHS.contains(&request.uri().path()) {
        return service.call(request).await;
    }
    match tokio::time::timeout(REQUEST_TIME, service.call(request)).await {
        Ok(result) => result,
        Err(_) => Ok(response::error(&codes::TIMED_OUT.error(
            "the request timed out",
            format!("it did not finish within {} s", REQUEST_TIME.as_secs()),
        ))),
    }
}
