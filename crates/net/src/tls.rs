//! TLS configurations, all based on `ring`. Peer connections use TLS 1.3 with mutual authentication
//! by the cluster's CA. REST and routing also allow TLS 1.2.

use crate::{
    authority::fingerprint, certificate_files::CertificateFiles, identity::Identity,
    names::read_certificate, trust::PeerClients,
};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme,
    SupportedProtocolVersion,
    client::{
        ResolvesClientCert, Resumption, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature_with_raw_key},
    pki_types::{
        CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
        pem::PemObject,
    },
    server::{
        ClientHello, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert,
        WebPkiClientVerifier,
    },
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};
use sempre_fs_util::locked;
use std::{
    path::{Path, PathBuf},
    sync::{Arc, LazyLock, Mutex},
};

/// The ALPN protocol of peer connections.
const ALPN: &[u8] = b"h2";
/// The ALPN protocol of the REST API.
const HTTP1: &[u8] = b"http/1.1";

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but is the only provider")]
static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

/// Makes [`provider`] the default of the process, for libraries that cannot be given one.
pub fn install_provider() {
    // It fails only if an earlier call has installed it.
    let _ = CryptoProvider::clone(&PROVIDER).install_default();
}

/// The crypto provider.
pub fn provider() -> Arc<CryptoProvider> {
    PROVIDER.clone()
}

/// Verifies that one of `roots` signed this certificate and that it is valid at `now`.
pub fn signed_by(
    der: &CertificateDer<'_>,
    roots: &RootCertStore,
    now: UnixTime,
) -> Result<(), Error> {
    let parsed = ParsedCertificate::try_from(der)?;
    let algorithms = provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&parsed, roots, &[], now, algorithms)
}

/// Presents the member's current certificate.
#[derive(Debug)]
struct MemberCertificate(Arc<Identity>);

impl ResolvesServerCert for MemberCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.certified())
    }
}

impl ResolvesClientCert for MemberCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.certified())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The configuration of the peer port. A client without a certificate completes the handshake, but
/// stays unauthenticated.
pub fn server_config(identity: Arc<Identity>) -> Result<ServerConfig, Error> {
    let verifier = Arc::new(PeerClients(identity.clone()));
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(MemberCertificate(identity)));
    config.alpn_protocols = vec![ALPN.to_vec()];
    // A resumed session would skip the check of the certificate.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// The configuration for calling other members.
pub fn client_config(identity: Arc<Identity>) -> Result<ClientConfig, Error> {
    let trusting = identity.clone();
    let verifier = CustomVerifier::new(move |end_entity, intermediates, name, now| {
        let servers = trusting.trust().servers.clone();
        servers.verify_server_cert(end_entity, intermediates, name, &[], now).map(drop)
    });
    let mut config = config_of(verifier, &[&TLS13])?;
    config.client_auth_cert_resolver = Arc::new(MemberCertificate(identity));
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// The configuration of a joining node, which knows only the CA's fingerprint. The server's name is
/// not checked, because any member can admit the node. `on_other_ca` is called if the server has
/// another CA.
pub fn join_config(
    ca_fingerprint: &str,
    on_other_ca: impl Fn() + Send + Sync + 'static,
) -> Result<ClientConfig, Error> {
    let wanted = ca_fingerprint.to_ascii_lowercase();
    let mut config = config_of(
        CustomVerifier::new(move |end_entity, intermediates, _, now| {
            let ca = intermediates.iter().find(|ca| fingerprint(ca) == wanted);
            let ca = ca.ok_or_else(|| {
                on_other_ca();
                Error::General(
                    "it belongs to another cluster than the token (CA fingerprint)".into(),
                )
            })?;
            let mut roots = RootCertStore::empty();
            roots.add(ca.clone())?;
            signed_by(end_entity, &roots, now)
        }),
        &[&TLS13],
    )?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(config)
}

/// A configuration that accepts any server, for a call whose answer proves its own origin.
pub(crate) fn unverified_config() -> Result<ClientConfig, Error> {
    let mut config = config_of(CustomVerifier::new(|_, _, _, _| Ok(())), &[&TLS13])?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(config)
}

/// A user-provided certificate, key or CA file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The input is not a valid certificate, or not a CA certificate.
    #[error("{what} cannot be used: {why}")]
    Unusable {
        /// The kind of input.
        what: &'static str,
        /// What is wrong.
        why: String,
    },
}

impl TrustError {
    fn of(what: &'static str) -> impl Fn(Error) -> Self {
        move |e| TrustError::Unusable { what, why: e.to_string() }
    }
}

/// The HTTPS configuration of the REST API: TLS 1.2 and 1.3, without client certificates. `own`
/// names the PEM files of a certificate chain and its key, which are reloaded when they change.
/// Without it, the member's certificate is presented.
pub fn https_server(
    identity: Arc<Identity>,
    own: Option<(&Path, &Path)>,
) -> Result<ServerConfig, TrustError> {
    server_presenting(resolver(identity, own)?, None)
}

