//! Chooses the member that runs a drill of the database, and reacts to a failed drill.

use sempre_model::{ClusterState, MemberId, MemberKind, legacy::stored::drill_needs_backup};
use std::collections::BTreeMap;

/// Whether the backup and the log of the last drill did not reproduce the data, and no base backup
/// has ended since.
pub fn needs_backup(record: &ClusterState, repository: &str) -> bool {
    let backups = &record.backups;
    matches!(backups.proved.get(repository), Some(Err(why)) if drill_needs_backup(why))
        && backups.drilled_unix_ms.get(repository) > backups.newest_unix_ms.get(repository)
}

/// The member that runs a drill: preferably neither the primary nor the archiver. `alive` maps each
/// reachable member to whether it is archiving now.
pub fn driller(
    record: &ClusterState,
    repository: &str,
    alive: &BTreeMap<MemberId, bool>,
) -> Option<MemberId> {
    let place = record.backups.repositories.get(repository)?;
    let able = |name: &MemberId| {
        let known = record.members.get(name);
        known.is_some_and(|m| m.kind == MemberKind::Data) && place.is_reached_by(name)
    };
    let rank = |(name, archives): &(&MemberId, &bool)| {
        (record.primary.as_ref() == Some(*name), **archives, (*name).clone())
    };
    alive.iter().filter(|(name, _)| able(name)).min_by_key(rank).map(|(name, _)| name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{name, record};

    #[test]
    fn primary_runs_a_drill_only_as_the_last_resort() {
        let mut record = record(&[
            ("a", MemberKind::Data),
            ("b", MemberKind::Data),
            ("c", MemberKind::Data),
            ("w", MemberKind::Witness),
        ]);
        record.primary = Some(name("a"));
        let who = |alive: &[(&str, bool)]| {
            let alive = alive.iter().map(|(at, archives)| (name(at), *archives)).collect();
            driller(&record, "main", &alive)
        };
        assert_eq!(who(&[("a", false), ("b", true), ("c", false)]), Some(name("c")));
        assert_eq!(who(&[("a", false), ("b", true)]), Some(name("b")));
        assert_eq!(who(&[("a", false), ("w", false)]), Some(name("a")));
        assert_eq!(who(&[("w", false)]), None);
    }
}
