//! The guard's state machine: the database, its lease and the fence. The loop in `server` drives
//! it. Nothing here blocks while a database is running.

mod lease;
mod unmanaged;

use crate::{
    boot::{BootTime, boot_now},
    data_stamp::DataStamp,
    database::{Database, KillReason},
    disk::Disk,
    orphans::{orphaned_processes, unreaped_postmaster},
    processes::kill_descendants,
    protocol::{GuardStatus, LastExit, Refusal, RefusalCode, Request, StartRequest, StopMode},
    sockets,
    state::State,
    supervisor::SharedDeadline,
};
use nix::{
    errno::Errno,
    sys::{
        signal::Signal,
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::Pid,
};
use sempre_model::Generation;
use std::{path::PathBuf, time::Duration};

/// Interval between kill passes. The next pass finds a process that forked while it was killed.
const KILL_INTERVAL: Duration = Duration::from_millis(5);
/// The same interval for orphans of a previous guard. Each pass scans all processes of the host.
const ORPHAN_SCAN_INTERVAL: Duration = Duration::from_millis(20);
/// Delay before a failed write of the state is retried.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay before the exit of the database is saved. A fence usually follows immediately, and one
/// write then covers both. During a switchover, clients wait for each write.
const EXIT_SAVE_DELAY: Duration = Duration::from_millis(100);
/// How long a start waits for the state to be written.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// After PostgreSQL has exited with an error, its logging collector gets this long to write the
/// cause. The collector exits as soon as it has.
const LOGGER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a new guard waits for a dead server process to be reaped. PostgreSQL does not start
/// while the process in its `postmaster.pid` exists, even as a zombie. Init may be slow, and an
/// init that never reaps must not block the guard forever.
const REAP_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit on pending fences. An agent needs only one.
const FENCES_MAX: usize = 16;

/// When a request is answered.
pub(crate) enum Outcome {
    /// Answered now.
    Now(Result<(), Refusal>),
    /// Answered by [`Guard::complete_fences`].
    Later,
}

/// A fence request that is not yet complete.
pub(crate) struct WaitingFence {
    pub connection: u64,
    pub request: u64,
    below: Generation,
}

/// The guard's state.
pub(crate) struct Guard {
    disk: Disk,
    shared: SharedDeadline,
    version: &'static str,
    oom_score: Option<String>,
    state: State,
    saved: State,
    saving: bool,
    save_failed: Option<String>,
    save_next: BootTime,
    database: Option<Database>,
    orphan_dir: Option<PathBuf>,
    strays: Vec<i32>,
    /// The data directory of the last database, and the next time to search it for servers.
    watched: Option<(PathBuf, BootTime)>,
    last_exit: Option<LastExit>,
    fences: Vec<WaitingFence>,
    kill_next: BootTime,
    quitting: bool,
    began: BootTime,
}

fn refuse<T>(code: RefusalCode, message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::new(code, message))
}

impl Guard {
    /// `oom_score` is the value to restore in the database if the guard's own score was lowered.
    pub fn new(
        disk: Disk,
        state: State,
        shared: SharedDeadline,
        oom_score: Option<String>,
    ) -> Self {
        let orphan_dir = state.database.clone();
        Self {
            disk,
            shared,
            version: env!("CARGO_PKG_VERSION"),
            oom_score,
            saved: state.clone(),
            state,
            saving: false,
            save_failed: None,
            save_next: BootTime::default(),
            database: None,
            orphan_dir,
            strays: Vec::new(),
            watched: None,
            last_exit: None,
            fences: Vec::new(),
            kill_next: BootTime::default(),
            quitting: false,
            began: boot_now(),
        }
    }

    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    pub fn status(&self) -> GuardStatus {
        GuardStatus {
            connected: false,
            guard_pid: std::process::id() as i32,
            version: self.version.to_owned(),
            can_hold: true,
            postmaster: self.database.as_ref().map(Database::status),
            strays: self.strays.clone(),
            last_exit: self.last_exit.clone(),
            fenced_below: self.state.fenced_below,
            fence_saved: self.saved.fenced_below >= self.state.fenced_below,
        }
    }

    /// Kills the database if its lease has expired. This runs first on every wake-up.
    pub fn enforce(&mut self) {
        let Some(db) = &self.database else { return };
        let (now, stop_at) = (boot_now(), db.stop_at());
        if let (Some(lease), Some(deadline)) = (db.lease, db.deadline().filter(|at| now >= *at)) {
            self.kill(KillReason::Lease);
            let late = boot_now().since(deadline).as_micros();
            self.disk.log(format!(
                "the lease of generation {} expired: killed the database ({late} us after the deadline)",
                lease.generation
            ));
        } else if stop_at.is_some_and(|at| now >= at) {
            self.disk.log("the lease hold expired");
            self.stop(StopMode::Fast);
        }
    }

