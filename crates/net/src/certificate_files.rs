//! A user-provided server certificate that is reloaded when its files change.

use crate::tls::{TrustError, certified};
use rustls::{
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use sempre_fs_util::locked;
use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime},
};

/// The minimum interval between checks of the files, which happen when a client connects. Renewal
/// tools send no notification.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct CertificateFiles {
    /// The certificate chain and the key, as PEM files.
    paths: [PathBuf; 2],
    loaded: Mutex<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    certificate: Arc<CertifiedKey>,
    modified: [Option<SystemTime>; 2],
    checked: Instant,
}

impl CertificateFiles {
    /// Reads the files.
    pub fn open(chain: &Path, key: &Path) -> Result<Self, TrustError> {
        let paths = [chain.to_owned(), key.to_owned()];
        let modified = modified(&paths);
        let certificate = read(&paths)?;
        let loaded = Loaded { certificate, modified, checked: Instant::now() };
        Ok(Self { paths, loaded: Mutex::new(loaded) })
    }

    /// The certificate to present. The files are checked if the last check is older than `every`.
    fn current(&self, every: Duration) -> Arc<CertifiedKey> {
        // No code panics in the middle of an update, so a poisoned lock is still consistent.
        let mut loaded = locked(&self.loaded);
        if loaded.checked.elapsed() >= every {
            loaded.checked = Instant::now();
            let modified = modified(&self.paths);
            if modified != loaded.modified {
                let file = self.paths[0].display();
                match read(&self.paths) {
                    Ok(certificate) => {
                        tracing::info!(%file, "loaded a new certificate");
                        (loaded.certificate, loaded.modified) = (certificate, modified);
                    }
                    // The files are incomplete or invalid. Keep the old certificate and check again
                    // later.
                    Err(error) => tracing::warn!(%file, %error, "cannot load the new certificate"),
                }
            }
        }
        loaded.certificate.clone()
    }
}

impl ResolvesServerCert for CertificateFiles {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current(CHECK_INTERVAL))
    }
}

pub(crate) fn read(paths: &[PathBuf; 2]) -> Result<Arc<CertifiedKey>, TrustError> {
    let text = |path: &Path| {
        sempre_fs_util::read_input(path).map_err(|error| TrustError::Unusable {
            what: "the server certificate",
            why: format!("{}: {error}", path.display()),
        })
    };
    Ok(Arc::new(certified(&text(&paths[0])?, &text(&paths[1])?)?))
}

fn modified(paths: &[PathBuf; 2]) -> [Option<SystemTime>; 2] {
    [0, 1].map(|index| fs::metadata(&paths[index]).and_then(|file| file.modified()).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewed_files_are_loaded_unless_incomplete() {
        let dir = tempfile::tempdir().unwrap();
        let [chain, key] = ["chain.pem", "key.pem"].map(|name| dir.path().join(name));
        let mut age = 1_000;
        let mut write = |path: &Path, text: &str| {
            fs::write(path, text).unwrap();
            age -= 1;
            let time = SystemTime::now() - Duration::from_secs(age);
            fs::File::options().write(true).open(path).unwrap().set_modified(time).unwrap();
        };
        let make = || rcgen::generate_simple_self_signed(vec!["db".into()]).unwrap();
        let (first, second) = (make(), make());
        write(&chain, &first.cert.pem());
        write(&key, &first.signing_key.serialize_pem());
        let files = CertificateFiles::open(&chain, &key).unwrap();
        let certificate = |every| files.current(every).cert[0].clone();
        assert_eq!(certificate(Duration::ZERO), *first.cert.der());
        // The new certificate is partly written, and its key is not written yet.
        write(&chain, &second.cert.pem()[..100]);
        assert_eq!(certificate(Duration::ZERO), *first.cert.der());
        write(&chain, &second.cert.pem());
        write(&key, &second.signing_key.serialize_pem());
        assert_eq!(certificate(Duration::from_secs(1_000)), *first.cert.der());
        assert_eq!(certificate(Duration::ZERO), *second.cert.der());
        fs::remove_file(&key).unwrap();
        assert_eq!(certificate(Duration::ZERO), *second.cert.der());
        assert!(CertificateFiles::open(&chain, &key).is_err());
    }
}
