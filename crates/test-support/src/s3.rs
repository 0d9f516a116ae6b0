//! An in-process S3 server on a directory, with fault injection.

mod listing;

use anyhow::{Error, Result};
use hyper::{Request, Response, StatusCode, body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
};
use rustls::pki_types::PrivateKeyDer;
use s3s::{
    Body, HttpError,
    auth::SimpleAuth,
    service::{S3Service, S3ServiceBuilder},
};
use s3s_fs::FileSystem;
use sempre_backup::{Credentials, RetryPolicy, S3Config, StaticKey};
use std::{
    collections::VecDeque,
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{net::TcpListener, sync::Mutex as AsyncMutex, task::JoinHandle};
use tokio_rustls::TlsAcceptor;

pub const HASTE: RetryPolicy = RetryPolicy {
    tries: 4,
    first_wait: Duration::from_millis(5),
    connect: crate::poll::PATIENCE,
    timeout: crate::poll::PATIENCE,
    outage: Duration::ZERO,
};

pub fn key(secret: &str) -> Credentials {
    Credentials::Key(StaticKey { id: "me".to_owned(), secret: secret.to_owned(), token: None })
}

/// The fault to inject into a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    None,
    /// Answers 503 without executing the request.
    Busy,
    /// Executes the request, but answers 503.
    DoneBusy,
    /// Executes the request, and never answers.
    DoneSilent,
    /// Answers with this status without executing the request.
    Code(u16),
    /// The same, with this error code of S3.
    Named(u16, &'static str),
}

pub type UriFilter = fn(&str) -> bool;

/// How the server differs from a nearby store that allows everything.
#[derive(Clone, Debug, Default)]
pub struct Behaviour {
    /// Added to each request.
    pub latency: Duration,
    /// `DeleteObjects` answers with status 200, and refuses each key.
    pub denies_deletes: bool,
    /// A request without this session token is refused.
    pub required_token: Option<&'static str>,
    /// A put overwrites an object regardless of its conditions.
    pub ignores_conditions: bool,
    /// The bucket has a default retention of 30 days, and packs are retained until this date.
    pub packs_retained_until: Option<&'static str>,
    /// Added to each listing for whose URI the function is true, as by many delete markers.
    pub slow_listings: Option<(Duration, UriFilter)>,
    /// The bucket has versioning, and these lifecycle rules in XML.
    pub lifecycle_rules: Option<String>,
}

/// A request that the server got.
#[derive(Clone, Debug)]
pub struct Logged {
    /// `PUT`, `GET`, `HEAD`, `LIST` or `DELETE`.
    pub kind: String,
    pub uri: String,
    pub session_token: Option<String>,
}

#[derive(Default)]
struct State {
    faults: Mutex<VecDeque<Fault>>,
    /// The fault for all requests once the queued faults are used up.
    always: Mutex<Option<Fault>>,
    requests: AtomicUsize,
    behaviour: Mutex<Behaviour>,
    log: Mutex<Vec<Logged>>,
    root: PathBuf,
    /// s3s-fs checks for an object and then writes it, so two concurrent conditional puts could
    /// both succeed. This lock makes them atomic, as in real stores.
    puts: AsyncMutex<()>,
}

pub struct Server {
    state: Arc<State>,
    endpoint: String,
    ca_pem: Option<String>,
    accepting: JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

impl Server {
    pub async fn start(root: &Path) -> Result<Self> {
        Self::start_with(root, false).await
    }

    /// Starts a server that ignores `If-None-Match`.
    pub async fn start_careless(root: &Path) -> Result<Self> {
        let server = Self::start(root).await?;
        server.behave(Behaviour { ignores_conditions: true, ..Behaviour::default() });
        Ok(server)
    }

    /// Starts a server with its own TLS certificate.
    pub async fn start_tls(root: &Path) -> Result<Self> {
        Self::start_with(root, true).await
    }

    async fn start_with(root: &Path, tls: bool) -> Result<Self> {
        fs::create_dir_all(root.join("bucket"))?;
        let files = FileSystem::new(root).map_err(|e| anyhow::anyhow!("{e:?}"))?;
        let service =
            Services { objects: service(files), listings: service(listing::Listing(root.into())) };
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let scheme = if tls { "https" } else { "http" };
        let endpoint = format!("{scheme}://{}", listener.local_addr()?);
        let (acceptor, ca_pem) = if tls { Some(certificate()?) } else { None }.unzip();
        let state = Arc::new(State { root: root.to_owned(), ..State::default() });
        let accepting = tokio::spawn(accept(listener, acceptor, service, state.clone()));
        Ok(Self { state, endpoint, ca_pem, accepting })
    }

    pub fn config(&self) -> S3Config {
        S3Config {
            endpoint: Some(self.endpoint.clone()),
            region: "us-east-1".to_owned(),
            bucket: "bucket".to_owned(),
            prefix: "here/".to_owned(),
            credentials: key("TOPSECRET"),
            ca_pem: self.ca_pem.clone(),
            allow_http: self.ca_pem.is_none(),
        }
    }

    /// Queues faults for the next requests.
    pub fn faults(&self, faults: impl IntoIterator<Item = Fault>) {
        self.state.faults.lock().unwrap().extend(faults);
    }

    /// Clears the queued faults.
    pub fn no_faults(&self) {
        self.state.faults.lock().unwrap().clear();
    }

    /// Sets the fault for all other requests.
    pub fn always(&self, fault: Option<Fault>) {
        *self.state.always.lock().unwrap() = fault;
    }

    pub fn behave(&self, behaviour: Behaviour) {
        *self.state.behaviour.lock().unwrap() = behaviour;
    }

    /// The requests since the last call.
    pub fn take_log(&self) -> Vec<Logged> {
        std::mem::take(&mut self.state.log.lock().unwrap())
    }

    pub fn requests(&self) -> usize {
        self.state.requests.load(Ordering::SeqCst)
    }
}

pub fn certificate() -> Result<(TlsAcceptor, String)> {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).map_err(Error::msg)?;
    let config = rustls::ServerConfig::builder_with_provider(sempre_net::provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)?;
    Ok((TlsAcceptor::from(Arc::new(config)), made.cert.pem()))
}

#[derive(Clone)]
struct Services {
    objects: S3Service,
    listings: S3Service,
}

fn service(backend: impl s3s::S3) -> S3Service {
    let mut builder = S3ServiceBuilder::new(backend);
    builder.set_auth(SimpleAuth::from_single("me", "TOPSECRET"));
    builder.build()
}

async fn accept(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    service: Services,
    state: Arc<State>,
) {
    while let Ok((socket, _)) = listener.accept().await {
        // Otherwise each response waits for the acknowledgement of its first segment.
        let _ = socket.set_nodelay(true);
        let (service, state, tls) = (service.clone(), state.clone(), tls.clone());
        let answer = service_fn(move |request| {
            let (service, state) = (service.clone(), state.clone());
            async move { answer(request, &service, &state).await }
        });
        tokio::spawn(async move {
            let server = Builder::new(TokioExecutor::new());
            let _ = match tls {
                None => server.serve_connection(TokioIo::new(socket), answer).await,
                Some(tls) => match tls.accept(socket).await {
                    Ok(socket) => server.serve_connection(TokioIo::new(socket), answer).await,
                    Err(_) => return,
                },
            };
        });
    }
}

async fn answer(
    request: Request<Incoming>,
    services: &Services,
    state: &State,
) -> Result<Response<Body>, HttpError> {
    state.requests.fetch_add(1, Ordering::SeqCst);
    let next = state.faults.lock().unwrap().pop_front();
    let fault = next.or(*state.always.lock().unwrap()).unwrap_or(Fault::None);
    let named = |code: u16, name: &str| -> Result<Response<Body>, HttpError> {
        let mut response = Response::new(Body::from(format!("<Error><Code>{name}</Code></Error>")));
        *response.status_mut() = StatusCode::from_u16(code).unwrap();
        Ok(response)
    };
    let failed = |code: u16| named(code, "Slow");
    match fault {
        Fault::Busy => return failed(503),
        Fault::Code(code) => return failed(code),
        Fault::Named(code, name) => return named(code, name),
        _ => {}
    }
    let query = request.uri().query().unwrap_or_default().to_owned();
    let kind = match request.method().as_str() {
        "GET" if query.contains("list-type") => "LIST",
        "POST" => "DELETE",
        method => method,
    };
    let token = request.headers().get("x-amz-security-token");
    let session_token = token.map(|token| token.to_str().unwrap().to_owned());
    let logged = Logged { kind: kind.to_owned(), uri: request.uri().to_string(), session_token };
    state.log.lock().unwrap().push(logged.clone());
    let behaviour = state.behaviour.lock().unwrap().clone();
    tokio::time::sleep(behaviour.latency).await;
    if let Some((delay, is_slow)) = behaviour.slow_listings
        && logged.kind == "LIST"
        && is_slow(&logged.uri)
    {
        tokio::time::sleep(delay).await;
    }
    if behaviour.required_token.is_some_and(|it| logged.session_token.as_deref() != Some(it)) {
        return failed(403);
    }
    let xml = |text: String| Ok(Response::new(Body::from(text)));
    match (query.as_str(), behaviour.lifecycle_rules.as_deref()) {
        ("versioning", Some(_)) => {
            let status = "<Status>Enabled</Status>";
            return xml(format!("<VersioningConfiguration>{status}</VersioningConfiguration>"));
        }
        ("lifecycle", Some("")) => return named(404, "NoSuchLifecycleConfiguration"),
        ("lifecycle", Some(rules)) => {
            return xml(format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>"));
        }
        _ => {}
    }
    match (query.as_str(), behaviour.packs_retained_until) {
        ("object-lock", Some(_)) => {
            let rule =
                "<DefaultRetention><Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention>";
            return xml(format!(
                "<ObjectLockConfiguration><Rule>{rule}</Rule></ObjectLockConfiguration>"
            ));
        }
        ("retention", Some(date)) if logged.uri.contains("/packs/") => {
            return xml(format!(
                "<Retention><RetainUntilDate>{date}</RetainUntilDate></Retention>"
            ));
        }
        _ if logged.kind == "DELETE" && behaviour.denies_deletes => {
            let body = Body::from(request.into_body()).store_all_limited(1 << 20).await.unwrap();
            let body = String::from_utf8_lossy(&body);
            let keys = body.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next());
            let refusal = |key| {
                format!(
                    "<Error><Key>{key}</Key><Code>AccessDenied</Code><Message>Access Denied</Message></Error>"
                )
            };
            return xml(format!(
                "<DeleteResult>{}</DeleteResult>",
                keys.map(refusal).collect::<String>()
            ));
        }
        _ => {}
    }
    let is_new = request.headers().contains_key("if-none-match");
    let service = if logged.kind == "LIST" { &services.listings } else { &services.objects };

    let done = {
        let _one = if is_new { Some(state.puts.lock().await) } else { None };
        if is_new && behaviour.ignores_conditions {
            let _ = fs::remove_file(state.root.join(request.uri().path().trim_start_matches('/')));
        }
        hyper::service::Service::call(service, request).await
    };
    match fault {
        Fault::DoneBusy => failed(503),
        Fault::DoneSilent => std::future::pending().await,
        _ => done,
    }
}
