//! Commit resolution for statements outside a transaction block (`resolve_autocommit`).
//!
//! In the extended protocol, the Sync commits such a statement. The router delays the Sync until it
//! knows the transaction id. If the server is lost earlier, nothing was committed. If it is lost
//! later, [`crate::resolve`] determines the outcome as for a COMMIT.
//!
//! A simple query has no separate Sync. A single INSERT, UPDATE, DELETE or MERGE is therefore
//! converted to the extended protocol. The client sees no difference, because the command tag is
//! withheld until the commit is done. A statement that did not commit runs again
//! ([`crate::replay`]).

use crate::{
    from_client::{Step, Stop, string},
    internal_query,
    replay::Interruption,
    resolve::Outcome,
    rules::names_statement_clock,
    server_loss::{LostServer, cannot_migrate, rolled_back, unknown},
    session::{Session, SessionEnd, Xid},
};
use sempre_wire::pg::{
    Message, Piece, TransactionStatus,
    track::{Copy, Hints, Kind, Originator, Pending, ResponseContent, Settled, Text, Verb},
    write,
};

/// A simple query that was sent with the extended protocol.
pub(crate) struct Converted {
    /// The withheld part of the response: the command tag, and the row description until the first
    /// row shows that no error replaces it.
    kept: Vec<u8>,
    /// The Sync was sent.
    ended: bool,
}

