//! Recovery: decides what becomes of a transaction and a command whose server was lost.

use crate::{
    autocommit::Autocommit,
    command::Command,
    digest::Digest,
    errors::{rolled_back, unknown},
    exchange::{DIFFERS, ExchangeError},
    recording::Recording,
    replay::Pending,
    session::{Delivered, Session, SessionEnd},
};
use sempre_model::replay::ReplayFailure;
use sempre_wire::my::{
    Done, Piece, ResponseKind, outcome::InFlightOutcome, packet::HEAD, status, text::StatementClass,
};

impl Session<'_> {
    /// Replays the open transaction, of which no statement was running. Returns whether it could.
    pub async fn recover_transaction(&mut self) -> Result<bool, SessionEnd> {
        let result = self.replay(&mut Pending::default()).await?;
        self.proxy.shared.counters.count_replay(result);
        Ok(result.is_ok())
    }

    /// Responds to a command whose server was lost, or prepares the next server for it. Returns
    /// whether the command must be sent again. `again`: that has been done once.
    pub async fn recover(
        &mut self,
        command: &mut Command,
        outcome: InFlightOutcome,
        again: bool,
    ) -> Result<bool, SessionEnd> {
        let (class, is_wrapped) = (command.class(), self.autocommit.is_some());
        // The router commits a statement only after it has the complete response.
        let is_committed = match self.autocommit.as_deref() {
            Some(Autocommit { end: Some(Err(_)), .. }) => Some(true),
            Some(Autocommit { end: None, .. }) => Some(false),
            _ if outcome == InFlightOutcome::Unknown && command.is_sent => {
                self.resolve_commit().await?
            }
            _ => Some(false),
        };
        match is_committed {
            Some(true) => {
                self.recording = Recording::default();
                if !self.put_withheld() {
                    self.put_ok(Vec::new());
                }
                return Ok(false);
            }
            Some(false) => self.discard_autocommit(command),
            None => return self.give_up(command, ReplayFailure::OutcomeUnknown, true).await,
        }
        let is_open = self.recording.is_open;
        let may_rerun = outcome == InFlightOutcome::Replay && !again && command.whole;
        let has_no_effect = !command.runs() || class > StatementClass::Writes;
        if class == StatementClass::RollsBack || !is_open && has_no_effect {
            self.recording = Recording::default();
            if !may_rerun {
                self.fail(command, &rolled_back()).await?;
            }
            return Ok(may_rerun);
        }
        if command.expects == ResponseKind::Nothing {
            // The command cannot report the lost transaction. The next statement does.
            self.recording.refuse(ReplayFailure::Excluded);
            return self.fail(command, &rolled_back()).await.map(|()| false);
        }
        if may_rerun && !is_open {
            // Without a server, this session ends as it would before any other command.
            self.connect().await?;
        }
        if let Some(why) = self.refusal_in_flight(command, again) {
            self.recording.refuse(why);
        }
        // A transaction that seems to have only read may have written through a view.
        let only_checks = may_rerun && class == StatementClass::Commits;
        let is_alone = !is_open && !self.recording.begins && self.status & status::AUTOCOMMIT != 0;
        let in_doubt = only_checks || is_alone && !again && command.is_sent;
        self.in_doubt = in_doubt && is_wrapped;
        let has_text = command.runs() && class != StatementClass::Commits;
        let is_unseen_read = may_rerun && !is_open && class == StatementClass::Reads;
        let mut pending = Pending {
            command: has_text.then_some(&*command),
            is_unseen_read,
            is_unseen_first: may_rerun && !is_open && !is_alone,
            only_checks,
            in_doubt,
        };
        let result = self.replay(&mut pending).await?;
        let in_doubt = pending.in_doubt;
        if let Err(why) = result {
            return self.give_up(command, why, in_doubt).await;
        }
        let seen = std::mem::replace(&mut command.digest, Digest::new());
        match self.delivered {
            Delivered::Nothing => self.proxy.shared.counters.count_replay(Ok(())),
            _ => command.seen = Some(Box::new(seen)),
        }
        Ok(true)
    }

    /// Why the command in flight cannot be sent again, whatever its text is.
    fn refusal_in_flight(&self, command: &Command, again: bool) -> Option<ReplayFailure> {
        let analysis = &command.analysis;
        let cannot_continue = self.delivered != Delivered::Nothing
            && (command.expects != ResponseKind::Results
                || command.digest.lacks_definitions
                || analysis.is_batch
                || analysis.effects.reads.diagnostics());
        if again {
            Some(ReplayFailure::LostAgain)
        } else if !command.whole || command.digest.is_too_large() {
            Some(ReplayFailure::TooLarge)
        } else {
            let is_excluded = self.registration.is_killed() || !analysis.kills.is_empty();
            (is_excluded || cannot_continue).then_some(ReplayFailure::Excluded)
        }
    }

    /// Counts a transaction that is not replayed, and drops its recording.
    pub fn forget_transaction(&mut self, why: ReplayFailure) {
        self.proxy.shared.counters.count_replay(Err(why));
        (self.recording, self.autocommit) = (Recording::default(), None);
    }

    /// Does the same, and responds with its error.
    pub async fn give_up(
        &mut self,
        command: &mut Command,
        why: ReplayFailure,
        in_doubt: bool,
    ) -> Result<bool, SessionEnd> {
        self.forget_transaction(why);
        self.fail(command, &if in_doubt { unknown() } else { rolled_back() }).await?;
        Ok(false)
    }

    /// Consumes what the client has already received of a response that is sent again. Returns the
    /// rest of the piece.
    pub fn skip_seen(
        &mut self,
        piece: Piece,
        command: &mut Command,
    ) -> Result<Option<Piece>, ExchangeError> {
        let Some(seen) = &command.seen else { return Ok(Some(piece)) };
        let server = &mut self.link.as_mut().ok_or(ExchangeError::Lost)?.server;
        let size = match piece {
            Piece::Pass(size) => size.min(seen.position - command.digest.position),
            Piece::Columns(size) | Piece::Done(size) => size,
            _ => return Err(DIFFERS),
        };
        let bytes = &server.channel.input()[..size];
        command.digest.add(piece, bytes, server.capabilities);
        if let Piece::Done(_) = piece {
            let done = Done::decode(&bytes[HEAD..], server.capabilities);
            command.digest.add_done(&done.map_err(|_| ExchangeError::Lost)?);
        }
        server.channel.take(size);
        if command.digest.position == seen.position {
            if !command.digest.continues(seen) {
                return Err(DIFFERS);
            }
            command.seen = None;
            self.proxy.shared.counters.count_replay(Ok(()));
        }
        Ok((size < piece.size()).then(|| Piece::Pass(piece.size() - size)))
    }
}
