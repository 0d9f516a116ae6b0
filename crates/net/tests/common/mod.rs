//! Test fixture: a small cluster in which each member has the addresses `127.0.1.N` and
//! `127.0.2.N`.
#![allow(dead_code, reason = "each test file uses its part")]

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use sempre_model::{Member, MemberId, MemberKind, Path, Tags, member::Ports};
use sempre_net::{
    Authority, Caller, Handler, Identity, IsMember, MEMBER_LIFETIME, PeerServer, Peers, RpcError,
    ServerError, Streamed, StreamedBody, https_client, provider,
};
use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU8, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::Notify;

/// A timeout that is long enough for any host. Only a failing test reaches it.
pub const PATIENCE: Duration = Duration::from_secs(10);

static NEXT_HOST: AtomicU8 = AtomicU8::new(1);

pub fn id(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

/// Waits until `holds`.
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    sempre_test_support::poll::within(PATIENCE, what, async || holds()).await;
}

/// A test handler whose behaviour depends on the method name.
#[derive(Default)]
pub struct Answers {
    pub calls: AtomicUsize,
    pub finished: AtomicUsize,
    pub go_on: Notify,
}

#[async_trait]
impl Handler for Answers {
    async fn handle(&self, from: Caller, method: &str, body: Bytes) -> Result<Bytes, RpcError> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        match method {
            "echo" | "join" => Ok(body),
            "who" => Ok(match from {
                Caller::Member(name) => name.to_string().into(),
                Caller::Unauthenticated(_) => "stranger".into(),
            }),
            "wait" => {
                self.go_on.notified().await;
                self.finished.fetch_add(1, Ordering::SeqCst);
                Ok(Bytes::new())
            }
            "huge" => Ok(vec![0; sempre_net::BODY_MAX + 1].into()),
            "panic" => panic!("on purpose"),
            other => Err(RpcError::UnknownMethod(other.to_owned())),
        }
    }

    fn streamed(&self) -> Option<Arc<dyn Streamed>> {
        Some(Arc::new(Echo))
    }
}

/// Answers a streamed request with its body.
struct Echo;

#[async_trait]
impl Streamed for Echo {
    async fn serve(
        &self,
        _: Option<&MemberId>,
        request: http::Request<Incoming>,
    ) -> http::Response<StreamedBody> {
        let body = request.into_body().collect().await.unwrap().to_bytes();
        http::Response::new(Full::new(body).map_err(|never| match never {}).boxed_unsync())
    }
}

/// The members and their CA.
pub struct Cluster {
    pub authority: Authority,
    pub names: Arc<Mutex<BTreeSet<MemberId>>>,
}

impl Cluster {
    pub fn new() -> Self {
        let authority = Authority::new("test", "3f2a9c0d1e").unwrap();
        Self { authority, names: Arc::default() }
    }

    /// A member with two addresses, not yet listening.
    pub fn member(&self, name: &str) -> Node {
        let host = NEXT_HOST.fetch_add(1, Ordering::Relaxed);
        let hosts: Vec<IpAddr> = [1, 2].map(|net| IpAddr::from([127, 0, net, host])).into();
        let name = id(name);
        self.names.lock().unwrap().insert(name.clone());
        let member = Member {
            name: name.clone(),
            node: u64::from(host),
            kind: MemberKind::Data,
            paths: hosts.iter().map(|h| Path { host: h.to_string() }).collect(),
            ports: Ports { peer: sempre_test_support::free_port(), ..Ports::default() },
            zone: None,
            tags: Tags::default(),
            own_certificate: false,
        };
        let identity = Identity::issue(&self.authority, &name, MEMBER_LIFETIME).unwrap();
        let identity = Arc::new(identity);
        let names = self.names.clone();
        let is_member: IsMember = Arc::new(move |name| names.lock().unwrap().contains(name));
        Node { member, identity, is_member, answers: Arc::default() }
    }

    pub fn remove(&self, name: &str) {
        self.names.lock().unwrap().remove(&id(name));
    }
}

pub struct Node {
    pub member: Member,
    pub identity: Arc<Identity>,
    pub is_member: IsMember,
    pub answers: Arc<Answers>,
}

impl Node {
    pub fn name(&self) -> &MemberId {
        &self.member.name
    }

    pub fn address(&self, path: usize) -> SocketAddr {
        SocketAddr::new(self.member.paths[path].host.parse().unwrap(), self.member.ports.peer)
    }

    /// Listens on these paths.
    pub async fn listen(&self, paths: &[usize]) -> PeerServer {
        self.try_listen(paths.iter().map(|p| self.address(*p)).collect()).await.unwrap()
    }

    pub async fn try_listen(&self, addresses: Vec<SocketAddr>) -> Result<PeerServer, ServerError> {
        let (identity, is_member) = (self.identity.clone(), self.is_member.clone());
        PeerServer::start(addresses, identity, is_member, self.answers.clone()).await
    }

    /// A client of this member that knows these members.
    pub fn peers(&self, members: &[&Node]) -> Peers {
        let (name, paths) = (self.name().clone(), self.member.paths.clone());
        let peers = Peers::new(name, paths, self.identity.clone()).unwrap();
        peers.set_members(members.iter().map(|node| &node.member));
        peers
    }
}

/// Connects to a member with this certificate and returns the outcome.
pub async fn intrude(member: &Node, key_pem: &str, cert_pem: &str) -> std::io::Result<usize> {
    use rustls::{
        pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
        sign::{CertifiedKey, SingleCertAndKey},
    };
    use tokio::io::AsyncReadExt;
    let certificate = CertificateDer::from_pem_slice(cert_pem.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).unwrap();
    let shown = CertifiedKey::from_der(vec![certificate], key, &provider()).unwrap();
    let mut config = https_client(Some(&member.identity.ca_pem()), None).unwrap();
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(shown));
    config.alpn_protocols = vec![b"h2".to_vec()];
    let stream = tokio::net::TcpStream::connect(member.address(0)).await?;
    let name = ServerName::try_from("whoever").unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    // In TLS 1.3 the client finishes the handshake before the server has verified its certificate.
    let mut stream = connector.connect(name, stream).await?;
    stream.read(&mut [0; 1024]).await
}