/// Like [`https_server`], with optional client certificates signed by `clients` (PEM). An untrusted
/// or expired certificate is refused; a client without one is accepted.
pub fn server_for(
    identity: Arc<Identity>,
    own: Option<(&Path, &Path)>,
    clients: &str,
) -> Result<ServerConfig, TrustError> {
    server_presenting(resolver(identity, own)?, Some(roots("the client CA certificate", clients)?))
}

fn resolver(
    identity: Arc<Identity>,
    own: Option<(&Path, &Path)>,
) -> Result<Arc<dyn ResolvesServerCert>, TrustError> {
    Ok(match own {
        None => Arc::new(MemberCertificate(identity)),
        Some((chain, key)) => Arc::new(CertificateFiles::open(chain, key)?),
    })
}

/// Like [`https_server`], for a process that is not a member.
pub fn https_server_with(chain: &Path, key: &Path) -> Result<ServerConfig, TrustError> {
    server_presenting(Arc::new(CertificateFiles::open(chain, key)?), None)
}

/// Encryption without authentication, as with `sslmode=require`: a server with a new self-signed
/// certificate, and a client that accepts any certificate.
pub fn self_signed() -> Result<(ServerConfig, ClientConfig), TrustError> {
    let what = "a self-signed certificate";
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()])
        .map_err(|error| TrustError::Unusable { what, why: error.to_string() })?;
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let key = CertifiedKey::from_der(vec![made.cert.der().clone()], key, &provider());
    let key = rustls::sign::SingleCertAndKey::from(key.map_err(TrustError::of(what))?);
    let client = unverified_client();
    Ok((server_presenting(Arc::new(key), None)?, client.map_err(TrustError::of("TLS"))?))
}

fn server_presenting(
    resolver: Arc<dyn ResolvesServerCert>,
    clients: Option<RootCertStore>,
) -> Result<ServerConfig, TrustError> {
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(TrustError::of("TLS"))?;
    let builder = match clients {
        None => builder.with_no_client_auth(),
        Some(clients) => builder.with_client_cert_verifier(
            WebPkiClientVerifier::builder_with_provider(Arc::new(clients), provider())
                .allow_unauthenticated()
                .build()
                .map_err(|e| TrustError::Unusable {
                    what: "the client CA certificate",
                    why: e.to_string(),
                })?,
        ),
    };
    let mut config = builder.with_cert_resolver(resolver);
    config.alpn_protocols = vec![HTTP1.to_vec()];
    Ok(config)
}

/// The HTTPS configuration for connecting to a member. A certificate from the cluster's CA is
/// trusted for any address: every member has the CA's key, so a name would prove nothing more. A
/// certificate signed by `others` (PEM) must match the address.
pub fn https_client(
    ca_pem: Option<&str>,
    others: Option<&str>,
) -> Result<ClientConfig, TrustError> {
    https_config(pem_verifier(ca_pem, others)?)
}

/// Like [`https_client`], with the CAs that the member trusts at the time of each handshake. It also
/// trusts a certificate whose fingerprint `is_known`.
pub fn database_client(
    identity: Arc<Identity>,
    others: Option<&str>,
    is_known: impl Fn(&str) -> bool + Send + Sync + 'static,
) -> Result<ClientConfig, TrustError> {
    let by_ca = https_verifier(move || identity.trust().roots.clone(), others)?;
    https_config(CustomVerifier::new(move |end_entity, intermediates, name, now| {
        match is_known(&fingerprint(end_entity)) {
            true => Ok(()),
            false => (by_ca.0)(end_entity, intermediates, name, now),
        }
    }))
}

fn pem_verifier(ca_pem: Option<&str>, others: Option<&str>) -> Result<CustomVerifier, TrustError> {
    let ours = Arc::new(match ca_pem {
        Some(pem) => roots("the cluster's CA certificate", pem)?,
        None => RootCertStore::empty(),
    });
    https_verifier(move || ours.clone(), others)
}

fn https_verifier(
    ours: impl Fn() -> Arc<RootCertStore> + Send + Sync + 'static,
    others: Option<&str>,
) -> Result<CustomVerifier, TrustError> {
    let others = match others {
        None => None,
        Some(pem) => {
            let what = "the CA file";
            let verifier = WebPkiServerVerifier::builder_with_provider(
                Arc::new(roots(what, pem)?),
                provider(),
            )
            .build()
            .map_err(|e| TrustError::Unusable { what, why: e.to_string() })?;
            Some(verifier)
        }
    };
    Ok(CustomVerifier::new(move |end_entity, intermediates, name, now| {
        let known = signed_by(end_entity, &ours(), now);
        match (&known, &others) {
            (Err(_), Some(others)) => {
                others.verify_server_cert(end_entity, intermediates, name, &[], now).map(|_| ())
            }
            _ => known,
        }
    }))
}

fn https_config(verifier: CustomVerifier) -> Result<ClientConfig, TrustError> {
    let mut config =
        config_of(verifier, rustls::DEFAULT_VERSIONS).map_err(TrustError::of("TLS"))?;
    config.alpn_protocols = vec![HTTP1.to_vec()];
    Ok(config)
}

