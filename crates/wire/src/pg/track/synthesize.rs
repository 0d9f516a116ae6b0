//! Synthesizes responses on behalf of a lost server.
//!
//! A response that the caller withheld after passing it to [`Tracker::heard`], such as a COMMIT
//! after a cancelled-wait warning, counts as forwarded. The caller must write it, or an error
//! instead, before the output of [`Tracker::settle`].

use super::pending::{Kind, Originator, Pending};
use super::text::{Text, Verb};
use super::{Copy, Hints, Tracker};
use crate::pg::backend::TransactionStatus;
use crate::pg::error::{ErrorResponse, sqlstate};
use crate::pg::frontend::{BindNames, Parse};
use crate::pg::scan::{Message, Piece};
use crate::pg::write;

/// The resolved outcome of the in-flight work.
#[derive(Clone, Copy, Debug)]
pub enum Settled<'a> {
    /// The work failed or its outcome is unknown, as this error says. Its severity is ERROR, not
    /// FATAL.
    Failed(&'a ErrorResponse),
    /// The in-flight COMMIT succeeded.
    Committed {
        /// The error for messages pipelined after the COMMIT.
        rest: &'a ErrorResponse,
    },
    /// The in-flight Sync committed the preceding work, all of which was answered.
    Synced {
        /// The error for messages pipelined after the Sync.
        rest: &'a ErrorResponse,
    },
}

/// Responses are missing that cannot be synthesized, so the session must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the results of the statements before the COMMIT were lost with the server")]
pub struct CannotSynthesize;

/// Whether a client's piece got a synthesized response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Synthesis {
    /// The piece was answered and must not reach a server.
    Answered,
    /// The piece is for the new server, unless it is Terminate.
    Forward,
}

impl Tracker {
    /// Writes responses to all in-flight messages into `out`, after the server was lost. Nothing is
    /// in flight afterwards, and a new server can be attached.
    ///
    /// Must not be called after part of a long server message was forwarded. The rest of that
    /// message is missing, so the session must end.
    ///
    /// If the client was in a transaction block, or has not sent the Sync of a failed cycle,
    /// [`Tracker::is_synthesizing`] is true afterwards. Its messages must then go to
    /// [`Tracker::synthesize_response`].
    pub fn settle(&mut self, settled: Settled, out: &mut Vec<u8>) -> Result<(), CannotSynthesize> {
        let mut pending: Vec<Pending> = self.pending.iter().cloned().collect();
        pending.retain(|pending| {
            pending.originator == Originator::Client && pending.kind != Kind::CopyEnd
        });
        let mut rest = &pending[..];
        let error = match settled {
            Settled::Failed(error) => error,
            Settled::Committed { rest: error } => {
                rest = self.committed(rest, out)?;
                error
            }
            Settled::Synced { rest: error } => {
                rest = self.synced(rest, out)?;
                error
            }
        };
        self.discarding |= self.inside;
        let error = error.encode();
        self.failed(rest, &error, out);
        self.loss = error.into();
        self.forget_in_flight();
        Ok(())
    }

    /// Forgets the client's transaction and its in-flight messages, which will be replayed on
    /// another server.
    pub fn rewind(&mut self) {
        (self.status, self.in_block, self.skipping) = (TransactionStatus::Idle, false, false);
        self.forget_in_flight();
    }

    fn forget_in_flight(&mut self) {
        self.pending.clear();
        self.copy = Copy::None;
        self.sending = None;
        self.inside = false;
        self.statements.drop_coming();
        self.portals.clear();
        self.unnamed_portal = Text::UNKNOWN;
        self.left_behind = false;
        self.wrote = false;
        self.ended_block = false;
        self.implicit = false;
    }

