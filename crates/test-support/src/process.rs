//! The processes that a test has started. It signals no others.
//!
//! Tests run as root, and take process IDs from files and queries. Such an ID may be stale, or may
//! be 0 or -1, which `kill` takes for a group and for all processes. A pidfd names one process, so
//! the check of the owner still holds when the signal is sent.

use rustix::process::{Pid, PidfdFlags, pidfd_open, pidfd_send_signal};
use std::{
    ffi::OsStr,
    fs, io,
    os::{
        fd::OwnedFd,
        unix::{ffi::OsStrExt, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::Command,
    sync::Mutex,
};
use tempfile::TempDir;

pub use nix::sys::signal::Signal;

/// The directories that [`own_directory`] has created.
static DIRECTORIES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Creates a temporary directory in `parent`. The daemons that work in it belong to this test.
pub fn own_directory(parent: impl AsRef<Path>, prefix: &str) -> TempDir {
    let directory = TempDir::with_prefix_in(prefix, parent).unwrap();
    let names = [directory.path().to_owned(), directory.path().canonicalize().unwrap()];
    DIRECTORIES.lock().unwrap().extend(names);
    directory
}

/// Whether a process descends from this one, or from a daemon that has one of this test's
/// directories as an argument or as its working directory.
pub fn is_own(pid: i32) -> bool {
    let (test, directories) = (std::process::id() as i32, DIRECTORIES.lock().unwrap().clone());
    let lineage = || std::iter::successors(Some(pid), |pid| parent(*pid)).take_while(|it| *it > 1);
    let is_inside = |path: &Path| directories.iter().any(|it| path.starts_with(it));
    let works_inside = |pid: i32| {
        let line = || fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| is_inside(&cwd))
            || line().split(|byte| *byte == 0).any(|it| is_inside(OsStr::from_bytes(it).as_ref()))
    };
    pid != test && (lineage().any(|it| parent(it) == Some(test)) || lineage().any(works_inside))
}

fn parent(pid: i32) -> Option<i32> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    String::from_utf8_lossy(&stat).rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()
}

/// A process of this test. The handle never refers to a later process with the same ID.
#[derive(Debug)]
pub struct Process {
    pub pid: i32,
    handle: OwnedFd,
}

impl Process {
    /// Opens a process for which [`is_own`] holds.
    pub fn open(pid: i32) -> io::Result<Self> {
        Self::open_if(pid, is_own)
    }

    /// Opens a process with another proof of ownership. A refusal is `PermissionDenied`.
    pub fn open_if(pid: i32, is_own: impl FnOnce(i32) -> bool) -> io::Result<Self> {
        let refusal = || {
            let text = format!("process {pid} does not belong to this test");
            io::Error::new(io::ErrorKind::PermissionDenied, text)
        };
        let id = (pid > 1).then(|| Pid::from_raw(pid)).flatten().ok_or_else(refusal)?;
        let handle = pidfd_open(id, PidfdFlags::empty())?;
        is_own(pid).then_some(Self { pid, handle }).ok_or_else(refusal)
    }

    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let signal = rustix::process::Signal::from_named_raw(signal as i32);
        Ok(pidfd_send_signal(&self.handle, signal.ok_or(io::ErrorKind::InvalidInput)?)?)
    }
}

/// Sends a signal to a process of this test.
pub fn signal(pid: i32, signal: Signal) -> io::Result<()> {
    Process::open(pid)?.signal(signal)
}

/// Makes an agent the leader of a session, as systemd and `sempre demo` do.
///
/// With `kernel.sched_autogroup_enabled`, the kernel divides the CPUs among sessions, and each process
/// of PostgreSQL is one. In the test's session, all agents together would get the share of one such
/// process, whatever their priority.
pub fn in_own_session(command: &mut Command) -> &mut Command {
    // SAFETY: the system call takes no argument.
    unsafe { command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Stdio;

    #[test]
    fn agent_leads_a_session_of_its_own() {
        let output = in_own_session(Command::new("cat").arg("/proc/self/stat")).output();
        let stat = String::from_utf8(output.unwrap().stdout).unwrap();
        let fields: Vec<_> = stat.split(' ').collect();
        assert_eq!(fields[5], fields[0], "{stat}");
    }

    #[test]
    fn only_descendants_and_daemons_in_own_directories_belong_to_the_test() {
        for pid in [-1, 0, 1, std::process::id() as i32, std::os::unix::process::parent_id() as i32]
        {
            assert!(!is_own(pid), "{pid}");
        }
        let own = own_directory(std::env::temp_dir(), "own");
        // The name of this directory begins with that of the other one.
        let similar = TempDir::with_prefix(own.path().file_name().unwrap()).unwrap();
        for (directory, expected) in [(&own, true), (&similar, false)] {
            // The daemon ends with its input, so the test sends no signal.
            let mut shell = Command::new("sh");
            shell.args(["-c", "exec 3<&0; cat <&3 >/dev/null & echo $! >pid"]);
            let mut shell = shell.current_dir(directory).stdin(Stdio::piped()).spawn().unwrap();
            assert!(is_own(shell.id() as i32));
            let _input = shell.stdin.take();
            shell.wait().unwrap();
            let daemon = fs::read_to_string(directory.path().join("pid")).unwrap();
            assert_eq!(Process::open(daemon.trim().parse().unwrap()).is_ok(), expected);
        }
    }
}
