//! Warns of a salvage directory that is large or forgotten, and removes its expired entries.
//!
//! An entry may have the only copy of some transactions. Its age is therefore the time for which an
//! agent has seen it, so that neither an upgrade, a long stop nor a clock jump removes it without
//! weeks of warnings.

use sempre_model::{Condition, MemberId, Warning};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

const BYTES_MAX: u64 = 1 << 30;
/// An entry is reported from this age on.
const QUIET_DAYS: u64 = 7;
/// The step in which entries age.
pub(super) const AGE_STEP: Duration = Duration::from_secs(3_600);

/// The hours for which each entry has been seen.
type Ages = BTreeMap<String, u64>;

/// The salvage directory of a member.
#[derive(Clone)]
pub(super) struct Salvage {
    pub dir: PathBuf,
    pub member: MemberId,
    /// 0 keeps every entry.
    pub keep_days: u64,
}

impl Salvage {
    /// The file is outside the directory, which an operator may empty.
    fn ages_file(&self) -> PathBuf {
        self.dir.with_file_name("salvage-ages.json")
    }

    fn ages(&self) -> Ages {
        let stored = fs::read(self.ages_file()).unwrap_or_default();
        let stored: Ages = serde_json::from_slice(&stored).unwrap_or_default();
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let age = |name: String| (name.clone(), stored.get(&name).copied().unwrap_or(0));
        names.filter(|name| name != "lost+found").map(age).collect()
    }

    /// Adds [`AGE_STEP`] to each entry, and removes the expired ones. Returns their names.
    pub fn age(&self) -> Vec<String> {
        if self.keep_days == 0 {
            let _ = fs::remove_file(self.ages_file());
            return Vec::new();
        }
        let (mut ages, mut removed) = (self.ages(), Vec::new());
        ages.retain(|name, hours| {
            *hours += 1;
            let path = self.dir.join(name);
            let is_gone = *hours >= self.keep_days.saturating_mul(24)
                && fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).is_ok();
            removed.extend(is_gone.then(|| name.clone()));
            !is_gone
        });
        // If the file is lost or damaged, the entries are kept for longer.
        let _ = match ages.is_empty() {
            true => fs::remove_file(self.ages_file()),
            false => fs::write(self.ages_file(), serde_json::to_vec(&ages).unwrap_or_default()),
        };
        removed
    }

    pub fn warning(&self, now: SystemTime) -> Option<Warning> {
        let ages = self.ages();
        let days = ages.values().max()? / 24;
        let is_old = |name: &String| {
            let changed = fs::metadata(self.dir.join(name)).and_then(|found| found.modified());
            changed.is_ok_and(|at| at + Duration::from_secs(QUIET_DAYS * 86_400) < now)
        };
        let left = self.keep_days.checked_sub(1).map(|last| last.saturating_sub(days) + 1);
        let fate = match left {
            None => "sempre never removes them".to_owned(),
            Some(days) => format!("sempre removes the oldest within {days} days"),
        };
        let why = if is_large(&self.dir) {
            format!("they take more than {} GB, and {fate}", BYTES_MAX >> 30)
        } else if days >= QUIET_DAYS || ages.keys().any(is_old) {
            format!("some are older than {QUIET_DAYS} days, and {fate}")
        } else {
            left.filter(|days| *days <= QUIET_DAYS).map(|_| fate)?
        };
        Some(Condition::SalvageKept.of(&self.member).warning(
            format!("{} keeps salvaged transactions", self.member),
            why,
            format!("recover what you need from {}, and remove its contents", self.dir.display()),
        ))
    }
}

/// Stops at the limit, because the directory may hold a whole database.
fn is_large(dir: &Path) -> bool {
    let (mut open, mut bytes) = (vec![dir.to_owned()], 0);
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            open.extend(found.is_dir().then(|| entry.path()));
            bytes += found.len();
            if bytes > BYTES_MAX {
                return true;
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn salvage(root: &Path, keep_days: u64) -> Salvage {
        let dir = root.join("salvage");
        fs::create_dir_all(dir.join("saved")).unwrap();
        Salvage { dir, member: MemberId::new("a").unwrap(), keep_days }
    }

    #[test]
    fn salvage_is_reported_when_it_is_old_or_large() {
        let root = tempfile::tempdir().unwrap();
        let salvage = salvage(root.path(), 30);
        let why_after = |days: u64| {
            let now = SystemTime::now() + Duration::from_secs(days * 86_400);
            salvage.warning(now).map(|warning| warning.why)
        };
        let file = fs::File::create(salvage.dir.join("saved/wal")).unwrap();
        assert_eq!(why_after(6), None);
        assert!(
            why_after(800).unwrap().contains("7 days, and sempre removes the oldest within 30")
        );
        file.set_len(BYTES_MAX + 1).unwrap();
        assert!(why_after(0).unwrap().contains("more than 1 GB"));
        fs::remove_dir_all(salvage.dir.join("saved")).unwrap();
        assert_eq!(why_after(30), None);
    }

    #[test]
    fn entry_is_removed_only_after_its_days_have_been_counted() {
        let root = tempfile::tempdir().unwrap();
        let salvage = salvage(root.path(), 2);
        assert!((0..47).all(|_| salvage.age().is_empty()));
        assert!(salvage.warning(SystemTime::now()).unwrap().why.contains("within 1 days"));
        fs::write(salvage.dir.join("later.sql"), "").unwrap();
        assert_eq!(salvage.age(), ["saved"]);
        assert_eq!(Vec::from_iter(salvage.ages()), [("later.sql".to_owned(), 1)]);
        let forever = Salvage { keep_days: 0, ..salvage };
        assert!((0..100).all(|_| forever.age().is_empty()));
    }
}
