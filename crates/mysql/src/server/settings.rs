//! Generates the server's option file before each start. Changes to a running server are made with
//! statements.

pub(crate) mod adoption;
#[cfg(test)]
mod reference;

use crate::{
    Error, Flavour, Instance, Result, gtid,
    replication::gtid_set,
    server::{options::option_lines, schedule::SCHEDULER},
};
use sempre_model::Generation;
use std::{
    collections::BTreeMap,
    fmt::Write as _,
    path::{Path, PathBuf},
};

/// An `init_connect` value that is invalid SQL, so it disconnects every client without CONNECTION
/// ADMIN.
pub const CLOSED: &str = "sempre lets clients in once the standbys have every commit";

/// Each site has half of the standbys' server ids. A primary disconnects a standby when another
/// one connects with the same id.
const IDS_PER_SITE: u32 = gtid::STANDBY_IDS / 2;

/// How crash recovery treats transactions that are in the binary log but not committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// Commit them, because a standby may have acknowledged them.
    Keep,
    /// Roll them back, because another server is the primary and has the acknowledged ones. MySQL
    /// cannot do this: it commits them and is cloned again.
    RollBack,
}

/// The input for the option file.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The generation, if the server starts as a primary.
    pub primary_of: Option<Generation>,
    /// On a primary: commits wait for a standby.
    pub waits: bool,
    /// See [`Recovery`].
    pub recovery: Recovery,
    /// The cluster's parameters.
    pub parameters: BTreeMap<String, String>,
}

/// The parameters that sempre manages, in addition to the semi-synchronous and TLS parameters.
pub(crate) const MANAGED: [&str; 46] = [
    "bind_address",
    "binlog_format",
    "binlog_order_commits",
    "binlog_storage_engine",
    "clone_valid_donor_list",
    "datadir",
    "encrypt_binlog",
    "enforce_gtid_consistency",
    "gtid_domain_id",
    "gtid_mode",
    "gtid_strict_mode",
    "init_rpl_role",
    "innodb_flush_log_at_trx_commit",
    "innodb_read_only",
    "log_bin",
    "log_error",
    "log_replica_updates",
    "log_slave_updates",
    "offline_mode",
    "persisted_globals_load",
    "pid_file",
    "port",
    "read_only",
    "relay_log",
    "relay_log_recovery",
    "replica_net_timeout",
    "replica_parallel_type",
    "replica_preserve_commit_order",
    "report_host",
    "server_id",
    "skip_grant_tables",
    "skip_log_bin",
    "skip_networking",
    "skip_replica_start",
    "skip_slave_start",
    "skip_ssl",
    "slave_net_timeout",
    "slave_parallel_type",
    "slave_preserve_commit_order",
    "socket",
    "sql_log_bin",
    "ssl",
    "super_read_only",
    "sync_binlog",
    "sync_relay_log",
    "tmpdir",
];

/// The directory for imports and exports of files.
pub(crate) const SECURE_FILES: &str = "secure_file_priv";

/// Defaults that the cluster's parameters can override. Existing clusters run with these values,
/// so they do not change; see [`adoption`] for those of a new cluster.
pub(crate) const DEFAULTS: [(&str, &str); 3] = [
    // Without name resolution, a DNS outage cannot block logins.
    ("skip_name_resolve", "1"),
    ("character_set_server", "utf8mb4"),
    // Three days: the time that a standby can be down without needing a new clone.
    ("binlog_expire_logs_seconds", "259200"),
];
pub(crate) const MARIADB_DEFAULTS: [(&str, &str); 6] = [
    // For each standby that connects, the primary reads one file up to its GTID. Commits may wait
    // for that.
    ("max_binlog_size", "64M"),
    // This many transactions are synced together. With fewer threads than the primary has writers, a
    // standby falls behind.
    ("slave_parallel_threads", "16"),
    // A standby syncs its relay log after each event, so a large statement should have few events.
    ("binlog_row_event_max_size", "256K"),
    // In seconds. Releases a client's locks soon after its network fails, instead of after two
    // hours.
    ("tcp_keepalive_time", "10"),
    ("tcp_keepalive_interval", "1"),
    ("tcp_keepalive_probes", "10"),
];
/// By default, MariaDB 11.4 lets no binary log expire on a server without replicas, except in Galera.
const PURGE_WITHOUT_REPLICAS: (&str, &str) = ("slave_connections_needed_for_purge", "0");
pub(crate) const MYSQL_DEFAULTS: [(&str, &str); 5] = [
    // This many transactions are synced together. With MySQL's default of four, a returning member
    // may never catch up under constant writes.
    ("replica_parallel_workers", "16"),
    // A standby syncs its relay log after each event, so a transaction should have few events.
    ("binlog_transaction_compression", "1"),
    ("binlog_transaction_compression_level_zstd", "1"),
    // It costs about 100 MB and slows every start.
    ("performance_schema", "0"),
    (SECURE_FILES, "NULL"),
];

