//! The guard supervisor: a minimal parent process that enforces the lease if the guard is killed or
//! stopped.
//!
//! - When the guard is killed, the kernel kills the main server process. The backends become
//!   children of the supervisor, which kills them immediately.
//! - When the guard misses the deadline, the supervisor kills the database. It reads the deadline
//!   from shared memory, so no message can be blocked or stale.
//! - A guard that is only late, as on a busy machine, survives and reports why the database exited.
//!   The supervisor also kills a guard that is stopped (SIGSTOP) or hung.
//!
//! The supervisor exits with its guard. If the supervisor is killed, the guard continues without
//! it.

use crate::{
    boot::{BootTime, boot_now},
    disk::log_now,
    error::ServeError,
    processes::{kill_descendants, kill_descendants_of, stat},
};
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        eventfd::{EfdFlags, EventFd},
        mman::{MapFlags, ProtFlags, mmap_anonymous},
        signal::{SigSet, Signal, kill},
        signalfd::{SfdFlags, SignalFd},
        time::TimeSpec,
        timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{ForkResult, Pid, fork},
};
use std::{
    num::NonZero,
    os::fd::AsFd,
    path::Path,
    process::ExitCode,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// How long after the deadline the supervisor kills the database, unless the guard has done so. The
/// delay is within the default `lease_margin_ms`.
const GRACE: Duration = Duration::from_millis(50);
/// How long after the deadline a guard that has not reacted counts as hung. The agent waits as long
/// for an answer.
const HUNG_AFTER: Duration = Duration::from_secs(5);
/// Interval between kill passes.
const KILL_INTERVAL: Duration = Duration::from_millis(2);
/// No deadline.
const NONE: u64 = 0;
/// A page of memory; only its first 8 bytes are used.
const PAGE: NonZero<usize> = NonZero::new(4096).unwrap();

/// The lease deadline, in memory that the guard and the supervisor share.
pub(crate) struct SharedDeadline {
    at: &'static AtomicU64,
    set: EventFd,
}

impl SharedDeadline {
    pub fn new() -> nix::Result<Self> {
        let (access, flags) = (ProtFlags::PROT_READ | ProtFlags::PROT_WRITE, MapFlags::MAP_SHARED);
        // SAFETY: the kernel chooses the address of the new mapping. It is zeroed and page-aligned,
        // so it is a valid `AtomicU64`, and it is never unmapped.
        let at = unsafe { mmap_anonymous(None, PAGE, access, flags)?.cast::<AtomicU64>().as_ref() };
        let set = EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?;
        Ok(Self { at, set })
    }

    /// Updates the deadline. Extending it costs one store: the supervisor reads the new value when
    /// it wakes up for the old one.
    pub fn set(&self, deadline: Option<BootTime>) {
        let new = deadline.map_or(NONE, |d| d.0.max(1));
        let old = self.at.swap(new, Ordering::SeqCst);
        if new != NONE && (old == NONE || new < old) {
            let _ = self.set.write(1);
        }
    }

    fn get(&self) -> Option<BootTime> {
        Some(self.at.load(Ordering::SeqCst)).filter(|at| *at != NONE).map(BootTime)
    }
}

/// Forks into supervisor and guard. In the guard, it returns the deadline to keep up to date. In
/// the supervisor, it returns the exit code when supervision ends. The process must have one
/// thread.
pub(crate) fn split(dir: &Path) -> Result<Result<SharedDeadline, ExitCode>, ServeError> {
    let system = |what| move |e: Errno| ServeError::System { what, source: e.into() };
    let deadline = SharedDeadline::new().map_err(system("share a page of memory"))?;
    // SAFETY: the process has one thread, so the child can continue like the parent.
    match unsafe { fork() }.map_err(system("fork"))? {
        ForkResult::Child => Ok(Ok(deadline)),
        ForkResult::Parent { child } => {
            super::run::close_stderr();
            let mut supervisor = Supervisor { guard: child, ended: None, deadline };
            if let Err(e) = supervisor.watch(dir) {
                // A supervisor that cannot watch is useless, so the guard continues alone.
                log_now(dir, &format!("the guard supervisor is exiting: {e}"));
                return Ok(Err(ExitCode::FAILURE));
            }
            Ok(Err(supervisor
                .ended
                .and_then(|c| u8::try_from(c).ok())
                .map_or(ExitCode::FAILURE, ExitCode::from)))
        }
    }
}

struct Supervisor {
    guard: Pid,
    /// The guard's exit code once it has exited, or -1 after a signal.
    ended: Option<i32>,
    deadline: SharedDeadline,
}

impl Supervisor {
    /// Supervises until no child is left.
    fn watch(&mut self, dir: &Path) -> nix::Result<()> {
        let mut mask = SigSet::empty();
        for signal in [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
            // Termination signals are meant for the guard.
            mask.add(signal);
        }
        mask.thread_block()?;
        let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
        let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, flags)?;
        loop {
            let deadline = self.deadline.get();
            let mut due = deadline.map(|at| at.after(GRACE));
            if let Some(missed) = deadline.filter(|at| boot_now() >= at.after(GRACE)) {
                // The guard changes the deadline before it starts another database.
                let is_still_missed = || self.deadline.get() == Some(missed);
                kill_descendants_of(self.guard.as_raw(), is_still_missed);
                let is_stopped = stat(self.guard.as_raw()).is_some_and(|stat| stat.stopped);
                if (is_stopped || boot_now() >= missed.after(HUNG_AFTER)) && is_still_missed() {
                    let _ = kill(self.guard, Signal::SIGKILL);
                    self.kill_all();
                    log_now(
                        dir,
                        "the lease expired and the guard did not react: killed the guard and the database",
                    );
                    return Ok(());
                }
                due = Some(boot_now().after(KILL_INTERVAL));
            }
            while let Ok(Some(_)) = signals.read_signal() {}
            let _ = self.deadline.set.read();
            self.reap();
            if let Some(code) = self.ended {
                let found = self.kill_all();
                if code < 0 || found > 0 {
                    log_now(
                        dir,
                        &format!("the guard was killed; killed {found} orphaned processes"),
                    );
                }
                return Ok(());
            }
            match due {
                Some(due) => timer.set(
                    Expiration::OneShot(TimeSpec::from_duration(Duration::from_nanos(due.0))),
                    TimerSetTimeFlags::TFD_TIMER_ABSTIME,
                )?,
                None => timer.unset()?,
            }
            let input = PollFlags::POLLIN;
            let mut fds = [
                PollFd::new(timer.as_fd(), input),
                PollFd::new(signals.as_fd(), input),
                PollFd::new(self.deadline.set.as_fd(), input),
            ];
            match poll(&mut fds, PollTimeout::NONE) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(e) => return Err(e),
            }
        }
    }

    /// Reaps exited children. Returns true if no child is left.
    fn reap(&mut self) -> bool {
        loop {
            let (pid, code) = match waitpid(Pid::from_raw(-1), Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, code)) => (pid, code),
                Ok(WaitStatus::Signaled(pid, ..)) => (pid, -1),
                Ok(WaitStatus::StillAlive) => return false,
                Err(Errno::ECHILD) => return true,
                Err(Errno::EINTR) | Ok(_) => continue,
                Err(_) => return false,
            };
            if pid == self.guard {
                self.ended = Some(code);
            }
        }
    }

    /// Kills descendants until no child is left. Returns the largest number found in one pass.
    fn kill_all(&mut self) -> usize {
        let mut most = 0;
        loop {
            most = most.max(kill_descendants());
            if self.reap() {
                return most;
            }
            std::thread::sleep(KILL_INTERVAL);
        }
    }
}
