//! The cluster's certificate authority (CA). Its key is part of the cluster state, so that every
//! member can admit a new member and renew its own certificate.

use crate::names::{check_cluster_id, cluster_dns, member_dns, read_certificate};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use sempre_model::MemberId;
use sha2::{Digest, Sha256};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The lifetime of the CA certificate.
pub const CA_LIFETIME: Duration = Duration::from_secs(20 * 365 * 86_400);
/// The default lifetime of a member's certificate.
pub const MEMBER_LIFETIME: Duration = Duration::from_secs(90 * 86_400);
/// Certificates are backdated by this much, to tolerate clock skew between members.
pub(crate) const BACKDATED: Duration = Duration::from_secs(3600);
/// No certificate lasts into the year 9999, the last that X.509 can express.
const YEAR_9999: Duration = Duration::from_secs(253_370_764_800);

/// A certificate could not be created or read.
#[derive(Debug, thiserror::Error)]
pub enum CertError {
    /// The cluster id is not a valid DNS label.
    #[error(
        "cluster id `{0}` is not valid in a certificate: use 1 to 63 lower-case letters, digits or `-`"
    )]
    BadClusterId(String),
    /// The input is malformed.
    #[error("cannot read the {what}: {why}")]
    Unreadable {
        /// The kind of input.
        what: &'static str,
        /// What is wrong.
        why: String,
    },
    /// The certificate library reported an error.
    #[error("cannot create the {what}: {why}")]
    Unmakeable {
        /// What was being created.
        what: &'static str,
        /// What is wrong.
        why: String,
    },
    /// The CA's key does not match its certificate.
    #[error("the CA key does not match the CA certificate")]
    KeyMismatch,
}

/// The certificate authority of a cluster: a certificate and its private key.
pub struct Authority {
    cert_pem: String,
    key_pem: String,
    cluster_id: String,
    not_after: i64,
    fingerprint: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates a CA.
    pub fn new(cluster_name: &str, cluster_id: &str) -> Result<Self, CertError> {
        let unmakeable = |e: rcgen::Error| CertError::Unmakeable {
            what: "certificate authority",
            why: e.to_string(),
        };
        check_cluster_id(cluster_id)?;
        let key = KeyPair::generate().map_err(unmakeable)?;
        let mut params = params_for(CA_LIFETIME)?;
        params.subject_alt_names = vec![dns_name(&cluster_dns(cluster_id))?];
        params
            .distinguished_name
            .push(DnType::CommonName, format!("sempre cluster {cluster_name} ({cluster_id})"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert_pem = params.self_signed(&key).map_err(unmakeable)?.pem();
        Self::from_pem(&cert_pem, &key.serialize_pem())
    }

    /// Parses the output of [`Authority::cert_pem`] and [`Authority::key_pem`].
    pub fn from_pem(cert_pem: &str, key_pem: &str) -> Result<Self, CertError> {
        let der = der_of_pem(cert_pem, "CA certificate")?;
        let info = read_certificate(&der)?;
        let key = KeyPair::from_pem(key_pem)
            .map_err(|e| CertError::Unreadable { what: "CA key", why: e.to_string() })?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&der)
            .map_err(|e| CertError::Unreadable { what: "CA certificate", why: e.to_string() })?;
        if parsed.public_key().subject_public_key.data.as_ref() != key.public_key_raw() {
            return Err(CertError::KeyMismatch);
        }
        let issuer = Issuer::from_ca_cert_pem(cert_pem, key)
            .map_err(|e| CertError::Unreadable { what: "CA certificate", why: e.to_string() })?;
        Ok(Self {
            cert_pem: cert_pem.to_owned(),
            key_pem: key_pem.to_owned(),
            cluster_id: info.cluster_id,
            not_after: info.not_after,
            fingerprint: fingerprint(&der),
            issuer,
        })
    }

    /// Signs a request for `member`. Only the request's public key is used; its names are ignored.
    pub fn sign(
        &self,
        csr_pem: &str,
        member: &MemberId,
        lifetime: Duration,
    ) -> Result<String, CertError> {
        self.sign_for(csr_pem, member, &[], lifetime)
    }

    /// Like [`Authority::sign`], with the member's addresses in the certificate. Members verify
    /// each other by name; database and REST clients verify the addresses.
    pub fn sign_for(
        &self,
        csr_pem: &str,
        member: &MemberId,
        addresses: &[String],
        lifetime: Duration,
    ) -> Result<String, CertError> {
        let request = CertificateSigningRequestParams::from_pem(csr_pem).map_err(|e| {
            CertError::Unreadable { what: "certificate request", why: e.to_string() }
        })?;
        let mut params = self.params(lifetime)?;
        params.subject_alt_names = vec![dns_name(&member_dns(member, &self.cluster_id))?];
        params.subject_alt_names.extend(addresses.iter().filter_map(|host| alt_name(host)));
        params.distinguished_name.push(DnType::CommonName, member.as_str());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params
            .signed_by(&request.public_key, &self.issuer)
            .map(|certificate| certificate.pem())
            .map_err(|e| CertError::Unmakeable { what: "certificate", why: e.to_string() })
    }

    /// The parameters of a certificate without names that expires no later than the CA.
    pub(crate) fn params(&self, lifetime: Duration) -> Result<CertificateParams, CertError> {
        let mut params = params_for(lifetime)?;
        params.use_authority_key_identifier_extension = true;
        if params.not_after.unix_timestamp() > self.not_after {
            let end = Duration::from_secs(self.not_after.try_into().unwrap_or(0));
            params.not_after = (UNIX_EPOCH + end).into();
        }
        Ok(params)
    }

    pub(crate) fn issuer(&self) -> &Issuer<'static, KeyPair> {
        &self.issuer
    }

