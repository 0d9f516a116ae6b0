//! The standalone router, `sempre route run`.

mod options;

use crate::{
    arguments::RouteArgs,
    connect, engines, logs,
    member::daemon,
    terminal::fail::{Fail, read_option_file, unusable_file},
};
use rustls::ClientConfig;
use sempre_agent::routing::view;
use sempre_api::{ApiError, ApiServer, codes, metrics::render_routing, serve_metrics};
use sempre_engine::{Reader, RouteOptions};
use sempre_model::{Engine, host_port};
use sempre_net::https_client_by;
use sempre_route::{ClusterWatcher, Listen, Mode, PoolMode, RouteError, Router, Threads};
use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Weak},
};

/// How a standalone router treats sessions.
pub struct Sessions {
    pub engine: Engine,
    pub options: RouteOptions,
    /// The user that reads stored passwords, and its password.
    pub reader: Option<(String, String)>,
    /// The zone whose standbys are preferred.
    pub zone: Option<String>,
    /// The file of the token with which the access rules are read.
    pub token: Option<std::path::PathBuf>,
}

/// The two ports of a standalone router.
pub struct Routing {
    read_write: Arc<Router>,
    read_only: Arc<Router>,
    _threads: Threads,
}

impl Routing {
    /// Opens both ports. The current runtime updates the routing table, and sessions run on their
    /// own threads. `listen` holds what both ports have in common.
    pub fn start(
        members: Vec<(String, u16)>,
        read_write: SocketAddr,
        read_only: SocketAddr,
        listen: &Listen,
        tls: Option<Arc<ClientConfig>>,
        sessions: Sessions,
    ) -> Result<Self, Fail> {
        let Sessions { engine, options, reader, zone, token } = sessions;
        let (table, verifier) = ClusterWatcher::start_in_zone(members, tls, zone);
        if let Some(file) = token {
            follow_token(file, verifier.clone())?;
        }
        let reader = reader.map(|(user, password)| Reader { user, password, table: table.clone() });
        let frontend = engines::driver(engine).required()?.frontend(options, reader);
        let threads =
            Threads::start().map_err(|error| Fail::caused("could not start the router", error))?;
        let start = |address, mode| {
            let (verifier, table) = (verifier.clone(), table.clone());
            let listen = Listen { addresses: vec![address], ..listen.clone() };
            Router::start(&*frontend, &threads, listen, mode, table, verifier)
                .map(Arc::new)
                .map_err(failed)
        };
        Ok(Self {
            read_write: start(read_write, Mode::ReadWrite)?,
            read_only: start(read_only, Mode::ReadOnly)?,
            _threads: threads,
        })
    }

    /// Serves the metrics of both ports on `address`. The caller stops it before the ports.
    fn serve_metrics(&self, address: SocketAddr) -> Result<ApiServer, Fail> {
        // A request for the page must not delay the shutdown of a port.
        let routers = [&self.read_write, &self.read_only].map(Arc::downgrade);
        let running = move || routers.iter().filter_map(Weak::upgrade).collect::<Vec<_>>();
        let listed = running.clone();
        let page = move || {
            let routers = running();
            let each = || routers.iter().map(Arc::as_ref);
            render_routing(&view::counters(each()), &view::pools(each()))
        };
        let clients = move || view::clients(listed().iter().map(Arc::as_ref));
        serve_metrics(address, page, clients).map_err(metrics_failed)
    }

    /// Closes both ports, and sends each client a final error.
    pub async fn shutdown(self) {
        tokio::join!(end(self.read_write), end(self.read_only));
    }
}

async fn end(router: Arc<Router>) {
    if let Some(router) = Arc::into_inner(router) {
        router.shutdown().await;
    }
}

fn failed(error: RouteError) -> Fail {
    match &error {
        RouteError::Listen { address, source } if source.kind() == io::ErrorKind::AddrInUse => {
            in_use(*address, source)
        }
        _ => Fail::caused("could not start the router", error),
    }
}

