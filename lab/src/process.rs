//! Lists and signals the processes of a simulated host, identified by their network namespace.

use crate::topology;
use anyhow::{Result, bail};
use sempre_test_support::process as own;
use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
    process::Child,
    thread,
    time::{Duration, Instant},
};

pub use rustix::process::Signal;

/// The time limit for killed processes to exit. Only a process stuck in the kernel takes longer.
const KILL_DEADLINE: Duration = Duration::from_secs(10);
/// How long a child may take to exit after SIGTERM.
const STOP_DEADLINE: Duration = Duration::from_secs(20);

/// One process of a host.
#[derive(Clone, Debug)]
pub struct Process {
    /// Its process ID.
    pub pid: u32,
    /// Its parent's process ID.
    pub parent: u32,
    /// Its short name (`comm`).
    pub name: String,
    /// Its arguments, separated by spaces.
    pub arguments: String,
}

/// The identity of the network namespace that a file refers to.
fn identity(namespace: impl AsRef<Path>) -> Option<(u64, u64)> {
    fs::metadata(namespace).ok().map(|found| (found.dev(), found.ino()))
}

fn is_in(namespace: &Path, pid: u32) -> bool {
    identity(format!("/proc/{pid}/ns/net")).is_some_and(|it| Some(it) == identity(namespace))
}

/// All processes, except zombies, in the network namespace mounted at `namespace`.
pub fn in_namespace(namespace: &Path) -> Vec<Process> {
    let Some(wanted) = identity(namespace) else { return vec![] };
    let Ok(entries) = fs::read_dir("/proc") else { return vec![] };
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid: &u32| identity(format!("/proc/{pid}/ns/net")) == Some(wanted))
        .filter_map(describe)
        .collect()
}

/// Reads a process from `/proc`; `None` if it has exited.
pub fn describe(pid: u32) -> Option<Process> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let field = |key: &str| status.lines().find_map(|line| line.strip_prefix(key)).map(str::trim);
    // The state is that of the main thread. The files stay open and locked until all threads have
    // exited.
    if field("State:")?.starts_with('Z') && field("Threads:")? == "1" {
        return None;
    }
    let parent = field("PPid:")?.parse().ok()?;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?.trim().to_owned();
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let arguments = String::from_utf8_lossy(&arguments).replace('\0', " ").trim().to_owned();
    Some(Process { pid, parent, name, arguments })
}

/// Sends a signal to a process that this lab has started or that runs on one of its hosts. A process
/// that has already exited is ignored.
pub fn signal(pid: u32, signal: Signal) -> Result<()> {
    let is_on_a_host = || topology::own_namespaces().any(|namespace| is_in(&namespace, pid));
    signal_if(pid, signal, |pid| is_on_a_host() || own::is_own(pid))
}

fn signal_if(pid: u32, signal: Signal, is_own: impl FnOnce(i32) -> bool) -> Result<()> {
    let (id, named) = (i32::try_from(pid)?, own::Signal::try_from(signal.as_raw())?);
    match own::Process::open_if(id, is_own).and_then(|process| process.signal(named)) {
        // A process leaves its namespaces when it begins to exit.
        Err(error) if identity(format!("/proc/{pid}/ns/net")).is_some() => {
            bail!("could not send {signal:?} to process {pid}: {error}")
        }
        _ => Ok(()),
    }
}

/// Stops a child with SIGTERM, or with SIGKILL if it does not exit in time.
pub fn stop(child: &mut Child) {
    let running = |child: &mut Child| matches!(child.try_wait(), Ok(None));
    // The id of a child that has been reaped may belong to another process.
    if running(child) {
        let _ = signal(child.id(), Signal::TERM);
    }
    let deadline = Instant::now() + STOP_DEADLINE;
    while running(child) && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(50));
    }
    let _ = child.kill();
    let _ = child.wait();
}

/// Kills all processes of a namespace, and waits until they are gone.
pub fn kill_namespace(namespace: &Path) -> Result<()> {
    let deadline = Instant::now() + KILL_DEADLINE;
    loop {
        let left = in_namespace(namespace);
        if left.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            bail!("could not kill these processes in {}: {left:?}", namespace.display());
        }
        for process in left {
            signal_if(process.pid, Signal::KILL, |_| is_in(namespace, process.pid))?;
        }
        thread::sleep(Duration::from_millis(5));
    }
}
