//! A member's PostgreSQL instance: its paths, start command and upstream.

use crate::{Encryption, Error, Installation, Result, files};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use sempre_model::ids::MemberId;
use std::path::PathBuf;

/// The kernel's limit for the path of a Unix-domain socket, in bytes.
const SOCKET_PATH_MAX: usize = 107;

/// The paths of an instance.
///
/// The generated configuration (`config_dir`) is outside the data directory, because a clone or a
/// rewind replaces that directory's files with another member's.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Layout {
    /// PostgreSQL's data directory.
    pub data_dir: PathBuf,
    /// The generated configuration: `sempre.conf`, `pg_hba.conf` and password files.
    pub config_dir: PathBuf,
    /// The directory of the private socket, accessible only to its owner (0700).
    pub run_dir: PathBuf,
    /// The directory for WAL that a rewind would discard.
    pub salvage_dir: PathBuf,
    /// The server's standard error, written by the guard.
    pub log_file: PathBuf,
    /// The directory of `member.pem` (the member's key and certificate) and `ca.pem` (the cluster's
    /// CA certificate). The agent maintains them; the server and libpq read them directly.
    pub tls_dir: PathBuf,
}

/// The user's configuration files, if they are outside the data directory (Debian:
/// `/etc/postgresql/15/main/`). Each defaults to the file in the data directory, if that exists.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Base {
    /// The path of `postgresql.conf`.
    pub config_file: Option<PathBuf>,
    /// The path of `pg_hba.conf`.
    pub hba_file: Option<PathBuf>,
    /// The path of `pg_ident.conf`.
    pub ident_file: Option<PathBuf>,
}

/// One PostgreSQL server of a member.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Instance {
    /// Its binaries.
    pub installation: Installation,
    /// Its paths.
    pub layout: Layout,
    /// The user's own configuration files.
    pub base: Base,
    /// Its TCP port.
    pub port: u16,
    /// Its listen addresses. If empty, it uses only Unix-domain sockets.
    pub listen_addresses: Vec<String>,
    /// Additional socket directories (Debian: `/var/run/postgresql`).
    pub socket_dirs: Vec<PathBuf>,
    /// The member's name, used as `cluster_name` and as `application_name` for replication.
    pub me: MemberId,
}

/// The command that starts the server.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct StartCommand {
    /// The absolute path of the program.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<String>,
    /// Environment variables that extend or override those of the parent process.
    pub env: Vec<(String, String)>,
}

/// A server to stream, clone or rewind from.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Upstream {
    /// The member that it belongs to.
    pub member: MemberId,
    /// Its addresses, the preferred one first.
    pub hosts: Vec<String>,
    /// Its port on all addresses.
    pub port: u16,
    /// The password of role `sempre_replication`.
    pub password: String,
    /// Its TLS mode.
    pub encryption: Encryption,
}

impl std::fmt::Debug for Upstream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Upstream({} at {}:{})", self.member, self.hosts.join(","), self.port)
    }
}

impl Instance {
    /// The error for an operation that the state of the data directory prevents.
    pub(crate) fn cannot(&self, doing: &'static str, why: impl Into<String>) -> Error {
        Error::DataDir { doing, data_dir: self.layout.data_dir.clone(), why: why.into() }
    }

    /// The connection string of role `sempre` for client programs, without the password. It leads to
    /// `remote`, or else to the local server.
    pub fn admin_conninfo(&self, remote: Option<&Upstream>, database: &str) -> String {
        let socket = || (self.layout.run_dir.to_string_lossy().into_owned(), self.port);
        let (host, port) =
            remote.map_or_else(socket, |remote| (remote.hosts.join(","), remote.port));
        let mut parts = vec![("host", host), ("port", port.to_string())];
        let fixed = [
            ("dbname", database),
            ("user", crate::ADMIN_ROLE),
            ("gssencmode", "disable"),
            ("connect_timeout", "10"),
            ("keepalives_idle", "10"),
        ];
        parts.extend(fixed.map(|(key, value)| (key, value.to_owned())));
        parts.extend(
            remote.into_iter().flat_map(|remote| self.encryption_options(remote.encryption)),
        );
        let parts = parts.iter().map(|(key, value)| format!("{key}={}", quote_conninfo(value)));
        parts.collect::<Vec<_>>().join(" ")
    }

    /// The configuration file the server is started with.
    pub fn config_file(&self) -> PathBuf {
        self.layout.config_dir.join("sempre.conf")
    }

