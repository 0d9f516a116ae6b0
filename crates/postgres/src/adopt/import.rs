//! Reads the effective configuration of a server that is adopted, and plans its import.

use super::{kept_defaults, options::Options, rules};
use crate::{
    Error, Instance, Result, command,
    parameters::{
        BadParameter, ConfigFile, FEEDBACK, Stored, canonical, has_secret, parse_boolean,
        parse_integer, stored,
    },
    server::settings::least_senders,
};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

const CONFIG: &str = "postgresql.conf";
const SOCKETS: &str = "unix_socket_directories";
/// How long `pg_controldata` may take.
const READ_LIMIT: Duration = Duration::from_secs(10);
/// Parameters that only locate files, which the import reads.
const LOCATIONS: [&str; 4] = ["config_file", "data_directory", "hba_file", "ident_file"];
/// Parameters that depend on the machine.
const ONE_MACHINE: [&str; 3] = ["external_pid_file", "stats_temp_directory", "unix_socket_group"];
/// Parameters that had no effect on a server with `ssl = off`.
const TLS_FILES: [&str; 5] =
    ["ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file", "ssl_crl_dir"];

/// The configuration files of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFiles {
    /// Its `postgresql.conf`.
    pub config_file: PathBuf,
    /// Its `pg_hba.conf`.
    pub hba_file: PathBuf,
    /// Its `pg_ident.conf`.
    pub ident_file: PathBuf,
}

/// The configuration of a server, in the form in which the cluster takes it over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// Where it was read.
    pub files: ServerFiles,
    /// The cluster's parameters.
    pub parameters: BTreeMap<String, String>,
    /// The client lines of `pg_hba.conf`. Empty if the server has no such file.
    pub hba: Vec<String>,
    /// What changes and what is not imported, for the user.
    pub notes: Vec<String>,
    /// Parameters with secrets. They go to `postgresql.auto.conf`, because the cluster's
    /// configuration can be read without authentication.
    pub(super) private: BTreeMap<String, String>,
    /// The lines of `pg_ident.conf`.
    pub(super) ident: Vec<String>,
    /// The file and line index of each directive in the data directory that includes a file
    /// outside it. A copy of the data directory would not start on another machine.
    pub(super) outside_includes: Vec<(PathBuf, usize)>,
}

impl Import {
    /// The `pg_hba.conf` lines for the cluster's configuration. Lines with secrets go to the data
    /// directory instead.
    pub fn shared_hba(&self) -> &[String] {
        if self.hba.iter().any(|line| has_secret(line)) { &[] } else { &self.hba }
    }

    /// Describes the import, one fact per line.
    pub fn describe(&self) -> Vec<String> {
        let ServerFiles { config_file, hba_file, ident_file } = &self.files;
        let names: Vec<_> = self.parameters.keys().map(String::as_str).collect();
        let mut lines = vec![format!(
            "imported from {}, its includes, ALTER SYSTEM and the command line: {}",
            config_file.display(),
            names.join(", ")
        )];
        let (count, hba_file) = (self.hba.len(), hba_file.display());
        lines.push(match (self.hba.as_slice(), self.shared_hba()) {
            ([], _) => format!("not imported: {hba_file} does not exist; the default lines apply"),
            (_, []) => format!("copied to the data directory: {hba_file}, as it contains a secret"),
            _ => format!("imported from {hba_file}: {count} lines; the file is no longer read"),
        });
        if !self.ident.is_empty() {
            lines.push(format!("kept in the data directory: the maps of {}", ident_file.display()));
        }
        lines.extend(self.notes.iter().cloned());
        lines
    }

    /// The import of a server on another machine, from its values and the text of its
    /// `pg_hba.conf`.
    pub(crate) fn of_remote(
        files: ServerFiles,
        values: &BTreeMap<String, String>,
        hba: &str,
        major: u32,
    ) -> Self {
        let (parameters, notes, private, ident, outside_includes) = Default::default();
        let hba = rules::parse(hba);
        let mut import = Self { files, parameters, hba, notes, private, ident, outside_includes };
        import.add(values, false);
        import.parameters.extend(kept_defaults(major, values));
        let secrets =
            import.private.keys().map(|name| format!("not imported: {name} (it may be a secret)"));
        import.notes.extend(secrets);
        let is_local =
            |line: &String| line.starts_with("include") || line.contains('@') || has_secret(line);
        if import.hba.iter().any(is_local) {
            import.hba.clear();
            let note = "not imported: pg_hba.conf (it has a secret or refers to other files); set the lines with `sempre config edit`";
            import.notes.push(note.into());
        }
        import
    }

