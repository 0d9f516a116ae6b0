//! The `[[device]]` tables of the config file.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The maximum of both timeouts (one day).
pub(super) const TIMEOUT_MAX_MS: u64 = 86_400_000;

/// A `[[device]]` table. Only the local config file, not the cluster state, can give access to a
/// device or name commands that run as root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Device {
    /// The block device, raw file or NBD URL, spelled as in `backup images add --path`.
    pub path: String,
    /// Whether its mounted file systems are frozen: while `snapshot_create` runs, or, without a
    /// snapshot, while the image is read. Writes to a frozen file system wait.
    #[serde(default)]
    pub freeze: bool,
    /// A file system that has been frozen for this long is thawed, and the backup fails.
    #[serde(default = "default_timeout_ms")]
    pub freeze_timeout_ms: u64,
    /// A shell command that creates a snapshot before each backup.
    pub snapshot_create: Option<String>,
    /// The device or file that `snapshot_create` creates, which is read instead of `path`. It is
    /// not used with an NBD URL.
    pub snapshot_path: Option<PathBuf>,
    /// A shell command that removes the snapshot. It also runs after a failed `snapshot_create`.
    pub snapshot_remove: Option<String>,
    /// A snapshot command that runs longer is killed.
    #[serde(default = "default_timeout_ms")]
    pub snapshot_timeout_ms: u64,
}

pub(super) fn default_timeout_ms() -> u64 {
    600_000
}

impl Device {
    /// Checks the values, without access to files.
    fn check(&self) -> Result<(), String> {
        let is_nbd = self.path.starts_with("nbd://") || self.path.starts_with("nbd+unix://");
        let timeouts = [self.freeze_timeout_ms, self.snapshot_timeout_ms];
        let has_snapshot = self.snapshot_create.is_some();
        Err(if !is_nbd && !self.path.starts_with('/') {
            "`path` must be an absolute path or an NBD URL".into()
        } else if timeouts.iter().any(|timeout| !(1..=TIMEOUT_MAX_MS).contains(timeout)) {
            format!("a timeout must be from 1 to {TIMEOUT_MAX_MS}")
        } else if has_snapshot != self.snapshot_remove.is_some() {
            "`snapshot_create` and `snapshot_remove` must be set together".into()
        } else if is_nbd && (self.freeze || self.snapshot_path.is_some()) {
            "`freeze` and `snapshot_path` do not apply to an NBD export".into()
        } else if !is_nbd && has_snapshot != self.snapshot_path.is_some() {
            "`snapshot_create` and `snapshot_path` must be set together".into()
        } else if self
            .snapshot_path
            .as_ref()
            .is_some_and(|p| !p.is_absolute() || p.as_os_str() == &*self.path)
        {
            "`snapshot_path` must be an absolute path other than `path`".into()
        } else {
            return Ok(());
        })
    }
}

/// Checks all tables.
pub(super) fn check(devices: &[Device]) -> Result<(), String> {
    for (index, device) in devices.iter().enumerate() {
        let invalid = |why| format!("`[[device]]` {}: {why}", device.path);
        device.check().map_err(invalid)?;
        if devices[..index].iter().any(|other| other.path == device.path) {
            return Err(invalid("it is listed twice".into()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn contradictory_device_tables_are_rejected() {
        let commands = "snapshot_create = 'a'\nsnapshot_remove = 'b'";
        for (table, expected) in [
            ("path = '/dev/a'\nfreeze = true".to_owned(), ""),
            (format!("path = 'nbd://a/b'\n{commands}"), ""),
            (format!("path = '/dev/a'\nsnapshot_path = '/dev/b'\n{commands}"), ""),
            ("path = 'sda'".into(), "absolute path"),
            ("path = '/dev/a'\nfreeze_timeout_ms = 0".into(), "a timeout"),
            ("path = '/dev/a'\nsnapshot_create = 'a'".into(), "`snapshot_remove` must"),
            (format!("path = '/dev/a'\n{commands}"), "`snapshot_path` must"),
            (format!("path = '/dev/a'\nsnapshot_path = '/dev/a'\n{commands}"), "other than"),
            ("path = 'nbd://a'\nfreeze = true".into(), "do not apply"),
            ("path = '/a'\n[[device]]\npath = '/a'".into(), "twice"),
        ] {
            let text = format!("name = 'a'\ndir = '/d'\naddresses = ['a']\n[[device]]\n{table}");
            let error = Config::parse(&text).err().unwrap_or_default();
            assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{error}");
        }
    }
}