impl Session<'_> {
    /// Whether `resolve_autocommit` applies: it is on, and the client is outside a transaction
    /// block.
    fn resolves_autocommit(&self) -> bool {
        self.proxy.settings.resolve_autocommit
            && !self.split.on_standby()
            && self.tracker.status() == TransactionStatus::Idle
            && !self.tracker.in_block()
            && !self.tracker.is_skipping()
            && !self.tracker.pending().any(|pending| pending.text.hints.any(Hints::BEGINS))
    }

    /// Whether responses to an earlier request are pending.
    fn has_earlier(&self) -> bool {
        self.tracker
            .pending()
            .any(|pending| pending.originator == Originator::Client && pending.ends_cycle())
    }

    /// The step that must precede a Sync that may commit a statement.
    pub(crate) fn before_sync(&self) -> Option<Step> {
        if !self.resolves_autocommit() {
            return None;
        }
        let writes = |pending: &Pending| {
            pending.originator == Originator::Client
                && pending.kind == Kind::Execute
                && pending.text.verb == Verb::Write
        };
        if !self.tracker.wrote() && !self.tracker.pending().any(writes) {
            return None;
        }
        // The id query would arrive in the middle of the COPY data.
        let copies = |pending: &Pending| pending.text.hints.any(Hints::COPIES_IN);
        if self.tracker.copy() == Copy::In || self.tracker.pending().any(copies) {
            return None;
        }
        match self.transaction.xid() {
            _ if self.has_earlier() => Some(Step::Stop(Stop::Wait)),
            Xid::Asked => Some(Step::Stop(Stop::Wait)),
            Xid::Known(_) if !self.transaction.is_stale() => self.guard_commit(),
            Xid::None if !self.transaction.is_stale() => None,
            _ => Some(Step::QueryXid),
        }
    }

    /// Whether the Sync of a write waits for the id query. An error of that query, such as a cancel
    /// or a timeout, rolls the write back, and so is the client's error.
    pub(crate) fn delays_sync(&self) -> bool {
        *self.transaction.xid() == Xid::Asked
            && !self.tracker.in_block()
            && self.tracker.is_skipping()
            && (self.converted.is_some() || self.client.awaits_sync())
    }

    /// Buffers the responses until the commit has ended, unless the client may be waiting for those
    /// of an earlier statement.
    pub(crate) fn buffer_single_write(&mut self) {
        let runs = |pending: &&Pending| pending.originator == Originator::Client && pending.runs();
        if self.tracker.pending().filter(runs).count() == 1 {
            self.replay.buffer();
        }
    }

    /// The step for a simple query that must be converted. `None`: the query is sent unchanged.
    pub(crate) fn before_simple(&self, body: &[u8], whole: bool) -> Option<Step> {
        // A write begins with one of these letters, or with a comment. Reads are not scanned twice.
        let first = body.trim_ascii_start().first().map(u8::to_ascii_lowercase);
        let may_write = matches!(first, Some(b'i' | b'u' | b'd' | b'm' | b'w' | b'/' | b'-'));
        if !whole || !may_write || self.client.awaits_sync() || !self.resolves_autocommit() {
            return None;
        }
        // Parsing of string literals depends on this setting.
        if self.parameters.get(b"standard_conforming_strings") != Some(b"on") {
            return None;
        }
        let text = string(body);
        let short = Text::of(text, true);
        if !short.is_only(Verb::Write) || !is_plain(short.hints) || !stands_alone(text) {
            return None;
        }
        if names_statement_clock(text) {
            return None;
        }
        if self.tracker.pending().len() > 0 {
            return Some(Step::Stop(Stop::Wait));
        }
        match self.link.as_ref()?.rules.may_exist() {
            None => Some(Step::QueryRules),
            Some(may_exist) => (!may_exist).then_some(Step::Convert),
        }
    }

    /// Sends a simple query with the extended protocol, without the Sync.
    pub(crate) fn convert(&mut self, query: Message<'_>) {
        let Message { tag, body, raw } = query;
        let mut ahead = Vec::with_capacity(raw.len() + 64);
        write::parse(&mut ahead, b"", string(body), &[]);
        write::bind(&mut ahead, b"", b"", &[]);
        write::describe_portal(&mut ahead, b"");
        write::execute(&mut ahead, b"", 0);
        // A simple query leaves no unnamed statement behind.
        write::close_statement(&mut ahead, b"");
        self.activity.message_sent(self.link.as_ref());
        self.record_context(tag, body);
        self.replay.recording.add_request(&Piece::Whole(query));
        self.replay.buffer();
        self.send_as(Originator::Client, &ahead);
        if self.note_statement() {
            self.changes.code.add_text(string(body));
        }
        if self.tracker.pending().any(|pending| pending.text.hints.any(Hints::CALLS)) {
            self.read_text(string(body), &[], true);
        }
        self.split_sent(b'Q');
        // The last message is the router's Close, which does not reveal the write.
        self.may_write();
        self.query_xid(internal_query::End::Flush);
        self.converted = Some(Box::new(Converted { kept: Vec::new(), ended: false }));
    }

    /// Sends messages that the router generated. `originator` receives the responses.
    pub(crate) fn send_as(&mut self, originator: Originator, messages: &[u8]) {
        internal_query::track(&mut self.tracker, originator, messages);
        if let Some(link) = &mut self.link {
            link.out.extend_from_slice(messages);
        }
    }

    /// Sends the Sync of a converted query, once the transaction id is known or the statement has
    /// failed.
    pub(crate) fn end_converted(&mut self) {
        let Some(converted) = self.converted.as_mut().filter(|converted| !converted.ended) else {
            return;
        };
        converted.ended = true;
        self.key.guard(true);
        self.send_sync();
    }

    fn send_sync(&mut self) {
        let mut sync = Vec::new();
        write::sync(&mut sync);
        self.send_as(Originator::Client, &sync);
    }

    /// Finishes a converted query that failed. The server has skipped the messages after it.
    fn end_failed(&mut self) {
        if self.converted.as_ref().is_none_or(|converted| converted.ended) {
            return;
        }
        self.end_converted();
        let mut close = Vec::new();
        write::close_statement(&mut close, b"");
        write::sync(&mut close);
        self.send_as(Originator::Proxy, &close);
        self.tracker.statements_mut().drop_unnamed();
    }

    /// Inspects a response to a converted query. Returns the replacement for the client, if any.
    pub(crate) fn converted_answer(
        &mut self,
        piece: &Piece<'_>,
        what: &ResponseContent<'_>,
    ) -> Option<Vec<u8>> {
        let converted = self.converted.as_mut()?;
        let raw = match piece {
            Piece::Whole(message) => message.raw,
            Piece::Begin { raw, .. } => raw,
            Piece::Part { .. } => &[],
        };
        match what {
            ResponseContent::Answer if matches!(piece.tag(), b'1' | b'2' | b'3' | b'n') => {
                Some(Vec::new())
            }
            ResponseContent::Complete { .. } => {
                converted.kept.extend_from_slice(raw);
                Some(Vec::new())
            }
            ResponseContent::Answer if piece.tag() == b'T' && matches!(piece, Piece::Whole(_)) => {
                converted.kept.extend_from_slice(raw);
                Some(Vec::new())
            }
            ResponseContent::Answer | ResponseContent::Row => {
                let kept = std::mem::take(&mut converted.kept);
                (!kept.is_empty()).then(|| [&kept, raw].concat())
            }
            ResponseContent::Error { fatal: false, .. } => {
                converted.kept.clear();
                self.end_failed();
                None
            }
            _ => None,
        }
    }

    /// Finishes a converted query, and returns the withheld part of its response.
    pub(crate) fn converted_ends(&mut self) -> Option<Vec<u8>> {
        self.converted.take().map(|converted| converted.kept)
    }

    /// Handles the loss of the server during a converted query. For `unread`, see
    /// [`crate::replay::is_unread`].
    pub(crate) async fn lost_converted(
        &mut self,
        Converted { kept, ended }: Converted,
        unread: bool,
        lost: &LostServer,
        work: &mut Interruption,
    ) -> Result<(), SessionEnd> {
        let outcome = match ended {
            true => self.resolve(lost).await?,
            false => {
                let is_parse = |first: &Pending| first.kind == Kind::Parse;
                work.is_last_unread = unread && self.tracker.pending().next().is_some_and(is_parse);
                // Nothing was committed. From the client's point of view, the whole query was sent.
                self.send_sync();
                Outcome::RolledBack
            }
        };
        self.settle_autocommit(outcome, &kept, lost, work).await
    }

    /// Whether the outcome of the in-flight Sync can be determined.
    pub(crate) fn knows_autocommit(&self) -> bool {
        let mut of_client = self.tracker.pending().filter(|p| p.originator == Originator::Client);
        self.proxy.settings.resolve_autocommit
            && matches!(self.transaction.xid(), Xid::Known(_) | Xid::None)
            && !self.transaction.is_stale()
            && of_client.next().is_some_and(|pending| pending.kind == Kind::Sync && !pending.failed)
            && of_client.next().is_none()
    }

    /// Reports the outcome of a statement outside a block, or replays the statement. `kept` is the
    /// withheld part of its response.
    pub(crate) async fn settle_autocommit(
        &mut self,
        mut outcome: Outcome,
        kept: &[u8],
        lost: &LostServer,
        work: &mut Interruption,
    ) -> Result<(), SessionEnd> {
        if self.replay_if_rolled_back(&mut outcome, lost, work).await? {
            return Ok(());
        }
        match outcome {
            Outcome::Committed => {
                self.forward_buffered();
                self.client.queue(kept);
                let touched = self.changes.hints();
                let rest =
                    unknown("The statement followed another statement whose server was lost");
                self.settle(Settled::Synced { rest: &rest })?;
                match touched.any(Hints::STATE) {
                    true => Err(cannot_migrate(
                        "The committed statement may have changed the session state.",
                    )),
                    false => Ok(()),
                }
            }
            Outcome::RolledBack => self.settle(Settled::Failed(&rolled_back())),
            Outcome::Unknown(why) => self.settle(Settled::Failed(&unknown(&why))),
        }
    }
}

/// Whether the hints show no change of session state and no end of a transaction.
pub(crate) fn is_plain(hints: Hints) -> bool {
    let harmless = Hints::SEQUENCES | Hints::CALLS;
    hints | harmless == harmless
}

/// Whether the text means the same in the extended protocol, where `$1` would be a parameter.
fn stands_alone(text: &[u8]) -> bool {
    let is_parameter = |at: usize| matches!(text[at..], [b'$', b'0'..=b'9', ..]);
    if !(0..text.len()).any(is_parameter) {
        return true;
    }
    // A semicolon in place of the `$` ends the statement, except in a literal or a comment.
    let cut = |at: usize| if is_parameter(at) { b';' } else { text[at] };
    Text::of(&(0..text.len()).map(cut).collect::<Vec<u8>>(), true).statements == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dollar_sign_in_a_literal_is_not_a_parameter() {
        for (values, expected) in [
            ("1", true),
            ("'$2b$12$x'", true),
            ("$a$ $1 $a$ /* $2 */", true),
            ("$1", false),
            ("'$1', $2", false),
            ("$$5$$, $1", false),
        ] {
            let text = format!("insert into t values ({values})");
            assert_eq!(stands_alone(text.as_bytes()), expected, "{text}");
        }
    }
}
