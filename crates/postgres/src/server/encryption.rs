//! TLS between members: the server's certificate settings and the matching connection options.
//!
//! The member's key and certificate serve for both directions. They are in one file, `member.pem`,
//! so they are replaced together. Passwords are still required, because a standby is fenced by
//! removing its password ([`Instance::write_config`]), which a certificate cannot provide. SCRAM
//! with channel binding protects them from a man in the middle, whatever certificate the server
//! presents.

use crate::{Instance, Result, command, files, parameters::ConfigFile};
use std::{collections::BTreeMap, fs, path::PathBuf, time::Duration};

/// How a server and the members that connect to it authenticate each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Encryption {
    /// No TLS settings are written, so the server's own files apply. For a server that no other
    /// member connects to.
    #[default]
    Off,
    /// The server presents its member certificate and requires one from other members.
    Mutual,
    /// The server presents its member certificate. The administrator has set `ssl_ca_file` in the
    /// cluster's parameters for clients, so members present none.
    ServerOnly,
    /// The server presents the administrator's certificate. Members do not know its CA, and
    /// authenticate the server through channel binding.
    Own,
}

impl Encryption {
    /// The mode for a server that sempre does not manage, whose certificate is not the cluster's.
    pub fn of_unmanaged(offers_tls: bool) -> Self {
        if offers_tls { Encryption::Own } else { Encryption::Off }
    }

    /// Whether members must connect with TLS.
    pub(crate) fn is_on(self) -> bool {
        self != Encryption::Off
    }
}

/// The TLS parameters that would override sempre's if they were in `postgresql.auto.conf`.
pub(crate) const PARAMETERS: [&str; 4] = ["ssl", "ssl_cert_file", "ssl_key_file", "ssl_ca_file"];

/// The time limit for a `postgres` process that only reads its configuration.
const READ_LIMIT: Duration = Duration::from_secs(10);

impl Instance {
    /// The member's key and certificate.
    pub fn member_pem(&self) -> PathBuf {
        self.layout.tls_dir.join("member.pem")
    }

    /// The certificate of the cluster's CA.
    pub fn ca_pem(&self) -> PathBuf {
        self.layout.tls_dir.join("ca.pem")
    }

    /// A path that never exists. Without an explicit path, libpq would search the home directory.
    pub(crate) fn no_file(&self) -> PathBuf {
        self.layout.config_dir.join("none.pem")
    }

    /// The TLS lines of the configuration file. The cluster's parameters follow and override them.
    pub(crate) fn encryption_lines(&self, encryption: Encryption) -> Vec<(&'static str, String)> {
        let member = self.member_pem().to_string_lossy().into_owned();
        let mut lines = Vec::new();
        if encryption.is_on() {
            lines.push(("ssl", "on".to_owned()));
        }
        if matches!(encryption, Encryption::Mutual | Encryption::ServerOnly) {
            lines.push(("ssl_cert_file", member.clone()));
            lines.push(("ssl_key_file", member));
            // The member key has no passphrase; an existing command belongs to another key.
            lines.push(("ssl_passphrase_command", String::new()));
        }
        if encryption == Encryption::Mutual {
            lines.push(("ssl_ca_file", self.ca_pem().to_string_lossy().into_owned()));
        }
        lines
    }

    /// The TLS options of a connection string.
    pub(crate) fn encryption_options(&self, encryption: Encryption) -> Vec<(&'static str, String)> {
        let text = |path: PathBuf| path.to_string_lossy().into_owned();
        let (mode, root, own) = match encryption {
            Encryption::Off => return vec![("sslmode", "prefer".into())],
            Encryption::Mutual => ("verify-ca", self.ca_pem(), self.member_pem()),
            Encryption::ServerOnly => ("verify-ca", self.ca_pem(), self.no_file()),
            Encryption::Own => ("require", self.no_file(), self.no_file()),
        };
        vec![
            ("sslmode", mode.into()),
            ("sslrootcert", text(root)),
            ("sslcert", text(own.clone())),
            ("sslkey", text(own)),
            ("sslcrl", text(self.no_file())),
            ("channel_binding", "require".into()),
        ]
    }

    /// Whether the server's own configuration enables TLS. The administrator's certificate is then
    /// kept.
    pub async fn own_certificate(&self) -> Result<bool> {
        let data = &self.layout.data_dir;
        let named = self.base.config_file.clone();
        let base = named.unwrap_or_else(|| data.join("postgresql.conf"));
        let auto = fs::read_to_string(data.join("postgresql.auto.conf")).unwrap_or_default();
        if names(&auto).any(|name| name == "ssl_cert_file") {
            return Ok(true);
        }
        let text = fs::read_to_string(&base).unwrap_or_default();
        // Most files do not mention TLS, and running `postgres` takes time.
        let may = |name: String| name == "ssl" || name.starts_with("include");
        if !data.join("PG_VERSION").exists() || !names(&text).chain(names(&auto)).any(may) {
            return Ok(false);
        }
        let mut asked = command::command(&self.installation.program("postgres"));
        asked.arg("-D").arg(data).arg("-c");
        asked.arg(format!("config_file={}", base.display())).args(["-C", "ssl"]);
        let output = command::run(asked, "", READ_LIMIT).await?;
        Ok(String::from_utf8_lossy(&output.stdout).trim() == "on")
    }

    /// The parameters of the member's own files, with the cluster's `parameters` in their place of
    /// precedence.
    pub fn merged_parameters(
        &self,
        parameters: BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        let altered = ConfigFile::read([self.auto_conf().as_path()]).unwrap_or_default().values;
        self.own_parameters().into_iter().chain(parameters).chain(altered).collect()
    }

    /// Makes the key file private, as PostgreSQL requires.
    pub(crate) fn check_key(&self, encryption: Encryption) -> Result<()> {
        match encryption {
            Encryption::Mutual | Encryption::ServerOnly => files::make_private(&self.member_pem()),
            Encryption::Off | Encryption::Own => Ok(()),
        }
    }
}

/// The names of the parameters in a configuration file, in lower case.
fn names(text: &str) -> impl Iterator<Item = String> + '_ {
    text.lines().filter_map(|line| {
        let line = line.trim_start();
        let end = line.find(|c: char| c == '=' || c.is_whitespace()).unwrap_or(line.len());
        let name = line[..end].to_ascii_lowercase();
        (!name.is_empty() && !name.starts_with('#')).then_some(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_a_file_are_read() {
        let text = "# ssl = on\n  SSL=on\nssl_cert_file 'x'\n\ninclude_dir 'conf.d' # c\n";
        assert_eq!(names(text).collect::<Vec<_>>(), ["ssl", "ssl_cert_file", "include_dir"]);
    }
}
