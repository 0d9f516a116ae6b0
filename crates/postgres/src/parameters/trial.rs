//! Checks a configuration with a trial start of PostgreSQL.
//!
//! The trial server has a temporary data directory with a control file and no WAL. It reads the
//! configuration, loads the shared libraries and the certificate, allocates shared memory and
//! parses `pg_hba.conf`. It then stops because the WAL is missing, so it never accepts a
//! connection, recovers or archives. The member's own server and data are not touched.

use super::{ConfigFile, canonical, has_secret, parse_line};
use crate::{
    Encryption, Error, Instance, Result, Settings, command, files, server::roles::DATABASE,
};
use nix::libc;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
    process::Stdio,
    time::Duration,
};
use tokio::{process::Command, time::timeout};

/// The time limit of each program of a trial.
const TRIAL_LIMIT: Duration = Duration::from_secs(30);
/// The most trials at a time. Each allocates as much shared memory as a server.
const TRIALS_MAX: usize = 8;
/// The error of a trial server that accepted its configuration.
const PASSED: &str = "required WAL directory";
/// The directories that the server opens before it looks for the WAL.
const DIRECTORIES: [&str; 7] =
    ["base", "global", "pg_dynshmem", "pg_notify", "pg_stat", "pg_stat_tmp", "pg_tblspc"];
/// Options that keep the trial server off the member's sockets and files, and its log readable.
/// The server still validates the values that these options replace.
const ISOLATION: [&str; 9] = [
    "--listen_addresses=",
    "--unix_socket_directories=.",
    "--external_pid_file=trial.pid",
    "--lc_messages=C",
    "--logging_collector=off",
    "--log_destination=stderr",
    "--log_line_prefix=",
    "--log_min_messages=warning",
    "--log_error_verbosity=default",
];
const LITTLE_MEMORY: [&str; 2] = ["--shared_buffers=16MB", "--huge_pages=off"];
/// Parameters that name a file relative to the data directory, with their defaults.
const FILES: [(&str, &str); 6] = [
    ("ssl_cert_file", "server.crt"),
    ("ssl_key_file", "server.key"),
    ("ssl_ca_file", ""),
    ("ssl_crl_file", ""),
    ("ssl_crl_dir", ""),
    ("ssl_dh_params_file", ""),
];
/// Parameters that name libraries which the server loads only after its start.
const LATE_LIBRARIES: [&str; 3] =
    ["session_preload_libraries", "local_preload_libraries", "archive_library"];
/// Log messages that do not explain a failure.
const ROUTINE: [&str; 7] = [
    "starting PostgreSQL",
    "listening on",
    "database system is shut down",
    "skipping missing configuration file",
    "sempre.conf\" contains errors",
    "checkpoint starting",
    "checkpoint complete",
];
/// The most log messages that are quoted in a rejection.
const MESSAGES_MAX: usize = 4;

/// The part of a server's configuration that the administrator chooses.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Configuration {
    /// The cluster's parameters.
    pub parameters: BTreeMap<String, String>,
    /// The client lines of `pg_hba.conf`.
    pub rules: String,
}

/// Why PostgreSQL does not run with a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// Whether the cause is a `pg_hba.conf` line rather than a parameter.
    pub in_rules: bool,
    /// The server's messages.
    pub reason: String,
}

impl Rejection {
    pub(super) fn of_parameters(reason: impl Into<String>) -> Self {
        Self { in_rules: false, reason: reason.into() }
    }
}

impl Configuration {
    /// The names, in lower case, of the parameters that differ from `other`.
    pub fn changed_from(&self, other: &BTreeMap<String, String>) -> BTreeSet<String> {
        let names = self.parameters.keys().chain(other.keys());
        let changed = names.filter(|name| self.parameters.get(*name) != other.get(*name));
        changed.map(|name| name.to_ascii_lowercase()).collect()
    }
}

impl Instance {
    /// Checks whether this member's server would start and accept sessions with a configuration.
    /// Libraries of sessions are checked only if their parameter is in `changed`. An error means
    /// that the check could not run.
    pub async fn check_start(
        &self,
        configuration: &Configuration,
        encryption: Encryption,
        changed: &BTreeSet<String>,
    ) -> Result<Option<Rejection>> {
        self.trial(configuration, encryption, changed, &BTreeSet::new()).await
    }

