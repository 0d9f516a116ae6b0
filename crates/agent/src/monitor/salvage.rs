//! Warns of a salvage directory that is large or forgotten. sempre removes nothing from it, because
//! it may have the only copy of some transactions.

use sempre_model::{MemberId, observation::Warning};
use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

const BYTES_MAX: u64 = 1 << 30;
const DAYS_MAX: u64 = 7;

pub(super) fn warning(dir: &Path, member: &MemberId, now: SystemTime) -> Option<Warning> {
    let is_old = |entry: fs::DirEntry| {
        let age = entry.metadata().ok()?.modified().ok().and_then(|at| now.duration_since(at).ok());
        (age? > Duration::from_secs(DAYS_MAX * 86_400)).then_some(())
    };
    let why = if is_large(dir) {
        format!("they take more than {} GB", BYTES_MAX >> 30)
    } else {
        fs::read_dir(dir).ok()?.flatten().find_map(is_old)?;
        format!("some are older than {DAYS_MAX} days")
    };
    Some(Warning::new(
        format!("{member} keeps salvaged transactions"),
        format!("{why}, and sempre never removes them"),
        format!("recover what you need from {}, and remove its contents", dir.display()),
    ))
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

    #[test]
    fn salvage_is_reported_when_it_is_old_or_large() {
        let (dir, member) = (tempfile::tempdir().unwrap(), MemberId::new("a").unwrap());
        let why_after = |days: u64| {
            let now = SystemTime::now() + Duration::from_secs(days * 86_400);
            warning(dir.path(), &member, now).map(|warning| warning.why)
        };
        assert_eq!(why_after(30), None);
        fs::create_dir(dir.path().join("saved")).unwrap();
        let file = fs::File::create(dir.path().join("saved/wal")).unwrap();
        assert_eq!(why_after(6), None);
        assert!(why_after(8).unwrap().contains("older than 7 days"));
        file.set_len(BYTES_MAX + 1).unwrap();
        assert!(why_after(0).unwrap().contains("more than 1 GB"));
    }
}
