//! Certificate verifiers that follow a change of the trusted CAs without a restart.

use crate::{
    authority::CertError,
    identity::Identity,
    names::read_certificate,
    tls::{provider, signed_by},
};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
    client::{WebPkiServerVerifier, danger::HandshakeSignatureValid},
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use std::{fmt::Display, sync::Arc, time::Duration};

/// The CAs that a member trusts at one time.
pub(crate) struct Trust {
    pub authorities: Vec<CertificateDer<'static>>,
    pub roots: Arc<RootCertStore>,
    pub servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

fn unreadable(why: impl Display) -> CertError {
    CertError::Unreadable { what: "CA certificate", why: why.to_string() }
}

impl Trust {
    pub fn new(pem: &str) -> Result<Self, CertError> {
        let authorities: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let authorities = authorities.map_err(unreadable)?;
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone()).map_err(unreadable)?;
        }
        let roots = Arc::new(roots);
        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider());
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
        let (servers, clients) =
            (servers.build().map_err(unreadable)?, clients.build().map_err(unreadable)?);
        Ok(Self { authorities, roots, servers, clients })
    }

    /// The CA that signed a member's certificate. Expiry is not checked.
    pub fn issuer_of(&self, der: &CertificateDer<'_>) -> Result<&CertificateDer<'static>, Error> {
        let info = read_certificate(der).map_err(|e| Error::General(e.to_string()))?;
        let began = UnixTime::since_unix_epoch(Duration::from_secs(info.not_before.max(0) as u64));
        let mut error = CertificateError::UnknownIssuer.into();
        for authority in &self.authorities {
            let mut roots = RootCertStore::empty();
            roots.add(authority.clone())?;
            match signed_by(der, &roots, began) {
                Ok(()) => return Ok(authority),
                Err(why) => error = why,
            }
        }
        Err(error)
    }
}

/// Verifies the optional certificate of a peer with the CAs that the member trusts now.
#[derive(Debug)]
pub(crate) struct PeerClients(pub Arc<Identity>);

impl ClientCertVerifier for PeerClients {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.trust().clients.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.trust().clients.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.trust().clients.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.trust().clients.supported_verify_schemes()
    }
}