    /// Like [`Self::check_start`]. For the parameters in `strict`, `ALTER SYSTEM` is ignored and a
    /// warning is a rejection.
    pub(super) async fn trial(
        &self,
        configuration: &Configuration,
        encryption: Encryption,
        changed: &BTreeSet<String>,
        strict: &BTreeSet<String>,
    ) -> Result<Option<Rejection>> {
        let trial = Trial::new(self, strict)?;
        let settings = Settings {
            admitted: true,
            parameters: configuration.parameters.clone(),
            hba: vec![configuration.rules.clone()],
            encryption,
            ..Settings::primary()
        };
        match trial.0.write_config(&settings).await {
            Err(Error::Parameter(bad)) => {
                return Ok(Some(Rejection::of_parameters(bad.to_string())));
            }
            written => drop(written?),
        }
        // The server reports a file that cannot be parsed.
        let files = [trial.0.config_file(), trial.0.auto_conf()];
        let values = ConfigFile::read(files.iter().map(|f| f.as_path())).unwrap_or_default().values;

        if let Some(why) = self.unusable_log_directory(&values) {
            return Ok(Some(Rejection::of_parameters(why)));
        }
        let mut options = Vec::new();
        for (name, default) in FILES {
            let file = values.get(name).map_or(default, String::as_str);
            if !file.is_empty() {
                options.push(format!("--{name}={}", self.layout.data_dir.join(file).display()));
            }
        }
        let mut log = trial.start(&options).await?;
        if self.running_pid().is_some() && fits_after_restart(&log, &values) {
            options.extend(LITTLE_MEMORY.map(String::from));
            log = trial.start(&options).await?;
        }
        if !log.contains(PASSED) {
            let rules = fs::read_to_string(trial.0.hba_file()).unwrap_or_default();
            return Ok(Some(explain(&log, &trial.0.hba_file(), &rules)));
        }
        // An extension validates its parameters when it is loaded, and only warns.
        let warnings = log.lines().filter_map(|line| line.strip_prefix("WARNING:"));
        let mut warnings = warnings.filter(|warning| {
            strict.iter().any(|name| warning.to_ascii_lowercase().contains(&format!("\"{name}\"")))
        });
        if let Some(warning) = warnings.next() {
            return Ok(Some(Rejection::of_parameters(warning.trim())));
        }
        let is_set = |name: &&str| values.get(*name).is_some_and(|value| !value.is_empty());
        let mut late = LATE_LIBRARIES.into_iter().filter(is_set);
        if late.any(|name| changed.contains(name) || changed.contains("dynamic_library_path")) {
            return trial.open_session(values.get("archive_library").map(String::as_str)).await;
        }
        Ok(None)
    }
}

/// A temporary instance. Its files are removed when it is dropped.
struct Trial(Instance);

impl Trial {
    fn new(member: &Instance, ignored: &BTreeSet<String>) -> Result<Self> {
        let all = member.layout.config_dir.join("trial");
        let own = format!("{}-", std::process::id());
        for entry in fs::read_dir(&all).into_iter().flatten().flatten() {
            // Left by an agent that was killed.
            if !entry.file_name().to_string_lossy().starts_with(&own) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        files::private_dir(&all)?;
        let mut free = (0..TRIALS_MAX).map(|number| all.join(format!("{own}{number}")));
        let directory = free.find(|directory| fs::create_dir(directory).is_ok());
        let directory = directory
            .ok_or_else(|| Error::io("create a directory in", &all)(io::Error::last_os_error()))?;
        let mut trial = Self(member.clone());
        trial.0.base.config_file = member.own_config_file();
        trial.0.layout.config_dir = directory;
        trial.0.layout.data_dir = trial.0.layout.config_dir.join("data");

        let data = &trial.0.layout.data_dir;
        for directory in DIRECTORIES {
            files::private_dir(&data.join(directory))?;
        }
        for name in ["PG_VERSION", "global/pg_control"] {
            let file = member.layout.data_dir.join(name);
            fs::copy(&file, data.join(name)).map_err(Error::io("copy", &file))?;
        }
        // A control file that was copied during a write must not look like a bad configuration.
        trial.0.control_data()?;
        let auto = member.read_auto_file();
        let is_ignored =
            |line: &str| matches!(parse_line(line), Ok(Some((name, _))) if ignored.contains(&name));
        let kept: Vec<_> = auto.lines().filter(|line| !is_ignored(line)).collect();
        files::write_unsynced(&trial.0.auto_conf(), &kept.join("\n"))?;
        Ok(trial)
    }

    /// The server program with the configuration, on a data directory.
    fn postgres(&self, mode: &[&str], data_dir: &Path) -> Command {
        let mut postgres = command::command(&self.0.installation.program("postgres"));
        postgres.args(mode).arg("-D").arg(data_dir).args(ISOLATION);
        postgres.arg(format!("--data_directory={}", data_dir.display()));
        postgres.arg(format!("--config_file={}", self.0.config_file().display()));
        // SAFETY: between fork and exec, only system calls on constants are made.
        unsafe {
            postgres.pre_exec(|| {
                // If memory runs out, the kernel must kill this server and not the member's.
                let file = libc::open(c"/proc/self/oom_score_adj".as_ptr(), libc::O_WRONLY);
                libc::write(file, c"1000".as_ptr().cast(), 4);
                libc::close(file);
                Ok(())
            });
        }
        postgres
    }

    /// Starts the server and returns its log when it has stopped.
    async fn start(&self, options: &[String]) -> Result<String> {
        let program = self.0.installation.program("postgres");
        let mut postgres = self.postgres(&[], &self.0.layout.data_dir);
        postgres.args(options).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let child = postgres.spawn().map_err(Error::io("start", &program))?;
        let group = command::Group::of(&child);
        let late = |_| Error::TimedOut { what: "the trial start".into(), after: TRIAL_LIMIT };
        let output = timeout(TRIAL_LIMIT, child.wait_with_output()).await.map_err(late)?;
        let output = output.map_err(Error::io("wait for", &program))?;
        group.ended();
        let log = String::from_utf8_lossy(&output.stderr);
        Ok(match output.status.code() {
            Some(_) => log.into_owned(),
            None => format!("{log}\nthe server was terminated ({})", output.status),
        })
    }

    /// Opens a session, which loads the remaining libraries. A session needs a real database.
    async fn open_session(&self, archive_library: Option<&str>) -> Result<Option<Rejection>> {
        let data_dir = self.0.layout.config_dir.join("session");
        let mut initdb = command::command(&self.0.installation.program("initdb"));
        initdb.arg("-D").arg(&data_dir).args(["--no-sync", "--no-locale", "--wal-segsize=1"]);
        command::run(initdb, "", TRIAL_LIMIT).await?;

        let mut single = self.postgres(&["--single"], &data_dir);
        single.args(LITTLE_MEMORY).args(["--exit_on_error=on", "--fsync=off"]);
        single.args(["--archive_mode=off", "--log_min_error_statement=panic", DATABASE]);
        let load = archive_library.filter(|library| !library.is_empty());
        let input =
            load.map(|library| format!("LOAD E{};\n", crate::server::settings::quote(library)));
        match command::run(single, &input.unwrap_or_default(), TRIAL_LIMIT).await {
            Ok(_) => Ok(None),
            Err(Error::Tool { output, status, .. }) => {
                let reason = fatal_message(&output).unwrap_or(&status);
                Ok(Some(Rejection::of_parameters(format!("a library was not loaded: {reason}"))))
            }
            Err(other) => Err(other),
        }
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0.layout.config_dir);
    }
}

