//! The member's config file: its keys, defaults and validation. Settings for the whole cluster
//! belong to the policy in the cluster state instead.
//!
//! docs/reference/config-file.md is generated from the doc comments of the keys, so they are
//! written for an administrator.

mod addresses;
mod devices;
mod files;
mod hooks;
mod keys;
mod parameters;
#[cfg(test)]
mod reference;
mod route;
#[cfg(test)]
mod tests;

pub use devices::Device;
pub use files::FileSource;
pub use hooks::Hooks;
pub use route::{Route, RouteStyle};

use keys::KEYS;
use sempre_backup::serve::Rule;
use sempre_model::{
    Member, MemberId, MemberKind, NodeId, Path as NetPath, Tags, member::Ports, policy::nearest,
};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// The content of a config file.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The member's name, unique in the cluster. It consists of lower-case letters, digits, `_` and
    /// `-`.
    pub name: MemberId,
    /// The member directory, which holds all local state of the member.
    pub dir: PathBuf,
    /// The member's IP addresses or host names, without ports: one for each network, at most 8, in
    /// the same order on every member.
    pub addresses: Vec<String>,
    /// For [a member behind NAT](../guides/install.md#a-member-behind-nat): the addresses of this
    /// machine to which `addresses` are translated, in the same order.
    #[serde(default)]
    pub listen_addresses: Vec<String>,
    /// The system user to which the agent switches when it is started as root.
    #[serde(default = "default_user")]
    pub user: String,
    /// Whether the member has a database.
    #[serde(default)]
    pub kind: MemberKind,
    /// The member's failure domain, such as a rack or an availability zone.
    pub zone: Option<String>,
    /// Where local programs find the database: PostgreSQL's socket directory, or the socket file of
    /// MariaDB or MySQL. If it is not set, an adopted server keeps its socket.
    pub socket: Option<PathBuf>,
    /// The number of days after which the agent removes an entry of
    /// [the salvage directory](../guides/divergence.md#data-that-only-one-server-has). 0 keeps every entry.
    #[serde(default = "default_salvage_keep_days")]
    pub salvage_keep_days: u64,
    /// The member's TCP ports, which are the same on each of its addresses. They must differ from
    /// each other.
    #[serde(default)]
    pub ports: Ports,
    /// Settings that affect this member's role in failover, replication and routing.
    #[serde(default)]
    pub tags: Tags,
    /// Database parameters that override the cluster's
    /// [on this member](../guides/configuration.md#parameters-for-one-member). Values are strings,
    /// numbers or booleans. `sempre reload` applies them.
    #[serde(default, deserialize_with = "parameters::deserialize")]
    pub parameters: BTreeMap<String, String>,
    /// The locations of PostgreSQL's files. These keys are not allowed on a witness.
    #[serde(default, alias = "postgresql")]
    pub postgres: Postgres,
    /// The locations of the files of MariaDB or MySQL. These keys are not allowed on a witness, or
    /// together with those of `[postgres]`.
    #[serde(default, alias = "mysql")]
    pub mariadb: Mariadb,
    /// The locations of MongoDB's files. These keys are not allowed together with those of another
    /// engine. A witness runs an arbiter, so it needs MongoDB too.
    #[serde(default)]
    pub mongodb: Mongodb,
    /// The router, which serves the read-write and read-only ports. Some keys do not apply to every
    /// [engine](../engines/README.md).
    #[serde(default)]
    pub route: Route,
    /// Encryption of the REST API.
    #[serde(default)]
    pub rest: Rest,
    /// [Commands](../guides/monitoring.md#hooks) that run when this member's database starts,
    /// stops or changes its role. They are not allowed on a witness.
    #[serde(default)]
    pub hooks: Hooks,
    /// Scheduled restore drills on this member.
    #[serde(default)]
    pub drill: Drill,
    /// A directory that this member serves to the cluster as a backup repository. Repeat the table
    /// for each directory. The directories must not overlap each other or the member directory.
    /// `window_days` is allowed only on a witness.
    #[serde(default)]
    pub repository: Vec<Rule>,
    /// A source of [image backups](../guides/file-backup.md#devices-and-mounted-file-systems) that
    /// is opened, frozen or snapshotted with the privileges with which the agent was started. Repeat
    /// the table for each source. If that is root, only root may be able to change the config file.
    #[serde(default)]
    pub device: Vec<Device>,
    /// A path whose [files only root can read](../guides/file-backup.md#roots-files-commands-and-snapshots), or whose backup
    /// needs commands. Repeat the table for each path.
    #[serde(default)]
    pub files: Vec<FileSource>,
}

