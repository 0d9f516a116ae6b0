//! A member's TLS identity: its key, its certificate and the cluster's CA certificate. It can be
//! renewed at run time.

use crate::{
    authority::{Authority, CertError, MEMBER_LIFETIME, der_of_pem},
    names::{CertificateInfo, read_certificate},
    tls,
    trust::Trust,
};
use rcgen::KeyPair;
use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use sempre_fs_util::locked;
use sempre_model::MemberId;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::sync::watch;

/// Key and certificate, in one file so that they are replaced together.
pub const MEMBER_FILE: &str = "member.pem";
/// The CA certificate.
pub const CA_FILE: &str = "ca.pem";
/// The size limit for certificate and key files.
const FILE_MAX: u64 = 64 * 1024;

/// An identity cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A key or certificate cannot be read or created.
    #[error(transparent)]
    Cert(#[from] CertError),
    /// The certificate was not signed by the cluster's CA, or does not match the key.
    #[error("the certificate of {member} is not usable: {why}; join again with a new token")]
    Unusable {
        /// The member named in the certificate.
        member: String,
        /// What is wrong.
        why: String,
    },
    /// A renewed certificate names another member.
    #[error("the new certificate is for {found}, not for {expected}; the old one stays in use")]
    Other {
        /// This member.
        expected: String,
        /// The member named in the certificate.
        found: String,
    },
    /// A file cannot be read or written.
    #[error("cannot {doing} {}: {source}", path.display())]
    File {
        /// `read` or `write`.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// The parts that a renewal replaces.
struct Current {
    certified: Arc<CertifiedKey>,
    cert_pem: String,
    key_pem: String,
    info: CertificateInfo,
    ca_pem: String,
    trust: Arc<Trust>,
}

/// A member's key and certificate, and the CA certificate of its cluster.
pub struct Identity {
    member: MemberId,
    cluster_id: String,
    current: watch::Sender<Arc<Current>>,
    /// Counts renewals, so that connections with an older certificate can be recognized.
    epoch: AtomicU64,
    claim: Mutex<Option<ClaimSource>>,
}

/// Returns the caller's description of itself, which must be valid in an HTTP header.
type ClaimSource = Box<dyn Fn() -> Vec<u8> + Send + Sync>;

/// Creates a private key and a certificate signing request, both as PEM. The key never leaves the
/// member.
pub fn create_request(member: &MemberId) -> Result<(String, String), CertError> {
    let bad =
        |e: rcgen::Error| CertError::Unmakeable { what: "certificate request", why: e.to_string() };
    let key = KeyPair::generate().map_err(bad)?;
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, member.as_str());
    let request = params.serialize_request(&key).and_then(|r| r.pem()).map_err(bad)?;
    Ok((key.serialize_pem(), request))
}

impl Identity {
    /// Builds an identity. An expired certificate is accepted, because it may be about to be
    /// renewed. A certificate from another CA is refused.
    pub fn new(key_pem: &str, cert_pem: &str, ca_pem: &str) -> Result<Self, IdentityError> {
        let cluster_id = read_certificate(&der_of_pem(ca_pem, "CA certificate")?)?.cluster_id;
        let current = check(key_pem, cert_pem, ca_pem)?;
        let Some(member) = current.info.member.clone() else {
            return Err(unusable("an unknown member", "it names no member"));
        };
        Ok(Self {
            member,
            cluster_id,
            current: watch::Sender::new(Arc::new(current)),
            epoch: AtomicU64::new(0),
            claim: Mutex::default(),
        })
    }

    /// Creates a key and signs it with a local CA. This is how the first member, and any member
    /// that has the cluster state, obtains a certificate.
    pub fn issue(
        authority: &Authority,
        member: &MemberId,
        lifetime: Duration,
    ) -> Result<Self, IdentityError> {
        Self::issue_for(authority, member, &[], lifetime)
    }

    /// Like [`Identity::issue`], with the member's addresses in the certificate.
    pub fn issue_for(
        authority: &Authority,
        member: &MemberId,
        addresses: &[String],
        lifetime: Duration,
    ) -> Result<Self, IdentityError> {
        let (key, request) = create_request(member)?;
        let certificate = authority.sign_for(&request, member, addresses, lifetime)?;
        Self::new(&key, &certificate, authority.cert_pem())
    }

    /// Reads what [`Identity::save`] wrote.
    pub fn load(dir: &Path) -> Result<Self, IdentityError> {
        let member = read(&dir.join(MEMBER_FILE))?;
        let ca = read(&dir.join(CA_FILE))?;
        Self::new(&member, &member, &ca)
    }

    /// Atomically replaces each of `member.pem` and `ca.pem`. Only the owner can read them.
    pub fn save(&self, dir: &Path) -> Result<(), IdentityError> {
        // Concurrent calls would share the temporary files.
        static SAVING: Mutex<()> = Mutex::new(());
        let _saving = locked(&SAVING);
        let current = self.current();
        fs::create_dir_all(dir).map_err(|source| IdentityError::File {
            doing: "write",
            path: dir.to_owned(),
            source,
        })?;
        write(&dir.join(CA_FILE), &current.ca_pem)?;
        write(&dir.join(MEMBER_FILE), &format!("{}{}", current.key_pem, current.cert_pem))
    }

    /// Installs a renewed key and certificate. New inbound and outbound connections use it
    /// immediately, and this member's calls move to new connections.
    pub fn swap(&self, key_pem: &str, cert_pem: &str) -> Result<(), IdentityError> {
        self.install(key_pem, cert_pem, None)
    }

    /// Issues a new key and certificate, and from now on trusts exactly the CAs in `ca_pem`. The
    /// first of them must be `authority`.
    pub fn reissue(
        &self,
        authority: &Authority,
        ca_pem: &str,
        addresses: &[String],
    ) -> Result<(), IdentityError> {
        let (key, request) = create_request(&self.member)?;
        let certificate = authority.sign_for(&request, &self.member, addresses, MEMBER_LIFETIME)?;
        self.install(&key, &certificate, Some(ca_pem))
    }

    fn install(&self, key: &str, cert: &str, ca_pem: Option<&str>) -> Result<(), IdentityError> {
        // A renewal must not undo a concurrent change of the trusted CAs.
        static INSTALLING: Mutex<()> = Mutex::new(());
        let _installing = locked(&INSTALLING);
        let next = check(key, cert, ca_pem.unwrap_or(&self.current().ca_pem))?;
        if next.certified.cert.get(1) != next.trust.authorities.first() {
            return Err(unusable(self.member.as_str(), "its CA no longer signs certificates"));
        }
        if next.info.member.as_ref() != Some(&self.member) {
            return Err(IdentityError::Other {
                expected: self.member.to_string(),
                found: next.info.member.map_or("an unknown member".into(), |m| m.to_string()),
            });
        }
        self.current.send_replace(Arc::new(next));
        self.epoch.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }

    /// Sends a claim with each later call. The receiver finds it in [`crate::Origin`].
    pub fn set_claim(&self, source: ClaimSource) {
        *locked(&self.claim) = Some(source);
    }

    pub(crate) fn claim(&self) -> Option<http::HeaderValue> {
        let claim = locked(&self.claim).as_ref()?();
        http::HeaderValue::from_bytes(&claim).ok()
    }

    /// The name of this member.
    pub fn member(&self) -> &MemberId {
        &self.member
    }

    /// The cluster the certificate is for.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The certificates of the trusted CAs, as PEM. There are two while the CA is being replaced.
    pub fn ca_pem(&self) -> String {
        self.current().ca_pem.clone()
    }

    /// The current certificate, as PEM.
    pub fn cert_pem(&self) -> String {
        self.current().cert_pem.clone()
    }

    /// When the current certificate expires.
    pub fn expires_at(&self) -> SystemTime {
        at(self.current().info.not_after)
    }

    /// Whether the certificate is in the last third of its lifetime, has expired, or was issued by
    /// a clock that was ahead.
    pub fn due_for_renewal(&self, now: SystemTime) -> bool {
        let info = self.current().info.clone();
        let life = info.not_after - info.not_before;
        now >= at(info.not_after - life / 3) || now < at(info.not_before)
    }

    /// Whether the certificate lists all of these addresses. An address that is not valid in a
    /// certificate is ignored.
    pub fn covers(&self, addresses: &[String]) -> bool {
        let info = self.current().info.clone();
        addresses.iter().all(|address| {
            let shown = match address.parse::<std::net::IpAddr>() {
                Ok(ip) => ip.to_string(),
                Err(_) if rustls::pki_types::DnsName::try_from(address.as_str()).is_err() => {
                    return true;
                }
                Err(_) => address.clone(),
            };
            info.addresses.contains(&shown)
        })
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    pub(crate) fn trust(&self) -> Arc<Trust> {
        self.current().trust.clone()
    }

    /// Returns when the CA that signed this certificate is no longer trusted.
    pub(crate) async fn distrusts(&self, certificate: &CertificateDer<'_>) {
        let mut current = self.current.subscribe();
        // The sender lives as long as `self`.
        let _ = current.wait_for(|now| now.trust.issuer_of(certificate).is_err()).await;
    }

    pub(crate) fn certified(&self) -> Arc<CertifiedKey> {
        self.current().certified.clone()
    }

    fn current(&self) -> Arc<Current> {
        self.current.borrow().clone()
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Identity({}, {})", self.member, self.cluster_id)
    }
}

fn unusable(member: &str, why: impl std::fmt::Display) -> IdentityError {
    IdentityError::Unusable { member: member.to_owned(), why: why.to_string() }
}

/// Checks that the key matches the certificate and that the CA signed the certificate.
fn check(key_pem: &str, cert_pem: &str, ca_pem: &str) -> Result<Current, IdentityError> {
    let trust = Arc::new(Trust::new(ca_pem)?);
    let der = der_of_pem(cert_pem, "member's certificate")?;
    let info = read_certificate(&der)?;
    let name = info.member.as_ref().map_or("an unknown member", |m| m.as_str()).to_owned();
    let ca = trust.issuer_of(&der).map_err(|e| unusable(&name, e))?;
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes())
        .map_err(|e| CertError::Unreadable { what: "member's key", why: e.to_string() })?;
    // The chain includes the CA certificate, because a joining node knows only its fingerprint.
    let certified = CertifiedKey::from_der(vec![der, ca.clone()], key, &tls::provider())
        .map_err(|e| unusable(&name, e))?;
    let certified = Arc::new(certified);
    Ok(Current {
        certified,
        cert_pem: only(cert_pem, "CERTIFICATE"),
        key_pem: only(key_pem, "PRIVATE KEY"),
        info,
        ca_pem: ca_pem.to_owned(),
        trust,
    })
}

/// Extracts the section with this label from a PEM text that may have several.
fn only(pem: &str, label: &str) -> String {
    let (begin, end) = (format!("-----BEGIN {label}-----"), format!("-----END {label}-----"));
    match (pem.find(&begin), pem.find(&end)) {
        (Some(from), Some(to)) if from < to => format!("{}\n", &pem[from..to + end.len()]),
        _ => pem.to_owned(),
    }
}

fn at(seconds: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds.max(0) as u64)
}

fn read(path: &Path) -> Result<String, IdentityError> {
    let failed = |source| IdentityError::File { doing: "read", path: path.to_owned(), source };
    if fs::metadata(path).map_err(failed)?.len() > FILE_MAX {
        return Err(failed(io::Error::new(io::ErrorKind::InvalidData, "the file is too large")));
    }
    fs::read_to_string(path).map_err(failed)
}

fn write(path: &Path, text: &str) -> Result<(), IdentityError> {
    sempre_fs_util::write_durably(path, text.as_bytes(), 0o600)
        .map_err(|source| IdentityError::File { doing: "write", path: path.to_owned(), source })
}
