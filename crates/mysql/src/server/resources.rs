//! The memory and the open files that temporary servers and `mariadb-backup` get.

use nix::sys::resource::{Resource, getrlimit};
use std::{fs, path::Path};

/// The servers' default size of the buffer pool.
const MEMORY_MIN_BYTES: u64 = 128 << 20;
/// A temporary server takes this part of the available memory. A database may run beside it.
const MEMORY_DIVISOR: u64 = 4;
/// The kernel's default ceiling.
const OPEN_FILES_MAX: u64 = 1 << 20;

/// The approximate size of a backup of a data directory, whose files may change meanwhile.
pub fn data_bytes(dir: &Path) -> u64 {
    const LOGS: [&str; 6] = ["binlog.", "relay", "ib_logfile", "ibtmp", "#innodb_", "galera."];
    let size = |entry: fs::DirEntry| {
        let (name, found) = (entry.file_name(), entry.metadata().ok()?);
        let is_log = LOGS.iter().any(|log| name.to_string_lossy().starts_with(log));
        let is_data = !is_log || name.to_string_lossy().ends_with(".ibd");
        Some(if found.is_dir() {
            data_bytes(&entry.path())
        } else {
            found.len() * u64::from(is_data)
        })
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(size).sum()
}

/// The number of InnoDB tablespaces in a data directory. Each table and each partition has one.
pub fn tablespace_count(dir: &Path) -> u32 {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    // An `.isl` file names a tablespace outside the data directory.
    let is_tablespace = |entry: &fs::DirEntry| {
        entry.path().extension().is_some_and(|suffix| suffix == "ibd" || suffix == "isl")
    };
    let count =
        entries(dir).flat_map(|schema| entries(&schema.path())).filter(is_tablespace).count();
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// The size of the buffer pool with which the data in `dir` are recovered.
pub fn working_memory_bytes(dir: &Path) -> u64 {
    let data = sempre_fs_util::run_blocking(|| data_bytes(dir));
    share(sempre_fs_util::available_memory_bytes().unwrap_or_default(), data)
}

/// It is a multiple of the minimum, because MySQL rounds up to that.
fn share(available: u64, data: u64) -> u64 {
    ((available / MEMORY_DIVISOR).min(data) / MEMORY_MIN_BYTES).max(1) * MEMORY_MIN_BYTES
}

/// The number of files that the system lets `mariadb-backup` open. It keeps each tablespace open.
pub fn open_files_limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(_, hard)| hard).min(OPEN_FILES_MAX)
}

/// The option that gives `mariadb-backup` that limit.
pub fn open_files_option() -> String {
    format!("--open-files-limit={}", open_files_limit())
}

/// The options for `mariadb-backup --backup`. The tool fails at a directory that it cannot open, and
/// only root can open the `lost+found` of a data directory that is a mount point.
pub fn backup_options() -> [String; 2] {
    [open_files_option(), format!("--databases-exclude={}", sempre_fs_util::LOST_AND_FOUND)]
}

/// The limits for `mariadb-backup --prepare` on `dir`.
pub fn prepare_options(dir: &Path) -> [String; 2] {
    [format!("--use-memory={}", working_memory_bytes(dir)), open_files_option()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_and_external_tables_count_as_tablespaces() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("shop")).unwrap();
        for name in ["a.frm", "a#P#p0.ibd", "a#P#p1.ibd", "b.isl", "c.MYD", "../ibdata1"] {
            fs::write(dir.path().join("shop").join(name), "").unwrap();
        }
        assert_eq!(tablespace_count(dir.path()), 3);
    }

    #[test]
    fn working_memory_follows_the_data_up_to_a_share_of_the_machine() {
        assert_eq!(share(64 << 30, 10 << 20), MEMORY_MIN_BYTES);
        assert_eq!(share(64 << 30, 2 << 30), 2 << 30);
        assert_eq!(share(64 << 30, 1 << 40), 16 << 30);
        assert_eq!(share(0, 1 << 40), MEMORY_MIN_BYTES);
        assert!(sempre_fs_util::available_memory_bytes().is_some_and(|bytes| bytes > 0));
    }
}
