//! Session tracker: follows in-flight messages, transaction state and prepared statements.
//!
//! [`Tracker`] sees every piece in both directions, in connection order: [`Tracker::sent`] before a
//! piece goes to the server, and [`Tracker::heard`] when one arrives from it. The tracker never
//! delays a piece and sends no queries. The caller decides what to do.
//!
//! | information | method |
//! |---|---|
//! | the owner and content of a response | [`Tracker::heard`] |
//! | whether the session is idle between transactions | [`Tracker::is_idle`], [`Tracker::status`] |
//! | whether session state must be read again | [`Tracker::take_hints`] |
//! | protocol-level prepared statements | [`Tracker::statements`] |
//! | whether the unnamed portal may be executed | [`Tracker::unnamed_portal`] |
//! | whether the open transaction may have written | [`Tracker::wrote`] |
//! | the outcome of in-flight work if the server is lost | [`Tracker::outlook`] |
//! | synthesized responses for a lost server | [`Tracker::settle`], then [`Tracker::synthesize_response`] while [`Tracker::is_synthesizing`] |
//! | whether an attached server lacks a prepared statement | [`Tracker::take_synthesized_change`] |
//! | the modes of a BEGIN | [`Begin::read`] |
//!
//! Limits: statements are only tokenized. A user-defined function may change a setting or take an
//! advisory lock, but the text shows only the call ([`Hints::CALLS`]). The server must then be
//! queried, which is impossible once it is lost. Calls by triggers, views and operators are not
//! detected. A client that violates the protocol, or sends Sync during a COPY without ending it,
//! can desynchronize the tracker. [`Tracker::is_desynchronized`] reports this when it is detected.

mod begin;
mod calls;
mod description;
mod hints;
mod outcome;
mod pending;
mod portals;
mod response;
mod statements;
mod synthesize;
mod tag;
mod text;

use std::collections::VecDeque;

pub use begin::Begin;
pub use description::ResultType;
pub use hints::Hints;
pub use outcome::InFlightOutcome;
pub use pending::{Kind, Originator, Pending};
pub use portals::UnnamedPortal;
pub use response::{ClassifiedResponse, ResponseContent};
pub use statements::{
    Prepared, STATEMENT_BYTES_MAX, STATEMENTS_BYTES_MAX, STATEMENTS_MAX, Statements,
};
pub use synthesize::{CannotSynthesize, Settled, Synthesis};
pub use text::{Text, TextScan, Verb};

use crate::pg::backend::TransactionStatus;
use crate::pg::frontend::{BindNames, Parse};
use crate::pg::scan::{Message, Piece};

/// Maximum number of in-flight messages. A server flushes its output at 8 KiB, about 1,600 of the
/// shortest responses, so it always responds before this limit is reached.
pub const PENDING_MAX: usize = 16_384;

/// Too many messages are in flight. The tracker is unchanged, and the piece must wait for a
/// response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{PENDING_MAX} messages are in flight")]
pub struct Full;

/// A COPY in progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Copy {
    /// None.
    #[default]
    None,
    /// Data goes to the server.
    In,
    /// The client has ended its data, and the server has not answered.
    InEnded,
    /// Data comes from the server.
    Out,
    /// Both directions (replication).
    Both,
}

/// A long client message whose text is being scanned.
#[derive(Clone, Debug)]
struct LongMessage {
    originator: Originator,
    kind: Kind,
    scan: TextScan,
    /// The text has ended. In a Parse, parameter types follow it.
    over: bool,
    name: Box<[u8]>,
    /// The message so far, for a Parse; `None` once it is too long.
    raw: Option<Vec<u8>>,
}

/// The tracked state of one session. See the module documentation.
#[derive(Clone, Debug)]
pub struct Tracker {
    /// At the last ReadyForQuery.
    status: TransactionStatus,
    /// In a transaction block, according to the statements completed since then.
    in_block: bool,
    /// A block ended in this cycle.
    ended_block: bool,
    /// Statements outside a block have completed in this cycle. They commit when it ends.
    implicit: bool,
    pending: VecDeque<Pending>,
    /// Messages are discarded after an error, up to the client's next Sync.
    skipping: bool,
    copy: Copy,
    hints: Hints,
    /// The possible effects of statements prepared with SQL PREPARE.
    sql_prepared: Hints,
    statements: Statements,
    unnamed_portal: Text,
    portals: Vec<(Box<[u8]>, Text)>,
    /// See [`Tracker::unnamed_portal`].
    left_behind: bool,
    wrote: bool,
    standard_strings: bool,
    /// Boxed, because only long messages need it.
    sending: Option<Box<LongMessage>>,
    /// The owner of the long server message in progress.
    response_owner: Originator,
    /// The client is in the middle of a long message.
    inside: bool,
    /// Responses are being synthesized for a lost server.
    standing_in: bool,
    /// While synthesizing: the rest of a long message is discarded.
    discarding: bool,
    /// While synthesizing: the encoded error that reports the loss.
    loss: Box<[u8]>,
    /// That error has not been sent yet.
    unreported: bool,
    /// The current cycle has a Close that preceded that report.
    has_closed: bool,
    /// The client has tried to continue its lost block from a savepoint. It may have caught the
    /// error, so its COMMIT must fail too.
    tried_savepoint: bool,
    /// See [`Tracker::take_synthesized_change`].
    made_up: bool,
    out_of_step: bool,
    /// The server reported an unexpected message during a COPY.
    copy_broken: bool,
}

