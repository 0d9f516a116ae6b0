//! The settings that a new or an adopted server keeps, and its values before and after an adoption.

use super::{Recovery, SECURE_FILES, Settings, default_value};
use crate::{
    Error, Flavour, GroupSettings, Instance, Options, PROXY_NETWORKS, Peer, Result,
    server::{
        options::{PLUGINS, shared},
        parameters::is_same,
    },
};
use sempre_model::Generation;
use std::{fs, path::Path, process::Stdio};

/// The defaults of sempre that replication does not need. An adopted server keeps its own values.
pub(crate) const KEPT: [&str; 11] = [
    "binlog_expire_logs_seconds",
    "binlog_row_event_max_size",
    "binlog_transaction_compression",
    "binlog_transaction_compression_level_zstd",
    "character_set_server",
    "max_binlog_size",
    "performance_schema",
    SECURE_FILES,
    "tcp_keepalive_interval",
    "tcp_keepalive_probes",
    "tcp_keepalive_time",
];

const CHARACTER_SET: &str = "character_set_server";
const COLLATION: &str = "collation_server";

/// MySQL's own defaults, where other programs can tell them from those of sempre.
pub const MYSQL_OWN_DEFAULTS: [(&str, &str); 3] = [
    ("binlog_expire_logs_seconds", "2592000"),
    ("binlog_transaction_compression", "OFF"),
    ("performance_schema", "ON"),
];

/// An option, and the default of sempre that it replaces under another name.
const ALIASES: [(&str, &str); 3] = [
    ("expire_logs_days", "binlog_expire_logs_seconds"),
    ("slave_parallel_workers", "replica_parallel_workers"),
    ("slave_parallel_workers", "slave_parallel_threads"),
];

/// The agent changes these values of the option file when it opens the primary.
const UNTIL_OPEN: [&str; 5] =
    ["event_scheduler", "init_connect", "offline_mode", "read_only", "super_read_only"];

/// Options that say how the server is started, or whose effect the member keeps.
const NO_SETTINGS: [&str; 10] = [
    "basedir",
    "console",
    "daemonize",
    "datadir",
    "defaults_extra_file",
    "defaults_file",
    "defaults_group_suffix",
    "no_defaults",
    "socket",
    "user",
];

/// Options whose values depend on the cluster's identity, its members or their roles.
const VARYING: [&str; 16] = [
    "group_replication_group_name",
    "group_replication_group_seeds",
    "group_replication_local_address",
    "log_error",
    PROXY_NETWORKS,
    "report_host",
    "rpl_semi_sync_replica_enabled",
    "rpl_semi_sync_slave_enabled",
    "server_id",
    "wsrep_cluster_address",
    "wsrep_cluster_name",
    "wsrep_node_address",
    "wsrep_provider_options",
    "wsrep_sst_auth",
    "wsrep_sst_donor",
    "wsrep_sst_receive_address",
];

/// Settings whose defaults the server chooses when it starts.
const CHOSEN_AT_START: [&str; 4] = ["pid_file", "ssl_ca", "ssl_cert", "ssl_key"];

/// The settings of a server that is about to be adopted.
#[derive(Debug)]
pub struct AdoptedSettings {
    /// The cluster parameters that keep those of its values that no option sets.
    pub kept: Options,
    /// Its present values.
    pub old: Options,
    /// The values that it has as the primary.
    pub new: Options,
    /// The names in `new` whose values are not known before the cluster runs.
    pub varying: Vec<&'static str>,
    /// Whether it has a binary log that the member does not continue.
    pub leaves_log: bool,
    /// The connections that read its binary log, as `USER@HOST`.
    pub readers: Vec<String>,
}