    /// Sorts the server's values into those that the cluster takes over and those that it does not.
    /// Only a server on this machine keeps the values that may be secrets.
    fn add(&mut self, values: &BTreeMap<String, String>, is_local: bool) {
        let value = |name: &str| values.get(name).map(|value| canonical(name, value));
        let encrypts = value("ssl").as_deref() == Some("on");
        let is_logical = value("wal_level").as_deref() == Some("logical");
        for (name, value) in values.iter().filter(|(name, _)| !LOCATIONS.contains(&name.as_str())) {
            let outcome = match name.as_str() {
                "hot_standby_feedback" if is_logical && parse_boolean(value) == Some(false) => {
                    Err(FEEDBACK.to_owned())
                }
                name if !encrypts && TLS_FILES.contains(&name) => {
                    Err("ssl was off; each member uses its own certificate".to_owned())
                }
                _ if value.contains(char::REPLACEMENT_CHARACTER) => {
                    Err("the value is not UTF-8".to_owned())
                }
                name if ONE_MACHINE.contains(&name) => Err("it depends on the machine".to_owned()),
                // It has no effect on a primary, and is often left from its time as a standby.
                "recovery_min_apply_delay" if value != "0" => Ok(Stored {
                    value: Some("0".to_owned()),
                    note: Some(format!("{name} is 0, as {value} would delay every standby")),
                }),
                _ => stored(name, value).map_err(reason_of),
            };
            let setting = format!("{name} = {value:?}");
            let is_private = match name.as_str() {
                "primary_conninfo" => true,
                name => (name.contains('.') || name.ends_with("_command")) && has_secret(&setting),
            };
            match outcome {
                Err(reason) => {
                    let shown = if is_private { name } else { &setting };
                    self.notes.push(format!("not imported: {shown} ({reason})"));
                }
                Ok(_) if is_private => {
                    self.private.insert(name.clone(), value.clone());
                    let note = format!("kept in postgresql.auto.conf: {name} (it may be a secret)");
                    self.notes.extend(is_local.then_some(note));
                }
                Ok(stored) => {
                    self.parameters.extend(stored.value.map(|value| (name.clone(), value)));
                    self.notes.extend(stored.note.map(|note| format!("changed: {note}")));
                }
            }
        }
        if encrypts {
            for (name, default) in [("ssl_cert_file", "server.crt"), ("ssl_key_file", "server.key")]
            {
                let file = self.parameters.entry(name.into()).or_insert_with(|| default.into());
                if file.starts_with('/') {
                    self.notes.push(format!("needed on every member: {file}"));
                }
            }
        }
        if is_logical && !values.contains_key("hot_standby_feedback") {
            self.notes.push(format!("changed: {FEEDBACK}"));
        }
    }
}

fn reason_of(error: BadParameter) -> String {
    match error {
        BadParameter::Managed { reason, .. } => format!("managed by sempre: {reason}"),
        BadParameter::Value { reason, .. } => reason,
        BadParameter::Name { .. } => error.to_string(),
    }
}

impl Instance {
    /// The parameters of a server that sempre does not manage, with the default of its build for
    /// `unix_socket_directories`.
    pub async fn unmanaged_parameters(&self) -> Result<BTreeMap<String, String>> {
        let options = self.last_options();
        let mut program = command::command(&self.installation.program("postgres"));
        program.arg("--describe-config");
        let described = command::run(program, "", READ_LIMIT).await?.stdout;
        let described = String::from_utf8_lossy(&described);
        let sockets = described.lines().find(|line| line.starts_with(SOCKETS));
        let sockets =
            sockets.and_then(|line| Some((SOCKETS.into(), line.split('\t').nth(4)?.into())));
        let (_, config) = self.unmanaged_config(&options)?;
        Ok(sockets.into_iter().chain(config.values).chain(options.values).collect())
    }

    fn unmanaged_config(&self, options: &Options) -> Result<(PathBuf, ConfigFile)> {
        let data_dir = &self.layout.data_dir;
        let option = |name: &str| options.values.get(name).map(PathBuf::from);
        let found = [option("config_file"), options.directory.clone().map(|d| d.join(CONFIG))];
        let found = found.into_iter().flatten().find(|file| file.is_absolute() && file.exists());
        let config_file = self.base.config_file.clone().or(found);
        if let Some(file) = &config_file {
            fs::metadata(file).map_err(Error::io("read", file))?;
        }
        let config_file = config_file.unwrap_or_else(|| data_dir.join(CONFIG));
        let config = ConfigFile::read([config_file.as_path(), &self.auto_conf()])?;
        Ok((config_file, config))
    }