    fn kill(&mut self, reason: KillReason) {
        if let Some(db) = &mut self.database {
            // Kill the server process first, so that it starts no new processes.
            db.signal(Signal::SIGKILL);
            kill_descendants();
            db.kill.get_or_insert(reason);
            self.shared.set(None);
            self.kill_next = boot_now().after(KILL_INTERVAL);
        }
    }

    /// Does all work that is due. Call it after [`Guard::enforce`].
    pub fn work(&mut self) {
        self.reap();
        let now = boot_now();
        let dying = self.database.as_ref().is_some_and(|db| db.kill.is_some());
        if dying && now >= self.kill_next {
            kill_descendants();
            self.shared.set(None);
            self.kill_next = now.after(KILL_INTERVAL);
            self.reap();
        }
        if let Some(data_dir) = self.orphan_dir.clone()
            && now >= self.kill_next
        {
            let mut strays = self.state.kill_servers(&data_dir);
            if !strays.is_empty() && self.strays.is_empty() {
                self.disk.log(format!("killed orphaned processes of a previous guard: {strays:?}"));
            }
            if strays.is_empty() {
                strays.extend(
                    unreaped_postmaster(&data_dir).filter(|_| now < self.began.after(REAP_TIMEOUT)),
                );
            }
            if strays.is_empty() {
                self.orphan_dir = None;
                self.state.database = None;
            }
            self.strays = strays;
            self.kill_next = now.after(ORPHAN_SCAN_INTERVAL);
        }
        self.take_saved();
        self.save_if_due();
    }

    /// The time of the next timer wake-up.
    pub fn wake_at(&self) -> Option<BootTime> {
        let dying = self.database.as_ref().is_some_and(|db| db.kill.is_some());
        let deadline = self.database.as_ref().and_then(Database::deadline);
        let stop_at = self.database.as_ref().and_then(Database::stop_at);
        let killing = (dying || self.orphan_dir.is_some()).then_some(self.kill_next);
        let saving = (self.saved != self.state && !self.saving).then_some(self.save_next);
        [deadline, stop_at, killing, saving].into_iter().flatten().min()
    }

