//! Measures the memory and the file descriptors of processes, and the disk space of directories.

use crate::process::{self, Process};
use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::mpsc::{self, RecvTimeoutError, SyncSender},
    thread::{self, JoinHandle},
    time::Duration,
};

/// The kernel keeps each process's peak, so only a peak just before its exit can be missed.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// The processes that run `binary`.
pub fn running(binary: &Path) -> Vec<Process> {
    let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let Some(wanted) = identity(binary) else { return Vec::new() };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter(|entry| identity(&entry.path().join("exe")) == Some(wanted))
        .filter_map(|entry| process::describe(entry.file_name().to_str()?.parse().ok()?))
        .collect()
}

/// The subcommand that a sempre process runs, such as `run` or `worker`.
pub fn subcommand(process: &Process) -> &str {
    let is_name = |word: &&str| !word.starts_with('-') && !word.contains('/');
    process.arguments.split(' ').skip(1).find(is_name).unwrap_or("other")
}

/// The resident memory of a process; 0 if it has exited.
pub fn resident_kb(pid: u32) -> u64 {
    status_kb(pid, "VmRSS:")
}

fn status_kb(pid: u32, key: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(key));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or_default()
}

/// The number of open file descriptors of a process.
pub fn descriptors(pid: u32) -> u64 {
    fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, |entries| entries.count() as u64)
}

/// The disk space of a file or a directory tree. Files that disappear meanwhile are left out.
pub fn disk_kb(path: &Path) -> u64 {
    let Ok(file) = fs::symlink_metadata(path) else { return 0 };
    let entries = file.is_dir().then(|| fs::read_dir(path).ok()).flatten().into_iter().flatten();
    file.blocks() / 2 + entries.flatten().map(|entry| disk_kb(&entry.path())).sum::<u64>()
}

/// A thread that records the peak memory of all processes of one binary.
#[derive(Debug)]
pub struct Peaks {
    stop: SyncSender<()>,
    thread: JoinHandle<BTreeMap<String, u64>>,
}

impl Peaks {
    /// Starts the thread. It ends when the value is dropped.
    pub fn watch(binary: PathBuf) -> Self {
        let (stop, stopped) = mpsc::sync_channel(0);
        let thread = thread::spawn(move || {
            let mut peaks = BTreeMap::<String, u64>::new();
            while stopped.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                for process in running(&binary) {
                    let peak = peaks.entry(subcommand(&process).to_owned()).or_default();
                    *peak = status_kb(process.pid, "VmHWM:").max(*peak);
                }
            }
            peaks
        });
        Self { stop, thread }
    }

    /// The largest peak of one process for each subcommand, in kB.
    pub fn finish(self) -> BTreeMap<String, u64> {
        drop(self.stop);
        self.thread.join().unwrap_or_default()
    }
}
