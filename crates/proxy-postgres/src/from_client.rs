//! Inspection of client messages: forwards them, delays them, or inserts internal queries before
//! them.

use crate::{
    exchange,
    forward::Event,
    internal_query,
    prepared::{Checked, SharedStatement},
    session::{Session, Xid},
};
use sempre_wire::pg::{
    BindNames, Parse, Piece, TransactionStatus,
    track::{Hints, Originator, Pending, Synthesis, Text, UnnamedPortal, Verb},
    write,
};
use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
};
use tokio::io::AsyncWrite;

/// The maximum number of messages that the router inserts before one client message.
const OUR_MESSAGES: usize = 16;

/// The result of inspecting client input.
pub(crate) struct Inspected {
    /// The number of bytes that were consumed.
    pub taken: usize,
    pub stop: Option<Stop>,
}

pub(crate) enum Stop {
    /// The next message must wait for a response from the server.
    Wait,
    /// Writing to the server failed.
    Broken,
    Event(Event),
}

/// The action to take for one message.
pub(crate) enum Step {
    Forward,
    /// Forward these bytes instead.
    Replace(Vec<u8>),
    /// Forward all further input without inspection.
    Break,
    /// Query the transaction id first, then inspect the message again.
    QueryXid,
    /// Ask for rules that return rows first, then inspect the message again.
    QueryRules,
    /// Close the unnamed portal first, then inspect the message again.
    ClosePortal,
    /// Close the router's prepared statements first, then inspect the message again.
    CloseOurs,
    /// Ask for the columns of this statement first, then inspect the message again.
    Describe(Arc<SharedStatement>),
    /// Send this simple query with the extended protocol.
    Convert,
    Drop,
    Stop(Stop),
}