    /// Reads the configuration of the server that is to be adopted. Changes nothing.
    pub async fn plan_import(&self) -> Result<Import> {
        let (data_dir, options) = (&self.layout.data_dir, self.last_options());
        let (config_file, config) = self.unmanaged_config(&options)?;
        let mut values = config.values;
        // The member keeps these.
        let is_kept = |name: &String| name == SOCKETS || name == "listen_addresses";
        values.extend(options.values.clone());
        values.retain(|name, _| !is_kept(name));
        self.keep_replication_settings(&mut values).await?;

        let locate = |configured: &Option<PathBuf>, parameter: &str, name: &str| {
            let named = configured.clone().or_else(|| Some(data_dir.join(values.get(parameter)?)));
            // The server's default is the directory of `-D`, which need not be the data directory.
            let directory = options.directory.as_deref().filter(|d| d.is_absolute());
            let usual = [directory, Some(data_dir), config_file.parent()].into_iter().flatten();
            let usual = usual.map(|directory| directory.join(name)).find(|file| file.exists());
            (named.is_some() || usual.is_some(), named.or(usual).unwrap_or(data_dir.join(name)))
        };
        let (has_hba, hba_file) = locate(&self.base.hba_file, "hba_file", "pg_hba.conf");
        let (_, ident_file) = locate(&self.base.ident_file, "ident_file", "pg_ident.conf");
        let mut hba = if has_hba { rules::read(&hba_file)? } else { Vec::new() };
        if has_hba && hba.is_empty() {
            // Without any line, the default lines would apply.
            hba.push("# The adopted server admitted no clients.".to_owned());
        }
        // The server runs without this file, too.
        let ident = if ident_file.exists() { rules::read(&ident_file)? } else { Vec::new() };

        let root = fs::canonicalize(data_dir).map_err(Error::io("read", data_dir))?;
        let is_inside = |path: &Path| fs::canonicalize(path).map(|path| path.starts_with(&root));
        let outside = config.includes.into_iter().filter(|include| {
            matches!((is_inside(&include.file), is_inside(&include.target)), (Ok(true), Ok(false)))
        });
        let mut import = Import {
            files: ServerFiles { config_file, hba_file, ident_file },
            parameters: BTreeMap::new(),
            hba,
            notes: options.others.iter().map(|o| format!("not imported: option {o}")).collect(),
            private: BTreeMap::new(),
            ident,
            outside_includes: Vec::new(),
        };
        for include in outside {
            let (target, file) = (include.target.display(), include.file.display());
            import.notes.push(format!("changed: {file} no longer includes {target}"));
            import.outside_includes.push((include.file, include.line));
        }
        import.add(&values, true);
        Ok(import)
    }

    /// The command line of the running server, or of the last one on this data directory.
    fn last_options(&self) -> Options {
        let data_dir = &self.layout.data_dir;
        let text = fs::read_to_string(data_dir.join("postmaster.opts")).unwrap_or_default();
        let options = Options::parse(&text);
        let by_sempre =
            options.values.get("config_file").is_some_and(|f| f.ends_with("/sempre.conf"));
        let by_pg_upgrade = options.others.iter().any(|option| option == "-b");
        // A copy of a data directory has the options of the original.
        let of_original = options.directory.as_ref().is_some_and(|directory| {
            directory.join("PG_VERSION").exists()
                && fs::canonicalize(directory).ok() != fs::canonicalize(data_dir).ok()
        });
        if by_sempre || by_pg_upgrade || of_original { Options::default() } else { options }
    }

    /// Raises the settings of replication to those with which the server last ran, which its files
    /// may no longer have, and leaves room for the members' slots.
    async fn keep_replication_settings(&self, values: &mut BTreeMap<String, String>) -> Result<()> {
        let mut program = command::command(&self.installation.program("pg_controldata"));
        program.arg("-D").arg(&self.layout.data_dir);
        let output = command::run(program, "", READ_LIMIT).await?;
        let is_logical = |line: &str| line.starts_with("wal_level") && line.ends_with("logical");
        if String::from_utf8_lossy(&output.stdout).lines().any(is_logical) {
            values.insert("wal_level".into(), "logical".into());
        }
        let senders = self.control_data()?.floors.get("max_wal_senders").copied().unwrap_or(0);
        let slots = self.slot_count() + least_senders(0) / 2;
        for (name, least) in [("max_wal_senders", senders), ("max_replication_slots", slots)] {
            let value = values.get(name).and_then(|value| parse_integer(value)).unwrap_or(0);
            if least > value.max(least_senders(0)) {
                values.insert(name.into(), least.to_string());
            }
        }
        Ok(())
    }
}
