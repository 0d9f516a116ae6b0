//! The entry point and process setup of the guard.

use crate::{
    disk::{Disk, log_now},
    error::ServeError,
    guard::Guard,
    server::Server,
    state::State,
    supervisor,
};
use nix::{
    fcntl::{Flock, FlockArg},
    sys::{
        mman::{MlockAllFlags, mlockall},
        prctl,
        resource::{Resource, getrlimit},
        signal::{SigSet, Signal},
        signalfd::{SfdFlags, SignalFd},
        stat::{Mode, umask},
    },
};
use sempre_fs_util::create_private_dir;
use std::{
    fs::{File, OpenOptions},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    process::ExitCode,
};

const LOCK_NAME: &str = "guard.lock";
/// The exit code when another guard already uses the directory.
pub const EXIT_LOCKED: u8 = 3;

/// Runs `sempre guard --dir DIR` until the guard is asked to exit.
///
/// Call it before anything else in the program. The process must have one thread, because the
/// database dies with the thread that started it, and should have touched little memory.
pub fn main(dir: &Path) -> ExitCode {
    match run(dir) {
        Ok(code) => code,
        Err(e) => {
            log_now(dir, &format!("error: {e}"));
            eprintln!("sempre guard: {e}");
            match e {
                ServeError::Locked(_) => ExitCode::from(EXIT_LOCKED),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

fn run(dir: &Path) -> Result<ExitCode, ServeError> {
    umask(Mode::from_bits_truncate(0o077));
    let file = |what, path: &Path| {
        let path = path.to_owned();
        move |source| ServeError::File { what, path, source }
    };
    if !dir.is_dir() {
        create_private_dir(dir).map_err(file("create", dir))?;
    }
    let subreaper =
        |e: nix::Error| ServeError::System { what: "become a subreaper", source: e.into() };
    prctl::set_child_subreaper(true).map_err(subreaper)?;
    let oom_score = lower_oom_score();
    lock_memory();
    let deadline = match supervisor::split(dir)? {
        Ok(deadline) => deadline,
        Err(code) => return Ok(code),
    };

    // This is now the guard, the supervisor's child. A fork inherits neither attribute.
    prctl::set_child_subreaper(true).map_err(subreaper)?;
    lock_memory();
    // The lock is held until this process exits, for any reason.
    let _lock = lock(dir)?;
    let state = State::load(dir)?;
    let signals = block_signals()?;
    let disk = Disk::start(dir)
        .map_err(|source| ServeError::System { what: "start the disk thread", source })?;
    disk.log(format!("guard {} started with {state:?}", env!("CARGO_PKG_VERSION")));
    let guard = Guard::new(disk, state, deadline, oom_score);
    let server = Server::new(dir, guard, signals)?;
    // The process that started the guard reads its standard error until it is closed.
    close_stderr();
    server.run()?;
    Ok(ExitCode::SUCCESS)
}

fn lock(dir: &Path) -> Result<Flock<File>, ServeError> {
    let path = dir.join(LOCK_NAME);
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(|source| ServeError::File { what: "open", path: path.clone(), source })?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, e)| match e {
        nix::errno::Errno::EWOULDBLOCK => ServeError::Locked(dir.to_owned()),
        e => ServeError::File { what: "lock", path, source: e.into() },
    })
}

/// Blocks the signals and delivers them to the loop through a file descriptor.
fn block_signals() -> Result<SignalFd, ServeError> {
    let mut mask = SigSet::empty();
    for signal in [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
        mask.add(signal);
    }
    let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
    mask.thread_block()
        .and_then(|()| SignalFd::with_flags(&mask, flags))
        .map_err(|e| ServeError::System { what: "set up signal handling", source: e.into() })
}

/// Lowers the guard's OOM score. If it is lowered, returns the score for the database.
fn lower_oom_score() -> Option<String> {
    const NORMAL: &str = "0";
    let now = std::fs::read_to_string("/proc/self/oom_score_adj").ok()?;
    // A privileged parent may have lowered it already.
    let lowered = now.trim().parse::<i32>().is_ok_and(|score| score < 0)
        || crate::spawn::write_oom_score(crate::spawn::GUARD_OOM_SCORE.as_bytes()).is_ok();
    lowered.then(|| NORMAL.to_owned())
}

/// Redirects the inherited standard error to `/dev/null`.
pub(crate) fn close_stderr() {
    if let Ok(null) = OpenOptions::new().write(true).open("/dev/null") {
        let _ = nix::unistd::dup2_stderr(&null);
    }
}

/// Locks the guard's memory, where permitted, so that killing the database needs no page from a
/// hung disk. Only pages in use are locked (`MCL_ONFAULT`).
fn lock_memory() {
    /// Headroom for the stack. A locked stack that cannot grow within the limit crashes the
    /// process.
    const HEADROOM: u64 = 2 * 1024 * 1024;
    /// The usual page size, in bytes. A wrong value only prevents the lock.
    const PAGE: u64 = 4096;
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let Some(pages) = statm.split(' ').next().and_then(|w| w.parse::<u64>().ok()) else { return };
    match getrlimit(Resource::RLIMIT_MEMLOCK) {
        Ok((limit, _)) if pages.saturating_mul(PAGE).saturating_add(HEADROOM) <= limit => {}
        _ => return,
    }
    let on_fault = MlockAllFlags::from_bits_retain(nix::libc::MCL_ONFAULT);
    let _ = mlockall(MlockAllFlags::MCL_CURRENT | on_fault);
}
