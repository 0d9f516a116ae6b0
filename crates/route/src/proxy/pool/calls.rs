//! When sessions ask their server what the functions did that they called: see [`crate::proxy::calls`].
//!
//! They have no timers for it, which would cost each query something ([`crate::threads`]). All of them are looked at
//! together, once a second.

use super::{Pools, ServerInfo, TIDY_EVERY, lock};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};

/// Sessions that are asked for at one look. The question takes a server about a millisecond.
const AT_ONCE: usize = 100;
/// The most looks that pass by a session whose functions change nothing: a minute.
const PAUSE_MAX: u8 = 60;

/// Of the session that has a server connection.
#[derive(Default)]
pub(crate) struct Calls {
    /// It has run something, which may have called functions, since the server was asked.
    called: AtomicBool,
    /// The server is to be asked as soon as nothing is under way.
    due: AtomicBool,
    /// So many looks pass it by.
    rest: AtomicU8,
    /// The same after the last answer.
    pause: AtomicU8,
}

impl Calls {
    /// It has run something, and is between two transactions.
    pub fn note(&self) {
        self.called.store(true, Relaxed);
    }

    /// The server is to be asked.
    pub fn ask(&self) {
        self.due.store(true, Relaxed);
    }

    /// Is the server to be asked?
    pub fn are_due(&self) -> bool {
        self.due.load(Relaxed)
    }

    /// The server is asked.
    pub fn asked(&self) {
        self.called.store(false, Relaxed);
        self.due.store(false, Relaxed);
    }

    /// The server has answered. Where nothing had changed it is asked ever more rarely.
    pub fn answered(&self, changed: bool) {
        let pause = match changed {
            true => 0,
            false => (2 * self.pause.load(Relaxed) + 1).min(PAUSE_MAX),
        };
        self.pause.store(pause, Relaxed);
        self.rest.store(pause, Relaxed);
    }

    /// The connection is nobody's any more.
    pub fn forget(&self) {
        self.asked();
        self.answered(true);
    }

    /// Looks whether it is time to ask. Then it is due.
    fn look(&self, is_idle: impl FnOnce() -> bool) -> bool {
        if let Some(rest) = self.rest.load(Relaxed).checked_sub(1) {
            self.rest.store(rest, Relaxed);
            return false;
        }
        let due = self.called.load(Relaxed) && is_idle();
        if due {
            // One that cannot ask just now does so later, without being woken each time.
            self.called.store(false, Relaxed);
            self.ask();
        }
        due
    }
}

impl Pools {
    /// Has sessions ask that have been idle since the last look.
    pub(super) fn have_idle_ask(&self) {
        let servers = lock(&self.servers);
        let is_idle = |server: &ServerInfo| server.times.since_request() >= TIDY_EVERY;
        let due = servers.values().filter(|server| server.calls.look(|| is_idle(server)));
        due.take(AT_ONCE).for_each(|server| server.nudge());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_called_functions_asks_once_it_is_idle() {
        let calls = Calls::default();
        assert!(!calls.look(|| true), "it has called none");
        calls.note();
        assert!(!calls.look(|| false) && !calls.are_due(), "it is busy");
        assert!(calls.look(|| true) && calls.are_due());
        assert!(!calls.look(|| true) && calls.are_due(), "it is woken once");
        calls.asked();
        assert!(!calls.are_due());
    }

    #[test]
    fn who_is_never_changed_by_them_asks_ever_more_rarely() {
        let calls = Calls::default();
        let passed_by = |changed| {
            calls.asked();
            calls.answered(changed);
            calls.note();
            (0..).take_while(|_| !calls.look(|| true)).count()
        };
        assert_eq!([false; 8].map(&passed_by), [1, 3, 7, 15, 31, 60, 60, 60]);
        assert_eq!([true, false].map(&passed_by), [0, 1]);
    }
}