    /// The certificate, PEM.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// The private key, as PEM. It allows impersonating any member.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// The id of the cluster.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// SHA-256 of the certificate's DER form, hexadecimal.
    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Authority({}, {})", self.cluster_id, self.fingerprint)
    }
}

/// The SHA-256 of a PEM certificate, in hexadecimal. A join token identifies the CA by it.
pub fn fingerprint_of_pem(cert_pem: &str) -> Result<String, CertError> {
    Ok(fingerprint(&der_of_pem(cert_pem, "certificate")?))
}

pub(crate) fn fingerprint(der: &[u8]) -> String {
    hex::encode(Sha256::digest(der))
}

pub(crate) fn der_of_pem(
    pem: &str,
    what: &'static str,
) -> Result<CertificateDer<'static>, CertError> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|e| CertError::Unreadable { what, why: e.to_string() })
}

/// An address as a subject alternative name. An invalid address is omitted: clients cannot verify
/// it, but the certificate remains usable.
fn alt_name(host: &str) -> Option<SanType> {
    if let Ok(address) = host.parse() {
        return Some(SanType::IpAddress(address));
    }
    // An invalid host name would make some parsers reject the whole certificate.
    rustls::pki_types::DnsName::try_from(host).ok()?;
    host.to_owned().try_into().ok().map(SanType::DnsName)
}

fn dns_name(dns: &str) -> Result<SanType, CertError> {
    let name = dns.to_owned().try_into().map_err(|e: rcgen::Error| CertError::Unmakeable {
        what: "certificate",
        why: e.to_string(),
    })?;
    Ok(SanType::DnsName(name))
}

fn params_for(lifetime: Duration) -> Result<CertificateParams, CertError> {
    let bad = |why: String| CertError::Unmakeable { what: "certificate", why };
    let now = SystemTime::now();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.not_before = (now - BACKDATED).into();
    params.not_after = now
        .checked_add(lifetime)
        .filter(|end| *end < UNIX_EPOCH + YEAR_9999)
        .ok_or_else(|| bad("its lifetime is too long".into()))?
        .into();
    Ok(params)
}