/// The agent's default for a parameter, if it differs from the server's.
pub(crate) fn default_value(flavour: Flavour, name: &str) -> Option<&'static str> {
    let of_flavour = match flavour {
        Flavour::Mariadb => &MARIADB_DEFAULTS[..],
        Flavour::Mysql => &MYSQL_DEFAULTS[..],
    };
    DEFAULTS
        .iter()
        .chain(of_flavour)
        .chain([&PURGE_WITHOUT_REPLICAS])
        .find(|(known, _)| *known == name)
        .map(|(_, value)| *value)
}

/// Whether a parameter names a directory that this machine lacks. MySQL would not start with it.
pub(crate) fn lacks_directory(flavour: Flavour, name: &str, value: &str) -> bool {
    flavour == Flavour::Mysql
        && name == SECURE_FILES
        && value.starts_with('/')
        && !Path::new(value).is_dir()
}

/// The required settings specific to MariaDB.
const MARIADB: [(&str, &str); 2] = [
    ("gtid_strict_mode", "1"),
    // The agent reads unapplied transactions from the relay logs after a restart.
    ("encrypt_binlog", "0"),
];
/// The required settings specific to MySQL.
const MYSQL: [(&str, &str); 11] = [
    // `SET PERSIST` values would override this file.
    ("persisted_globals_load", "0"),
    ("plugin_load_add", "semisync_source.so"),
    ("plugin_load_add", "semisync_replica.so"),
    ("plugin_load_add", "mysql_clone.so"),
    ("gtid_mode", "ON"),
    ("enforce_gtid_consistency", "ON"),
    // Commits without gaps, so that the transaction count is a position.
    ("binlog_order_commits", "1"),
    ("replica_preserve_commit_order", "1"),
    // Received transactions may have been acknowledged, so they must be applied, not discarded.
    ("relay_log_recovery", "0"),
    ("super_read_only", "1"),
    ("mysqlx", "0"),
];

impl Instance {
    /// The server id of this server as a standby.
    pub fn standby_id(&self) -> u32 {
        let node = u32::try_from(self.node).unwrap_or_default() % IDS_PER_SITE;
        gtid::STANDBY_IDS + u32::from(self.site().owns_even) * IDS_PER_SITE + node
    }

    /// The server id for a role.
    pub(crate) fn server_id(&self, primary_of: Option<Generation>) -> Result<u32> {
        let Some(generation) = primary_of else { return Ok(self.standby_id()) };
        let highest = match self.flavour() {
            Flavour::Mariadb => u64::from(gtid::STANDBY_IDS) - 1,
            Flavour::Mysql => gtid_set::GENERATION_MAX,
        };
        let id = u32::try_from(generation.0).ok().filter(|id| u64::from(*id) <= highest);
        id.ok_or_else(|| {
            Error::InvalidState(format!("generation {generation} exceeds the range of server ids"))
        })
    }

    /// Writes the option file.
    pub fn write_config(&self, settings: &Settings) -> Result<()> {
        self.replace_config(&self.config(settings)?)
    }

    /// Writes the option file of a server that does not replicate, such as an SQL node.
    pub fn write_standalone_config(
        &self,
        defaults: &[(&str, &str)],
        parameters: &BTreeMap<String, String>,
    ) -> Result<()> {
        let defaults = [&DEFAULTS, defaults].concat();
        self.replace_config(&render(self.flavour(), &defaults, parameters, &self.path_options()))
    }

    /// Replaces the option file for the next start. Also removes interrupted clones: if they are
    /// inside the data directory, MySQL mistakes their files for its own.
    pub(crate) fn replace_config(&self, text: &str) -> Result<()> {
        self.remove_staging()?;
        self.write_trusted()?;
        let path = self.config_file();
        sempre_fs_util::write_unsynced(&path, text.as_bytes(), 0o666)
            .map_err(Error::io("write", &path))
    }