/// The `[drill]` table. Only the local config file, not the cluster state, can name commands that
/// run on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Drill {
    /// Shell commands that check the restored database after the engine's own check. Their
    /// environment directs the engine's clients to it, as `PGHOST` and `PGPORT` do.
    pub checks: Vec<String>,
    /// For each [disk image](../guides/file-backup.md#drills) by name, a shell command that checks
    /// the restored image. `SEMPRE_IMAGE` is its path.
    pub image_checks: BTreeMap<String, String>,
    /// For each [system](../guides/file-backup.md#drills) by the name of its file set, the shell
    /// commands that check it. The scheduled drill of such a set boots it, and runs them in the guest.
    pub boot_checks: BTreeMap<String, Vec<String>>,
}

/// The `[postgres]` or `[postgresql]` table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Postgres {
    /// The directory of PostgreSQL's binaries. If it is not set, sempre searches for them.
    pub bin_dir: Option<PathBuf>,
    /// The data directory. If it is not set, it is `data` in the member directory.
    pub data_dir: Option<PathBuf>,
    /// The `postgresql.conf` of an adopted server, if the file is outside the data directory, as on
    /// Debian.
    pub config_file: Option<PathBuf>,
    /// The `pg_hba.conf` of an adopted server, if the file is outside the data directory.
    pub hba_file: Option<PathBuf>,
    /// A major version that this member may run although it is newer than those that sempre was
    /// tested with. `sempre status` then has a warning, and this release cannot restore the
    /// backups.
    pub allow_untested_version: Option<u32>,
}

/// The `[mariadb]` or `[mysql]` table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Mariadb {
    /// The directory of the server's binaries. If it is not set, sempre searches for them.
    pub bin_dir: Option<PathBuf>,
    /// The data directory. If it is not set, it is `data` in the member directory.
    pub data_dir: Option<PathBuf>,
    /// The directory of the programs of [NDB Cluster](../engines/ndb.md). `SEMPRE_NDB_BIN` overrides
    /// it. This key is allowed on a witness.
    pub ndb_bin_dir: Option<PathBuf>,
    /// The option file (`my.cnf`) of an adopted server.
    pub config_file: Option<PathBuf>,
    /// The CA (PEM) of client certificates, for accounts with `REQUIRE X509`. An adopted server keeps its own.
    pub client_ca_file: Option<PathBuf>,
}

/// The `[mongodb]` table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Mongodb {
    /// The directory of `mongod`. If it is not set, sempre uses `SEMPRE_MONGODB_BIN` or `PATH`.
    pub bin_dir: Option<PathBuf>,
    /// The data directory. If it is not set, it is `data` in the member directory.
    pub data_dir: Option<PathBuf>,
    /// A `mongod.conf` with settings for this member, such as that of an adopted server.
    pub config_file: Option<PathBuf>,
}

/// The `[rest]` table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Rest {
    /// Whether the REST API uses TLS.
    pub tls: RestTls,
    /// A certificate with its chain (PEM) that the API presents instead of the member's
    /// certificate.
    pub cert_file: Option<PathBuf>,
    /// The private key (PEM) of `cert_file`. Set both or neither.
    pub key_file: Option<PathBuf>,
    /// The CA (PEM) of `cert_file` on this and other members. Commands trust it in addition to the
    /// cluster's CA.
    pub ca_file: Option<PathBuf>,
}

