//! The steps of `sempre leave` for MariaDB and MySQL.

use crate::{driver::MysqlDriver, server::describe};
use anyhow::Result;
use async_trait::async_trait;
use sempre_engine::{
    departure::{Departure, Edit, HEADING, Handback, PackagedServer, Request, differences},
    member_settings::Parameters,
};
use sempre_member::{Config, MemberDir};
use sempre_mysql::{Flavour, Installation, Instance, Options, option_lines};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The name of the new option file. The server reads a directory in alphabetical order.
const FILE: &str = "zz-from-sempre.cnf";
/// The options with which a server would join a group, wait for a replica, or refuse writes.
const SWITCHED_OFF: [&str; 5] = [
    "wsrep_on",
    "rpl_semi_sync_master_enabled",
    "rpl_semi_sync_source_enabled",
    "read_only",
    "super_read_only",
];

fn instance(flavour: Flavour, config: &Config) -> Result<Instance> {
    let installation = Installation::find(flavour, config.mariadb.bin_dir.as_deref())?;
    Ok(Instance { listen_addresses: vec!["127.0.0.1".into()], ..describe(config, installation) })
}

fn is_off(value: &str) -> bool {
    ["0", "off", "false"].contains(&value.to_ascii_lowercase().as_str())
}

/// The data directory of a packaged server with these options.
fn data_dir(options: &Options) -> &Path {
    Path::new(options.get("datadir").map_or("/var/lib/mysql", String::as_str))
}

fn has_binary_log(flavour: Flavour, options: &Options) -> bool {
    let is_on = options.get("log_bin").map_or(flavour == Flavour::Mysql, |it| !is_off(it));
    is_on && !options.contains_key("disable_log_bin")
}

/// The options that the server needs in addition to `base`. `all` has the cluster's parameters.
fn additions(flavour: Flavour, request: &Request<'_>, base: &Options, mut all: Options) -> Options {
    let config = request.config;
    // An adoption sets this option when it turns the binary log on.
    if !has_binary_log(flavour, base) {
        all.remove("log_bin_trust_function_creators");
    }
    // MySQL ignores the value of this option, so only its absence turns it off.
    all.retain(|name, value| {
        name != "skip_name_resolve" || !is_off(value) || base.contains_key(name)
    });
    let mut set = |name: &str, value: &str| drop(all.insert(name.into(), value.into()));
    if request.package.is_none_or(|it| it.data_dir != request.data_dir) {
        set("datadir", &request.data_dir.to_string_lossy());
    }
    if base.contains_key("port") || config.ports.database != 3306 {
        set("port", &config.ports.database.to_string());
    }
    let addresses = request.addresses(config.mariadb.config_file.is_some());
    let addresses = addresses.map(|it| it.join(","));
    if let Some(list) = addresses.filter(|it| it != "*" || base.contains_key("bind_address")) {
        set("bind_address", &list);
    }
    if let Some(socket) = request.inherited.sockets.first().filter(|_| request.package.is_none()) {
        set("socket", &socket.to_string_lossy());
    }
    // The log under an earlier name ends at the adoption.
    if has_binary_log(flavour, base) {
        set("log_bin", "binlog");
        if base.contains_key("log_bin_index") {
            set("log_bin_index", "binlog.index");
        }
    }
    for name in SWITCHED_OFF.into_iter().filter(|it| base.get(*it).is_some_and(|it| !is_off(it))) {
        set(name, "0");
    }
    // This option is on by default.
    if base.keys().any(|name| name.starts_with("group_replication_")) {
        set("group_replication_start_on_boot", "0");
    }
    if request.is_copy {
        set("read_only", "1");
        set("event_scheduler", "OFF");
        if flavour == Flavour::Mysql {
            set("super_read_only", "1");
        }
    }
    all.retain(|name, value| base.get(name) != Some(&*value));
    all
}

fn render(options: &Options) -> String {
    let lines: String = options.iter().map(|(name, value)| option_lines(name, value)).collect();
    format!("{HEADING}[mysqld]\n{lines}")
}

/// The directory that the last line of an option file includes. A file there overrides all other
/// options, and the package's own files need no change.
fn last_included_dir(text: &str) -> Option<&Path> {
    let last = text.lines().map(str::trim).rfind(|it| !it.is_empty() && !it.starts_with('#'))?;
    Some(Path::new(last.strip_prefix("!includedir")?.trim())).filter(|dir| dir.is_absolute())
}

#[async_trait]
impl Departure for MysqlDriver {
    async fn packaged_server(
        &self,
        config: &Config,
        config_file: PathBuf,
        unit: String,
    ) -> Result<PackagedServer> {
        let instance = instance(self.0, config)?;
        let options = instance.old_options(&config_file).await?;
        Ok(PackagedServer {
            unit,
            config_file,
            data_dir: data_dir(&options).components().collect(),
            port: options.get("port").and_then(|port| port.parse().ok()).unwrap_or(3306),
            start_file: None,
            objection: None,
        })
    }

    async fn plan(&self, request: &Request<'_>) -> Result<Handback> {
        let (config, instance) = (request.config, instance(self.0, request.config)?);
        let packaged = request.package.map(|it| it.config_file.clone());
        let existing = packaged.or_else(|| config.mariadb.config_file.clone());
        let before = match &existing {
            Some(file) => instance.old_options(file).await?,
            None => Options::new(),
        };
        let parameters = instance.standalone_parameters(request.parameters, &before).await?;
        let added = additions(self.0, request, &before, parameters);
        let by_member = existing.is_none();
        let file = existing.unwrap_or_else(|| MemberDir::new(config).root().join("my.cnf"));
        let present = fs::read_to_string(&file).unwrap_or_default();
        let included = last_included_dir(&present).map(|dir| dir.join(FILE));
        let path = included.unwrap_or_else(|| file.clone());
        let edit = Edit { path, text: render(&added), appends: true, by_member };
        let mut after = before.clone();
        after.extend(added);

        let mut notes = Vec::new();
        if !has_binary_log(self.0, &after) {
            notes.push("the server writes no binary log; nothing removes the files binlog.* from its data directory".to_owned());
        }
        if !after.contains_key("ssl_cert") {
            notes.push("the server no longer presents the cluster's certificate".to_owned());
        }
        notes.extend(request.is_copy.then(|| "the copy has `read_only` on".to_owned()));
        let step = "drop the accounts and the replication source of sempre; an account that is the definer of an object is locked instead";
        let start_command = vec![
            instance.installation.program(self.0.server())?.display().to_string(),
            format!("--defaults-file={}", file.display()),
        ];
        let mut differences = differences(&before, &after);
        // Without a package, the directory is written even if it stays the same.
        differences.retain(|it| it.name != "datadir" || data_dir(&before) != request.data_dir);
        Ok(Handback {
            steps: vec![step.into()],
            edits: vec![edit],
            differences,
            notes,
            start_command,
        })
    }

    async fn detach(&self, config: &Config, parameters: &Parameters, _is_copy: bool) -> Result<()> {
        let instance = instance(self.0, config)?;
        Ok(instance.detach(parameters.clone()).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn included_directory_is_used_only_if_no_option_follows_it() {
        let text = "[mysqld]\n!includedir /etc/a/\n!includedir /etc/b/\n\n# The end\n";
        assert_eq!(last_included_dir(text), Some(Path::new("/etc/b")));
        assert_eq!(last_included_dir(&format!("{text}port = 1\n")), None);
    }
}
