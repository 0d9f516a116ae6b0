//! The bootstraps of a group that a server's data have passed through.
//!
//! A group that is bootstrapped from older data gives the numbers of lost transactions to new
//! ones. Positions alone then suggest that a member with the lost transactions merely lags.

use crate::{Error, Instance, Result, server::disk::write_json};
use sempre_fs_util::if_found;
use sempre_model::Lsn;
use serde::{Deserialize, Serialize};
use std::fs;

/// The file is in the data directory, so that it returns to a snapshot with the data. A state
/// transfer of Galera keeps the files whose names end like this.
pub(crate) const FILE: &str = "lineage.sempre.json";

/// One bootstrap of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrap {
    /// A random number. Two bootstraps from one snapshot have the same position and generation.
    pub id: u64,
    /// The position of the data from which the group began.
    pub from: Lsn,
    /// Positions begin again at zero.
    pub renumbers: bool,
    /// Galera: the group took a new name, because its predecessor may still run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub renames: bool,
}

/// The bootstraps, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage(pub Vec<Bootstrap>);

impl Lineage {
    /// The name of the Galera group, which has at most 32 bytes. A server joins any group of that
    /// name that it reaches.
    pub(crate) fn galera_name(&self, cluster: &str) -> String {
        match self.0.iter().rfind(|bootstrap| bootstrap.renames) {
            Some(Bootstrap { id, .. }) => format!("{cluster:.15}-{id:016x}"),
            None => cluster.to_owned(),
        }
    }

    /// Whether data with this lineage, which end at `position`, continue past the point at which
    /// the group took another course.
    pub fn has_left(&self, position: Lsn, group: &Lineage) -> bool {
        let common = self.0.iter().zip(&group.0).take_while(|(own, theirs)| own == theirs).count();
        let (own, theirs) = (&self.0[common..], &group.0[common..]);
        // The positions after a renumbering are not comparable.
        let comparable = theirs.split_inclusive(|bootstrap| bootstrap.renumbers).take(1).flatten();
        own.iter().chain(comparable).any(|bootstrap| bootstrap.from < position)
    }
}

impl Instance {
    /// The lineage of the data. `None` for restored data, and for those of an earlier release.
    pub fn lineage(&self) -> Result<Option<Lineage>> {
        let path = self.layout.data_dir.join(FILE);
        let bytes = if_found(fs::read(&path)).map_err(Error::io("read", &path))?;
        let Some(bytes) = bytes else { return Ok(None) };
        let damaged =
            |error| Error::InvalidState(format!("{} is damaged: {error}", path.display()));
        serde_json::from_slice(&bytes).map_err(damaged)
    }

    /// Stores [`Instance::lineage`].
    pub fn set_lineage(&self, lineage: &Lineage) -> Result<()> {
        write_json(&self.layout.data_dir.join(FILE), lineage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_have_left_the_group_only_beyond_a_bootstrap_that_one_side_lacks() {
        let of = |bootstraps: &[(u64, u64)]| {
            let bootstrap =
                |&(id, from)| Bootstrap { id, from: Lsn(from), renumbers: id == 9, renames: false };
            Lineage(bootstraps.iter().map(bootstrap).collect())
        };
        for (own, group, last_common) in [
            (of(&[(1, 0)]), of(&[(1, 0), (2, 50)]), 50),
            // Both began at one snapshot.
            (of(&[(1, 0), (2, 50)]), of(&[(1, 0), (3, 50)]), 50),
            (of(&[(1, 0), (2, 40)]), of(&[(1, 0), (3, 50)]), 40),
            // A member that had not caught up bootstrapped the group again.
            (of(&[]), of(&[(2, 50), (3, 30)]), 30),
            (of(&[]), of(&[(9, 50), (3, 5)]), 50),
        ] {
            assert!(!own.has_left(Lsn(last_common), &group), "{own:?} {group:?}");
            assert!(own.has_left(Lsn(last_common + 1), &group), "{own:?} {group:?}");
            assert!(!group.has_left(Lsn(1_000), &group));
        }
    }

    #[test]
    fn renamed_group_of_release_0_4_0_keeps_its_name() {
        use sempre_test_support::released::{assert_preserved, fixture, read_json};
        let stored = read_json(&fixture("c1b24fc4", "state/galera-lineage.json"));
        let lineage = Lineage::deserialize(&stored).unwrap();
        assert_preserved(&lineage, &stored);
        assert_eq!(lineage.galera_name("3215896031e3e903"), "3215896031e3e90-9cda9779af6ac726");
    }
}