    /// Reaps every child that has exited, including adopted orphans.
    fn reap(&mut self) {
        loop {
            let (pid, code, signal) = match waitpid(Pid::from_raw(-1), Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, code)) => (pid, Some(code), None),
                Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, None, Some(signal as i32)),
                Ok(WaitStatus::StillAlive) => return,
                Err(Errno::ECHILD) => break,
                Err(Errno::EINTR) | Ok(_) => continue,
                Err(_) => return,
            };
            self.ended(pid, code, signal);
        }
        // The guard has no children, so no process of the database remains.
        if self.database.as_ref().is_some_and(|db| db.reaped) {
            // The delay is safe: a guard that starts before the write searches for orphans and
            // finds none.
            if self.saved == self.state {
                self.save_next = boot_now().after(EXIT_SAVE_DELAY);
            }
            self.database = None;
            self.shared.set(None);
            self.state.database = None;
            self.disk.log("all database processes have exited");
        }
    }

    fn ended(&mut self, pid: Pid, code: Option<i32>, signal: Option<i32>) {
        let Some(db) = self.database.as_mut().filter(|db| db.pid == pid && !db.reaped) else {
            return;
        };
        db.reaped = true;
        // The supervisor kills the database if the guard is late.
        if signal == Some(Signal::SIGKILL as i32)
            && db.deadline().is_some_and(|at| boot_now() >= at)
        {
            db.kill = Some(KillReason::Lease);
        }
        let exit = LastExit {
            pid: pid.as_raw(),
            at: boot_now(),
            code,
            signal,
            asked_for: db.stop.is_some() || db.kill == Some(KillReason::Asked),
            by_lease: db.kill == Some(KillReason::Lease),
        };
        self.disk.log(format!("the server process exited: {exit:?}"));
        self.last_exit = Some(exit);
        let until = boot_now().after(LOGGER_TIMEOUT);
        let has_failed = code.is_some_and(|code| code != 0) && db.kill.is_none();
        if has_failed && db.stop_signal.is_none() && db.deadline().is_none_or(|at| until < at) {
            // The supervisor keeps the deadline meanwhile, and a fence still kills immediately.
            db.kill = Some(KillReason::Remains);
            self.kill_next = until;
        } else {
            self.kill(KillReason::Remains);
        }
    }

    fn save_if_due(&mut self) {
        if self.saved != self.state && !self.saving && boot_now() >= self.save_next {
            self.saving = self.disk.save(self.state.clone());
            self.save_next = boot_now().after(SAVE_RETRY_DELAY);
        }
    }

    fn take_saved(&mut self) {
        self.disk.clear_event();
        while let Some(done) = self.disk.saved() {
            self.note_saved(done);
        }
    }

    fn note_saved(&mut self, (state, result): (State, std::io::Result<()>)) {
        self.saving = false;
        match result {
            Ok(()) => {
                self.saved = state;
                self.save_failed = None;
                self.save_next = BootTime::default();
            }
            Err(e) => {
                let text = format!("cannot write the guard's state: {e}");
                self.disk.log(text.clone());
                self.save_failed = Some(text);
                self.save_next = boot_now().after(SAVE_RETRY_DELAY);
            }
        }
    }

    /// Removes and returns the fences that have completed or failed.
    pub fn complete_fences(&mut self) -> Vec<(WaitingFence, Result<(), Refusal>)> {
        let mut done = Vec::new();
        for fence in std::mem::take(&mut self.fences) {
            let serves = self
                .database
                .as_ref()
                .and_then(|db| db.lease)
                .is_some_and(|lease| lease.generation < fence.below);
            if !serves && self.orphan_dir.is_none() && self.saved.fenced_below >= fence.below {
                done.push((fence, Ok(())));
            } else if let Some(why) = &self.save_failed {
                let why = format!("{why}; the fence is in effect only until the guard exits");
                done.push((fence, Err(Refusal::new(RefusalCode::NotSaved, why))));
            } else {
                self.fences.push(fence);
            }
        }
        done
    }

    /// Drops the pending fences of a closed connection.
    pub fn forget_fences_of(&mut self, connection: u64) {
        self.fences.retain(|f| f.connection != connection);
    }

    /// Whether the guard was asked to exit and no database is running.
    pub fn finished(&self) -> bool {
        self.quitting && self.database.is_none()
    }

    /// Handles SIGTERM. The first signal starts a clean shutdown, and the second kills the
    /// database.
    pub fn terminate(&mut self) {
        self.disk.log("received a termination signal");
        if self.quitting {
            self.kill(KillReason::Asked);
        } else {
            self.quitting = true;
            self.stop(StopMode::Fast);
        }
    }

    /// Executes a request.
    pub fn handle(&mut self, connection: u64, request: u64, what: Request) -> Outcome {
        Outcome::Now(match what {
            Request::Status => Ok(()),
            Request::Start(start) => self.start(&start),
            Request::Arm(lease) => self.arm(lease),
            Request::Renew(lease) => self.renew(lease),
            Request::Hold { generation, hold } => self.hold(generation, hold),
            Request::Release(lease) => self.release(lease),
            Request::Disarm => self.disarm(),
            Request::Reload => self.running().map(|db| db.signal(Signal::SIGHUP)),
            Request::Disconnect(peers) => self.running().and_then(|db| {
                sockets::disconnect(db.pid.as_raw(), &peers).or_else(|error| {
                    refuse(RefusalCode::Unsupported, format!("cannot access its sockets: {error}"))
                })
            }),
            Request::Stop { mode } => self.running().map(|_| ()).map(|()| self.stop(mode)),
            Request::Quit { kill } => self.quit(kill),
            Request::Fence { below } => {
                if self.fences.len() >= FENCES_MAX {
                    let text = format!("{FENCES_MAX} fences are already pending");
                    return Outcome::Now(refuse(RefusalCode::Busy, text));
                }
                self.fence(below);
                self.fences.push(WaitingFence { connection, request, below });
                return Outcome::Later;
            }
        })
    }

    /// The database, if it is running and not being killed.
    fn running(&mut self) -> Result<&mut Database, Refusal> {
        let why = match self.database.as_ref().map(|db| db.kill) {
            None => (RefusalCode::NotRunning, "the database is not running: start it first"),
            Some(Some(KillReason::Lease)) => {
                (RefusalCode::LeaseEnded, "the lease expired, and the database was killed")
            }
            Some(Some(_)) => (RefusalCode::NotRunning, "the database is exiting"),
            Some(None) => (RefusalCode::NotRunning, "the database is not running"),
        };
        match self.database.as_mut().filter(|db| db.kill.is_none()) {
            Some(db) => Ok(db),
            None => refuse(why.0, why.1),
        }
    }

    fn start(&mut self, request: &StartRequest) -> Result<(), Refusal> {
        if self.quitting {
            return refuse(RefusalCode::Busy, "this guard is exiting");
        }
        if let Some(db) = &self.database {
            let how = if db.kill.is_some() { "has not exited yet" } else { "is already running" };
            return refuse(
                RefusalCode::Running,
                format!("the database (process {}) {how}", db.pid),
            );
        }
        if self.orphan_dir.is_some() {
            let text = format!(
                "processes of the previous database have not exited yet: {:?}; try again",
                self.strays
            );
            return refuse(RefusalCode::Running, text);
        }
        if let Some(lease) = request.lease {
            self.check_lease(lease)?;
        }
        let others = orphaned_processes(&request.data_dir);
        if !others.is_empty() {
            let text = format!(
                "a server that no guard started is running in {} (processes {others:?}): stop it first",
                request.data_dir.display()
            );
            return refuse(RefusalCode::ForeignDatabase, text);
        }
        // Save the data directory before the start, so that the next guard can search it for
        // orphans.
        self.state.database = Some(request.data_dir.clone());
        self.state.stamp = DataStamp::of(&request.data_dir);
        if let Err(why) = self.save_now() {
            self.state.database = None;
            return refuse(RefusalCode::NotSaved, why);
        }
        // Share the deadline first, so that the supervisor enforces it from the start.
        self.shared.set(request.lease.map(|lease| lease.deadline));
        match Database::start(request, self.oom_score.as_deref()) {
            Ok(db) => {
                self.disk.log(format!(
                    "started {} as process {} on {}, lease {:?}",
                    request.program.display(),
                    db.pid,
                    request.data_dir.display(),
                    request.lease
                ));
                self.database = Some(db);
                self.watched = Some((request.data_dir.clone(), boot_now()));
                Ok(())
            }
            Err(e) => {
                self.state.database = None;
                self.shared.set(None);
                let text = format!("cannot start {}: {e}", request.program.display());
                self.disk.log(text.clone());
                refuse(RefusalCode::StartFailed, text)
            }
        }
    }

    /// Blocks until the state is on disk. Call it only while no database is running.
    fn save_now(&mut self) -> Result<(), String> {
        let until = boot_now().after(SAVE_TIMEOUT);
        self.save_next = BootTime::default();
        self.save_failed = None;
        // Also wait for a write in progress, which would leave an older state on disk.
        while self.saving || self.saved != self.state {
            self.save_if_due();
            match self.disk.wait_saved(until.since(boot_now())) {
                Some(done) => self.note_saved(done),
                None => {
                    return Err(format!(
                        "the guard's state was not written within {SAVE_TIMEOUT:?}"
                    ));
                }
            }
            if let Some(why) = &self.save_failed {
                return Err(why.clone());
            }
        }
        Ok(())
    }

    fn stop(&mut self, mode: StopMode) {
        let Some(db) = self.database.as_mut().filter(|db| db.kill.is_none()) else { return };
        db.stop = Some(mode);
        match (mode, db.stop_signal) {
            (StopMode::Kill, _) | (StopMode::Immediate, Some(_)) => self.kill(KillReason::Asked),
            (StopMode::Fast, Some(clean)) => db.signal(clean),
            (StopMode::Smart, _) => db.signal(Signal::SIGTERM),
            (StopMode::Fast, None) => db.signal(Signal::SIGINT),
            (StopMode::Immediate, None) => db.signal(Signal::SIGQUIT),
        }
        self.disk.log(format!("stopping the database: {mode:?}"));
    }

    fn fence(&mut self, below: Generation) {
        if below > self.state.fenced_below {
            self.state.fenced_below = below;
            self.save_next = BootTime::default();
            self.disk.log(format!("fenced below generation {below}"));
        }
        self.save_failed = None;
        let serves = self.database.as_ref().and_then(|db| db.lease);
        if serves.is_some_and(|lease| lease.generation < below) {
            self.kill(KillReason::Asked);
        }
    }

    fn quit(&mut self, kill: bool) -> Result<(), Refusal> {
        if let Some(db) = &self.database {
            if !kill {
                let text = format!("the database (process {}) is running: stop it first", db.pid);
                return refuse(RefusalCode::Running, text);
            }
            self.kill(KillReason::Asked);
        }
        self.disk.log("received a request to exit");
        self.quitting = true;
        Ok(())
    }

    /// Flushes the state and the log before the guard exits.
    pub fn close(&mut self) {
        while self.saving {
            match self.disk.wait_saved(SAVE_TIMEOUT) {
                Some(done) => self.note_saved(done),
                None => return,
            }
        }
        self.disk.log("exiting");
        if self.disk.save(self.state.clone()) {
            // One thread writes both in order, so the log is complete when the state is saved.
            let _ = self.disk.wait_saved(SAVE_TIMEOUT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_waits_until_previous_exit_is_saved() {
        let dir = tempfile::tempdir().unwrap();
        let runs = State { database: Some("/data".into()), ..State::default() };
        let disk = Disk::start(dir.path()).unwrap();
        let mut guard = Guard::new(disk, runs.clone(), SharedDeadline::new().unwrap(), None);
        guard.state.database = None;
        guard.save_if_due();
        guard.state.database = runs.database.clone();
        guard.save_now().unwrap();
        assert_eq!(State::load(dir.path()).unwrap(), runs);
    }
}
