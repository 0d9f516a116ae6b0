//! Writes the server's configuration files.

use crate::{
    DataDir, Encryption, Instance, Result, Settings,
    files::{remove_file, write_atomically, write_unsynced},
    parameters::{ConfigFile, FLOORED, check_parameter, is_managed, parse_line, read_text},
    server::{encryption, hba, recovery_sync, settings::Local},
};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// The changes made by [`Instance::write_config`]. A running server needs a reload after any of
/// them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// `sempre.conf`.
    pub config: bool,
    /// `pg_hba.conf`.
    pub hba: bool,
    /// The replication password file.
    pub passwords: bool,
    /// The managed parameters that were removed from `postgresql.auto.conf`.
    pub removed: Vec<String>,
}

impl Changed {
    /// Whether anything changed.
    pub fn any(&self) -> bool {
        self.config || self.hba || self.passwords || !self.removed.is_empty()
    }
}

impl Instance {
    /// Writes `sempre.conf`, `pg_hba.conf` and the replication password file. `sempre.conf`
    /// includes the user's `postgresql.conf` before the managed settings. Managed parameters are
    /// removed from `postgresql.auto.conf`, which PostgreSQL reads last.
    ///
    /// Each file is replaced atomically. A running server loads them at [`crate::Session::reload`].
    ///
    /// The three generated files are not synced, because clients may be waiting for this call.
    /// After a host crash they may be stale or empty, so call this before every start. The server's
    /// role is then decided again, not read from the files. `postgresql.auto.conf` is synced.
    ///
    /// Fencing depends on the order: the password file is written first, so that no walreceiver can
    /// connect to the previous upstream.
    pub async fn write_config(&self, settings: &Settings) -> Result<Changed> {
        for (name, value) in &settings.parameters {
            check_parameter(name, value)?;
        }
        self.prepare_dirs()?;
        self.check_key(settings.encryption)?;
        let passwords = settings.upstream.as_ref().map(|u| u.pass_lines()).unwrap_or_default();
        let passwords = write_unsynced(&self.pass_file(), &passwords)?;

        let floors = match self.inspect() {
            DataDir::Present(control) => control.floors,
            _ => BTreeMap::new(),
        };
        let running_with =
            self.running_pid().map(|_| fs::read_to_string(self.config_file()).unwrap_or_default());
        let local = Local {
            // The files are counted only before a start, because clients may be waiting.
            uses_syncfs: match &running_with {
                Some(file) => file.contains(&format!("\n{} = 'syncfs'", recovery_sync::METHOD)),
                None => recovery_sync::prefers_syncfs(&self.layout.data_dir),
            },
            base: self.own_config_file(),
            own: self.own_parameters(),
            has_ca: self.ca_pem().exists(),
            auto_conf: self.read_auto_file().to_ascii_lowercase(),
            ident: self.ident_file()?,
            floors,
            slots: self.slot_count(),
            has_logical_slots: !self.slots_that_need_level_logical().is_empty(),
            decodes: self.decoding_marker().exists(),
            running_with,
        };
        let config = settings.render(self, &local);
        let clients = settings.admitted.then(|| self.client_rules(&settings.hba)).transpose()?;
        let clients =
            clients.map(|lines| hba::leading_rules(settings.trusts_routers(&local)) + &lines);
        let hba = hba::render(clients.as_deref(), settings.encryption);
        let hba = write_unsynced(&self.hba_file(), &hba)?;
        let config = write_unsynced(&self.config_file(), &config)?;
        let removed = self.clean_auto_conf(settings)?;
        Ok(Changed { config, hba, passwords, removed })
    }

    /// The logical slots with which the server does not start at `wal_level = replica`.
    pub(crate) fn slots_that_need_level_logical(&self) -> Vec<String> {
        match self.installation.major {
            ..19 => self.installed_logical_slots().unwrap_or_default(),
            _ => Vec::new(),
        }
    }

    fn decoding_marker(&self) -> PathBuf {
        self.layout.config_dir.join("logical-decoding")
    }

    /// Stores whether `effective_wal_level` is `logical`. Returns whether that has changed, in which
    /// case the configuration must be written again.
    pub fn set_decoding(&self, decodes: bool) -> Result<bool> {
        match (self.decoding_marker().exists(), decodes) {
            (false, true) => crate::files::write_atomically(&self.decoding_marker(), "on\n"),
            (true, false) => crate::files::remove_file(&self.decoding_marker()),
            _ => Ok(false),
        }
    }

    /// The member's own `postgresql.conf`.
    pub(crate) fn own_config_file(&self) -> Option<PathBuf> {
        self.user_file(&self.base.config_file, "postgresql.conf")
    }

    /// The parameters of that file. The server reports a file that cannot be parsed.
    pub(crate) fn own_parameters(&self) -> BTreeMap<String, String> {
        ConfigFile::read(self.own_config_file().as_deref()).unwrap_or_default().values
    }