impl Session<'_> {
    /// Inspects client input, and forwards it up to the first message that must wait.
    pub(crate) fn inspect_client(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Inspected {
        let (mut at, mut from) = (0, 0);
        let stop = loop {
            if self.client.is_broken() {
                at = bytes.len();
                break None;
            }
            let before = self.client.checkpoint();
            let piece = match self.client.scan(&bytes[at..]) {
                Ok(Some(piece)) => piece,
                Ok(None) => break None,
                Err(error) => match self.breaks(error) {
                    Step::Stop(stop) => break Some(stop),
                    _ => continue,
                },
            };
            let size = piece.size();
            match self.client_piece(&piece) {
                Step::Forward => self.replay.recording.add_request(&piece),
                Step::Break => continue,
                Step::Drop => {
                    self.send(&bytes[from..at]);
                    from = at + size;
                }
                Step::Replace(renamed) => {
                    self.replay.recording.add_request(&piece);
                    self.send(&bytes[from..at]);
                    self.send(&renamed);
                    from = at + size;
                }
                Step::Convert => {
                    self.send(&bytes[from..at]);
                    from = at + size;
                    if let Piece::Whole(message) = piece {
                        self.convert(message);
                    }
                }
                step @ (Step::QueryXid
                | Step::QueryRules
                | Step::ClosePortal
                | Step::CloseOurs
                | Step::Describe(_)) => {
                    self.send(&bytes[from..at]);
                    from = at;
                    match step {
                        Step::QueryXid => self.query_xid(internal_query::End::Flush),
                        Step::QueryRules => {
                            if let Some(link) = &mut self.link {
                                internal_query::query_rules(link, &mut self.tracker);
                            }
                        }
                        Step::CloseOurs => {
                            let close = self.link.as_mut().map(internal_query::write_close);
                            self.send_as(Originator::Proxy, &close.unwrap_or_default());
                        }
                        Step::Describe(shared) => self.describe_shared(&shared),
                        _ => self.close_unnamed_portal(),
                    }
                    self.client.rewind(before);
                    continue;
                }
                Step::Stop(stop) => {
                    self.client.rewind(before);
                    break Some(stop);
                }
            }
            at += size;
        };
        let rest = &bytes[from..at];
        let Some(link) = self.link.as_mut().filter(|_| !rest.is_empty()) else {
            return Inspected { taken: at, stop };
        };
        let mut written = 0;
        if link.out.is_empty() {
            match Pin::new(&mut link.stream).poll_write(context, rest) {
                Poll::Ready(Ok(count)) if count > 0 => {
                    written = count;
                    link.flush = link.stream.buffers();
                    let counter = &self.proxy.shared.counters.bytes_to_server;
                    counter.fetch_add(count as u64, Relaxed);
                    self.pool.pool.counts.received.fetch_add(count as u64, Relaxed);
                }
                Poll::Pending => {}
                Poll::Ready(_) => {
                    link.out.extend_from_slice(rest);
                    return Inspected { taken: at, stop: Some(Stop::Broken) };
                }
            }
        }
        if written < rest.len() {
            link.out.extend_from_slice(&rest[written..]);
        }
        Inspected { taken: at, stop }
    }

    fn send(&mut self, bytes: &[u8]) {
        if let Some(link) = &mut self.link {
            link.out.extend_from_slice(bytes);
        }
    }

    /// Queries the id of the client's transaction.
    pub(crate) fn query_xid(&mut self, end: internal_query::End) {
        let forgets = self.tracker.pending().any(|pending| {
            pending.originator == Originator::Client
                && pending.text.hints.any(Hints::PREPARED | Hints::ANYTHING)
        });
        if let Some(link) = &mut self.link {
            self.transaction.xid_queried();
            // An earlier statement in flight may deallocate the router's prepared statement.
            link.xid_prepared &= !forgets;
            internal_query::query_xid(link, &mut self.tracker, end);
        }
    }

    fn client_piece(&mut self, piece: &Piece<'_>) -> Step {
        if let Piece::Part { last, .. } = *piece
            && self.client.discards_part(last)
        {
            return Step::Drop;
        }
        if self.tracker.is_synthesizing() {
            return match self.tracker.synthesize_response(piece, self.client.output()) {
                Synthesis::Answered => Step::Drop,
                Synthesis::Forward => {
                    if piece.tag() == b'X' {
                        self.client.end(false);
                    }
                    Step::Drop
                }
            };
        }
        let (tag, body, whole) = match *piece {
            Piece::Whole(message) => (message.tag, message.body, true),
            Piece::Begin { tag, head, .. } => (tag, head, false),
            Piece::Part { bytes, last, .. } => {
                let step = self.sent(piece);
                self.read_part(bytes, last);
                return step;
            }
        };
        let step = self.client_message(piece, tag, body, whole);
        if matches!(step, Step::Drop) && !whole {
            self.client.discard_rest();
        }
        step
    }

    fn client_message(&mut self, piece: &Piece<'_>, tag: u8, body: &[u8], whole: bool) -> Step {
        if self.client.has_ended() {
            return Step::Drop;
        }
        // Messages that failed early are sent again after their Sync.
        let retries = self.replay.recording.waits() && !(tag == b'S' && self.tracker.is_skipping());
        if self.converted.is_some() || retries {
            return Step::Stop(Stop::Wait);
        }
        self.note_code(tag, body, whole);
        match tag {
            b'X' => {
                self.client.end(self.is_in_request());
                return if self.client.is_broken() { Step::Break } else { Step::Drop };
            }
            b'p' => {
                return self.breaks("invalid frontend message type 112");
            }
            _ => {}
        }
        if !self.replay.is_running()
            && let Some(stop) = self.around_split(tag, body, whole)
        {
            return Step::Stop(stop);
        }
        if self.tracker.take_synthesized_change() && !self.renames() {
            // This connection was opened earlier to resolve a COMMIT, and lacks statements that
            // were prepared since. A new connection gets all of them.
            self.give_back();
        }
        let Some(link) = &self.link else {
            return match tag {
                // The remainder of a lost COPY, or a Flush with nothing to flush.
                b'd' | b'c' | b'f' | b'H' => Step::Drop,
                _ => Step::Stop(Stop::Event(Event::NeedServer)),
            };
        };
        let full = !self.tracker.has_room(OUR_MESSAGES);
        if self.transaction.is_withholding() || self.changes.is_querying_in_background() || full {
            return Step::Stop(Stop::Wait);
        }
        if link.cancelling.any() && !self.client.awaits_sync() && self.tracker.pending().len() == 0
        {
            // The cancel request was meant for a statement that has finished.
            return Step::Stop(Stop::Event(Event::Cancelling));
        }
        if self.is_idle() && (link.ticket.cut.is_draining() || self.is_asked_to_leave()) {
            if self.has_unchecked_state() {
                self.query_state(false);
                return Step::Stop(Stop::Wait);
            }
            return Step::Stop(Stop::Event(Event::Drain));
        }
        let renames = self.renames_any();
        if renames && self.is_open_name(tag, body) {
            return Step::Stop(Stop::Wait);
        }
        match tag {
            b'Q' | b'P' | b'B' => {
                if let Some(step) = self.before_commit(tag, body, whole) {
                    return step;
                }
                if self.lists_prepared(tag, body) {
                    return Step::CloseOurs;
                }
                if tag == b'Q'
                    && let Some(step) = self.before_simple(body, whole)
                {
                    return step;
                }
                self.client.set_awaits_sync(tag != b'Q');
            }
            b'E' => {
                if let Some(step) = self.before_execute(body) {
                    return step;
                }
                self.client.set_awaits_sync(true);
            }
            b'D' | b'C' => self.client.set_awaits_sync(true),
            b'S' | b'F' => {
                if tag == b'S'
                    && let Some(step) = self.before_sync()
                {
                    if matches!(step, Step::QueryXid) {
                        self.buffer_single_write();
                    }
                    return step;
                }
                self.client.set_awaits_sync(false);
            }
            _ => return self.sent(piece),
        }
        let outdated = match (tag == b'B').then(|| self.check_result_type(body, piece)) {
            Some(Checked::After(step)) => return step,
            Some(Checked::Outdated(bind)) => Some(bind),
            Some(Checked::Current) | None => None,
        };
        self.activity.message_sent(self.link.as_ref());
        self.record_context(tag, body);
        let renamed = match renames && outdated.is_none() {
            true => self.renamed(tag, body, piece),
            false => outdated,
        };
        let mut step = self.sent(piece);
        if let (Some(renamed), Step::Forward) = (renamed, &step) {
            step = Step::Replace(renamed);
        }
        if let (b'S' | b'Q' | b'F', Some(link)) = (tag, &mut self.link) {
            link.known.cycle_ends();
        }
        self.split_sent(tag);
        match (tag, whole) {
            (b'Q', false) => self.changes.long_query_begins(body),
            _ => self.read_statement(tag, body),
        }
        if matches!(tag, b'Q' | b'E' | b'F') {
            // A statement that runs after the id query may assign a transaction id.
            let only_commit = |text: Text| text.is_only(Verb::Commit);
            let newest = self.tracker.pending().last();
            if !newest.is_some_and(|pending| only_commit(pending.text)) {
                self.transaction.mark_stale();
            }
            if newest.is_some_and(|pending| pending.text.hints.any(Hints::TWO_PHASE)) {
                // Two-phase commands wait for the standbys outside a transaction block too.
                self.key.guard(true);
            }
        }
        step
    }

    fn sent(&mut self, piece: &Piece<'_>) -> Step {
        match self.tracker.sent(Originator::Client, piece) {
            Ok(()) => Step::Forward,
            Err(_) => Step::Stop(Stop::Wait),
        }
    }

    /// Handles a protocol violation by the client.
    fn breaks(&mut self, why: impl ToString) -> Step {
        if self.transaction.is_withholding()
            || self.converted.is_some()
            || self.replay.recording.waits()
        {
            return Step::Stop(Stop::Wait);
        }
        if self.tracker.is_synthesizing() {
            return Step::Stop(Stop::Event(Event::Fatal(exchange::violation(why))));
        }
        if self.link.is_none() {
            return Step::Stop(Stop::Event(Event::NeedServer));
        }
        self.client.mark_broken();
        Step::Break
    }

    /// The step that must precede a message that may commit the transaction block.
    fn before_commit(&mut self, tag: u8, body: &[u8], whole: bool) -> Option<Step> {
        let status = self.tracker.status();
        let begins = || self.tracker.pending().any(|p| p.text.hints.any(Hints::BEGINS));
        if !self.tracker.in_block() && status == TransactionStatus::Idle && !begins() {
            return None;
        }
        let commits = match tag {
            b'B' => match BindNames::decode(body) {
                Ok(names) => self.tracker.statements().text_of(names.statement),
                Err(_) => Text::UNKNOWN,
            },
            _ if !whole => Text::UNKNOWN,
            b'P' => {
                let name = Parse::name_of(body).map_or(0, |name| name.len() + 1);
                self.tracker.text(string(&body[name..]))
            }
            _ => self.tracker.text(string(body)),
        };
        if !commits.hints.any(Hints::COMMITS | Hints::TWO_PHASE) {
            return None;
        }
        if let Some(step) = self.before_timed_commit(commits.statements != 1) {
            return Some(step);
        }
        let known = self.transaction.is_xid_current();
        // An id does not determine the outcome of several statements. The id query could also
        // precede a statement that must be first in its transaction, such as SET TRANSACTION.
        let tells = commits.statements == 1 && self.proxy.settings.resolve_commit;
        let ask = !known && tells && !self.split.on_standby();
        if ask && !self.tracker.is_skipping() && status != TransactionStatus::Failed {
            let end = |p: &Pending| p.originator == Originator::Client && p.ends_cycle();
            if self.tracker.pending().any(end) {
                // Whether the message commits a block depends on pending responses. If the block
                // has failed meanwhile, the id query would raise an error of its own.
                return Some(Step::Stop(Stop::Wait));
            }
            return Some(Step::QueryXid);
        }
        let ours = |p: &Pending| p.originator == Originator::Proxy && p.ends_cycle();
        if *self.transaction.xid() == Xid::Asked && tells && self.tracker.pending().any(ours) {
            // The id query followed the last response, so the id is about to arrive. If the server
            // were lost before that, the outcome of a COMMIT sent now could not be determined.
            return Some(Step::Stop(Stop::Wait));
        }
        self.guard_commit()
    }

    /// The step that must precede an Execute so that it cannot crash the server.
    fn before_execute(&self, body: &[u8]) -> Option<Step> {
        if body.first() != Some(&0) {
            return None;
        }
        match self.tracker.unnamed_portal() {
            UnnamedPortal::Sound => None,
            UnnamedPortal::Open => Some(Step::Stop(Stop::Wait)),
            UnnamedPortal::LeftBehind => Some(Step::ClosePortal),
        }
    }

    /// Closes the unnamed portal. The server then reports that the portal does not exist.
    fn close_unnamed_portal(&mut self) {
        let mut close = Vec::new();
        write::close_portal(&mut close, b"");
        self.send_as(Originator::Proxy, &close);
    }

    /// Whether the message runs a statement that would show the router's prepared statements.
    fn lists_prepared(&self, tag: u8, body: &[u8]) -> bool {
        let name = b"pg_prepared_statement";
        let has_ours = self.link.as_ref().is_some_and(|l| l.xid_prepared || l.state_prepared[1]);
        has_ours
            && match (tag, BindNames::decode(body)) {
                (b'Q', _) => body.windows(name.len()).any(|word| word.eq_ignore_ascii_case(name)),
                (b'B', Ok(names)) => self
                    .tracker
                    .statements()
                    .text_of(names.statement)
                    .hints
                    .any(Hints::LISTS_PREPARED),
                _ => false,
            }
    }
}

/// The null-terminated string at the start of a message body.
pub(crate) fn string(body: &[u8]) -> &[u8] {
    body.split(|byte| *byte == 0).next().unwrap_or_default()
}
