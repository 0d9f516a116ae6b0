//! Lists the files of a PostgreSQL data directory to back up, by the rules of `pg_basebackup`.

use crate::{Error, Result, manifest::Stamp};
use sempre_fs_util::if_found;
use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

/// The control file. It is copied last, so that it is never older than the other files.
pub const CONTROL_FILE: &str = "global/pg_control";

/// The name prefix of a restore's work directory in its target.
pub const WORK_PREFIX: &str = ".sempre-work-";

/// The directory in a restore's target that has its tablespaces. A backup reads them through their links.
pub const TABLESPACES_DIR: &str = "sempre-tablespaces";

/// Directories whose contents belong to the running server. They are backed up empty.
const EMPTIED: &[&str] = &[
    "pg_wal",
    "pg_dynshmem",
    "pg_notify",
    "pg_replslot",
    "pg_serial",
    "pg_snapshots",
    "pg_stat_tmp",
    "pg_subtrans",
];

/// Files of the running server, or of an earlier backup.
const LEFT_OUT: &[&str] = &[
    ".sempre-instant",
    ".sempre-instant.removed",
    "backup_label",
    "backup_label.old",
    "backup_manifest",
    "current_logfiles",
    "postgresql.auto.conf.tmp",
    "postmaster.opts",
    "postmaster.pid",
    "recovery.signal",
    TABLESPACES_DIR,
    "standby.signal",
    "tablespace_map",
    "tablespace_map.old",
];

/// A file, directory or link to back up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The path, relative to the data directory. Tablespaces are under `pg_tblspc/`.
    pub path: String,
    /// The path on disk.
    pub from: PathBuf,
    /// Permissions.
    pub mode: u32,
    /// The type.
    pub what: SourceContent,
}

impl Source {
    /// The size of a file, or 0 for a directory or a link.
    pub fn file_bytes(&self) -> u64 {
        if let SourceContent::File(bytes, _) = self.what { bytes } else { 0 }
    }
}

/// The type of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceContent {
    /// A directory.
    Dir,
    /// A symbolic link.
    Link(String),
    /// A file, with its size in bytes when it was listed.
    File(u64, Stamp),
}

/// Lists the sources in a data directory, sorted by path, without [`CONTROL_FILE`]. Files that
/// vanish meanwhile are omitted, because their removal is in the WAL.
pub fn list(data_dir: &Path) -> Result<Vec<Source>> {
    let mut found = Vec::new();
    walk(data_dir, "", &mut found)?;
    found.sort_by(|a, b| a.path.cmp(&b.path));
    leave_out_unlogged(&mut found, |source| &source.path);
    Ok(found)
}

fn walk(dir: &Path, below: &str, found: &mut Vec<Source>) -> Result<()> {
    for entry in fs::read_dir(dir).map_err(Error::io("list", dir))? {
        let entry = entry.map_err(Error::io("list", dir))?;
        let name = entry.file_name().into_string().map_err(|name| {
            Error::Refused(format!(
                "{} cannot be backed up: the name {name:?} is not UTF-8",
                dir.display()
            ))
        })?;
        let path = if below.is_empty() { name.clone() } else { format!("{below}/{name}") };
        if is_left_out(&path, &name) {
            continue;
        }
        let mut from = entry.path();
        // Data that were moved behind a link are copied, and restored in the link's place.
        let look = if holds_data(&path) { fs::metadata } else { fs::symlink_metadata };
        let Some(metadata) = if_found(look(from.clone())).map_err(Error::io("stat", &from))? else {
            continue;
        };
        let mode = metadata.permissions().mode() & 0o7777;
        let what = if metadata.is_dir() {
            SourceContent::Dir
        } else if metadata.is_file() {
            SourceContent::File(metadata.len(), stamp(&metadata))
        } else if metadata.is_symlink() {
            let target = fs::read_link(&from).map_err(Error::io("stat", &from))?;
            let target = target.to_str().ok_or_else(|| {
                Error::Refused(format!("the target of {} is not UTF-8", from.display()))
            })?;
            SourceContent::Link(target.to_owned())
        } else {
            // Sockets and pipes hold no data.
            continue;
        };
        let link = matches!(what, SourceContent::Link(_));
        let followed = link && (below == "pg_tblspc" || path == "pg_wal");
        found.push(Source { path: path.clone(), from: from.clone(), mode, what });
        if is_emptied(&path) {
            if link {
                // The link is restored as a directory.
                let last = found.last_mut().expect("it was just put there");
                (last.what, last.mode) = (SourceContent::Dir, 0o700);
            }
            if path == "pg_wal" {
                let archive_status = format!("{path}/archive_status");
                let what = SourceContent::Dir;
                found.push(Source { path: archive_status, from, mode: 0o700, what });
            }
            continue;
        }
        if followed {
            from = fs::canonicalize(&from).map_err(Error::io("follow", &from))?;
        }
        if metadata.is_dir() || followed {
            walk(&from, &path, found)?;
        }
    }
    Ok(())
}