/// The last fatal error in a server's log.
pub fn fatal_message(log: &str) -> Option<&str> {
    let mut lines = log.lines().rev();
    let found = lines.find_map(|line| line.split_once("FATAL:").or(line.split_once("PANIC:")));
    found.map(|(_, message)| message.trim())
}

/// Whether the trial server failed to allocate memory that is free once the running server stops.
fn fits_after_restart(log: &str, values: &BTreeMap<String, String>) -> bool {
    let number_after = |text: &str, label: &str| {
        text.split_once(label)?.1.split_whitespace().next()?.parse::<u64>().ok()
    };
    let Some(requested) = number_after(log, "request size (currently") else { return false };
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let field = |label: &str| number_after(&memory, label).unwrap_or(0);
    let kilobytes = match values.get("huge_pages") {
        Some(value) if canonical("huge_pages", value) == "on" => {
            field("HugePages_Total:") * field("Hugepagesize:")
        }
        _ => field("MemTotal:"),
    };
    requested <= kilobytes * 1024
}

/// Summarizes the log of a server that did not start. `rules` is the text of `hba_file`.
fn explain(log: &str, hba_file: &Path, rules: &str) -> Rejection {
    let in_rules = fatal_message(log)
        .is_some_and(|fatal| fatal.starts_with("could not load") && fatal.ends_with("pg_hba.conf"));
    let position = format!(" of configuration file \"{}\"", hba_file.display());
    let mut messages: Vec<String> = Vec::new();
    // Whether hints and contexts belong to a message that is left out.
    let mut skipping = false;
    for line in log.lines().filter(|line| !line.trim().is_empty()) {
        let (level, text) = line.split_once(":  ").unwrap_or(("", line));
        if !["HINT", "DETAIL", "CONTEXT"].contains(&level) {
            skipping = ROUTINE.iter().any(|routine| text.contains(routine))
                || text.contains("record cannot match")
                || text.contains("pg_ident.conf")
                || in_rules && level == "FATAL" && !messages.is_empty();
            messages.extend((!skipping).then(|| text.to_owned()));
        } else if let Some(message) = messages.last_mut().filter(|_| !skipping) {
            let number = text.strip_prefix("line ").and_then(|rest| rest.strip_suffix(&position));
            let rule =
                number.and_then(|n| rules.lines().nth(n.parse::<usize>().ok()?.checked_sub(1)?));
            *message += &match rule {
                Some(rule) if has_secret(rule) => " in a line with a password".to_owned(),
                Some(rule) => format!(" in `{}`", rule.trim()),
                None => format!(" ({text})"),
            };
        }
    }
    let reason = messages[messages.len().saturating_sub(MESSAGES_MAX)..].join("; ");
    Rejection { in_rules, reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_that_the_running_server_holds_counts_as_available() {
        let log =
            |bytes: u64| format!("HINT:  To reduce the request size (currently {bytes} bytes)");
        assert!(fits_after_restart(&log(1 << 20), &BTreeMap::new()));
        assert!(!fits_after_restart(&log(1 << 60), &BTreeMap::new()));
        assert!(!fits_after_restart("FATAL:  could not access file", &BTreeMap::new()));
    }
}
