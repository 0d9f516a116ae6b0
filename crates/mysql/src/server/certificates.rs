//! The CAs that the server trusts, and the reload of its TLS files.

use crate::{Error, Flavour, Instance, Result, Session};
use std::{fs, path::PathBuf};

const TRUSTED: &str = "trusted.pem";

impl Instance {
    /// The value of `ssl_ca`.
    pub(crate) fn trusted_file(&self) -> PathBuf {
        match self.shared.client_ca.get() {
            Some(_) => self.layout.run_dir.join(TRUSTED),
            None => self.layout.tls_dir.join("ca.pem"),
        }
    }

    /// Joins the cluster's CA and that of the applications. A running server keeps reading that
    /// file after the latter has been removed from the config file.
    pub(crate) fn write_trusted(&self) -> Result<()> {
        let path = self.layout.run_dir.join(TRUSTED);
        let clients = self.shared.client_ca.get().map_or("", String::as_str);
        if clients.is_empty() && !path.exists() {
            return Ok(());
        }
        let own = self.layout.tls_dir.join("ca.pem");
        let own = fs::read_to_string(&own).map_err(Error::io("read", &own))?;
        sempre_fs_util::write_unsynced(&path, format!("{own}\n{clients}").as_bytes(), 0o644)
            .map_err(Error::io("write", &path))
    }

    /// Reloads the TLS files without writing to the binary log, which a standby must not do.
    pub async fn load_certificate(&self, session: &mut Session) -> Result<()> {
        self.write_trusted()?;
        match self.flavour() {
            Flavour::Mariadb => session.run(["FLUSH LOCAL SSL"]).await,
            Flavour::Mysql => session.run(["ALTER INSTANCE RELOAD TLS"]).await,
        }
    }
}