impl Instance {
    /// The cluster parameters with which a new server has its own defaults.
    pub async fn new_server_parameters(&self, chosen: &Options) -> Result<Options> {
        let mut kept = Options::new();
        match self.flavour() {
            Flavour::Mariadb => keep_collation(&mut kept, self.installation.release, chosen),
            Flavour::Mysql => {
                kept.extend(
                    MYSQL_OWN_DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned())),
                );
                let built_in = self.built_in_values(None).await?;
                let directory = built_in.get(SECURE_FILES).and_then(|it| usable(it));
                kept.extend(directory.map(|it| (SECURE_FILES.to_owned(), it)));
            }
        }
        Ok(kept)
    }

    /// Compares the server that has these `options` with the primary that it becomes. `chosen` are
    /// the cluster's parameters so far. The server and its files are not changed.
    pub async fn plan_adoption(
        &self,
        options: &Options,
        chosen: &Options,
        is_group: bool,
    ) -> Result<AdoptedSettings> {
        let (flavour, built_in) = (self.flavour(), self.built_in_values(None).await?);
        let mut old = built_in.clone();
        old.extend(options.clone());
        let (mut has_named_hosts, mut readers) = (false, Vec::new());
        if let Ok(mut session) = self.connect_running(options).await {
            // The account may lack the privilege. The adoption checks the accounts again.
            has_named_hosts = session.has_named_hosts().await.unwrap_or(false);
            if session.query("SELECT @@global.log_bin").await?.value() == "1" && !has_log(&old) {
                old.insert("log_bin".into(), "ON".into());
            }
            for name in CHOSEN_AT_START.into_iter().filter(|name| !options.contains_key(*name)) {
                let found = session.query(&format!("SELECT @@global.{name}")).await?;
                old.insert(name.into(), found.value().to_owned());
            }
            readers = session.log_readers().await?;
            session.close().await;
        }
        let leaves_log = has_other_log(&old, &self.layout.data_dir);
        // A server without any option is a restored one, or has none that are known.
        let mut kept = match options.is_empty() {
            true => self.new_server_parameters(chosen).await?,
            false => kept_values(flavour, &old, options),
        };
        let (imported, dropped) = shared(options);
        let mut parameters = chosen.clone();
        parameters.extend(imported);
        if flavour == Flavour::Mariadb && !options.is_empty() {
            keep_collation(&mut kept, self.installation.release, &parameters);
        }
        if has_named_hosts && !options.contains_key("skip_name_resolve") {
            kept.insert("skip_name_resolve".into(), "0".into());
        }
        let parameters: Options = kept.clone().into_iter().chain(parameters).collect();

        let mut new = with_file(parameters.clone(), &self.primary_config(parameters, is_group)?);
        let is_replaced = |name: &str| {
            ALIASES.iter().any(|(alias, of)| *of == name && options.contains_key(*alias))
        };
        new.retain(|name, _| !UNTIL_OPEN.contains(&name.as_str()) && !is_replaced(name));
        for name in dropped {
            let value = built_in.get(&name).cloned().unwrap_or_default();
            new.entry(name).or_insert(value);
        }
        new.retain(|name, _| !NO_SETTINGS.contains(&name.as_str()));
        // `skip_networking` is read as this option. Members always listen on TCP.
        new.entry("networking".into()).and_modify(|value| *value = "1".into());
        if flavour == Flavour::Mariadb {
            new.entry(PROXY_NETWORKS.into()).or_default();
        }
        let varying = VARYING.into_iter().filter(|name| new.contains_key(*name)).collect();
        Ok(AdoptedSettings { kept, old, new, varying, leaves_log, readers })
    }

    /// The option file of the first primary. The values in [`VARYING`] are placeholders.
    fn primary_config(&self, parameters: Options, is_group: bool) -> Result<String> {
        let first = Generation(1);
        if !is_group {
            let (primary_of, recovery) = (Some(first), Recovery::Keep);
            return self.config(&Settings { primary_of, waits: true, recovery, parameters });
        }
        let me = Peer {
            name: self.me.to_string(),
            host: String::new(),
            hosts: Vec::new(),
            port: self.port,
            agent_port: 0,
        };
        let settings = GroupSettings {
            cluster: String::new(),
            formed: first,
            me,
            others: Vec::new(),
            donors: Vec::new(),
            password: String::new(),
            parameters,
        };
        match self.flavour() {
            Flavour::Mariadb => self.galera_config(&settings),
            Flavour::Mysql => Ok(self.group_replication_config(&settings)),
        }
    }

    /// The cluster's parameters for a stand-alone server that also has the options in `base`. Those
    /// that only override a default of sempre are left out.
    pub async fn standalone_parameters(
        &self,
        cluster: &Options,
        base: &Options,
    ) -> Result<Options> {
        let mut all = cluster.clone();
        // The server does not start with a collation of another character set.
        match (cluster.get(CHARACTER_SET), cluster.contains_key(COLLATION)) {
            (Some(set), false) if base.contains_key(COLLATION) => {
                let collation = self.built_in_values(Some(set.as_str())).await?.remove(COLLATION);
                all.extend(collation.map(|it| (COLLATION.to_owned(), it)));
            }
            (None, true) => {
                let set = default_value(self.flavour(), CHARACTER_SET);
                all.extend(set.map(|it| (CHARACTER_SET.to_owned(), it.to_owned())));
            }
            _ => {}
        }
        drop_built_in(&mut all, base, &self.built_in_values(None).await?);
        Ok(all)
    }

    /// The values that the server program has with no option but this character set. It opens no data.
    async fn built_in_values(&self, character_set: Option<&str>) -> Result<Options> {
        let program = self.flavour().server();
        let mut why = String::new();
        // MySQL may refuse to run without the directory that it was built for.
        for option in [None, Some("--secure-file-priv=NULL")] {
            let mut help = self.installation.command(program)?;
            help.arg("--no-defaults")
                .arg(format!("--datadir={}", self.layout.config_dir.display()))
                .args(option)
                .args(character_set.map(|it| format!("--character-set-server={it}")))
                .args(["--verbose", "--help"])
                .stdin(Stdio::null())
                .kill_on_drop(true);
            let output = help.output().await.map_err(Error::io("run", program))?;
            let values = help_values(&String::from_utf8_lossy(&output.stdout));
            if !values.is_empty() {
                return Ok(values);
            }
            why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        }
        Err(Error::Program { program, why })
    }
}

