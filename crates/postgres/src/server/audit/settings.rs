//! The server-wide settings, as the configuration files have them and as they are in effect.

use crate::{Instance, Result, Session, check_parameter, files, is_managed, parameters::FLOORED};
use serde::Deserialize;
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// The session's own values of two parameters hide the server's, so the query resets them for its
/// transaction. A file that is read later wins. A parameter that waits for a restart has the
/// same message as an invalid value. Some values name objects that exist only in other databases.
const SETTINGS: &str = "\
SET LOCAL synchronous_commit TO DEFAULT;
SET LOCAL default_transaction_read_only TO DEFAULT;
WITH f AS MATERIALIZED (SELECT * FROM pg_file_settings)
SELECT json_build_object(
 'in_files', ARRAY(SELECT DISTINCT ON (lower(name))
     json_build_object('name', lower(name), 'value', setting, 'file', sourcefile)
   FROM f WHERE name IS NOT NULL AND setting IS NOT NULL ORDER BY lower(name), seqno DESC),
 'in_effect', ARRAY(SELECT json_build_object('name', lower(name), 'value', setting,
     'file', sourcefile) FROM pg_settings WHERE source = 'configuration file'),
 'errors', ARRAY(SELECT json_build_object('file', sourcefile, 'line', sourceline,
     'error', replace(error, 'setting could not be applied', 'invalid value of ' || coalesce(name, '')))
   FROM f WHERE error NOT LIKE '%without restarting%' AND (error <> 'setting could not be applied'
     OR lower(name) IN (SELECT lower(name) FROM pg_settings WHERE NOT pending_restart
       AND name !~ '^default_(text_search_config|table)|^temp_tablespaces$'))
   ORDER BY seqno))";

/// One setting, and its source.
#[derive(Clone, Debug, Deserialize)]
pub struct Setting {
    /// The parameter, in lower case.
    pub name: String,
    /// Its value. That of `primary_conninfo` may contain a password.
    pub value: String,
    /// The file that sets it.
    pub file: Option<PathBuf>,
}

/// An error in a configuration file, with which the server does not start.
#[derive(Clone, Debug, Deserialize)]
pub struct FileError {
    /// The file, if the server names one.
    pub file: Option<PathBuf>,
    /// The line, if the server names one.
    pub line: Option<u32>,
    /// The server's message.
    pub error: String,
}

/// The server-wide settings.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct SettingFacts {
    /// What the next reload or start applies.
    pub in_files: Vec<Setting>,
    /// What the server has applied from the files.
    pub in_effect: Vec<Setting>,
    /// What prevents a reload.
    pub errors: Vec<FileError>,
}

/// Whether commits wait for the standbys' disks with this value of `synchronous_commit`.
pub fn waits_for_standbys(value: &str) -> bool {
    ["on", "true", "yes", "1", "remote_apply"].contains(&value.to_ascii_lowercase().as_str())
}

/// Whether sempre rejects this setting in a file other than its own.
fn is_forbidden(name: &str, value: &str) -> bool {
    match name {
        "synchronous_commit" => !waits_for_standbys(value),
        "ssl" => check_parameter(name, value).is_err(),
        _ => is_managed(name) || FLOORED.contains(&name),
    }
}

impl Setting {
    /// Whether `ALTER SYSTEM` made it.
    pub fn is_from_alter_system(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.ends_with("postgresql.auto.conf"))
    }

    /// Whether it overrides a setting that sempre manages. `own_file` is sempre's file.
    pub fn is_override(&self, own_file: &Path) -> bool {
        let Self { name, value, .. } = self;
        if self.is_from_alter_system() {
            return is_forbidden(name, value);
        }
        match name.as_str() {
            "fsync" | "full_page_writes" => value != "on",
            "synchronous_commit" => !waits_for_standbys(value),
            // sempre's file does not set these, so the user's own file can.
            "zero_damaged_pages" | "ignore_checksum_failure" | "ignore_invalid_pages" => {
                !["off", "false", "no", "0"].contains(&value.to_ascii_lowercase().as_str())
            }
            "promote_trigger_file" => !value.is_empty() && self.file.as_deref() != Some(own_file),
            _ => false,
        }
    }
}

impl Session {
    /// Reads the settings. The server parses its configuration files for this.
    pub async fn settings(&self) -> Result<SettingFacts> {
        self.json("report its settings", SETTINGS).await
    }
}

impl Instance {
    /// The time of the last `ALTER SYSTEM`.
    pub fn auto_conf_modified(&self) -> Option<SystemTime> {
        fs::metadata(self.auto_conf()).ok()?.modified().ok()
    }

    /// The parameters in `postgresql.auto.conf` that [`Instance::write_config`] will remove.
    pub fn auto_conf_overrides(&self) -> BTreeSet<String> {
        let text = fs::read_to_string(self.auto_conf()).unwrap_or_default().to_ascii_lowercase();
        let settings = text.lines().filter_map(|line| line.split_once('='));
        settings
            .map(|(name, value)| (name.trim(), value.trim().trim_matches('\'')))
            .filter(|(name, value)| is_forbidden(name, value))
            .map(|(name, _)| name.to_owned())
            .collect()
    }

    /// The generated file that was edited, if any. Edits of the client rules in `pg_hba.conf` do
    /// not count.
    pub fn edited_file(&self) -> Option<PathBuf> {
        if files::was_edited(&self.config_file()) {
            return Some(self.config_file());
        }
        let rules = fs::read_to_string(self.hba_file()).unwrap_or_default();
        (!crate::server::hba::begins_with_own_rules(&rules)).then(|| self.hba_file())
    }
}
