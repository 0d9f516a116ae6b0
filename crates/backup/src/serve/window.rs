//! The immutability period: decides whether an object may be deleted. The module is pure.
//!
//! The period protects *backups*, not objects. An object that a recent or held backup uses stays as
//! long as that backup, however old the object is.

use crate::{
    names::{self, IDENTITY, KEYS, MARKS, OF_BACKUPS, REPOSITORY},
    wal::HISTORIES,
};
use std::time::Duration;

/// A half-written object may be deleted once it has been unchanged for this long.
const UNFINISHED_MS: u64 = 3600 * 1000;

/// The facts about an object that is to be deleted.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts<'a> {
    /// The key within its namespace.
    pub(super) key: &'a str,
    /// The time since its file's `ctime`. The file's owner can set all other timestamps.
    pub(super) age_ms: u64,
    /// A recent or held backup that uses the object.
    pub(super) kept_for: Option<String>,
    /// Whether its backup is held, or was held within the immutability period.
    pub(super) is_held: bool,
    /// Whether its backup still exists.
    pub(super) is_there: bool,
    /// Whether it is a fence and a newer fence exists.
    pub(super) is_superseded: bool,
    /// For a wrapped key: how long another key has opened the same epoch.
    pub(super) replaced_for_ms: Option<u64>,
}

fn days(ms: u64) -> String {
    match ms.div_ceil(3_600_000) {
        hours @ 0..48 => format!("{hours} hours"),
        hours => format!("{} days", hours / 24),
    }
}

/// Why the object must not be deleted. None if it may be.
pub(super) fn must_stay(facts: &Facts<'_>, window: Duration) -> Option<String> {
    let window_ms = u64::try_from(window.as_millis()).unwrap_or(u64::MAX);
    let key = facts.key;
    if key.starts_with(crate::store::dir::UNFINISHED) {
        return (facts.age_ms < UNFINISHED_MS).then(|| "it may still be written".to_owned());
    }
    if key.starts_with(names::RESERVE) {
        return None;
    }
    if names::claim_of(key).is_some()
        || key.starts_with(names::CONFIGURATION)
        || key == REPOSITORY
        || key == IDENTITY
        || key.starts_with(HISTORIES)
    {
        return Some("every backup needs it".to_owned());
    }
    if key.starts_with(names::TIE_BREAKER) {
        return Some("it keeps a second member from becoming primary".to_owned());
    }
    // A fence belongs to no backup, and the newest fence blocks every writer that the older ones
    // do.
    if names::fence_of(key).is_some() {
        return (!facts.is_superseded)
            .then(|| "it fences archivers of older generations".to_owned());
    }
    if facts.age_ms < window_ms {
        let left = days(window_ms - facts.age_ms);
        return Some(format!("it may be deleted in {left}"));
    }
    if key.starts_with(KEYS) {
        return match facts.replaced_for_ms {
            Some(ms) if ms >= window_ms => None,
            Some(ms) => Some(format!("another key replaces it in {}", days(window_ms - ms))),
            None => Some("no other key opens its epoch".to_owned()),
        };
    }
    let owner = OF_BACKUPS.into_iter().find_map(|prefix| names::owner(key, prefix));
    if let Some(owner) = owner {
        if facts.is_held {
            return Some(format!("backup {owner} is under a hold, or was until recently"));
        }
        if key.starts_with(MARKS) && facts.is_there {
            return Some(format!("backup {owner} still exists"));
        }
    }
    facts.kept_for.as_ref().map(|backup| format!("backup {backup} uses it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3600 * 1000;
    const WINDOW: Duration = Duration::from_secs(30 * 24 * 3600);

    fn old(key: &str) -> Facts<'_> {
        Facts { key, age_ms: 31 * DAY, ..Facts::default() }
    }

    #[test]
    fn object_is_deletable_only_after_the_immutability_period() {
        for key in ["packs/a/00000001", "wal/00000001/0000000000000001", "backups/a", "keeps/a"] {
            assert_eq!(must_stay(&old(key), WINDOW), None, "{key}");
            let young = Facts { age_ms: 30 * DAY - 1, ..old(key) };
            assert!(must_stay(&young, WINDOW).is_some(), "{key}");
        }
    }

    #[test]
    fn shared_objects_are_never_deletable() {
        for key in ["repository", "identity", "history/00000002", "keys/00000001.a"] {
            assert!(
                must_stay(&Facts { age_ms: 9999 * DAY, ..old(key) }, WINDOW).is_some(),
                "{key}"
            );
        }
        let replaced = |ms| Facts { replaced_for_ms: Some(ms), ..old("keys/00000001.a") };
        assert!(must_stay(&replaced(29 * DAY), WINDOW).is_some());
        assert_eq!(must_stay(&replaced(30 * DAY), WINDOW), None);
    }

    #[test]
    fn referenced_or_held_objects_are_not_deletable() {
        let used = Facts { kept_for: Some("b".into()), ..old("packs/a/00000001") };
        assert_eq!(must_stay(&used, WINDOW).unwrap(), "backup b uses it");
        for key in ["packs/a/00000001", "backups/a", "segments/a/000000", "keeps/a", "marks/a/held"]
        {
            let held = Facts { is_held: true, ..old(key) };
            assert!(must_stay(&held, WINDOW).unwrap().contains("hold"), "{key}");
        }
        let mark = Facts { is_there: true, ..old("marks/a/forgotten") };
        assert!(must_stay(&mark, WINDOW).is_some());
        assert_eq!(must_stay(&old("marks/a/forgotten"), WINDOW), None);
    }

    /// Fences are created by failovers, and belong to no backup.
    #[test]
    fn only_the_newest_fence_is_protected() {
        for age_ms in [0, 31 * DAY] {
            let fence = |is_superseded| Facts { is_superseded, age_ms, ..old("fences/007") };
            assert_eq!(must_stay(&fence(true), WINDOW), None);
            assert!(must_stay(&fence(false), WINDOW).is_some());
        }
        // Any other object under that prefix has no known meaning.
        let other = |age_ms| Facts { age_ms, is_superseded: true, ..old("fences/x") };
        assert!(must_stay(&other(0), WINDOW).is_some());
        assert_eq!(must_stay(&other(31 * DAY), WINDOW), None);
    }

    #[test]
    fn unfinished_objects_are_deletable_early() {
        let left = |age_ms| Facts { age_ms, ..old("tmp/0123") };
        assert!(must_stay(&left(UNFINISHED_MS - 1), WINDOW).is_some());
        assert_eq!(must_stay(&left(UNFINISHED_MS), WINDOW), None);
    }
}