/// Parses the table of values in the output of `--verbose --help`.
fn help_values(help: &str) -> Options {
    let table = help.split_once("\n-----").map_or("", |(_, table)| table);
    let mut values = Options::new();
    for line in table.lines().skip(1).take_while(|line| !line.is_empty()) {
        let (name, value) = line.split_once(' ').unwrap_or((line, ""));
        let value = match (name, value.trim()) {
            ("bind-address", "(No default value)") => "*",
            // The default of `pid-file` is in the directory that stood in for the data directory.
            ("pid-file", _) | (_, "(No default value)") => "",
            (_, "TRUE") => "ON",
            (_, "FALSE") => "OFF",
            (_, value) => value,
        };
        values.insert(name.replace('-', "_"), value.to_owned());
    }
    values
}

/// Adds the defaults and the required settings of a generated option file to its parameters.
fn with_file(mut values: Options, file: &str) -> Options {
    let lines = file.lines().take_while(|line| *line != "[sst]");
    for (name, value) in lines.filter_map(|line| line.split_once(" = ")) {
        if name.starts_with("loose_") {
            continue;
        }
        let value = match values.get(name).filter(|_| name == PLUGINS) {
            Some(earlier) => format!("{earlier};{value}"),
            None => value.to_owned(),
        };
        values.insert(name.to_owned(), value);
    }
    values
}

fn has_log(values: &Options) -> bool {
    values.get("log_bin").is_some_and(|name| !name.is_empty() && !is_same(name, "OFF"))
}

/// Whether the server has a binary log other than a member's, which is `binlog` in the data directory.
fn has_other_log(values: &Options, data_dir: &Path) -> bool {
    let is_other =
        |name: &String| data_dir.join(name).with_extension("") != data_dir.join("binlog");
    has_log(values) && values.get("log_bin").is_some_and(is_other)
}

/// The value of `secure_file_priv` as the server shows it, unless its directory does not exist.
fn usable(value: &str) -> Option<String> {
    match value.starts_with('/') {
        true => Some(fs::canonicalize(value).ok()?.display().to_string()),
        false => Some(value.to_owned()),
    }
}

/// The parameters that keep a server's `values` where none of its `options` does.
fn kept_values(flavour: Flavour, values: &Options, options: &Options) -> Options {
    // A binary log that the adoption creates has no readers yet, and MariaDB would never expire it.
    let has_new_log = flavour == Flavour::Mariadb && !has_log(values);
    let mut kept = Options::new();
    for name in KEPT {
        let (Some(default), Some(value)) = (default_value(flavour, name), values.get(name)) else {
            continue;
        };
        let is_set = options.contains_key(name)
            || ALIASES.iter().any(|(alias, of)| *of == name && options.contains_key(*alias));
        if !(is_set || is_same(value, default) || has_new_log && name.contains("binlog")) {
            kept.extend(usable(value).map(|value| (name.to_owned(), value)));
        }
    }
    // With a binary log, only a superuser could create triggers and functions.
    if !has_log(values) {
        kept.insert("log_bin_trust_function_creators".into(), "1".into());
    }
    kept
}

