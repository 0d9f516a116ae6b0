//! The effective settings of a server that is about to be adopted.

use crate::{
    Flavour, History, Instance, Options, Result, Session,
    server::{
        options::{add, parse},
        parameters::is_filter,
    },
};
use serde_json::Value;
use std::{fs, path::PathBuf};

/// Name, value, and whether the value was set while the server ran. Defaults are left out, except
/// that of the character set: the agent's default differs.
const CHANGED_IN_MARIADB: &str = "SELECT LOWER(VARIABLE_NAME), GLOBAL_VALUE, GLOBAL_VALUE_ORIGIN = 'SQL' \
    FROM information_schema.SYSTEM_VARIABLES WHERE VARIABLE_NAME = 'CHARACTER_SET_SERVER' \
    OR GLOBAL_VALUE_ORIGIN IN ('SQL', 'CONFIG')";
const CHANGED_IN_MYSQL: &str = "SELECT VARIABLE_NAME, VARIABLE_VALUE, VARIABLE_SOURCE = 'DYNAMIC' \
    FROM performance_schema.variables_info JOIN performance_schema.global_variables \
    USING (VARIABLE_NAME) WHERE VARIABLE_SOURCE NOT IN ('COMPILED', 'COMMAND_LINE')";
const LOADED_PLUGINS: &str =
    "SELECT LOWER(PLUGIN_NAME) FROM information_schema.PLUGINS WHERE PLUGIN_LIBRARY IS NOT NULL";
/// The file of `SET PERSIST`.
const PERSISTED: &str = "mysqld-auto.cnf";

impl Instance {
    /// The socket of a server whose options name none.
    pub fn default_socket() -> PathBuf {
        let packaged =
            ["/run/mysqld", "/etc/mysql"].iter().any(|dir| fs::exists(dir).is_ok_and(|it| it));
        if packaged { "/run/mysqld/mysqld.sock" } else { "/tmp/mysql.sock" }.into()
    }

    /// The options of the server in order of precedence: its option file, its command line,
    /// `SET PERSIST` and `SET GLOBAL`. The command line is known only while the server runs, and
    /// `SET GLOBAL` only if the agent can log in.
    pub async fn effective_options(&self, file: Option<PathBuf>) -> Result<Options> {
        let process =
            self.unmanaged_pid()?.and_then(|pid| fs::read(format!("/proc/{pid}/cmdline")).ok());
        let arguments = String::from_utf8_lossy(&process.unwrap_or_default()).replace('\0', "\n");
        let arguments = parse(&arguments);
        let file = file.or(arguments.get("defaults_file").map(PathBuf::from));
        let mut options = match file {
            Some(file) => self.old_options(&file).await?,
            None => Options::new(),
        };
        for (name, value) in arguments {
            add(&mut options, name, value);
        }
        let mut changed = self.persisted();
        let mut plugins = Vec::new();
        if let Ok(mut session) = self.connect_running(&options).await {
            let all = session.changed_variables().await?;
            plugins
                .extend(session.query(LOADED_PLUGINS).await?.rows.into_iter().flatten().flatten());
            let is_new = |(name, _, at_run_time): &(String, String, bool)| {
                *at_run_time || !options.contains_key(name)
            };
            changed.extend(all.into_iter().filter(is_new).map(|(name, value, _)| (name, value)));
            // MariaDB does not report this default as changed, and `character_set_server` resets it.
            let collation = session.query("SELECT @@global.collation_server").await?;
            if collation.value().contains("uca1400") {
                changed.insert("collation_server".into(), collation.value().into());
            }
        }
        if let Some(zone) = changed.remove("time_zone").filter(|zone| zone != "SYSTEM") {
            changed.insert("default_time_zone".into(), zone);
        }
        // Not every variable is an option.
        let known = self.read_options(&Options::new()).await?.known;
        changed.retain(|name, value| match is_filter(name) {
            true => !value.is_empty() && value != "OFF",
            // The program does not list the options of components and installed plugins.
            false => {
                name.contains('.')
                    || plugins.iter().any(|it| name.starts_with(it))
                    || known.contains(name)
                    || options.contains_key(name)
            }
        });
        options.extend(changed);
        Ok(options)
    }

    fn persisted(&self) -> Options {
        let bytes = fs::read(self.layout.data_dir.join(PERSISTED)).unwrap_or_default();
        let file: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let groups = file.as_object().into_iter().flatten().filter_map(|(_, g)| g.as_object());
        let variable = |(name, entry): (&String, &Value)| {
            Some((name.clone(), entry.get("Value")?.as_str()?.to_owned()))
        };
        groups.flatten().filter_map(variable).collect()
    }

    /// The replication source and the transactions of the server, if it runs and the agent can log in.
    pub async fn running_state(&self, options: &Options) -> Option<(Option<String>, History)> {
        let mut session = self.connect_running(options).await.ok()?;
        let source = session.query(&session.translate("SHOW SLAVE STATUS")).await.ok()?;
        let is_of_group = source.get("Channel_Name").starts_with("group_replication");
        let host = source.get(&session.translate("Master_Host")).to_owned();
        let host = Some(host).filter(|host| !host.is_empty() && !is_of_group);
        Some((host, session.applied().await.ok()?))
    }
}

impl Session {
    async fn changed_variables(&mut self) -> Result<Vec<(String, String, bool)>> {
        let found = self.query(match self.flavour {
            Flavour::Mariadb => CHANGED_IN_MARIADB,
            Flavour::Mysql => CHANGED_IN_MYSQL,
        });
        let variable = |row: Vec<Option<String>>| {
            let [name, value, at_run_time] = <[_; 3]>::try_from(row).ok()?;
            Some((name?, value?, at_run_time? == "1"))
        };
        Ok(found.await?.rows.into_iter().filter_map(variable).collect())
    }
}
