//! The recording of a transaction: the client's messages, and a digest of the responses to them.

use crate::from_client::string;
use sempre_model::replay::ReplayFailure;
use sempre_route::replay::Reservation;
use sempre_wire::pg::{
    BindNames, Fields, Message, Piece,
    scan::HEADER,
    track::{Prepared, Tracker},
    write,
};
use std::{
    hash::{BuildHasher, DefaultHasher, Hasher, RandomState},
    sync::LazyLock,
};

/// An idle session keeps a buffer of up to this many bytes, so that its next statement does not
/// allocate.
const IDLE_BYTES: usize = 1024;
/// The most response bytes that are hashed for one transaction. Bulk reads do not pay for more.
const RESPONSES_MAX: usize = 8 << 20;
/// The most bytes of a pipeline that are kept when a transaction in it ends. Each end moves them.
const PIPELINE_MAX: usize = 64 << 10;
/// The type of a recorded entry that is no client message. It has the name of a prepared statement,
/// and the Parse that defined it at that time, if any.
pub(super) const DEFINITION: u8 = b'<';

/// A secret key, so that the contents of a table cannot be chosen to collide.
static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A hash of responses.
pub(super) struct Digest {
    hasher: DefaultHasher,
    /// The number of whole messages.
    pub messages: u32,
    /// The number of CommandComplete messages.
    pub statements: u32,
}

impl Default for Digest {
    fn default() -> Self {
        Self { hasher: KEY.build_hasher(), messages: 0, statements: 0 }
    }
}

impl Digest {
    pub fn add(&mut self, piece: &Piece<'_>) {
        match *piece {
            Piece::Whole(Message { tag: b'T', body, .. }) => self.add_columns(body),
            Piece::Whole(Message { tag: b'E', body, .. }) => {
                // The other fields name source lines, or show values of rows that were rejected.
                let fields = Fields::of_head(body);
                for part in [&b"E"[..], fields.code(), fields.message(), &b"\0"[..]] {
                    self.hasher.write(part);
                }
            }
            _ => self.hasher.write(piece.raw()),
        }
        if matches!(piece, Piece::Whole(_) | Piece::Part { last: true, .. }) {
            self.messages += 1;
            self.statements += u32::from(piece.tag() == b'C');
        }
    }

    /// Hashes a RowDescription without its table OIDs and column numbers, which a restore can change.
    fn add_columns(&mut self, body: &[u8]) {
        let (count, mut rest) = body.split_at(body.len().min(2));
        self.hasher.write(b"T");
        self.hasher.write(count);
        loop {
            let name = string(rest).len() + 1;
            let Some((column, later)) = rest.split_at_checked(name + 18) else { return };
            self.hasher.write(&column[..name]);
            self.hasher.write(&column[name + 6..]);
            rest = later;
        }
    }

    pub fn value(&self) -> u64 {
        self.hasher.finish()
    }
}

/// A response that a replay needs in addition to the digest.
pub(super) enum Mark {
    /// The digest after a ReadyForQuery, at which a replay can stop early.
    Ready(u64),
    /// The body of a row that may have generated values, after this many completed statements.
    Row(u32, Vec<u8>),
}

/// What a client has sent and received since its last transaction ended.
#[derive(Default)]
pub(crate) struct Recording {
    pub(super) messages: Vec<u8>,
    pub(super) seen: Digest,
    pub(super) marks: Vec<Mark>,
    marks_bytes: usize,
    response_bytes: usize,
    reservation: Reservation,
    /// Why the transaction cannot be replayed. Nothing more is recorded then.
    pub(super) refusal: Option<ReplayFailure>,
    /// The client has seen the end of the transaction, but not yet ReadyForQuery outside a block.
    pub(super) has_ended: bool,
    /// The client has seen an error, after which the server may have skipped messages.
    pub(super) has_failed: bool,
    pub(super) has_savepoint: bool,
    /// An earlier transaction of the pipeline may have changed the session state.
    pub(super) follows_changes: bool,
    /// The client has seen more than acknowledgements of its messages.
    has_content: bool,
    /// The same since the last ReadyForQuery.
    pub(super) is_midway: bool,
    /// The last message ended a cycle.
    ends_cycle: bool,
    /// Later messages do not depend on an earlier unnamed statement.
    knows_unnamed: bool,
    /// The number of acknowledgements that the server will repeat: see [`Self::fails_early`].
    repeated: u32,
    failed_early: bool,
    /// The messages will be sent again at the server's next ReadyForQuery.
    waits: bool,
}

impl Recording {
    /// Starts a new recording, because the client is idle.
    pub fn clear(&mut self) {
        let mut messages = std::mem::take(&mut self.messages);
        messages.clear();
        if messages.capacity() > IDLE_BYTES {
            messages = Vec::new();
        }
        *self = Self { messages, ..Self::default() };
    }

