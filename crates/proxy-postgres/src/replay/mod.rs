//! Transaction replay (ADR 92): an interrupted transaction runs again on the new primary.
//!
//! A session records its client's messages, and hashes the responses that the client gets
//! ([`recording`]). After the loss of the server it sends the messages through the ordinary
//! forwarding code again, and compares the new responses instead of forwarding them ([`execute`]).
//! Nothing that can commit is sent before all that the client has seen has matched.
//!
//! The responses to a write outside a transaction block are buffered until its commit has ended. The
//! client has then seen nothing that a second execution would have to reproduce.

mod claim;
mod clock;
mod comparison;
mod execute;
mod recording;
mod run;
mod script;
mod unread;

pub(crate) use recording::Recording;
pub(crate) use run::Interruption;
pub(crate) use unread::is_unread;

use crate::session::Session;
use claim::Claimant;
use clock::ClockCheck;
use comparison::Comparison;
use recording::split;
use sempre_model::replay::ReplayFailure;
use sempre_wire::pg::{
    Piece,
    track::{Hints, Originator, Pending, Text, Verb},
};

/// The most bytes of responses that wait for a commit. A server buffers half as many itself.
const BUFFERED_MAX: usize = 16 << 10;

/// How the current transaction has survived the loss of a server.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum History {
    #[default]
    Undisturbed,
    /// It was sent again, and nothing but BEGIN and SET had run.
    Resent,
    /// Its statements have run twice, and do not run a third time. They may crash their server.
    Replayed,
}

/// The replay state of a session.
#[derive(Default)]
pub(crate) struct Replay {
    pub recording: Recording,
    /// Other sessions wait for this one's replay.
    pub claimant: Option<Box<Claimant>>,
    /// The server connection has not waited for the other replays yet.
    pub has_passed_barrier: bool,
    /// A replay has kept a key, which `currval` and `lastval` do not know.
    pub has_kept_key: bool,
    clock_check: Option<ClockCheck>,
    /// The responses to a write outside a transaction block, while its commit is pending.
    buffered: Option<Vec<u8>>,
    comparison: Option<Box<Comparison>>,
    history: History,
}

impl Replay {
    /// Whether the recorded messages are being sent again.
    pub fn is_running(&self) -> bool {
        self.comparison.is_some()
    }

    /// Whether the responses so far decide the running replay.
    pub fn is_decided(&self) -> bool {
        self.comparison.as_deref().is_some_and(Comparison::is_decided)
    }

    /// Buffers the responses that follow, up to the end of the commit.
    pub fn buffer(&mut self) {
        self.buffered.get_or_insert_default();
    }

    /// Whether the buffered responses must be forwarded before this message from the server.
    pub fn ends_buffering(&self, piece: &Piece<'_>) -> bool {
        self.buffered.as_ref().is_some_and(|buffered| {
            buffered.len() > BUFFERED_MAX
                || !matches!(piece, Piece::Whole(_))
                || !matches!(piece.tag(), b'1' | b'2' | b'3' | b'n' | b't' | b'T' | b'D' | b'C')
        })
    }

    /// Stops buffering, and returns the responses for the client.
    pub fn take_buffered(&mut self) -> Vec<u8> {
        let buffered = self.buffered.take().unwrap_or_default();
        for message in split(&buffered) {
            self.recording.add_response(&Piece::Whole(message), false);
        }
        buffered
    }

    /// Notes ReadyForQuery outside a block. Returns true if a replay expected more responses.
    pub fn ends_too_early(&mut self) -> bool {
        self.comparison.as_mut().is_some_and(|comparison| comparison.ends_too_early())
    }
}

impl Session<'_> {
    /// Records what a replay needs to know before the tracker sees a client message.
    pub(crate) fn record_context(&mut self, tag: u8, body: &[u8]) {
        let recording = &mut self.replay.recording;
        if recording.messages.is_empty() && self.changes.any() {
            recording.refuse(ReplayFailure::SessionState);
        }
        recording.add_definition(tag, body, &self.tracker);
    }

    /// Records a response that is meant for the client. Returns true if it must not be forwarded.
    pub(crate) fn intercepts(&mut self, piece: &Piece<'_>) -> bool {
        let Replay { recording, buffered, comparison, .. } = &mut self.replay;
        if self.transaction.is_withholding() {
            return false;
        }
        if recording.is_repeated(piece.tag()) {
            return true;
        }
        if let Some(buffered) = buffered {
            buffered.extend_from_slice(piece.raw());
            return true;
        }
        if comparison.as_ref().is_some_and(|comparison| comparison.is_muted) {
            return !matches!(piece.tag(), b'S' | b'A');
        }
        let generates = |running: &Pending| {
            running.text.is_only(Verb::Write) || running.text.hints.any(Hints::SEQUENCES)
        };
        let has_keys = piece.tag() == b'D'
            && self.tracker.in_block()
            && self.tracker.pending().next().is_some_and(generates);
        recording.add_response(piece, has_keys);
        comparison.as_mut().is_some_and(|comparison| comparison.takes(piece))
    }

    /// Like [`Self::intercepts`], for messages that replace a response. Either all or none of them
    /// are forwarded.
    pub(crate) fn intercepts_all(&mut self, messages: &[u8]) -> bool {
        let (mut intercepts, mut size) = (false, 0);
        for message in split(messages) {
            intercepts = self.intercepts(&Piece::Whole(message));
            size += message.raw.len();
        }
        if size < messages.len() {
            self.replay.recording.refuse(ReplayFailure::TooLarge);
        }
        intercepts
    }

    /// Notes CommandComplete for a client statement.
    pub(crate) fn record_command(&mut self, tag: &[u8], text: Text) {
        let ends = match tag {
            b"COMMIT" | b"PREPARE TRANSACTION" => true,
            // ROLLBACK TO has this tag too.
            b"ROLLBACK" => text.hints.any(Hints::ROLLS_BACK | Hints::COMMITS | Hints::TWO_PHASE),
            _ => false,
        };
        self.replay.recording.has_ended |= ends && !self.transaction.is_withholding();
        self.replay.recording.has_savepoint |= tag == b"SAVEPOINT";
    }

    /// Starts the recording of the next transaction.
    pub(crate) fn record_transaction_end(&mut self) {
        self.count_replayed();
        let follows = self.tracker.pending().any(|p| p.originator == Originator::Client);
        let recording = &mut self.replay.recording;
        if !follows && self.client.is_between_requests() {
            recording.clear();
        } else if self.changes.any() {
            recording.follows_changes = true;
            recording.refuse(ReplayFailure::SessionState);
        } else {
            recording.advance();
        }
    }

    /// Counts a replayed transaction at its end. Until then, a second loss can still make it fail.
    pub(crate) fn count_replayed(&mut self) {
        (self.replay.clock_check, self.replay.has_kept_key) = (None, false);
        if std::mem::take(&mut self.replay.history) != History::Undisturbed {
            self.proxy.shared.counters.count_replay(Ok(()));
        }
    }

    /// Forwards the buffered responses, because their statement does not run again.
    pub(crate) fn forward_buffered(&mut self) {
        let buffered = self.replay.take_buffered();
        self.client.queue(&buffered);
    }

    /// Sends the messages that failed early again, now that the server is ready.
    pub(crate) fn replay_on_same_server(&mut self) {
        self.all_answered();
        self.transaction.forget_xid();
        self.client.prepend_input(&self.replay.recording.take_failed());
    }
}