    /// The `pg_hba.conf` the server uses.
    pub fn hba_file(&self) -> PathBuf {
        self.layout.config_dir.join("pg_hba.conf")
    }

    /// The file that `ALTER SYSTEM` writes.
    pub(crate) fn auto_conf(&self) -> PathBuf {
        self.layout.data_dir.join("postgresql.auto.conf")
    }

    /// The server's private Unix socket.
    pub(crate) fn socket(&self) -> PathBuf {
        self.layout.run_dir.join(format!(".s.PGSQL.{}", self.port))
    }

    /// Signals the server to reload its configuration, if it is running.
    pub(crate) fn signal_reload(&self) {
        // Only a server with sempre's configuration holds the private socket.
        let lock = std::fs::read_to_string(self.socket().with_added_extension("lock"));
        let holder = lock.ok().and_then(|text| text.lines().next()?.parse().ok());
        let own = self.running_pid().filter(|pid| Some(*pid) == holder);
        if let Some(pid) = own.and_then(|pid| i32::try_from(pid).ok()) {
            // It may have exited just now.
            let _ = kill(Pid::from_raw(pid), Signal::SIGHUP);
        }
    }

    /// The replication password file. It lists only the current upstream, so even a server with a
    /// stale configuration cannot reconnect to a previous one.
    pub fn pass_file(&self) -> PathBuf {
        self.layout.config_dir.join("pgpass")
    }

    /// The password file for `pg_basebackup` and `pg_rewind`.
    pub(crate) fn tool_pass_file(&self) -> PathBuf {
        self.layout.config_dir.join("pgpass.tool")
    }

    /// The marker of an unfinished rewind or clone. For a clone, it lists the external directories.
    /// It is outside the data directory, where the rewind would remove it.
    pub(crate) fn rewind_marker(&self) -> PathBuf {
        self.layout.config_dir.join("rewind-unfinished")
    }

    /// The staging directory of a clone.
    pub(crate) fn clone_dir(&self) -> PathBuf {
        sempre_fs_util::beside(&self.layout.data_dir, "clone")
    }

    /// The command that starts the server. Write the configuration first.
    pub fn start_command(&self) -> StartCommand {
        let mut program = self.installation.program("postgres");
        let mut args = Vec::new();
        // The guard can only add to the environment, which it has inherited from an agent.
        let unwanted = crate::command::unwanted_by_server();
        if !unwanted.is_empty() {
            args.extend(unwanted.into_iter().flat_map(|name| ["-u".to_owned(), name]));
            args.push(program.to_string_lossy().into_owned());
            program = "/usr/bin/env".into();
        }
        args.extend([
            "-D".into(),
            self.layout.data_dir.to_string_lossy().into_owned(),
            "-c".into(),
            format!("config_file={}", self.config_file().display()),
        ]);
        StartCommand {
            program,
            args,
            env: vec![
                ("LC_ALL".into(), "C".into()),
                // The OOM killer should choose a backend, not the postmaster. The guard may have
                // lowered the score that all its children inherit.
                ("PG_OOM_ADJUST_FILE".into(), "/proc/self/oom_score_adj".into()),
                ("PG_OOM_ADJUST_VALUE".into(), "0".into()),
            ],
        }
    }

    /// Creates sempre's directories for this instance.
    pub fn prepare_dirs(&self) -> Result<()> {
        let socket = self.socket();
        if socket.as_os_str().len() > SOCKET_PATH_MAX {
            let why = format!(
                "{} exceeds the limit of {SOCKET_PATH_MAX} bytes for a Unix socket path; use a shorter directory",
                socket.display()
            );
            return Err(self.cannot("use the socket directory of", why));
        }
        files::private_dir(&self.layout.config_dir)?;
        files::private_dir(&self.layout.run_dir)?;
        files::private_dir(&self.layout.salvage_dir)
    }

    /// Removes an interrupted clone, and calls [`Self::signal_role`].
    pub fn prepare_role(&self, standby: bool) -> Result<()> {
        self.remove_partial_clone()?;
        self.signal_role(standby)
    }

    /// Creates or removes `standby.signal`, durably. Always removes `recovery.signal`, with which
    /// the server would promote itself to a new timeline.
    pub fn signal_role(&self, standby: bool) -> Result<()> {
        let data = &self.layout.data_dir;
        // `fsck` recreates this directory, and only root can read it, which would make clones and
        // rewinds fail. It is removed if it is empty.
        for volume in [data, &self.wal_dir()] {
            let _ = std::fs::remove_dir(volume.join("lost+found"));
        }
        files::remove_file(&data.join("recovery.signal"))?;
        let signal = data.join("standby.signal");
        if standby {
            files::write_atomically(&signal, "")?;
            // An empty file that already existed may not be synced yet.
            files::sync_dir(data)
        } else {
            files::remove_file(&signal).map(|_| ())
        }
    }

