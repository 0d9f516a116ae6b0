//! Chooses how crash recovery syncs the data directory before it begins.
//!
//! By default it opens and syncs every file, which takes about a minute for 20,000 tables. `syncfs`
//! needs one call, but also writes other programs' data on the same file system.

use std::{fs, path::Path};

/// The parameter.
pub(crate) const METHOD: &str = "recovery_init_sync_method";
/// `syncfs` is used from this number of files on.
const MANY_FILES: usize = 5_000;
/// Earlier versions of Linux do not report write errors to `syncfs`.
const LINUX_MIN: [u32; 2] = [5, 8];

/// Whether `syncfs` is safe, and faster.
pub(crate) fn prefers_syncfs(data_dir: &Path) -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    reports_errors(&release) && has_many_files(data_dir)
}

fn reports_errors(release: &str) -> bool {
    let numbers = release.split(|c: char| !c.is_ascii_digit()).take(2);
    numbers.map(|number| number.parse().unwrap_or(0)).ge(LINUX_MIN)
}

fn has_many_files(data_dir: &Path) -> bool {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|e| e.path());
    let versions = entries(&data_dir.join("pg_tblspc")).flat_map(|tablespace| entries(&tablespace));
    let databases = versions.chain([data_dir.join("base")]).flat_map(|dir| entries(&dir));
    databases.flat_map(|database| entries(&database)).nth(MANY_FILES - 1).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncfs_needs_linux_5_8() {
        let releases = ["4.18.0-553.el8", "5.7.19", "5.8.0", "5.15.0-91-generic", "6.1.0", ""];
        assert_eq!(releases.map(reports_errors), [false, false, true, true, true, false]);
    }

    #[test]
    fn files_of_all_databases_and_tablespaces_count() {
        let dir = tempfile::tempdir().unwrap();
        for database in ["base/5", "pg_tblspc/16384/PG_15_202209061/5"] {
            assert!(!has_many_files(dir.path()));
            let database = dir.path().join(database);
            fs::create_dir_all(&database).unwrap();
            (0..MANY_FILES / 2).for_each(|n| fs::write(database.join(n.to_string()), "").unwrap());
        }
        assert!(has_many_files(dir.path()));
    }
}