/// Whether recovery writes to this path. The link of a tablespace is not such a path.
fn holds_data(path: &str) -> bool {
    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    match first {
        "pg_tblspc" => rest.is_empty() || rest.contains('/'),
        "base" | "global" | "pg_commit_ts" | "pg_logical" | "pg_multixact" | "pg_stat"
        | "pg_twophase" | "pg_xact" => true,
        _ => false,
    }
}

/// Refuses to restore a link through which recovery would write to the original server's files. The
/// first release stored such links without their contents.
pub fn check_link(path: &str, target: &str) -> Result<()> {
    match holds_data(path) {
        false => Ok(()),
        true => Err(Error::Refused(format!(
            "the backup has only a link to {target} in place of {path}, so it lacks those files. Take a new backup"
        ))),
    }
}

/// The change stamp of a file.
pub fn stamp(metadata: &fs::Metadata) -> Stamp {
    let ns = |s: i64, ns: i64| s.saturating_mul(1_000_000_000).saturating_add(ns);
    Stamp {
        inode: metadata.ino(),
        mtime_ns: ns(metadata.mtime(), metadata.mtime_nsec()),
        ctime_ns: ns(metadata.ctime(), metadata.ctime_nsec()),
    }
}

/// Whether a directory is copied without its contents.
pub fn is_emptied(path: &str) -> bool {
    EMPTIED.contains(&path)
}

/// Whether the entry with this path and name is not copied.
pub fn is_left_out(path: &str, name: &str) -> bool {
    path == CONTROL_FILE
        || LEFT_OUT.contains(&path)
        || path.starts_with(WORK_PREFIX)
        || name.starts_with("pgsql_tmp")
        || name.starts_with("pg_internal.init")
        || is_temporary_relation(path, name)
}

/// Whether the file belongs to a temporary table, such as `t3_16384` in a database's directory.
fn is_temporary_relation(path: &str, name: &str) -> bool {
    let in_database = path.starts_with("base/") || path.starts_with("pg_tblspc/");
    let numbers = name.strip_prefix('t').and_then(|rest| rest.split_once('_'));
    in_database
        && numbers.is_some_and(|(backend, relation)| {
            let digit = |c: char| c.is_ascii_digit();
            !backend.is_empty() && backend.chars().all(digit) && relation.starts_with(digit)
        })
}

/// The relation a file belongs to, and whether the file is its init fork: `16384`, `16384.1`,
/// `16384_vm`, `16384_init`.
fn relation(path: &str) -> Option<(&str, bool)> {
    let begin = path.rfind('/')? + 1;
    let digits = path[begin..].chars().take_while(char::is_ascii_digit).count();
    let rest = &path[begin + digits..];
    (digits > 0 && (rest.is_empty() || rest.starts_with(['.', '_'])))
        .then(|| (&path[..begin + digits], rest == "_init"))
}

/// Unlogged relations are emptied by recovery: only their init forks are needed.
pub fn leave_out_unlogged<T>(found: &mut Vec<T>, path_of: impl Fn(&T) -> &str) {
    let unlogged: BTreeSet<String> = found
        .iter()
        .filter_map(|source| relation(path_of(source)))
        .filter(|(_, init)| *init)
        .map(|(relation, _)| relation.to_owned())
        .collect();
    found.retain(|source| {
        let relation = relation(path_of(source));
        relation.is_none_or(|(relation, init)| init || !unlogged.contains(relation))
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_omits_files_of_the_running_server() {
        let dir = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        let put = |path: &str| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        };
        for path in [
            "PG_VERSION",
            "postmaster.pid",
            "backup_label",
            "global/pg_control",
            "global/1262",
            "global/pg_internal.init",
            "pg_wal/000000010000000000000001",
            "pg_replslot/a/state",
            "base/5/16384",
            "base/5/16384.1",
            "base/5/16384_init",
            "base/5/16384_fsm",
            "base/5/163845",
            "base/5/t3_16390",
            "base/5/t3_16390_vm",
            "base/pgsql_tmp/x",
            "pg_stat/pgstat.stat",
            "standby.signal",
        ] {
            put(path);
        }
        fs::create_dir_all(outside.path().join("PG_15_202209061/5")).unwrap();
        fs::write(outside.path().join("PG_15_202209061/5/16400"), "x").unwrap();
        fs::create_dir(dir.path().join("pg_tblspc")).unwrap();
        std::os::unix::fs::symlink(outside.path(), dir.path().join("pg_tblspc/16399")).unwrap();
        let found = list(dir.path()).unwrap();
        let paths: Vec<_> = found.iter().map(|source| source.path.as_str()).collect();
        assert_eq!(
            paths,
            [
                "PG_VERSION",
                "base",
                "base/5",
                "base/5/163845",
                "base/5/16384_init",
                "global",
                "global/1262",
                "pg_replslot",
                "pg_stat",
                "pg_stat/pgstat.stat",
                "pg_tblspc",
                "pg_tblspc/16399",
                "pg_tblspc/16399/PG_15_202209061",
                "pg_tblspc/16399/PG_15_202209061/5",
                "pg_tblspc/16399/PG_15_202209061/5/16400",
                "pg_wal",
                "pg_wal/archive_status",
            ]
        );
    }
}
