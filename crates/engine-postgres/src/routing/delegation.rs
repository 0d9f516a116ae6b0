//! Delegated client certificates. For a routed client that presented a certificate, the router
//! presents one with the same name to the server. It is signed by the cluster's CA, which the
//! servers trust.

use crate::PostgresServer;
use sempre_fs_util::locked;
use sempre_net::{Authority, CertError, common_name};
use sempre_proxy_postgres::CertificateIssuer;
use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

/// The validity of a delegated certificate. It is needed only during a handshake.
const LIFETIME: Duration = Duration::from_secs(86_400);
/// A certificate is cached for this long, because issuing one is costly.
const CACHE_TTL: Duration = Duration::from_secs(3_600);
/// The capacity of the cache.
const NAMES_MAX: usize = 1_000;

/// Issues and caches delegated client certificates.
pub struct DelegatedCertificates {
    server: Arc<PostgresServer>,
    /// The TLS configuration for server connections.
    config: rustls::ClientConfig,
    made: Mutex<HashMap<String, Cached>>,
}

/// The time of issue, the certificate of the issuing CA, and the configuration.
type Cached = (Instant, String, Arc<rustls::ClientConfig>);

impl DelegatedCertificates {
    pub fn new(server: Arc<PostgresServer>, config: rustls::ClientConfig) -> Self {
        Self { server, config, made: Mutex::default() }
    }

    fn make(&self, name: &str) -> Option<Result<rustls::ClientConfig, CertError>> {
        let record = self.server.record();
        let cluster = record.cluster.as_ref()?;
        // If the administrator has configured a CA, PostgreSQL does not trust the cluster's.
        let is_trusted = !record.parameters.keys().any(|it| it.eq_ignore_ascii_case("ssl_ca_file"));
        is_trusted.then(|| {
            Authority::from_pem(&cluster.ca_certificate, &cluster.ca_key)?.delegate(
                &self.config,
                name,
                LIFETIME,
            )
        })
    }
}

impl CertificateIssuer for DelegatedCertificates {
    fn name(&self, certificate: &[u8]) -> Option<String> {
        common_name(certificate)
    }

    fn client_config(&self, name: &str) -> Option<Arc<rustls::ClientConfig>> {
        let made = || locked(&self.made);
        let record = self.server.record();
        let ca = &record.cluster.as_ref()?.ca_certificate;
        if let Some((at, issuer, config)) = made().get(name)
            && issuer == ca
            && at.elapsed() < CACHE_TTL
        {
            return Some(config.clone());
        }
        let config = match self.make(name)? {
            Ok(config) => Arc::new(config),
            Err(error) => {
                tracing::warn!(name, %error, "could not issue a delegated client certificate");
                return None;
            }
        };
        let mut made = made();
        if made.len() >= NAMES_MAX {
            made.clear();
        }
        made.insert(name.to_owned(), (Instant::now(), ca.clone(), config.clone()));
        Some(config)
    }
}