    /// Whether the server will start as a standby.
    pub fn is_standby_prepared(&self) -> bool {
        self.layout.data_dir.join("standby.signal").exists()
    }
}

impl Upstream {
    /// A connection string without a password, for PostgreSQL's tools and `primary_conninfo`.
    ///
    /// The upstream ignores the placeholder parameter `sempre.upstream`. It makes
    /// `pg_stat_wal_receiver` show which member this standby streams from. `options` are appended to it.
    pub(crate) fn conninfo(
        &self,
        instance: &Instance,
        application_name: &str,
        pass_file: &std::path::Path,
        database: Option<&str>,
        options: &str,
    ) -> String {
        let hosts = self.hosts.join(",");
        let ports = vec![self.port.to_string(); self.hosts.len().max(1)].join(",");
        let upstream = format!("-c sempre.upstream={}{options}", self.member);
        let pass_file = pass_file.to_string_lossy();
        let mut parts = vec![
            ("host", hosts.as_str()),
            ("port", ports.as_str()),
            ("user", crate::REPLICATION_ROLE),
            ("passfile", &pass_file),
            ("application_name", application_name),
            ("gssencmode", "disable"),
            // libpq's minimum is 2 s.
            ("connect_timeout", "2"),
            ("keepalives_idle", "2"),
            ("keepalives_interval", "1"),
            ("keepalives_count", "3"),
            ("tcp_user_timeout", "5000"),
            ("options", upstream.as_str()),
        ];
        let encryption = instance.encryption_options(self.encryption);
        parts.extend(encryption.iter().map(|(key, value)| (*key, value.as_str())));
        if let Some(database) = database {
            parts.push(("dbname", database));
        }
        let parts = parts.iter().map(|(key, value)| format!("{key}={}", quote_conninfo(value)));
        parts.collect::<Vec<_>>().join(" ")
    }

    /// The password file's lines for this upstream.
    pub(crate) fn pass_lines(&self) -> String {
        self.pass_lines_of(crate::REPLICATION_ROLE, &self.password)
    }

    /// The password file's lines for any role.
    pub(crate) fn pass_lines_of(&self, role: &str, password: &str) -> String {
        let escape = |text: &str| text.replace('\\', "\\\\").replace(':', "\\:");
        let line = |host: &String| {
            format!("{}:{}:*:{role}:{}\n", escape(host), self.port, escape(password))
        };
        self.hosts.iter().map(line).collect()
    }
}

/// Quotes a value for a connection string.
pub(crate) fn quote_conninfo(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn instance() -> Instance {
        let at = |name: &str| PathBuf::from("/x").join(name);
        Instance {
            installation: Installation { bin_dir: at("bin"), major: 15 },
            layout: Layout {
                data_dir: at("data"),
                config_dir: at("config"),
                run_dir: at("run"),
                salvage_dir: at("salvage"),
                log_file: at("log"),
                tls_dir: at("tls"),
            },
            base: Base::default(),
            port: 5432,
            listen_addresses: Vec::new(),
            socket_dirs: Vec::new(),
            me: MemberId::new("a").unwrap(),
        }
    }

    #[test]
    fn a_connection_string_names_every_address_and_no_password() {
        let upstream = Upstream {
            member: MemberId::new("b").unwrap(),
            hosts: vec!["10.0.0.2".into(), "fd00::2".into()],
            port: 5432,
            password: "se:cret".into(),
            encryption: Encryption::Mutual,
        };
        let instance = instance();
        let text = upstream.conninfo(&instance, "a", Path::new("/x/pg'pass"), None, "");
        assert!(text.contains("host='10.0.0.2,fd00::2' port='5432,5432'"), "{text}");
        assert!(text.contains(r"passfile='/x/pg\'pass'"), "{text}");
        assert!(!text.contains("cret"), "{text}");
        for word in
            ["sslmode='verify-ca'", "channel_binding='require'", "sslrootcert='/x/tls/ca.pem'"]
        {
            assert!(text.contains(word), "{text}");
        }
        assert_eq!(
            upstream.pass_lines(),
            "10.0.0.2:5432:*:sempre_replication:se\\:cret\n\
             fd00\\:\\:2:5432:*:sempre_replication:se\\:cret\n"
        );
    }
}
