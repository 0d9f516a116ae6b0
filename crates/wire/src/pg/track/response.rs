//! Tracking of server messages.

use super::pending::{Kind, Originator, Pending};
use super::tag::{self, Command};
use super::text::Verb;
use super::{Copy, Hints, Text, Tracker};
use crate::pg::backend::{Fields, TransactionStatus};
use crate::pg::scan::{Message, Piece};

/// The interpretation of a piece from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClassifiedResponse<'a> {
    /// The sender of the request that this piece answers. Notifications always belong to the
    /// client. Notices and setting changes are attributed by message order.
    pub originator: Originator,
    /// The content.
    pub what: ResponseContent<'a>,
}

/// The content of a piece from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseContent<'a> {
    /// Part of a response that needs no action.
    Answer,
    /// A row. The proxy reads rows of its own queries.
    Row,
    /// A statement has completed. In the extended protocol and outside a transaction block, its
    /// work is not committed until ReadyForQuery.
    Complete {
        /// The tag, such as `INSERT 0 1`.
        tag: &'a [u8],
        /// The text it belongs to.
        text: Text,
    },
    /// A cycle has ended.
    Ready(TransactionStatus),
    /// A statement failed. A fatal error also ends the session.
    Error {
        /// All fields.
        fields: Fields<'a>,
        /// Whether the session has ended.
        fatal: bool,
    },
    /// A notice.
    Notice(Fields<'a>),
    /// The warning that a wait for synchronous replication was cancelled. The commit whose response
    /// follows may be lost, so that response must not be forwarded as a normal success.
    CancelledSyncWait,
    /// A setting changed (the body of a ParameterStatus).
    Setting(&'a [u8]),
    /// A NOTIFY of another session.
    Notification,
    /// A COPY begins.
    CopyBegins(Copy),
}

impl Tracker {
    /// Processes a piece from the server.
    #[inline]
    pub fn heard<'a>(&mut self, piece: &Piece<'a>) -> ClassifiedResponse<'a> {
        let (tag, body) = match *piece {
            Piece::Whole(Message { tag, body, .. }) => (tag, body),
            Piece::Begin { tag, head, .. } => (tag, head),
            Piece::Part { .. } => {
                return ClassifiedResponse {
                    originator: self.response_owner,
                    what: ResponseContent::Answer,
                };
            }
        };
        let originator = self.pending.front().map_or(Originator::Client, |front| front.originator);
        self.response_owner = originator;
        if let (b't' | b'T' | b'n', Piece::Whole(_)) = (tag, piece) {
            self.record_description(tag, body);
        }
        let heard = self.answer(tag, body);
        self.response_owner = heard.originator;
        heard
    }

    fn answer<'a>(&mut self, tag: u8, body: &'a [u8]) -> ClassifiedResponse<'a> {
        let originator = self.response_owner;
        let mut what = ResponseContent::Answer;
        match tag {
            // The most frequent types come first.
            b'D' => what = ResponseContent::Row,
            b'd' => {}
            b'Z' => return self.ready(body),
            b'C' => what = self.complete(body),
            b'1' | b'2' | b'3' | b'n' => self.short(tag),
            b's' => {
                self.implicit |= !self.in_block;
                self.short(tag);
            }
            b'T' => {
                if let Some(Kind::DescribeStatement | Kind::DescribePortal) = self.front() {
                    self.pop();
                }
            }
            b't' => self.front_completed(),
            b'c' => {}
            b'I' => match self.front() {
                Some(Kind::Execute) => self.pop(),
                Some(Kind::Query) => self.front_completed(),
                _ => self.out_of_step = true,
            },
            b'E' => what = self.error(Fields::of_head(body)),
            b'N' => {
                let fields = Fields::of_head(body);
                what = ResponseContent::Notice(fields);
                if fields.is_cancelled_sync_wait() {
                    what = ResponseContent::CancelledSyncWait;
                }
            }
            b'S' => {
                if originator == Originator::Client {
                    self.hints |= Hints::SETTINGS;
                }
                if let Some(value) = body.strip_prefix(b"standard_conforming_strings\0") {
                    self.standard_strings = value == b"on\0";
                }
                what = ResponseContent::Setting(body);
            }
            b'A' => {
                return ClassifiedResponse {
                    originator: Originator::Client,
                    what: ResponseContent::Notification,
                };
            }
            b'G' | b'H' | b'W' => what = ResponseContent::CopyBegins(self.copy_begins(tag)),
            b'V' => match self.front() {
                Some(Kind::FunctionCall) => self.front_completed(),
                _ => self.out_of_step = true,
            },
            _ => {}
        }
        ClassifiedResponse { originator, what }
    }

    #[inline]
    fn front(&self) -> Option<Kind> {
        self.pending.front().map(|front| front.kind)
    }

    #[inline]
    fn pop(&mut self) {
        if let Some(front) = self.pending.pop_front()
            && front.originator == Originator::Client
        {
            self.hints |= front.text.hints;
        }
        self.drop_markers();
    }

    fn front_completed(&mut self) {
        if let Some(front) = self.pending.front_mut() {
            front.completed = front.completed.saturating_add(1);
        }
    }

    /// Processes a response that consists of one message.
    #[inline]
    fn short(&mut self, tag: u8) {
        let Some(front) = self.pending.front() else {
            self.out_of_step = true;
            return;
        };
        match (tag, front.kind) {
            (b'1', Kind::Parse) => {
                if front.originator == Originator::Client {
                    self.statements.completed(front.name(), front.number);
                }
            }
            (b'3', Kind::CloseStatement) => {
                if front.originator == Originator::Client {
                    self.statements.closed(front.name());
                }
            }
            (b'2', Kind::Bind) | (b'3', Kind::ClosePortal) => {
                self.left_behind &= !front.unnamed_portal;
            }
            (b'n', Kind::DescribeStatement | Kind::DescribePortal) | (b's', Kind::Execute) => {}
            _ => {
                self.out_of_step = true;
                return;
            }
        }
        self.pop();
    }

    fn ready<'a>(&mut self, body: &[u8]) -> ClassifiedResponse<'a> {
        let status = body.first().copied().and_then(TransactionStatus::from_byte);
        let status = status.unwrap_or_else(|| {
            self.out_of_step = true;
            TransactionStatus::Failed
        });
        let mut originator = Originator::Client;
        match self.pending.front() {
            Some(front) if front.ends_cycle() => {
                originator = front.originator;
                self.pop();
            }
            // A Sync that was assumed to be inside COPY data was not.
            _ if self.skipping => self.skipping = false,
            _ => self.out_of_step = true,
        }
        self.status = status;
        self.in_block = status != TransactionStatus::Idle;
        self.implicit = false;
        self.copy = Copy::None;
        self.left_behind &= status == TransactionStatus::Failed;
        if self.ended_block || status == TransactionStatus::Idle {
            self.forget_transaction();
        }
        if status == TransactionStatus::Idle {
            self.portals.clear();
        }
        ClassifiedResponse { originator, what: ResponseContent::Ready(status) }
    }

    fn forget_transaction(&mut self) {
        self.wrote = false;
        self.ended_block = false;
    }

    fn complete<'a>(&mut self, body: &'a [u8]) -> ResponseContent<'a> {
        let tag = body.split(|byte| *byte == 0).next().unwrap_or_default();
        self.copy = Copy::None;
        let Some(front @ Pending { kind: Kind::Query | Kind::Execute, .. }) = self.pending.front()
        else {
            self.out_of_step = true;
            return ResponseContent::Complete { tag, text: Text::UNKNOWN };
        };
        let (kind, text, client) = (front.kind, front.text, front.originator == Originator::Client);
        let closed = front.name.clone();
        self.front_completed();
        if let Some(name) = closed {
            self.statements.closed(&name);
        } else if client {
            // The proxy's own queries do not change the client's state.
            self.follow_transaction(tag, text, kind);
            self.hints |= tag::hints(tag) | text.hints;
            // EXECUTE has the tag of the prepared statement.
            if tag == b"PREPARE" {
                self.sql_prepared |= text.hints;
            } else if text.verb == Verb::Execute || text.statements > 1 {
                self.hints |= self.sql_prepared;
            }
        }
        if kind == Kind::Execute {
            self.pop();
        }
        ResponseContent::Complete { tag, text }
    }

    fn follow_transaction(&mut self, tag: &[u8], text: Text, kind: Kind) {
        match tag::command(tag) {
            Command::Begin => {
                if self.ended_block {
                    self.forget_transaction();
                }
                self.in_block = true;
            }
            Command::Rollback
                if !text.hints.any(Hints::ROLLS_BACK | Hints::COMMITS)
                    && text.verb != Verb::PrepareTransaction =>
            {
                // ROLLBACK TO: the transaction continues.
            }
            Command::Commit | Command::Rollback | Command::PrepareTransaction => {
                self.in_block = text.hints.any(Hints::CHAINS);
                self.ended_block = true;
                self.implicit = false;
            }
            command => {
                let lasts = self.in_block || kind == Kind::Execute || text.statements > 1;
                if command == Command::Writes && lasts {
                    self.wrote = true;
                }
                if command == Command::ForgetStatements {
                    self.statements.clear();
                }
                self.implicit |= !self.in_block && lasts;
            }
        }
    }

    fn error<'a>(&mut self, fields: Fields<'a>) -> ResponseContent<'a> {
        let fatal = fields.is_fatal();
        self.copy_broken |= self.copy == Copy::In && fields.code() == b"08P01";
        self.copy = Copy::None;
        match self.pending.front_mut() {
            _ if fatal => {}
            // No request is pending. The server will send more or close the connection.
            None => {}
            Some(front) if front.ends_cycle() => {
                front.failed = true;
                self.left_behind |= front.kind == Kind::Query;
            }
            Some(_) => self.skip(),
        }
        ResponseContent::Error { fields, fatal }
    }

    /// After an error, the server discards all messages up to Sync.
    fn skip(&mut self) {
        let mut skipped = false;
        while let Some(front) = self.pending.front() {
            if front.kind == Kind::Sync {
                if let Some(front) = self.pending.front_mut() {
                    front.failed = true;
                }
                return;
            }
            if front.kind == Kind::Parse && front.originator == Originator::Client {
                self.statements.failed(front.name(), front.number, skipped);
            }
            skipped = true;
            self.pop();
        }
        self.skipping = true;
        self.sending = None;
    }

    fn copy_begins(&mut self, tag: u8) -> Copy {
        self.copy = match tag {
            b'G' => Copy::In,
            b'H' => Copy::Out,
            _ => Copy::Both,
        };
        // Process the messages that were sent before the COPY was known. The server ignores Sync
        // inside COPY data.
        while self.copy == Copy::In && self.pending.len() > 1 {
            match self.pending[1].kind {
                Kind::Sync => {}
                Kind::CopyEnd => self.copy = Copy::InEnded,
                _ => break,
            }
            self.pending.remove(1);
        }
        self.copy
    }
}