    /// Synthesizes the responses up to the end of the COMMIT's cycle. Returns the later messages.
    fn committed<'p>(
        &mut self,
        pending: &'p [Pending],
        out: &mut Vec<u8>,
    ) -> Result<&'p [Pending], CannotSynthesize> {
        let size = pending.iter().position(Pending::ends_cycle).map_or(pending.len(), |at| at + 1);
        let (cycle, rest) = pending.split_at(size);
        // Check first: nothing may be written unless every response can be synthesized.
        let commits = |pending: &&Pending| {
            matches!(pending.kind, Kind::Query | Kind::Execute)
                && pending.text.is_only(Verb::Commit)
                && pending.completed == 0
        };
        let runs = |pending: &&Pending| {
            matches!(pending.kind, Kind::Query | Kind::Execute | Kind::FunctionCall)
        };
        if cycle.iter().filter(commits).count() != 1 || cycle.iter().filter(runs).count() != 1 {
            return Err(CannotSynthesize);
        }
        let chains = cycle.iter().any(|pending| pending.text.hints.any(Hints::CHAINS));
        self.in_block = chains;
        self.implicit = false;
        // The block that AND CHAIN began is lost with the server. The client gets that error later.
        let (status, shown) = match chains {
            true => (TransactionStatus::InBlock, TransactionStatus::Failed),
            false => (TransactionStatus::Idle, TransactionStatus::Idle),
        };
        self.status = status;
        for pending in cycle {
            match pending.kind {
                Kind::Query | Kind::Execute => write::command_complete(out, "COMMIT"),
                _ => self.synthesize(pending, out),
            }
            if pending.ends_cycle() {
                write::ready_for_query(out, shown);
            }
        }
        Ok(rest)
    }

    /// Answers the Sync. Returns the later messages.
    fn synced<'p>(
        &mut self,
        pending: &'p [Pending],
        out: &mut Vec<u8>,
    ) -> Result<&'p [Pending], CannotSynthesize> {
        let Some((Pending { kind: Kind::Sync, .. }, rest)) = pending.split_first() else {
            return Err(CannotSynthesize);
        };
        (self.in_block, self.implicit) = (false, false);
        self.status = TransactionStatus::Idle;
        write::ready_for_query(out, TransactionStatus::Idle);
        Ok(rest)
    }

    /// Synthesizes the response to a message that executes nothing.
    fn synthesize(&mut self, pending: &Pending, out: &mut Vec<u8>) {
        match pending.kind {
            Kind::Parse => {
                self.statements.completed(pending.name(), pending.number);
                self.made_up = true;
                write::parse_complete(out);
            }
            Kind::Bind => write::bind_complete(out),
            Kind::DescribeStatement => {
                if pending.completed == 0 {
                    write::parameter_description(out, &[]);
                }
                write::no_data(out);
            }
            Kind::DescribePortal => write::no_data(out),
            Kind::CloseStatement => {
                self.statements.closed(pending.name());
                self.made_up = true;
                write::close_complete(out);
            }
            Kind::ClosePortal => write::close_complete(out),
            Kind::Query | Kind::Execute | Kind::FunctionCall | Kind::Sync | Kind::CopyEnd => {}
        }
    }

    /// Fails all pending messages, cycle by cycle.
    fn failed(&mut self, pending: &[Pending], error: &[u8], out: &mut Vec<u8>) {
        // The client is told once that its transaction is lost, unless it tries a savepoint.
        let known = self.skipping || (self.in_block && self.status == TransactionStatus::Failed);
        // After an earlier loss, the block counts as failed although the client has not been told.
        let mut lost = (self.in_block || self.implicit) && !known || self.unreported;
        let mut in_block = self.in_block;
        let mut told_of_error = self.skipping;
        self.skipping = false;
        let mut open = false;
        for cycle in pending.chunk_by(|before, _| !before.ends_cycle()) {
            let (Some(last), first) = (cycle.last(), cycle.len() == 1) else { continue };
            let told = std::mem::take(&mut told_of_error) || last.failed;
            if !last.ends_cycle() {
                if !told {
                    out.extend_from_slice(error);
                }
                (lost, open) = (false, true);
                break;
            }
            let ends_block = in_block && first && last.text.ends_block();
            self.tried_savepoint |=
                in_block && cycle.iter().any(|pending| pending.text.verb == Verb::RollbackTo);
            let is_known_failed =
                self.status == TransactionStatus::Failed && !self.tried_savepoint && !lost;
            if ends_block
                && last.kind == Kind::Query
                && last.completed == 0
                && !last.failed
                && (last.text.verb == Verb::Rollback || is_known_failed)
            {
                // The client requested a rollback, or the block had failed and can only roll back.
                write::command_complete(out, "ROLLBACK");
                (in_block, lost) = (false, false);
            } else {
                let nothing_missing = first && (last.kind == Kind::Sync || last.is_answered());
                if !told && (lost || !nothing_missing) {
                    match in_block && is_known_failed {
                        true => refuse(out),
                        false => out.extend_from_slice(error),
                    }
                }
                // Drivers ignore the response to a Close, and would take a ROLLBACK for their commit.
                let closes =
                    |it: &Pending| matches!(it.kind, Kind::CloseStatement | Kind::ClosePortal);
                lost &= in_block && !first && cycle[..cycle.len() - 1].iter().all(closes);
                // A failed COMMIT also ends its block.
                in_block &= !cycle.iter().any(|pending| pending.text.ends_block());
            }
            self.status =
                if in_block { TransactionStatus::Failed } else { TransactionStatus::Idle };
            self.tried_savepoint &= in_block;
            write::ready_for_query(out, self.status);
        }
        self.in_block = in_block;
        if in_block {
            self.status = TransactionStatus::Failed;
        }
        self.skipping = open || (told_of_error && pending.is_empty());
        self.unreported = lost;
        self.standing_in = self.skipping || self.in_block || lost;
    }

    /// Whether [`Tracker::synthesize_response`], rather than a server, must answer the client.
    pub fn is_synthesizing(&self) -> bool {
        self.discarding || self.standing_in
    }

    /// Whether a synthesized response has prepared or closed a statement since the last call. A
    /// server that is already attached does not know of that change.
    pub fn take_synthesized_change(&mut self) -> bool {
        std::mem::take(&mut self.made_up)
    }

    /// Answers a client's piece into `out` while [`Tracker::is_synthesizing`] is true. It behaves like a
    /// server in a failed transaction block, until the block ends.
    pub fn synthesize_response(&mut self, piece: &Piece, out: &mut Vec<u8>) -> Synthesis {
        let (tag, body, raw) = match *piece {
            Piece::Part { last, .. } => {
                self.discarding &= !last;
                return Synthesis::Answered;
            }
            Piece::Whole(Message { tag, body, raw }) => (tag, body, raw),
            Piece::Begin { tag, head, raw, .. } => (tag, head, raw),
        };
        if tag == b'X' {
            return Synthesis::Forward;
        }
        let whole = matches!(piece, Piece::Whole(_));
        self.discarding = !whole;
        match tag {
            b'd' | b'c' | b'f' | b'H' | b'p' => {}
            b'S' => {
                self.skipping = false;
                if self.unreported {
                    out.extend_from_slice(&self.loss);
                }
                // As in `failed`, the response to a Close has not told the application.
                self.unreported &= std::mem::take(&mut self.has_closed) && self.in_block;
                self.end_cycle(out);
            }
            _ if self.skipping => {}
            b'Q' | b'F' => {
                let text = match tag {
                    b'Q' if whole => Text::of(body, self.standard_strings),
                    _ => Text::UNKNOWN,
                };
                self.statements.drop_unnamed();
                if self.ends_block(text) {
                    self.rolled_back(out);
                } else if self.is_empty_query(text) {
                    write::empty_query_response(out);
                } else {
                    self.write_failure(out);
                }
                self.end_cycle(out);
            }
            b'C' => {
                let name = body.get(1..).unwrap_or_default();
                let name = name.split(|byte| *byte == 0).next().unwrap_or_default();
                match body.first() {
                    Some(b'S') => {
                        self.statements.closed(name);
                        self.made_up = true;
                    }
                    _ => self.forget_portal(name),
                }
                self.has_closed = self.unreported;
                write::close_complete(out);
            }
            _ if whole && self.in_block && self.stand_in_extended(tag, body, raw, out) => {}
            _ => {
                self.write_failure(out);
                self.skipping = true;
            }
        }
        Synthesis::Answered
    }

    /// Answers the extended-protocol messages that lead to the end of the block. Returns false for
    /// any other message.
    fn stand_in_extended(&mut self, tag: u8, body: &[u8], raw: &[u8], out: &mut Vec<u8>) -> bool {
        let name = |body: &[u8]| -> Vec<u8> {
            body.split(|byte| *byte == 0).next().unwrap_or_default().to_vec()
        };
        match tag {
            b'P' => {
                let Ok(parse) = Parse::decode(body) else { return false };
                if !parse.name.is_empty() && self.statements.get(parse.name).is_some() {
                    return false;
                }
                let text = Text::of(parse.text, self.standard_strings);
                if !self.is_empty_query(text) && !self.ends_block(text) {
                    return false;
                }
                let number = self.statements.sent(parse.name, Some(raw), text);
                self.statements.completed(parse.name, number);
                self.made_up = true;
                write::parse_complete(out);
            }
            b'B' => {
                let Ok(names) = BindNames::decode(body) else { return false };
                // A named portal must be closed before it is created again.
                if self.portals.iter().any(|(known, _)| **known == *names.portal) {
                    return false;
                }
                let text = self.statements.text_of(names.statement);
                if !self.ends_block(text) {
                    return false;
                }
                self.set_portal(names.portal, text);
                write::bind_complete(out);
            }
            b'D' => {
                let Some((kind, body)) = body.split_first() else { return false };
                let text = match kind {
                    b'S' => self.statements.text_of(&name(body)),
                    _ => self.portal(&name(body)),
                };
                if !self.is_empty_query(text) && !self.ends_block(text) {
                    return false;
                }
                if *kind == b'S' {
                    write::parameter_description(out, &[]);
                }
                write::no_data(out);
            }
            b'E' => {
                let text = self.portal(&name(body));
                if !self.ends_block(text) {
                    return false;
                }
                self.rolled_back(out);
                // The rest of this cycle goes to the new server.
                self.standing_in = false;
            }
            _ => return false,
        }
        true
    }

    /// Whether `text` ends the block with a ROLLBACK response. A client that has not yet been told
    /// of the loss might take any response to its COMMIT for success, whatever the tag. It gets the
    /// error instead, which also ends the block. So does a client that has tried `ROLLBACK TO`.
    fn ends_block(&mut self, text: Text) -> bool {
        self.tried_savepoint |= self.in_block && text.verb == Verb::RollbackTo;
        if !self.in_block || !text.ends_block() {
            return false;
        }
        let told = !self.unreported && !self.tried_savepoint || text.verb == Verb::Rollback;
        self.in_block = told;
        told
    }

    /// A failed block accepts an empty query (but not a Bind of it), once the loss has been
    /// reported.
    fn is_empty_query(&self, text: Text) -> bool {
        text.statements == 0 && text.hints.is_empty() && !self.unreported
    }

    fn rolled_back(&mut self, out: &mut Vec<u8>) {
        (self.unreported, self.tried_savepoint) = (false, false);
        write::command_complete(out, "ROLLBACK");
        self.in_block = false;
        self.status = TransactionStatus::Idle;
    }

    /// Writes the error that reports the loss the first time, and the failed-block error after
    /// that. A savepoint cannot save the transaction, so from then on the loss is reported again.
    fn write_failure(&mut self, out: &mut Vec<u8>) {
        match std::mem::take(&mut self.unreported) || self.tried_savepoint {
            true => out.extend_from_slice(&self.loss),
            false => refuse(out),
        }
    }

    fn end_cycle(&mut self, out: &mut Vec<u8>) {
        self.status = match self.in_block {
            true => TransactionStatus::Failed,
            false => TransactionStatus::Idle,
        };
        write::ready_for_query(out, self.status);
        self.standing_in = self.in_block;
        self.tried_savepoint &= self.in_block;
    }
}

/// Writes PostgreSQL's error for a failed transaction block.
fn refuse(out: &mut Vec<u8>) {
    let error = ErrorResponse::error(
        sqlstate::IN_FAILED_TRANSACTION,
        "current transaction is aborted, commands ignored until end of transaction block",
        "",
        "",
    );
    out.extend(error.encode());
}
