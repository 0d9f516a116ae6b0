//! A server's configuration as a backup keeps it, and the files that a restore writes from it.

use crate::{
    ADMIN_ROLE, Error, Instance, REPLICATION_ROLE, Result,
    adopt::rules,
    files,
    parameters::{ConfigFile, check_parameter, is_managed, parse_integer, parse_line, read_text},
    server::settings::{BUILT_IN, quote},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::Path,
};

/// The file in a restored data directory that keeps the server from reaching other systems.
pub const ISOLATION_FILE: &str = "sempre-isolation.conf";
/// The suffix of the backup's own configuration files in a restored data directory.
const ORIGINAL: &str = "from-backup";
/// Parameters that name a path or a group of the original machine.
const ONE_MACHINE: [&str; 4] =
    ["external_pid_file", "log_directory", "stats_temp_directory", "unix_socket_group"];
/// Parameters that name a file which the server needs to start with TLS.
const TLS_FILES: [&str; 5] =
    ["ssl_ca_file", "ssl_cert_file", "ssl_crl_file", "ssl_dh_params_file", "ssl_key_file"];
/// Parameters that run a command against an archive.
const ARCHIVING: [&str; 5] = [
    "archive_cleanup_command",
    "archive_command",
    "archive_library",
    "recovery_end_command",
    "restore_command",
];
/// Preloaded libraries that are known to run no jobs.
const WITHOUT_JOBS: [&str; 8] = [
    "auth_delay",
    "auto_explain",
    "passwordcheck",
    "pg_prewarm",
    "pg_stat_statements",
    "pgaudit",
    "plpgsql",
    "vector",
];

/// A configuration that refers to no other file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedConfiguration {
    /// The parameters that were set in any file or in the cluster, except managed ones.
    pub parameters: BTreeMap<String, String>,
    /// The client lines of `pg_hba.conf`.
    pub hba: Vec<String>,
    /// The lines of `pg_ident.conf`.
    pub ident: Vec<String>,
    /// The contents of TLS files outside the data directory, by parameter.
    pub tls_files: BTreeMap<String, String>,
}

impl Instance {
    /// Reads this member's configuration, given the cluster's parameters and `pg_hba.conf` lines.
    pub fn saved_configuration(
        &self,
        parameters: &BTreeMap<String, String>,
        hba: &[String],
    ) -> Result<SavedConfiguration> {
        let mut values = ConfigFile::read(self.own_config_file().as_deref())?.values;
        values.extend(parameters.iter().map(|(name, v)| (name.to_ascii_lowercase(), v.clone())));
        values.extend(ConfigFile::read([self.auto_conf().as_path()])?.values);
        let outside = TLS_FILES.iter().filter_map(|name| {
            let file = values.get(*name).filter(|file| file.starts_with('/'))?;
            Some(((*name).to_owned(), read_text(Path::new(file)).ok()?))
        });
        let own_hba = self.user_file(&self.base.hba_file, "pg_hba.conf").filter(|_| hba.is_empty());
        let ident = self.user_file(&self.base.ident_file, "pg_ident.conf").filter(|f| f.exists());
        Ok(SavedConfiguration {
            tls_files: outside.collect(),
            hba: match own_hba {
                Some(file) => rules::read(&file)?,
                None => rules::parse(&self.client_rules(hba)?),
            },
            ident: ident.map(|file| rules::read(&file)).transpose()?.unwrap_or_default(),
            parameters: portable(values),
        })
    }
}

/// The parameters that can apply to a server in another directory or on another machine.
fn portable(mut values: BTreeMap<String, String>) -> BTreeMap<String, String> {
    values.retain(|name, value| {
        !is_managed(name)
            && !ONE_MACHINE.contains(&name.as_str())
            && !name.starts_with("include")
            && check_parameter(name, value).is_ok()
    });
    values
}

impl SavedConfiguration {
    /// The configuration of a backup that has only its data directory. The cluster's access rules may
    /// have been narrower than the file there, so only local users are admitted, by their own name.
    /// Call [`Self::set_originals_aside`] first.
    pub fn of_originals(data_dir: &Path) -> Self {
        let original = |name: &str| data_dir.join(name).with_added_extension(ORIGINAL);
        let paths = ["postgresql.conf", "postgresql.auto.conf"].map(original);
        // An included file may be missing on this machine.
        let without_includes = |_| {
            let text = paths.iter().filter_map(|path| read_text(path).ok()).collect::<Vec<_>>();
            let lines = text.iter().flat_map(|text| text.lines());
            lines.filter_map(|line| parse_line(line).ok()?).collect()
        };
        let read = ConfigFile::read(paths.iter().map(|path| path.as_path()));
        Self {
            parameters: portable(read.map_or_else(without_includes, |config| config.values)),
            hba: vec!["local all all peer".to_owned()],
            ident: rules::read(&original("pg_ident.conf")).unwrap_or_default(),
            tls_files: BTreeMap::new(),
        }
    }