    /// The path and address options, which are the same in every role.
    pub(crate) fn path_options(&self) -> [(&'static str, String); 9] {
        let layout = &self.layout;
        let shown = |path: PathBuf| path.display().to_string();
        let tls = |file: &str| shown(layout.tls_dir.join(file));
        let pid_file = format!("{}.pid", self.flavour().file_name());
        [
            ("datadir", shown(layout.data_dir.clone())),
            ("socket", shown(self.place_socket())),
            ("pid_file", shown(layout.run_dir.join(pid_file))),
            ("tmpdir", shown(self.tmp_dir())),
            ("port", self.port.to_string()),
            ("bind_address", self.listen_addresses.join(",")),
            ("ssl_cert", tls("member.pem")),
            ("ssl_key", tls("member.pem")),
            ("ssl_ca", shown(self.trusted_file())),
        ]
    }

    fn config(&self, settings: &Settings) -> Result<String> {
        let flavour = self.flavour();
        let on = |is: bool| if is { "1" } else { "0" }.to_owned();
        let role = match settings.recovery {
            Recovery::Keep => "MASTER",
            Recovery::RollBack => "SLAVE",
        };
        let is_primary = settings.primary_of.is_some();
        let own_settings: Vec<(&str, String)> = vec![
            ("server_id", self.server_id(settings.primary_of)?.to_string()),
            ("log_bin", "binlog".into()),
            ("log_slave_updates", on(true)),
            ("binlog_format", "ROW".into()),
            ("relay_log", "relay".into()),
            ("skip_slave_start", on(true)),
            // Acknowledged transactions are on disk.
            ("sync_binlog", on(true)),
            ("sync_relay_log", on(true)),
            ("innodb_flush_log_at_trx_commit", on(true)),
            ("rpl_semi_sync_master_wait_point", "AFTER_SYNC".into()),
            ("rpl_semi_sync_master_wait_no_slave", on(true)),
            ("rpl_semi_sync_master_timeout", flavour.semi_sync_timeout_ms().to_string()),
            ("rpl_semi_sync_master_enabled", on(is_primary && settings.waits)),
            // Reconnects to a silent primary.
            ("slave_net_timeout", crate::replication::net_timeout::USUAL_S.to_string()),
            // The agent switches this off with a statement.
            ("read_only", on(true)),
        ];
        let word = |(name, value): (&'static str, String)| (flavour.translate(name), value);
        let (defaults, own) = match flavour {
            Flavour::Mariadb => (&MARIADB_DEFAULTS[..], &MARIADB[..]),
            Flavour::Mysql => (&MYSQL_DEFAULTS[..], &MYSQL[..]),
        };
        let own = own.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        // Plugins come first, because they define further settings.
        let mut required: Vec<(String, String)> =
            own.chain(self.path_options().into_iter().chain(own_settings).map(word)).collect();
        let mut must = |name: &str, value: String| required.push((name.to_owned(), value));
        if flavour == Flavour::Mariadb {
            must("gtid_domain_id", gtid::DOMAIN.to_string());
            must("init_rpl_role", role.into());
            // When a standby stops its receiver, it logs in to the primary, which may be gone. This
            // timeout in seconds applies if `stop` cannot interrupt the wait. It is shorter than a
            // lease, which expires concurrently.
            must("rpl_semi_sync_slave_kill_conn_timeout", "1".into());
        }
        if is_primary {
            must("init_connect", format!("\"{CLOSED}\""));
        }
        let mut defaults = [&DEFAULTS[..], defaults].concat();
        if flavour == Flavour::Mariadb && self.installation.release >= (11, 4) {
            defaults.push(PURGE_WITHOUT_REPLICAS);
        }
        Ok(render(flavour, &defaults, &settings.parameters, &required))
    }
}

/// Renders an option file. The cluster's parameters override the defaults, and the required
/// settings override both.
pub(crate) fn render<N: std::fmt::Display>(
    flavour: Flavour,
    defaults: &[(&str, &str)],
    parameters: &BTreeMap<String, String>,
    required: &[(N, String)],
) -> String {
    let mut text = format!(
        "# Written by sempre before each start. Change parameters with `sempre config edit`.\n[{}]\n",
        flavour.server()
    );
    for (name, value) in defaults.iter().filter(|(name, _)| !parameters.contains_key(*name)) {
        let _ = writeln!(text, "{name} = {value}");
    }
    for (name, value) in parameters {
        // MySQL ignores the value of this option, so only its absence turns it off.
        if name == "skip_name_resolve" && (value == "0" || value.eq_ignore_ascii_case("off")) {
            continue;
        }
        let value = if lacks_directory(flavour, name, value) { "NULL" } else { value.as_str() };
        text.push_str(&option_lines(name, value));
    }
    for (name, value) in required {
        let _ = writeln!(text, "{name} = {value}");
    }
    // The agent starts the scheduler on the member that takes writes.
    if !parameters.get(SCHEDULER).is_some_and(|value| value.eq_ignore_ascii_case("DISABLED")) {
        let _ = writeln!(text, "{SCHEDULER} = OFF");
    }
    text
}
