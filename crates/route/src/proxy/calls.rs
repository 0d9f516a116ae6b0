//! What functions did to a session that no text shows.
//!
//! `select take_it()` may take an advisory lock, change a setting or make a temporary table. Only the server knows, and to
//! ask it takes longer than most calls. So a client does not wait for that each time, as it does after a SET. The server
//! is asked
//!
//! - before the session leaves it for another one: at a switchover, for PAUSE, and where sessions take turns;
//! - when the session has its warm connection for a switchover, so that few are left to ask when that begins;
//! - once the client has been idle for a second or two, as a server that is lost tells nothing any more.
//!
//! Triggers, views and operators call functions, too, and no text says so. So the last two, for which nobody waits, are for
//! every session that has run anything.
//!
//! # Limits and known gaps
//!
//! - What was called just before a server is lost may be missing on the next one. It is the same where the question fails,
//!   and for what no text calls just before a server is left.
//! - A setting that only the application knows (`app.user`) is asked for by its name, which has to be in the text of some
//!   statement that sets it.
//! - Who lends its connection (transaction pooling) leaves on it what functions did: it would have to ask after each
//!   transaction. For the same reason a standby that serves a read-only transaction may not know it yet; and if that
//!   transaction changes the session's state, it is lost.

use super::{carry::Snapshot, own, session::Session};
use sempre_wire::pg::track::Hints;

/// The session's state is being asked for.
pub(crate) struct Asking {
    pub snapshot: Box<Snapshot>,
    /// The client waits for the answer, as its last exchange may have changed the state. Otherwise it knows of nothing;
    /// what it says meanwhile waits.
    pub awaited: bool,
    /// What may have changed.
    pub touched: Hints,
}

impl Session<'_> {
    /// Has it called functions that may have changed its state since the server was asked?
    pub(super) fn is_in_doubt(&self) -> bool {
        self.touched.any(Hints::CALLS) && self.can_ask_unnoticed()
    }

    /// Is its server connection the one that has its state?
    pub(super) fn can_ask_unnoticed(&self) -> bool {
        !self.apart.on && !self.tracker.is_out_of_step() && !self.lends()
    }

    /// Asks what functions did, if that is to be known now, and nothing is under way.
    pub(super) fn ask_in_doubt(&mut self) {
        let Some(link) = &self.link else { return };
        let leaves =
            || link.ticket.cut.is_draining() || self.is_asked_to_leave() || self.takes_turns();
        let due =
            link.info.calls.are_due() && self.can_ask_unnoticed() || self.is_in_doubt() && leaves();
        if due && self.is_idle() && self.given == self.to_client.len() {
            self.ask_state(false);
        }
    }

    /// Asks for its state; `awaited`: see [`Asking`].
    pub(super) fn ask_state(&mut self, awaited: bool) {
        let Some(link) = &mut self.link else { return };
        let touched = std::mem::take(&mut self.touched);
        self.asking = Some(Asking { snapshot: Box::default(), awaited, touched });
        self.key.guard(true);
        link.info.calls.asked();
        own::ask_state(link, &mut self.tracker, &self.carried.names.array());
    }

    /// Is it being asked for, and the client knows of nothing?
    pub(super) fn asks_unnoticed(&self) -> bool {
        self.asking.as_ref().is_some_and(|asking| !asking.awaited)
    }

    /// Is it being asked for only because functions were called?
    pub(super) fn asks_in_doubt(&self) -> bool {
        self.asking.as_ref().is_some_and(|asking| !asking.touched.any(Hints::STATE))
    }

    /// The server refuses to tell. The session goes on as if its functions had done nothing.
    pub(super) fn asked_in_vain(&mut self) {
        self.asking = None;
        self.key.guard(false);
        if let Some(link) = &mut self.link {
            // A function may have taken our statement away. None of the client's was under way.
            link.state_prepared = false;
            link.known.all_answered();
            link.info.calls.answered(false);
        }
    }
}