    /// Raises the limits to those that the server's control file or WAL showed.
    pub fn raise_limits(&mut self, limits: &BTreeMap<&'static str, u64>) {
        for (name, default) in BUILT_IN {
            let value = self.parameters.get(name).map_or(default, String::as_str);
            if let Some(limit) =
                limits.get(name).filter(|limit| Some(**limit) > parse_integer(value))
            {
                self.parameters.insert(name.to_owned(), limit.to_string());
            }
        }
    }

    /// The settings that stop archiving, subscriptions and background jobs, where there are any.
    pub fn isolation(&self, has_subscriptions: bool) -> BTreeMap<&'static str, &'static str> {
        let value = |name: &str| self.parameters.get(name).map_or("", |value| value.trim());
        let archiving = ARCHIVING.into_iter().filter(|name| !value(name).is_empty());
        let mut settings: BTreeMap<_, _> = archiving.map(|name| (name, "")).collect();
        if !["", "off"].contains(&value("archive_mode")) {
            settings.insert("archive_mode", "off");
        }
        if has_subscriptions {
            settings.insert("max_logical_replication_workers", "0");
        }
        let libraries = value("shared_preload_libraries").split(',');
        let mut libraries =
            libraries.filter_map(|name| Path::new(name.trim().trim_matches('"')).file_stem());
        if libraries.any(|name| !WITHOUT_JOBS.iter().any(|known| name == *known)) {
            settings.insert("max_worker_processes", "0");
        }
        settings
    }

    /// Renames the backup's configuration files, so that [`Self::write`] does not replace them.
    pub fn set_originals_aside(data_dir: &Path) -> Result<()> {
        for name in ["postgresql.conf", "postgresql.auto.conf", "pg_hba.conf", "pg_ident.conf"] {
            let file = data_dir.join(name);
            if file.symlink_metadata().is_ok() {
                let renamed = fs::rename(&file, file.with_added_extension(ORIGINAL));
                renamed.map_err(Error::io("rename", &file))?;
            }
        }
        Ok(())
    }

    /// Writes the configuration files of a restored data directory.
    pub fn write(&self, data_dir: &Path, isolation: &BTreeMap<&str, &str>) -> Result<()> {
        let line = |name: &str, value: &str| format!("{name} = {}\n", quote(value));
        let file = data_dir.join(ISOLATION_FILE);
        if isolation.is_empty() {
            files::remove_file(&file)?;
        } else {
            let head = "# Remove this file when this server replaces the original.\n".to_owned();
            let lines = isolation.iter().map(|(name, value)| line(name, value));
            files::write_atomically(&file, &lines.fold(head, |text, line| text + &line))?;
        }
        let mut text = "# The parameters of the server that was backed up.\n".to_owned();
        for (name, value) in &self.parameters {
            let mut value = value.clone();
            if let Some(contents) = self.tls_files.get(name).filter(|_| File::open(&value).is_err())
            {
                value = format!("{name}.pem");
                files::write_atomically(&data_dir.join(&value), contents)?;
            }
            text += &line(name, &value);
        }
        text += &line("include_if_exists", ISOLATION_FILE);
        files::write_atomically(&data_dir.join("postgresql.conf"), &text)?;
        files::write_atomically(&data_dir.join("postgresql.auto.conf"), "")?;
        // In a cluster, these roles have rules of their own before the client lines.
        let own = format!("all,replication {ADMIN_ROLE},{REPLICATION_ROLE}");
        let mut hba = vec![format!("local {own} reject"), format!("host {own} all reject")];
        hba.retain(|line| !self.hba.contains(line));
        hba.extend(self.hba.iter().cloned());
        write_rules(data_dir, Some(&hba), &self.ident)
    }
}

/// Writes `pg_hba.conf` and `pg_ident.conf` in a data directory, unless they have these rules already.
pub fn write_rules(data_dir: &Path, hba: Option<&[String]>, ident: &[String]) -> Result<()> {
    for (name, lines) in [("pg_hba.conf", hba), ("pg_ident.conf", Some(ident))] {
        let file = data_dir.join(name);
        if let Some(lines) = lines.filter(|lines| rules::read(&file).ok().as_deref() != Some(lines))
        {
            files::write_atomically(&file, &(lines.join("\n") + "\n"))?;
        }
    }
    Ok(())
}