/// Whether the REST API uses TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestTls {
    /// All requests are unencrypted, including the token that commands send.
    Off,
    /// The port accepts HTTP and HTTPS. Changes from another machine require HTTPS.
    #[default]
    On,
    /// All requests from another machine require HTTPS.
    Required,
}

fn default_salvage_keep_days() -> u64 {
    30
}

fn default_user() -> String {
    "postgres".into()
}

/// An error in reading a config file.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file is missing or unreadable.
    #[error("cannot read the config file {path}: {source}; specify another file with --config")]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file is not TOML, or has an invalid key or value.
    #[error("config file {path}: {what}")]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The problem and its remedy.
        what: String,
    },
}

/// The subdirectories of the member directory that must not contain the data directory.
const RESERVED_DIRS: [&str; 9] =
    ["tls", "record", "run", "log", "salvage", "postgres", "mariadb", "mysql", "mongodb"];

/// The system user of a member on a machine without a database package.
pub const OWN_USER: &str = "sempre";

impl Config {
    /// The configured directory of an engine's binaries.
    pub fn bin_dir(&self, engine: sempre_model::Engine) -> Option<&Path> {
        use sempre_model::Engine;
        match engine {
            Engine::Postgresql => self.postgres.bin_dir.as_deref(),
            Engine::Mariadb | Engine::Mysql | Engine::Ndb => self.mariadb.bin_dir.as_deref(),
            Engine::Mongodb => self.mongodb.bin_dir.as_deref(),
            Engine::None => None,
        }
    }

    /// The engine that the tables of the config file imply. MariaDB and MySQL share a table.
    pub fn implied_engine(&self) -> sempre_model::Engine {
        use sempre_model::Engine;
        if self.mongodb != Default::default() {
            Engine::Mongodb
        } else if self.mariadb != Default::default() || self.user == "mysql" {
            Engine::Mariadb
        } else {
            Engine::default()
        }
    }