    pub(crate) fn read_auto_file(&self) -> String {
        read_text(&self.auto_conf()).unwrap_or_default()
    }

    /// The number of replication slots in the data directory.
    pub(crate) fn slot_count(&self) -> u64 {
        let entries = fs::read_dir(self.layout.data_dir.join("pg_replslot")).into_iter().flatten();
        entries.flatten().filter(|entry| entry.path().extension().is_none()).count() as u64
    }

    /// The user's file: the configured one, or else the one in the data directory if it exists.
    pub(crate) fn user_file(&self, named: &Option<PathBuf>, name: &str) -> Option<PathBuf> {
        let own = self.layout.data_dir.join(name);
        named.clone().or_else(|| own.exists().then_some(own))
    }

    /// The path of `pg_ident.conf`. PostgreSQL requires the file, so an empty one is the fallback.
    fn ident_file(&self) -> Result<PathBuf> {
        let empty = self.layout.config_dir.join("pg_ident.conf");
        match self.user_file(&self.base.ident_file, "pg_ident.conf").filter(|f| f.exists()) {
            Some(file) => Ok(file),
            None => write_atomically(&empty, "").map(|_| empty),
        }
    }

    /// The client lines of `pg_hba.conf`: the cluster's lines, or else the member's own file.
    pub fn client_rules(&self, shared: &[String]) -> Result<String> {
        let file = self.user_file(&self.base.hba_file, "pg_hba.conf");
        let lines = match &file {
            _ if !shared.is_empty() => shared.join("\n"),
            Some(file) => read_text(file)?,
            None => hba::DEFAULT_CLIENT_LINES.to_owned(),
        };
        let dir = file.as_deref().and_then(Path::parent).unwrap_or(&self.layout.data_dir);
        Ok(hba::absolute_includes(&lines, dir))
    }

    /// Removes managed parameters from `postgresql.auto.conf`.
    fn clean_auto_conf(&self, settings: &Settings) -> Result<Vec<String>> {
        let file = self.auto_conf();
        let Ok(bytes) = fs::read(&file) else { return Ok(Vec::new()) };
        let (kept, removed) =
            split_auto_conf(&bytes, settings.encryption, settings.replay_delay_ms > 0);
        if !removed.is_empty() {
            tracing::warn!(
                parameters = removed.join(", "),
                "removed parameters that sempre manages from postgresql.auto.conf"
            );
            write_atomically(&file, &kept)?;
        }
        Ok(removed)
    }

    pub(crate) fn knows_an_upstream(&self) -> bool {
        fs::metadata(self.pass_file()).is_ok_and(|m| m.len() > 0)
    }

    pub(crate) fn forget_tool_passwords(&self) {
        // A failure is harmless: the file is private, and the next use overwrites it.
        let _ = remove_file(&self.tool_pass_file());
    }
}

/// Returns the lines to keep and the names of removed parameters. Values can be in any encoding.
fn split_auto_conf(
    text: &[u8],
    encryption: Encryption,
    is_delayed: bool,
) -> (Vec<u8>, Vec<String>) {
    let uses_member_key = matches!(encryption, Encryption::Mutual | Encryption::ServerOnly);
    let must_go = |name: &str, value: &str| {
        is_managed(name)
            || FLOORED.contains(&name)
            || is_delayed && name == crate::APPLY_DELAY
            || uses_member_key && encryption::PARAMETERS.contains(&name)
            // Commits would not wait for standbys, or standbys could not connect.
            || (name == "synchronous_commit" || name == "ssl" && encryption.is_on())
                && check_parameter(name, value).is_err()
    };
    let mut kept = Vec::with_capacity(text.len());
    let mut removed = Vec::new();
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        match parse_line(&String::from_utf8_lossy(line)) {
            Ok(Some((name, value))) if must_go(&name, &value) => removed.push(name),
            _ => kept.extend(line),
        }
    }
    (kept, removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_managed_lines_leave_auto_conf() {
        let stays = b"# Do not edit\na.b = '\xe9'\nsynchronous_commit = 'TRUE' # safe\n";
        let goes = b"primary_conninfo = 'host=x'\n  WAL_LEVEL minimal\nSynchronous_Commit'local'";
        let (kept, removed) = split_auto_conf(&[&stays[..], goes].concat(), Encryption::Off, false);
        assert_eq!(kept, stays);
        assert_eq!(removed, ["primary_conninfo", "wal_level", "synchronous_commit"]);
        for (encryption, count) in [(Encryption::Own, 1), (Encryption::Mutual, 2)] {
            let (_, removed) = split_auto_conf(b"ssl_ca_file = 'x'\nssl = f\n", encryption, false);
            assert_eq!(removed.len(), count);
        }
    }
}