    /// Starts a new recording with the messages that follow the transaction that has just ended.
    pub(super) fn advance(&mut self) {
        if self.refusal.is_some() {
            return;
        }
        if self.has_failed {
            // A skipped Query has no ReadyForQuery, and a skipped Parse defines nothing.
            return self.refuse(ReplayFailure::SessionState);
        }
        let earlier = self.marks.iter().filter(|mark| matches!(mark, Mark::Ready(_))).count();
        let mut at = 0;
        let end = split(&self.messages)
            .filter_map(|message| {
                at += message.raw.len();
                matches!(message.tag, b'Q' | b'S').then_some(at)
            })
            .nth(earlier);
        let Some(end) = end.filter(|end| self.messages.len() - end <= PIPELINE_MAX) else {
            return self.refuse(ReplayFailure::TooLarge);
        };
        let Self { mut messages, reservation, ends_cycle, knows_unnamed, .. } =
            std::mem::take(self);
        messages.drain(..end);
        *self = Self { messages, reservation, ends_cycle, knows_unnamed, ..Self::default() };
    }

    /// Rules out a replay, and frees the memory.
    pub fn refuse(&mut self, why: ReplayFailure) {
        self.refusal.get_or_insert(why);
        (self.messages, self.marks, self.reservation) = Default::default();
    }

    /// Whether `more` bytes may be recorded.
    fn has_room(&mut self, more: usize) -> bool {
        let bytes = self.messages.len() + self.marks_bytes + more;
        if self.refusal.is_none() && !self.reservation.covers(bytes) {
            self.refuse(ReplayFailure::TooLarge);
        }
        self.refusal.is_none()
    }

    /// Whether a transaction has ended whose changes of the session state may not have been read.
    pub fn spans_transactions(&self) -> bool {
        self.has_ended || self.follows_changes
    }

    pub(super) fn ends_cycle(&self) -> bool {
        self.ends_cycle
    }

    /// Records a client message that is sent to the server.
    pub fn add_request(&mut self, piece: &Piece<'_>) {
        self.ends_cycle = matches!(piece.tag(), b'Q' | b'S' | b'F');
        match piece.tag() {
            b'H' if self.messages.is_empty() => {}
            // A function call, or COPY data.
            b'F' | b'd' | b'c' | b'f' => self.refuse(ReplayFailure::Excluded),
            _ if self.has_room(piece.size()) => self.messages.extend_from_slice(piece.raw()),
            _ => {}
        }
    }

    /// Records the present definition of a prepared statement, if a replay would not find it after
    /// this message. Call this before the tracker sees the message.
    pub(super) fn add_definition(&mut self, tag: u8, body: &[u8], tracker: &Tracker) {
        let Some((name, changes)) = statement_of(tag, body) else { return };
        let is_needed = match name {
            [] => !std::mem::replace(&mut self.knows_unnamed, true) && !changes,
            _ => changes,
        };
        if is_needed {
            self.define(name, tracker);
        }
        if let Some(name) = tracker.statements().deallocated_by(body).filter(|_| tag == b'Q') {
            self.define(name, tracker);
        }
    }

    fn define(&mut self, name: &[u8], tracker: &Tracker) {
        let parse = tracker.statement(name).and_then(Prepared::raw).unwrap_or_default();
        if self.has_room(HEADER + name.len() + 1 + parse.len()) {
            write::message(&mut self.messages, DEFINITION, |out| {
                out.extend_from_slice(name);
                out.push(0);
                out.extend_from_slice(parse);
            });
        }
    }

    /// Records a response that the client gets. `has_keys`: it is a row that may have generated values.
    pub(super) fn add_response(&mut self, piece: &Piece<'_>, has_keys: bool) {
        // ReadyForQuery outside a block belongs to the previous recording.
        if self.messages.is_empty() || is_asynchronous(piece.tag()) || ends_transaction(piece) {
            return;
        }
        self.response_bytes += piece.size();
        if self.response_bytes > RESPONSES_MAX {
            return self.refuse(ReplayFailure::TooLarge);
        }
        self.has_content |= !is_acknowledgement(piece.tag());
        self.is_midway =
            piece.tag() != b'Z' && (self.is_midway || !is_acknowledgement(piece.tag()));
        self.seen.add(piece);
        let statement = self.seen.statements;
        match (piece.tag(), *piece) {
            (b'Z', _) => self.mark(Mark::Ready(self.seen.value()), 0),
            (b'D', Piece::Part { bytes, .. }) if has_keys => {
                self.marks_bytes += bytes.len();
                if self.has_room(0)
                    && let Some(Mark::Row(_, row)) = self.marks.last_mut()
                {
                    row.extend_from_slice(bytes);
                }
            }
            (b'D', _) if has_keys => {
                self.mark(Mark::Row(statement, piece.raw()[HEADER..].to_vec()), piece.size());
            }
            (b'G' | b'H' | b'W', _) => self.refuse(ReplayFailure::Excluded),
            // The statement was cancelled, or ran into `statement_timeout`.
            (b'E', Piece::Whole(Message { body, .. }) | Piece::Begin { head: body, .. })
                if Fields::of_head(body).code().starts_with(b"57") =>
            {
                self.refuse(ReplayFailure::Excluded);
            }
            (tag @ (b'E' | b's'), _) => {
                self.has_failed |= tag == b'E';
                // Keys are forced only for a statement that returned all its rows at once.
                while matches!(self.marks.last(), Some(Mark::Row(of, _)) if *of == statement) {
                    self.marks.pop();
                }
            }
            _ => {}
        }
    }

