//! The state of PostgreSQL's own archiver (`archive_command`, `archive_library`), read from files
//! and processes, so that it is also known during a shutdown.

use crate::Instance;
use nix::unistd::Pid;
use std::{fs, time::Duration};

/// The WAL files that wait for the archiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveBacklog {
    /// The name of the first file.
    pub first: String,
    /// The time for which that file has waited.
    pub age: Duration,
    /// The number of files.
    pub files: usize,
}

impl Instance {
    /// The WAL files that wait for the archiver, if there are any.
    pub fn archive_backlog(&self) -> Option<ArchiveBacklog> {
        let directory = self.wal_dir().join("archive_status");
        let names = fs::read_dir(&directory).ok()?.flatten().map(|entry| entry.file_name());
        let ready: Vec<String> = names
            .filter_map(|name| Some(name.to_str()?.strip_suffix(".ready")?.to_owned()))
            .collect();
        let first = ready.iter().min()?.clone();
        let since = fs::metadata(directory.join(format!("{first}.ready"))).ok()?.modified().ok()?;
        Some(ArchiveBacklog { first, age: since.elapsed().unwrap_or_default(), files: ready.len() })
    }

    /// Whether a shutdown waits for nothing but the archiver: the shutdown checkpoint is written,
    /// and all walsenders have delivered their WAL and exited.
    pub fn shutdown_waits_for_archiver(&self) -> bool {
        // The order matters: no walsender starts after the shutdown checkpoint.
        if !self.control_data().is_ok_and(|control| control.state.is_clean()) {
            return false;
        }
        let runs = |kind| !self.processes_of_kind(kind).is_empty();
        runs("archiver") && !runs("walsender")
    }

    /// The processes that work in the data directory, and whose title begins with `kind`.
    pub(crate) fn processes_of_kind(&self, kind: &str) -> Vec<Pid> {
        let title = format!("postgres: {}: {kind}", self.me);
        let has_title = |line: Vec<u8>| line.starts_with(title.as_bytes());
        let data_dir = fs::canonicalize(&self.layout.data_dir).ok();
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten().map(|p| p.path());
        processes
            .filter(|process| fs::read_link(process.join("cwd")).ok() == data_dir)
            .filter(|process| fs::read(process.join("cmdline")).is_ok_and(has_title))
            .filter_map(|process| process.file_name()?.to_str()?.parse().ok().map(Pid::from_raw))
            .collect()
    }
}
