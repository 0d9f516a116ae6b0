//! Remembers that sessions of a Galera member did not replicate their changes, until a comparison
//! has covered all data. A file keeps the fact across restarts of the agent.

use anyhow::{Context, Result};
use sempre_fs_util::{if_found, run_blocking, write_durably};
use std::{fs, path::Path};

/// Holds the time of the last complete comparison before the changes, Unix ms.
const FILE: &str = "local-changes";

#[derive(Default)]
pub(super) struct LocalChanges {
    /// The file's next content, until it is written.
    unsaved: Option<u64>,
}

impl LocalChanges {
    /// Sessions have made local changes after the comparison that ended at `compared_unix_ms`.
    pub(super) fn occurred(&mut self, compared_unix_ms: u64) {
        self.unsaved = Some(compared_unix_ms);
    }

    /// Whether no complete comparison has ended since the last local changes.
    pub(super) fn are_uncompared(&mut self, dir: &Path, compared_unix_ms: u64) -> bool {
        let file = dir.join(FILE);
        let before = self.unsaved.or_else(|| fs::read_to_string(&file).ok()?.parse().ok());
        let Some(before) = before else { return false };
        // A restarted agent can have an older cluster state at first.
        let is_uncompared = compared_unix_ms <= before;
        if let Err(error) = run_blocking(|| self.store(&file, is_uncompared)) {
            tracing::warn!("{error:#}");
        }
        is_uncompared
    }

    fn store(&mut self, file: &Path, is_uncompared: bool) -> Result<()> {
        let stored = match self.unsaved {
            _ if !is_uncompared => if_found(fs::remove_file(file)).map(drop),
            Some(before) => write_durably(file, before.to_string().as_bytes(), 0o666),
            None => Ok(()),
        };
        stored.with_context(|| format!("could not update {}", file.display()))?;
        self.unsaved = None;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_stay_uncompared_across_a_restart_until_a_later_comparison() {
        let dir = tempfile::tempdir().unwrap();
        let mut changes = LocalChanges::default();
        assert!(!changes.are_uncompared(dir.path(), 0));
        changes.occurred(5);
        assert!(changes.are_uncompared(dir.path(), 5));
        let mut restarted = LocalChanges::default();
        assert!(restarted.are_uncompared(dir.path(), 0));
        assert!(!restarted.are_uncompared(dir.path(), 6));
        assert!(!restarted.are_uncompared(dir.path(), 5));
    }

    #[test]
    fn changes_of_release_0_4_0_stay_uncompared_until_a_later_comparison() {
        let (dir, compared) = (tempfile::tempdir().unwrap(), 1_799_552_966_315);
        let stored = sempre_test_support::released::fixture("d69220ca", "state/local-changes");
        fs::copy(stored, dir.path().join("local-changes")).unwrap();
        assert!(LocalChanges::default().are_uncompared(dir.path(), compared));
        assert!(!LocalChanges::default().are_uncompared(dir.path(), compared + 1));
    }
}
