//! The TLS client for connections to another member's server.

use crate::{Encryption, Error, Instance, Result, server::session::walsender::Startup};
use rustls::{
    ClientConfig, RootCertStore,
    client::Resumption,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use sempre_wire::pg::scram::end_point;
use std::{fs, future::Future, io, path::Path, pin::Pin, sync::Arc};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};

/// A placeholder server name. Names are not verified.
const SOME_NAME: &str = "member.sempre.internal";

/// Makes connections to another member's server.
#[derive(Clone)]
pub(crate) struct Connector {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    /// Whether the driver's connections become walsender connections. See [`Startup`].
    pub(crate) walsender: bool,
}

impl Connector {
    /// A connector for a server in this TLS mode.
    pub(crate) fn new(instance: &Instance, encryption: Encryption) -> Result<Self> {
        let roots = match encryption {
            Encryption::Off | Encryption::Own => None,
            Encryption::Mutual | Encryption::ServerOnly => Some(roots(&instance.ca_pem())?),
        };
        let builder = ClientConfig::builder_with_provider(sempre_net::provider())
            .with_safe_default_protocol_versions()
            .map_err(|e| unusable(&instance.ca_pem(), e))?
            .dangerous()
            .with_custom_certificate_verifier(sempre_net::chain_verifier(roots));
        let mut config = match encryption {
            Encryption::Mutual => {
                let file = instance.member_pem();
                let pem = read(&file)?;
                let chain = CertificateDer::pem_slice_iter(&pem)
                    .collect::<std::result::Result<Vec<_>, _>>()
                    .map_err(|e| unusable(&file, e))?;
                let key = PrivateKeyDer::from_pem_slice(&pem).map_err(|e| unusable(&file, e))?;
                builder.with_client_auth_cert(chain, key).map_err(|e| unusable(&file, e))?
            }
            _ => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        let name = ServerName::try_from(SOME_NAME).map_err(|e| unusable(&instance.ca_pem(), e))?;
        Ok(Self { config: Arc::new(config), name, walsender: false })
    }
}

/// Connects as a client with `sslmode=prefer` would.
pub async fn connect_as_client(
    config: &tokio_postgres::Config,
    tls: ClientConfig,
) -> std::result::Result<tokio_postgres::Client, tokio_postgres::Error> {
    let name = ServerName::from(std::net::Ipv4Addr::LOCALHOST);
    let connector = Connector { config: Arc::new(tls), name, walsender: false };
    let (client, connection) = config.connect(connector).await?;
    tokio::spawn(connection);
    Ok(client)
}

fn read(file: &Path) -> Result<Vec<u8>> {
    fs::read(file).map_err(Error::io("read", file))
}

fn unusable(file: &Path, why: impl std::fmt::Display) -> Error {
    Error::format(file.display(), why)
}

fn roots(file: &Path) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    let ca = CertificateDer::from_pem_slice(&read(file)?).map_err(|e| unusable(file, e))?;
    roots.add(ca).map_err(|e| unusable(file, e))?;
    Ok(roots)
}

impl<S> MakeTlsConnect<S> for Connector
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    type Stream = Stream<S>;
    type TlsConnect = Self;
    type Error = io::Error;

    fn make_tls_connect(&mut self, _: &str) -> io::Result<Self> {
        Ok(self.clone())
    }
}

impl<S> TlsConnect<S> for Connector
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    type Stream = Stream<S>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Stream<S>>> + Send>>;

    fn connect(self, stream: S) -> Self::Future {
        let Self { config, name, walsender } = self;
        let connecting = tokio_rustls::TlsConnector::from(config).connect(name, stream);
        Box::pin(async move { connecting.await.map(|tls| Startup::new(Box::new(tls), walsender)) })
    }
}

impl Instance {
    /// Succeeds if the running server presents the certificate in `member.pem`. It has then also
    /// loaded `ca.pem`, which is written first. Otherwise the server is asked to reload.
    pub async fn load_certificate(&self) -> Result<()> {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let file = self.member_pem();
        let own = CertificateDer::from_pem_slice(&read(&file)?).map_err(|e| unusable(&file, e))?;
        let connector = Connector::new(self, Encryption::Own)?;
        let presented = async {
            let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", self.port)).await?;
            let mut request = Vec::new();
            sempre_wire::pg::write::ssl_request(&mut request);
            stream.write_all(&request).await?;
            stream.read_u8().await?;
            io::Result::Ok(connector.connect(stream).await?.end_point())
        };
        let why = match presented.await {
            Ok(presented) if presented == end_point(&own) => return Ok(()),
            Ok(_) => "the server has not loaded its new certificate yet".to_owned(),
            Err(error) => error.to_string(),
        };
        self.signal_reload();
        Err(Error::Connect { at: format!("127.0.0.1 port {}", self.port), why })
    }
}

/// An encrypted connection.
pub(crate) type Stream<S> = Startup<Box<tokio_rustls::client::TlsStream<S>>>;

impl<S> Stream<S> {
    /// The channel binding data. `None` if the RFC defines no hash for the certificate.
    pub(crate) fn end_point(&self) -> Option<Vec<u8>> {
        let (_, connection) = self.stream.get_ref();
        let certificate = connection.peer_certificates().and_then(|chain| chain.first());
        certificate.and_then(|certificate| end_point(certificate))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream for Stream<S> {
    fn channel_binding(&self) -> ChannelBinding {
        self.end_point().map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}