fn metrics_failed(error: ApiError) -> Fail {
    match &error {
        ApiError::Listen { address, source, .. } if source.kind() == io::ErrorKind::AddrInUse => {
            in_use(*address, source)
        }
        ApiError::Listen { address, source, .. } => Fail::usage(
            format!("--metrics {address} cannot be used"),
            source.to_string(),
            "Name an address of this machine and a free port, such as 127.0.0.1:9127.",
        ),
        ApiError::NoAddress | ApiError::NoRuntime => {
            Fail::caused("could not serve the metrics", error)
        }
    }
}

fn in_use(address: SocketAddr, source: &io::Error) -> Fail {
    Fail::coded(codes::PORT_IN_USE, format!("{address} is in use"), source.to_string())
}

/// `sempre route run`.
pub fn run(how: &RouteArgs) -> Result<(), Fail> {
    let members = how.members.iter().map(|text| split(text)).collect::<Result<_, _>>()?;
    let tls = how.ca.as_deref().map(trust).transpose()?;
    let options = options::load(how)?;
    let pools = [Mode::ReadWrite, Mode::ReadOnly]
        .into_iter()
        .any(|port| options.route.pool.mode_on(port) != PoolMode::Off);
    let sessions = Sessions {
        token: how.token_file.clone(),
        engine: how.engine,
        options,
        reader: options::reader(how)?,
        zone: how.zone.clone(),
    };
    logs::start(how.log_format);
    sempre_route::raise_file_limit();
    if pools && how.auth_user.is_none() {
        tracing::warn!(
            "without --auth-user nobody here knows the users' verifiers: a client that logs in with a \
             SCRAM or md5 password keeps its server connection, and nothing of that is pooled"
        );
    }
    connect::block_on_threads(async {
        let listen = Listen {
            addresses: Vec::new(),
            unix_socket_dir: how.unix_socket_dir.clone(),
            proxy_protocol_from: how.proxy_protocol_from.clone(),
        };
        let (read_write, read_only) = (how.read_write, how.read_only);
        let routing = Routing::start(members, read_write, read_only, &listen, tls, sessions)?;
        let metrics = how.metrics.map(|address| routing.serve_metrics(address)).transpose()?;
        tracing::info!(%read_write, %read_only, "routing");
        // The router has no settings to reload, but SIGHUP must not stop it.
        tokio::spawn(daemon::reload_on_signals(Arc::default()));
        daemon::signalled().await;
        tracing::info!("stopping");
        if let Some(metrics) = metrics {
            metrics.shutdown().await;
        }
        routing.shutdown().await;
        Ok(())
    })
}

/// Reads the token now, and again each second. While the file is unusable, the last token applies.
fn follow_token(file: std::path::PathBuf, watcher: Arc<ClusterWatcher>) -> Result<(), Fail> {
    let read = move |file: &std::path::Path| {
        let next = "Store a token from `sempre access add NAME --role viewer` in it.";
        let text = crate::terminal::fail::read_option_file("--token-file", file, next)?;
        connect::parse_token(&text)
            .map(|token| watcher.set_token(token))
            .map_err(|why| Fail::usage("--token-file cannot be used", why.to_string(), next))
    };
    read(&file)?;
    // A pipe can be read only once.
    if file.is_file() {
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(std::time::Duration::from_secs(1));
                let _ = read(&file);
            }
        });
    }
    Ok(())
}

/// The TLS configuration that verifies the members' REST certificates.
fn trust(file: &Path) -> Result<Arc<ClientConfig>, Fail> {
    let next = "Name a copy of `tls/ca.pem` from a member's directory, or the `[rest] ca_file` of the members.";
    let text = read_option_file("--ca", file, next)?;
    let tls =
        https_client_by(file, &text).map_err(|error| unusable_file("--ca", file, &error, next))?;
    Ok(Arc::new(tls))
}

fn split(text: &str) -> Result<(String, u16), Fail> {
    let bad = || {
        Fail::usage(
            format!("`{text}` in --members cannot be used"),
            "it is not HOST:PORT",
            "Name the members' REST addresses, such as 10.0.0.1:8008.",
        )
    };
    let (host, port) = host_port::split(text.trim(), None).ok_or_else(bad)?;
    Ok((host.to_owned(), port))
}