    /// Reads and validates a config file.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        Self::read_for(path, None)
    }

    /// The same for a member that is about to be created with `engine`.
    pub fn read_for(
        path: &Path,
        engine: Option<sempre_model::Engine>,
    ) -> Result<Self, ConfigError> {
        let text = sempre_fs_util::read_input(path)
            .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        Self::parse_for(&text, engine)
            .map_err(|what| ConfigError::Invalid { path: path.to_owned(), what })
    }

    /// Parses and validates the text of a config file. The error is a message for the user.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::parse_for(text, None)
    }

    /// The same for a member that is about to be created with `engine`.
    pub fn parse_for(text: &str, engine: Option<sempre_model::Engine>) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err("the file is empty; it must set `name`, `dir` and `addresses`".into());
        }
        crate::check_nesting(text)?;
        let mut config: Config = toml::from_str(text).map_err(|e| explain(&e, text))?;
        let stored = crate::MemberDir::new(&config).identity().ok().flatten().map(|it| it.engine);
        if stored.or(engine).is_some_and(|engine| !engine.has_database()) {
            (config.kind, config.route.enabled) = (MemberKind::Witness, false);
            if text.parse::<toml::Table>().is_ok_and(|keys| !keys.contains_key("user")) {
                config.user = OWN_USER.into();
            }
        }
        config.check_addresses()?;
        if !config.dir.is_absolute() {
            return Err(format!("`dir` ({}) must be an absolute path", config.dir.display()));
        }
        let ports = config.ports;
        let mut all = [ports.database, ports.read_write, ports.read_only, ports.rest, ports.peer];
        all.sort_unstable();
        if all.windows(2).any(|w| w[0] == w[1]) || all[0] == 0 {
            return Err("`[ports]`: the five ports must be different and not 0".into());
        }
        if config.tags.replicate_from.as_ref() == Some(&config.name) {
            return Err("`replicate_from` names this member itself".into());
        }
        config.check_paths()?;
        let (rest, route) = (&config.rest, &config.route);
        for (table, cert, key) in [
            ("rest", &rest.cert_file, &rest.key_file),
            ("route", &route.cert_file, &route.key_file),
        ] {
            if cert.is_some() != key.is_some() {
                return Err(format!(
                    "`[{table}]`: `cert_file` and `key_file` must be set together"
                ));
            }
        }
        config.hooks.check()?;
        devices::check(&config.device)?;
        files::check(&config.files)?;
        config.check_witness()?;
        config.check_delay()?;
        config.check_repositories()?;
        Ok(config)
    }

    /// Checks that paths are absolute, that at most one engine table is set, and that the data
    /// directory is separate from sempre's own files.
    fn check_paths(&self) -> Result<(), String> {
        let paths = [
            ("socket", &self.socket),
            ("bin_dir", &self.postgres.bin_dir),
            ("data_dir", &self.postgres.data_dir),
            ("bin_dir", &self.mariadb.bin_dir),
            ("data_dir", &self.mariadb.data_dir),
            ("ndb_bin_dir", &self.mariadb.ndb_bin_dir),
            ("client_ca_file", &self.mariadb.client_ca_file),
            ("config_file", &self.postgres.config_file),
            ("bin_dir", &self.mongodb.bin_dir),
            ("data_dir", &self.mongodb.data_dir),
            ("config_file", &self.mongodb.config_file),
            ("hba_file", &self.postgres.hba_file),
            ("cert_file", &self.rest.cert_file),
            ("key_file", &self.rest.key_file),
            ("ca_file", &self.rest.ca_file),
            ("unix_socket_dir", &self.route.unix_socket_dir),
            ("cert_file", &self.route.cert_file),
            ("key_file", &self.route.key_file),
            ("client_ca_file", &self.route.client_ca_file),
            ("database_ca_file", &self.route.database_ca_file),
        ];
        for (key, path) in paths {
            if let Some(path) = path.as_ref().filter(|path| !path.is_absolute()) {
                return Err(format!("`{key}` ({}) must be an absolute path", path.display()));
            }
        }
        if self.postgres != Postgres::default() && self.mariadb != Mariadb::default() {
            return Err(
                "`[postgres]` and `[mariadb]` (or `[mysql]`) are both set; remove one of them"
                    .into(),
            );
        }
        let has_other = self.postgres != Postgres::default() || self.mariadb != Mariadb::default();
        if has_other && self.mongodb != Mongodb::default() {
            return Err(
                "`[mongodb]` and the table of another engine are both set; remove one of them"
                    .into(),
            );
        }
        let Some(data) = self.data_dir() else { return Ok(()) };
        let shown = data.display();
        if self.dir.starts_with(data) {
            return Err(format!(
                "`dir` ({}) is inside `data_dir` ({shown}); keep them apart",
                self.dir.display()
            ));
        }
        match RESERVED_DIRS.iter().find(|own| data.starts_with(self.dir.join(own))) {
            Some(own) => {
                Err(format!("`data_dir` ({shown}) is inside sempre's own directory `{own}`"))
            }
            None => Ok(()),
        }
    }

    /// Checks that served directories overlap neither each other nor the member's directories.
    fn check_repositories(&self) -> Result<(), String> {
        for (index, rule) in self.repository.iter().enumerate() {
            rule.check().map_err(|why| format!("`[[repository]]`: {why}"))?;
            let shown = rule.folder.display();
            if rule.window_days.is_some() && self.kind != MemberKind::Witness {
                return Err(format!(
                    "`[[repository]]` {shown}: `window_days` cannot be enforced on a data member, \
                     because a database superuser can run programs on its machine; serve the \
                     directory on a witness"
                ));
            }
            let overlap =
                |other: &Path| other.starts_with(&rule.folder) || rule.folder.starts_with(other);
            if self.repository[..index].iter().any(|other| overlap(&other.folder)) {
                return Err(format!(
                    "`[[repository]]`: {shown} overlaps another repository or is listed twice"
                ));
            }
            if overlap(&self.dir)
                || [&self.postgres.data_dir, &self.mongodb.data_dir]
                    .into_iter()
                    .flatten()
                    .any(|d| overlap(d))
            {
                return Err(format!(
                    "`[[repository]]`: {shown} must not overlap the member directory or the data directory"
                ));
            }
        }
        Ok(())
    }

    /// Checks the limit of the replay delay, and the tags that contradict a delay.
    fn check_delay(&self) -> Result<(), String> {
        let (tags, max) = (&self.tags, Tags::REPLAY_DELAY_MAX_MS);
        if tags.replay_delay_ms > max {
            return Err(format!("`replay_delay_ms` must be at most {max} (24 days)"));
        }
        if tags.is_delayed() && (tags.clone_from || tags.spare) {
            return Err(
                "`replay_delay_ms` cannot be combined with `clone_from` or `spare`, because a \
                 delayed standby has old data; remove one of the tags"
                    .into(),
            );
        }
        Ok(())
    }

    /// Rejects database settings on a witness, which has no database.
    fn check_witness(&self) -> Result<(), String> {
        if self.kind != MemberKind::Witness {
            return Ok(());
        }
        let Tags {
            never_primary: _,
            priority,
            no_sync,
            no_route,
            replicate_from,
            clone_from,
            spare,
            replay_delay_ms,
        } = &self.tags;
        let set = [
            ("`[postgres]`", self.postgres != Postgres::default()),
            (
                "`[mariadb]` or `[mysql]`",
                Mariadb { ndb_bin_dir: None, ..self.mariadb.clone() } != Mariadb::default(),
            ),
            ("`[hooks]`", self.hooks != Hooks::default()),
            ("`priority`", *priority != 0),
            ("`no_sync`", *no_sync),
            ("`no_route`", *no_route),
            ("`replicate_from`", replicate_from.is_some()),
            ("`clone_from`", *clone_from),
            ("`spare`", *spare),
            ("`replay_delay_ms`", *replay_delay_ms != 0),
            ("`[parameters]`", !self.parameters.is_empty()),
        ];
        match set.iter().find(|(_, is_set)| *is_set) {
            Some((key, _)) => Err(format!(
                "{key} is not allowed on a witness, which has no database; remove it or change `kind`"
            )),
            None => Ok(()),
        }
    }

    /// The `data_dir` of whichever engine's table sets one.
    pub fn data_dir(&self) -> Option<&Path> {
        let all = [&self.postgres.data_dir, &self.mariadb.data_dir, &self.mongodb.data_dir];
        all.into_iter().find_map(|dir| dir.as_deref())
    }

    /// The member's entry in the cluster state.
    pub fn member(&self, node: NodeId) -> Member {
        Member {
            name: self.name.clone(),
            node,
            kind: self.kind,
            paths: self.addresses.iter().map(|a| NetPath { host: a.clone() }).collect(),
            ports: self.ports,
            zone: self.zone.clone(),
            tags: self.tags.clone(),
            own_certificate: false,
        }
    }
}

/// Formats a TOML error, with the nearest known key or the offending non-ASCII character.
fn explain(error: &toml::de::Error, source: &str) -> String {
    let message = error.message();
    let hint = message
        .strip_prefix("unknown field `")
        .and_then(|rest| rest.split('`').next())
        .and_then(|key| nearest(key, KEYS.iter().copied()))
        .map(|key| format!("; did you mean `{key}`?"))
        .or_else(|| {
            let found = source.get(error.span()?.start..)?.chars().next()?;
            let code = u32::from(found);
            (!found.is_ascii())
                .then(|| format!("; replace the character U+{code:04X} with plain ASCII"))
        })
        .unwrap_or_default();
    // Replace the Rust type names in serde's message.
    let text = error.to_string().replace("expected u16", "expected a port, 1 to 65535");
    let text = text.replace("expected i32", "expected a whole number, at most 9 digits");
    format!("{}{hint}", text.trim_end())
}