impl Default for Tracker {
    fn default() -> Self {
        Self::new()
    }
}

impl Tracker {
    /// Creates a tracker for an authenticated session at its first ReadyForQuery.
    pub fn new() -> Self {
        Self {
            status: TransactionStatus::Idle,
            in_block: false,
            ended_block: false,
            implicit: false,
            pending: VecDeque::new(),
            skipping: false,
            copy: Copy::None,
            hints: Hints::NONE,
            sql_prepared: Hints::NONE,
            statements: Statements::default(),
            unnamed_portal: Text::UNKNOWN,
            portals: Vec::new(),
            left_behind: false,
            wrote: false,
            standard_strings: true,
            sending: None,
            response_owner: Originator::Client,
            inside: false,
            standing_in: false,
            discarding: false,
            unreported: false,
            has_closed: false,
            loss: Box::default(),
            tried_savepoint: false,
            made_up: false,
            out_of_step: false,
            copy_broken: false,
        }
    }

    /// The transaction status at the last ReadyForQuery.
    pub fn status(&self) -> TransactionStatus {
        self.status
    }

    /// Whether the session is outside any transaction with nothing in flight. Only then can it move
    /// to another server transparently.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.status == TransactionStatus::Idle
            && self.pending.is_empty()
            && !self.inside
            && !self.is_synthesizing()
            && !self.skipping
            && !self.implicit
            && !self.in_block
    }

    /// The unanswered messages, oldest first.
    #[inline]
    pub fn pending(&self) -> impl ExactSizeIterator<Item = &Pending> + Clone {
        self.pending.iter()
    }

    /// Whether this many more messages can be sent now. See [`Full`].
    #[inline]
    pub fn has_room(&self, messages: usize) -> bool {
        self.pending.len() + messages <= PENDING_MAX
    }

    /// Whether an extended cycle has failed and the client has not yet sent its Sync.
    pub fn is_skipping(&self) -> bool {
        self.skipping
    }

    /// The COPY in progress.
    pub fn copy(&self) -> Copy {
        self.copy
    }

    /// Whether a message that commits a transaction block is in flight. A cancel request must then
    /// wait.
    #[inline]
    pub fn commit_in_flight(&self) -> bool {
        self.pending.iter().any(|pending| {
            pending.text.hints.any(Hints::COMMITS | Hints::TWO_PHASE)
                && matches!(pending.kind, Kind::Query | Kind::Execute)
        })
    }

    /// Returns the possible changes of session state since the last call. Call it when a cycle ends
    /// ([`ResponseContent::Ready`]) outside a transaction.
    #[inline]
    pub fn take_hints(&mut self) -> Hints {
        std::mem::take(&mut self.hints)
    }

    /// The client's protocol-level prepared statements.
    pub fn statements(&self) -> &Statements {
        &self.statements
    }

    /// Mutable access to the prepared statements, for corrections.
    pub fn statements_mut(&mut self) -> &mut Statements {
        &mut self.statements
    }

    /// The prepared statement that a message sent now would find under this name, if all that is
    /// in flight succeeds.
    #[inline]
    pub fn statement(&self, name: &[u8]) -> Option<&Prepared> {
        match self.names(name).next_back() {
            Some((_, closed)) if closed.kind == Kind::CloseStatement => None,
            Some((_, parse)) => self.statements.coming(name, parse.number),
            None => self.statements.get(name),
        }
    }

    /// Whether the statement under this name depends on the responses to an earlier cycle. Within
    /// one cycle it does not, because a failure discards all later messages.
    pub fn statement_is_open(&self, name: &[u8]) -> bool {
        let named = self.names(name).next_back().map(|(at, _)| at);
        let forgets = |pending: &Pending| {
            pending.originator == Originator::Client
                && pending.text.hints.any(Hints::PREPARED | Hints::ANYTHING)
        };
        let oldest = [named, self.pending.iter().position(forgets)].into_iter().flatten().min();
        oldest.is_some_and(|oldest| self.pending.range(oldest..).any(Pending::ends_cycle))
    }

    /// The in-flight messages that prepare or close a statement of this name.
    fn names(&self, name: &[u8]) -> impl DoubleEndedIterator<Item = (usize, &Pending)> {
        self.pending.iter().enumerate().filter(move |(_, pending)| {
            pending.originator == Originator::Client
                && matches!(pending.kind, Kind::Parse | Kind::CloseStatement)
                && pending.name() == name
        })
    }

    /// Whether a completed statement of the open transaction may have written, so that the
    /// transaction ID should be queried.
    pub fn wrote(&self) -> bool {
        self.wrote
    }

    /// Whether the session is in a transaction block, according to the completed statements.
    pub fn in_block(&self) -> bool {
        self.in_block
    }

    /// Whether a response did not match the requests. The in-flight state is then uncertain: the
    /// session can continue, but cannot migrate to another server.
    pub fn is_desynchronized(&self) -> bool {
        self.out_of_step
    }

    /// Whether the client sent another message while a COPY waits for data. The server closes such
    /// a connection. Its final error may be lost, because it closes with unread input.
    pub fn breaks_copy(&self) -> bool {
        let from_client =
            self.pending.iter().filter(|pending| pending.originator == Originator::Client);
        let mut waits = false;
        for pending in from_client.skip(usize::from(self.copy == Copy::InEnded)) {
            match pending.kind {
                // The server ignores Sync inside COPY data.
                Kind::Sync => continue,
                Kind::CopyEnd => {}
                _ if waits => return true,
                _ => {}
            }
            waits = pending.copies_in();
        }
        self.copy_broken
    }

    /// Records a parameter that the proxy itself reports to the client, as it does after a login.
    pub fn set_parameter(&mut self, name: &[u8], value: &[u8]) {
        if name == b"standard_conforming_strings" {
            self.standard_strings = value == b"on";
        }
    }

    /// Classifies a text with this session's rules for string constants.
    pub fn text(&self, text: &[u8]) -> Text {
        Text::of(text, self.standard_strings)
    }

    /// Records a piece that goes to the server; `originator` is its sender. The proxy's messages go
    /// between the client's messages, never inside one.
    #[inline]
    pub fn sent(&mut self, originator: Originator, piece: &Piece) -> Result<(), Full> {
        match *piece {
            Piece::Whole(Message { tag, body, raw }) => {
                self.message(originator, tag, body, raw, true)
            }
            Piece::Begin { tag, head, raw, .. } => {
                self.message(originator, tag, head, raw, false)?;
                self.inside = true;
                Ok(())
            }
            Piece::Part { bytes, last, .. } => {
                self.inside = !last;
                self.part(bytes, last);
                Ok(())
            }
        }
    }

    fn message(
        &mut self,
        originator: Originator,
        tag: u8,
        body: &[u8],
        raw: &[u8],
        whole: bool,
    ) -> Result<(), Full> {
        match tag {
            // These messages have no response and need no tracking.
            b'd' | b'H' | b'p' | b'X' => return Ok(()),
            b'S' => self.skipping = false,
            _ if self.skipping => return Ok(()),
            _ => {}
        }
        if self.pending.len() >= PENDING_MAX {
            return Err(Full);
        }
        match tag {
            b'Q' => {
                let text = match whole {
                    true => Text::of(body, self.standard_strings),
                    false => self.begin(originator, Kind::Query, body, b"", None),
                };
                self.statements.drop_unnamed();
                let mut pending = Pending::new(Kind::Query, originator, text);
                if let Some(name) = self.statements.deallocated_by(body).filter(|_| whole) {
                    (pending.name, pending.text.hints) = (Some(name.into()), Hints::NONE);
                }
                self.push(pending);
            }
            b'P' => self.parse(originator, body, raw, whole),
            b'B' => {
                let mut pending = Pending::new(Kind::Bind, originator, Text::default());
                if let Ok(BindNames { portal, statement, .. }) = BindNames::decode(body) {
                    let text = self.statements.text_of(statement);
                    self.set_portal(portal, text);
                    pending.unnamed_portal = portal.is_empty();
                    pending.name = self.undescribed(originator, statement);
                } else {
                    self.set_portal(b"", Text::UNKNOWN);
                }
                self.push(pending);
            }
            b'E' => {
                let portal = body.split(|byte| *byte == 0).next().unwrap_or_default();
                let text = self.portal(portal);
                self.push(Pending::new(Kind::Execute, originator, text));
            }
            b'D' | b'C' => {
                let kind = match (tag, body.first()) {
                    (b'D', Some(b'S')) => Kind::DescribeStatement,
                    (b'D', _) => Kind::DescribePortal,
                    (_, Some(b'S')) => Kind::CloseStatement,
                    _ => Kind::ClosePortal,
                };
                let mut pending = Pending::new(kind, originator, Text::default());
                pending.unnamed_portal = kind == Kind::ClosePortal && matches!(body, [_, 0, ..]);
                if kind == Kind::CloseStatement && originator == Originator::Client {
                    let name = body[1..].split(|byte| *byte == 0).next().unwrap_or_default();
                    pending.name = Some(name.into());
                } else if tag == b'D' && originator == Originator::Client {
                    pending.name = self.described_by(body);
                }
                self.push(pending);
            }
            // The server ignores Sync inside COPY data.
            b'S' if self.copy == Copy::In => {}
            b'S' => self.push(Pending::new(Kind::Sync, originator, Text::default())),
            b'F' => {
                let text = Text { hints: Hints::ANYTHING, ..Text::UNKNOWN };
                self.push(Pending::new(Kind::FunctionCall, originator, text));
            }
            b'c' | b'f' if self.copy == Copy::In => self.copy = Copy::InEnded,
            b'c' | b'f' if self.copy == Copy::Both => {}
            b'c' | b'f' => self.push(Pending::new(Kind::CopyEnd, originator, Text::default())),
            _ => self.out_of_step = true,
        }
        Ok(())
    }

    fn push(&mut self, pending: Pending) {
        self.pending.push_back(pending);
        self.drop_markers();
    }

    /// Drops end-of-COPY messages for which no COPY is in progress. The server ignores them.
    fn drop_markers(&mut self) {
        while self.pending.front().is_some_and(|front| front.kind == Kind::CopyEnd) {
            self.pending.pop_front();
        }
    }

    fn parse(&mut self, originator: Originator, body: &[u8], raw: &[u8], whole: bool) {
        let (name, behind) = match Parse::name_of(body) {
            Ok(name) => (name, &body[name.len() + 1..]),
            Err(_) => (&b""[..], &b""[..]),
        };
        let mut pending = Pending::new(Kind::Parse, originator, Text::default());
        if originator == Originator::Client {
            pending.name = (!name.is_empty()).then(|| name.into());
            if whole {
                let text = behind.split(|byte| *byte == 0).next().unwrap_or_default();
                let text = Text::of(text, self.standard_strings);
                pending.number = self.statements.sent(name, Some(raw), text);
            } else {
                // The rest of the text arrives later, but before any Bind.
                self.begin(originator, Kind::Parse, behind, name, Some(raw));
            }
        }
        self.push(pending);
    }

    /// Starts scanning a long message.
    fn begin(
        &mut self,
        originator: Originator,
        kind: Kind,
        text: &[u8],
        name: &[u8],
        raw: Option<&[u8]>,
    ) -> Text {
        let mut sending = LongMessage {
            originator,
            kind,
            scan: TextScan::new(self.standard_strings),
            over: false,
            name: name.into(),
            raw: raw.map(<[u8]>::to_vec),
        };
        sending.read(text);
        self.sending = Some(Box::new(sending));
        // The text is unknown until it is complete.
        Text::UNKNOWN
    }

    fn part(&mut self, bytes: &[u8], last: bool) {
        let Some(sending) = &mut self.sending else { return };
        sending.read(bytes);
        if let Some(raw) = &mut sending.raw {
            if raw.len() + bytes.len() <= STATEMENT_BYTES_MAX {
                raw.extend_from_slice(bytes);
            } else {
                sending.raw = None;
            }
        }
        if !last {
            return;
        }
        let Some(sending) = self.sending.take() else { return };
        let text = sending.scan.finish();
        let is_it = |pending: &&mut Pending| {
            pending.kind == sending.kind && pending.originator == sending.originator
        };
        // The entry may be gone, because a server that ends a session does not wait for the rest of
        // a message.
        let Some(pending) = self.pending.back_mut().filter(is_it) else { return };
        match sending.kind {
            Kind::Query => pending.text = text,
            _ => {
                pending.number = self.statements.sent(&sending.name, sending.raw.as_deref(), text);
            }
        }
    }
}

impl LongMessage {
    fn read(&mut self, bytes: &[u8]) {
        if self.over {
            return;
        }
        let end = bytes.iter().position(|byte| *byte == 0);
        self.over = end.is_some();
        self.scan.feed(&bytes[..end.unwrap_or(bytes.len())]);
    }
}