/// Removes the kept values that a server with the options in `base` has anyway.
fn drop_built_in(parameters: &mut Options, base: &Options, built_in: &Options) {
    parameters.retain(|name, value| {
        let name = name.as_str();
        let is_set = base.contains_key(name)
            || ALIASES.iter().any(|(alias, of)| *of == name && base.contains_key(*alias));
        let is_kept = match name {
            COLLATION => !base.contains_key(CHARACTER_SET),
            // `NULL` also stands in for a built-in directory that is missing.
            SECURE_FILES => value.as_str() != "NULL",
            _ => KEPT.contains(&name),
        };
        is_set || !is_kept || !built_in.get(name).is_some_and(|it| is_same(it, value.as_str()))
    });
}

/// The agent's `character_set_server` would replace the default collation of MariaDB 11.6 and later.
fn keep_collation(kept: &mut Options, release: (u32, u32), parameters: &Options) {
    let names = ["character_set_server", "collation_server"];
    if release >= (11, 6) && !names.iter().any(|name| parameters.contains_key(*name)) {
        kept.insert("collation_server".into(), "utf8mb4_uca1400_ai_ci".into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::options::parse;

    fn kept(flavour: Flavour, table: &str, options: &str) -> String {
        let mut values = help_values(&format!("Variables\n----- -----\n{table}\n\nTo see more"));
        let options = parse(options);
        values.extend(options.clone());
        let kept = kept_values(flavour, &values, &options).into_iter();
        kept.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn mysql_keeps_its_built_in_values_except_a_missing_directory() {
        let table = "binlog-transaction-compression   FALSE\ncharacter-set-server  utf8mb4\n\
                     log-bin  binlog\nperformance-schema  TRUE\nsecure-file-priv  /no/such/dir";
        let expected = "binlog_transaction_compression=OFF performance_schema=ON";
        assert_eq!(kept(Flavour::Mysql, table, "--port=1"), expected);
        let options = "--skip-performance-schema\n--binlog-transaction-compression";
        assert_eq!(kept(Flavour::Mysql, table, options), "");
    }

    #[test]
    fn mariadb_keeps_the_expiry_only_of_a_binary_log_that_it_had() {
        let table = "binlog-expire-logs-seconds  0\ncharacter-set-server  latin1\n\
                     log-bin  (No default value)";
        for (options, expected) in [
            ("--log-bin", "binlog_expire_logs_seconds=0 character_set_server=latin1"),
            ("--log-bin\n--expire-logs-days=10", "character_set_server=latin1"),
            ("--skip-log-bin", "character_set_server=latin1 log_bin_trust_function_creators=1"),
        ] {
            assert_eq!(kept(Flavour::Mariadb, table, options), expected);
        }
    }

    #[test]
    fn only_a_binary_log_with_another_name_or_directory_is_left() {
        let is_left = |options: &str| has_other_log(&parse(options), Path::new("/d"));
        let left = ["--log-bin", "--log-bin=old-bin", "--log-bin=/logs/binlog"];
        assert_eq!(left.map(is_left), [true; 3]);
        let others = ["", "--skip-log-bin", "--log-bin=binlog", "--log-bin=/d/binlog.log"];
        assert_eq!(others.map(is_left), [false; 4]);
    }

    #[test]
    fn standalone_server_needs_a_kept_value_only_against_another_option() {
        let built_in = parse("--character-set-server=latin1\n--binlog-expire-logs-seconds=0");
        for (base, count) in
            [("", 0), ("--character-set-server=utf8mb4", 1), ("--expire-logs-days=10", 1)]
        {
            let mut parameters = built_in.clone();
            drop_built_in(&mut parameters, &parse(base), &built_in);
            assert_eq!(parameters.len(), count, "{base}");
        }
    }

    #[test]
    fn required_settings_override_parameters_and_plugins_are_added() {
        let parameters = parse("--plugin-load-add=a.so\n--mysqlx=1");
        let file =
            "[mysqld]\nloose_mysqlx = \"1\"\nmysqlx = 0\nplugin_load_add = b.so\n[sst]\nc = 1\n";
        let expected = parse("--plugin-load-add=a.so;b.so\n--mysqlx=0");
        assert_eq!(with_file(parameters, file), expected);
    }
}