    fn mark(&mut self, mark: Mark, bytes: usize) {
        self.marks_bytes += size_of::<Mark>() + bytes;
        if self.has_room(0) {
            self.marks.push(mark);
        }
    }

    /// Notes a failure on an outdated prepared statement ([`crate::prepared`]). Returns true if the
    /// messages will be sent to the same server again, which happens once and hides the error.
    pub fn fails_early(&mut self) -> bool {
        let may = self.refusal.is_none() && !self.has_content;
        self.waits = may && !std::mem::replace(&mut self.failed_early, true);
        self.waits
    }

    /// Whether the messages will be sent again. Further client messages must wait for that.
    pub fn waits(&self) -> bool {
        self.waits
    }

    /// Takes the messages that failed early.
    pub(super) fn take_failed(&mut self) -> Vec<u8> {
        (self.repeated, self.waits, self.knows_unnamed) = (self.seen.messages, false, false);
        let messages = std::mem::take(&mut self.messages);
        let requests = split(&messages).filter(|message| message.tag != DEFINITION);
        requests.flat_map(|message| message.raw).copied().collect()
    }

    /// Whether the client received this response before its messages failed early.
    pub(super) fn is_repeated(&mut self, tag: u8) -> bool {
        let is_repeated = self.repeated > 0 && is_acknowledgement(tag);
        self.repeated -= u32::from(is_repeated);
        is_repeated
    }
}

/// The prepared statement that a client message refers to, and whether the message changes it.
pub(super) fn statement_of(tag: u8, body: &[u8]) -> Option<(&[u8], bool)> {
    match (tag, body) {
        (b'Q', _) => Some((&body[..0], true)),
        (b'P', _) => Some((string(body), true)),
        (b'B', _) => Some((BindNames::decode(body).ok()?.statement, false)),
        (b'D' | b'C', [b'S', name @ ..]) => Some((string(name), tag == b'C')),
        _ => None,
    }
}

/// Whether a response is ParseComplete, BindComplete, CloseComplete or NoData.
fn is_acknowledgement(tag: u8) -> bool {
    matches!(tag, b'1' | b'2' | b'3' | b'n')
}

/// Whether a message is a notice, a parameter or a notification. These are not compared.
pub(super) fn is_asynchronous(tag: u8) -> bool {
    matches!(tag, b'N' | b'S' | b'A')
}

fn ends_transaction(piece: &Piece<'_>) -> bool {
    matches!(piece, Piece::Whole(Message { tag: b'Z', body: [b'I'], .. }))
}

/// The whole messages at the start of `bytes`.
pub(super) fn split(mut bytes: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let length = u32::from_be_bytes(bytes.get(1..HEADER)?.try_into().ok()?);
        let (raw, rest) = bytes.split_at_checked(1 + length as usize)?;
        bytes = rest;
        Some(Message { tag: raw[0], body: raw.get(HEADER..)?, raw })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(messages: &[u8]) -> u64 {
        let mut digest = Digest::default();
        split(messages).for_each(|message| digest.add(&Piece::Whole(message)));
        digest.value()
    }

    #[test]
    fn digest_ignores_only_the_origin_of_a_column() {
        let mut columns = Vec::new();
        write::row_description(&mut columns, &["a", "b"]);
        // After the header and the count, each column has a name of 2 bytes and 18 other bytes.
        for at in (HEADER + 2..columns.len()).filter(|at| (at - HEADER - 2) % 20 != 1) {
            let mut changed = columns.clone();
            changed[at] ^= 1;
            let is_origin = (2..8).contains(&((at - HEADER - 2) % 20));
            assert_eq!(digest(&changed) == digest(&columns), is_origin, "byte {at}");
        }
    }

    #[test]
    fn recording_of_a_pipeline_advances_to_the_next_transaction() {
        let (mut recording, mut first, mut second) = (Recording::default(), Vec::new(), Vec::new());
        write::query(&mut first, b"begin");
        write::query(&mut first, b"commit");
        write::query(&mut second, b"select 1");
        for message in split(&first).chain(split(&second)) {
            recording.add_request(&Piece::Whole(message));
        }
        for message in split(b"Z\0\0\0\x05T") {
            recording.add_response(&Piece::Whole(message), false);
        }
        recording.advance();
        assert_eq!((recording.messages, recording.seen.messages), (second, 0));
    }
}
