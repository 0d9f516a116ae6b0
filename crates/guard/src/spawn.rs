//! Starts a guard as a daemon that shares nothing with the agent.

use std::{
    ffi::{CString, OsString},
    io,
    os::{fd::OwnedFd, unix::process::CommandExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The guard's `oom_score_adj`, where permitted. The OOM killer should pick the guard almost last:
/// killing it frees little memory and also kills the database.
pub(crate) const GUARD_OOM_SCORE: &str = "-900";

/// The command that runs the guard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpawnBinary {
    /// The binary.
    pub program: PathBuf,
    /// All of its arguments, the guard's directory included.
    pub args: Vec<OsString>,
    /// The system user to switch to, with its groups, which requires root. `None` keeps the
    /// caller's.
    pub user: Option<String>,
}

impl SpawnBinary {
    /// The current executable, as `guard --dir DIR`.
    pub fn this_program(dir: &Path) -> Self {
        Self {
            // This is the running binary, even if an upgrade has replaced its file.
            program: "/proc/self/exe".into(),
            args: vec!["guard".into(), "--dir".into(), dir.into()],
            user: None,
        }
    }
}

/// Has the kernel kill a temporary server when the thread that started it ends.
pub fn die_with_parent(command: &mut Command) {
    // SAFETY: between fork and exec only a system call is made.
    unsafe {
        command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)?));
    }
}

struct Identity {
    user: nix::unistd::Uid,
    group: nix::unistd::Gid,
    groups: Vec<nix::unistd::Gid>,
}

fn identity(name: &str) -> io::Result<Identity> {
    let user = nix::unistd::User::from_name(name)?.ok_or_else(|| {
        io::Error::new(io::ErrorKind::NotFound, format!("there is no system user `{name}`"))
    })?;
    let c_name = CString::new(name)?;
    let groups = nix::unistd::getgrouplist(&c_name, user.gid)?;
    Ok(Identity { user: user.uid, group: user.gid, groups })
}

/// Starts the guard in its own session, as a child of init, without inherited file descriptors.
///
/// Returns the guard's standard error. It is closed without output when the guard is listening, and
/// carries the error message if the start fails.
pub(crate) fn spawn_detached(binary: &SpawnBinary) -> io::Result<OwnedFd> {
    let (reason, stderr) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC)?;
    let identity = binary.user.as_deref().map(identity).transpose()?;
    let mut command = Command::new(&binary.program);
    command
        .args(&binary.args)
        .current_dir("/")
        // Only the agent may notify the service manager.
        .env_remove("NOTIFY_SOCKET")
        .env_remove("WATCHDOG_USEC")
        .env_remove("WATCHDOG_PID")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(stderr);
    // SAFETY: between fork and exec only async-signal-safe calls are made: system calls, and no
    // allocation.
    unsafe {
        command.pre_exec(move || detach(identity.as_ref()));
    }
    // The direct child exits immediately, and init adopts its child, the guard.
    command.spawn()?.wait()?;
    Ok(reason)
}

fn detach(identity: Option<&Identity>) -> io::Result<()> {
    // Rust's file descriptors close on exec, but those of C libraries may not.
    // The call bypasses glibc, which has a wrapper only from 2.34.
    // SAFETY: the system call takes only integers.
    unsafe {
        use nix::libc::{CLOSE_RANGE_CLOEXEC, SYS_close_range, syscall};
        syscall(SYS_close_range, 3, u32::MAX, CLOSE_RANGE_CLOEXEC);
    }
    let _ = write_oom_score(GUARD_OOM_SCORE.as_bytes());
    nix::unistd::setsid()?;
    nix::sys::signal::SigSet::empty().thread_set_mask()?;
    // SAFETY: the child continues to exec, and the parent exits without running any Rust code.
    match unsafe { nix::unistd::fork() }? {
        nix::unistd::ForkResult::Parent { .. } => unsafe { nix::libc::_exit(0) },
        nix::unistd::ForkResult::Child => {}
    }
    if let Some(identity) = identity {
        nix::unistd::setgroups(&identity.groups)?;
        nix::unistd::setgid(identity.group)?;
        nix::unistd::setuid(identity.user)?;
    }
    Ok(())
}

/// Writes this process's `oom_score_adj`. It makes only system calls, so it is safe between fork
/// and exec.
pub(crate) fn write_oom_score(score: &[u8]) -> nix::Result<()> {
    use nix::fcntl::{OFlag, open};
    let file = open(c"/proc/self/oom_score_adj", OFlag::O_WRONLY, nix::sys::stat::Mode::empty())?;
    nix::unistd::write(&file, score)?;
    Ok(())
}
