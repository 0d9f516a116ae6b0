//! Finds the running server that uses an external directory. A server's working directory is its
//! data directory, which has links to those directories.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The data directory of a running server that has a tablespace or its WAL in this directory.
/// Servers of other users are not visible.
pub fn user_of(dir: &Path) -> Option<PathBuf> {
    let dir = fs::canonicalize(dir).ok()?;
    let leads_there = |link: PathBuf| fs::canonicalize(link).is_ok_and(|to| to == dir);
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let data_dir = process.path().join("cwd");
        let noted = fs::read_to_string(data_dir.join("postmaster.pid")).ok()?;
        // Other processes, such as a shell, can have the same working directory.
        if process.file_name() != noted.lines().next()?.trim() {
            return None;
        }
        let tablespaces = fs::read_dir(data_dir.join("pg_tblspc")).into_iter().flatten().flatten();
        let mut links = tablespaces.map(|link| link.path()).chain([data_dir.join("pg_wal")]);
        links.any(leads_there).then(|| fs::read_link(&data_dir).unwrap_or(data_dir))
    })
}