/// Like [`https_client`], with one PEM file. It is either the cluster's CA certificate, which is
/// recognized by its name, or the CA of the REST API's certificates.
///
/// `pem` is the content of `file`. The file is read again at each handshake, so that a router
/// follows a new CA without a restart. While it is unusable, the last good content applies.
pub fn https_client_by(file: &Path, pem: &str) -> Result<ClientConfig, TrustError> {
    let file = PathBuf::from(file);
    let known = Mutex::new((pem.to_owned(), Arc::new(verifier_by(pem)?)));
    https_config(CustomVerifier::new(move |end_entity, intermediates, name, now| {
        // A pipe can be read only once.
        let text = file.is_file().then(|| sempre_fs_util::read_input(&file).ok()).flatten();
        let mut known = locked(&known);
        if let Some(text) = text.filter(|text| *text != known.0)
            && let Ok(verifier) = verifier_by(&text)
        {
            tracing::info!(file = %file.display(), "loaded new CA certificates");
            *known = (text, Arc::new(verifier));
        }
        let verifier = known.1.clone();
        drop(known);
        (verifier.0)(end_entity, intermediates, name, now)
    }))
}

fn verifier_by(pem: &str) -> Result<CustomVerifier, TrustError> {
    let ours = CertificateDer::from_pem_slice(pem.as_bytes())
        .is_ok_and(|ca| read_certificate(&ca).is_ok_and(|info| info.member.is_none()));
    if ours { pem_verifier(Some(pem), None) } else { pem_verifier(None, Some(pem)) }
}

fn roots(what: &'static str, pem: &str) -> Result<RootCertStore, TrustError> {
    let unusable = |why: String| TrustError::Unusable { what, why };
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let certificate = certificate.map_err(|e| unusable(e.to_string()))?;
        roots.add(certificate).map_err(|e| unusable(e.to_string()))?;
    }
    if roots.is_empty() { Err(unusable("there is no certificate in it".into())) } else { Ok(roots) }
}

pub(crate) fn certified(chain: &str, key: &str) -> Result<CertifiedKey, TrustError> {
    let unusable = |why: String| TrustError::Unusable { what: "the server certificate", why };
    let chain: Vec<_> = CertificateDer::pem_slice_iter(chain.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|e| unusable(e.to_string()))?;
    if chain.is_empty() {
        return Err(unusable("there is no certificate in it".into()));
    }
    let key =
        PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|e| unusable(format!("key: {e}")))?;
    let failed = TrustError::of("the server certificate");
    let key = PROVIDER.key_provider.load_private_key(key).map_err(&failed)?;
    if key.public_key() != Some(public_key(&chain[0]).map_err(&failed)?) {
        return Err(failed(rustls::InconsistentKeys::KeyMismatch.into()));
    }
    Ok(CertifiedKey::new(chain, key))
}

/// The key of a certificate. The parser of `rustls` refuses version 1, which `openssl x509 -req` creates.
fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfoDer<'_>, Error> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
        .map_err(|_| rustls::CertificateError::BadEncoding)?;
    Ok(parsed.tbs_certificate.subject_pki.raw.into())
}

/// The configuration for a database's socket in the member directory. Only the member's user can
/// create that socket, so the server's certificate is not checked. `pem` holds the client's
/// certificate and key.
pub fn private_socket_client(pem: &str) -> Result<ClientConfig, TrustError> {
    let mut config = unverified_client().map_err(TrustError::of("TLS"))?;
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified(pem, pem)?));
    Ok(config)
}

/// A client that encrypts, but accepts any certificate.
pub fn unverified_client() -> Result<ClientConfig, Error> {
    config_of(CustomVerifier::new(|_, _, _, _| Ok(())), rustls::DEFAULT_VERSIONS)
}

/// Verifies like libpq's `verify-ca`, or like `require` if there are no roots.
pub fn chain_verifier(roots: Option<RootCertStore>) -> Arc<dyn ServerCertVerifier> {
    Arc::new(CustomVerifier::new(move |end_entity, intermediates, _, now| {
        let Some(roots) = &roots else { return Ok(()) };
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
    }))
}

fn config_of(
    verifier: CustomVerifier,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ClientConfig, Error> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(config)
}

type Check = dyn Fn(&CertificateDer<'_>, &[CertificateDer<'_>], &ServerName<'_>, UnixTime) -> Result<(), Error>
    + Send
    + Sync;

/// A verifier with a custom certificate check. Handshake signatures are verified as usual.
struct CustomVerifier(Box<Check>);

impl CustomVerifier {
    fn new(
        check: impl Fn(
            &CertificateDer<'_>,
            &[CertificateDer<'_>],
            &ServerName<'_>,
            UnixTime,
        ) -> Result<(), Error>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        Self(Box::new(check))
    }
}

impl std::fmt::Debug for CustomVerifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CustomVerifier")
    }
}

impl ServerCertVerifier for CustomVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (self.0)(end_entity, intermediates, name, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &public_key(cert)?, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}
