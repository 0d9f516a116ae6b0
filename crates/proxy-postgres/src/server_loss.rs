//! Handling of a lost server connection: reports the outcome of in-flight statements to the client.

use crate::{
    abandoned::AbandonedBackend,
    final_message,
    forward::Loss,
    replay::{Interruption, is_unread},
    resolve::Outcome,
    server_connection::{EndNotice, ServerConnection},
    session::{Session, SessionEnd},
};
use sempre_model::{Generation, MemberId, replay::ReplayFailure};
use sempre_route::{CutReason, Role, stats::count};
use sempre_wire::pg::{
    ErrorResponse, Severity, TransactionStatus, sqlstate,
    track::{CannotSynthesize, Hints, InFlightOutcome, Originator, Pending, Settled},
    write,
};

/// The identity of a lost server.
pub(crate) struct LostServer {
    pub member: MemberId,
    pub generation: Generation,
    pub role: Role,
}

/// A lost server connection and its in-flight work.
struct LossContext {
    lost: LostServer,
    loss: Loss,
    /// See [`is_unread`].
    unread: bool,
    outlook: InFlightOutcome,
    /// Part of the work may have been committed early, by a procedure or by a COMMIT that precedes
    /// other statements.
    may_last: bool,
    /// The server was a standby that served one transaction.
    split: bool,
    /// The server accepted no writes, so the work is safe to run again.
    only_read: bool,
}

impl LossContext {
    /// Whether the server reported the termination before it responded, with nothing committed
    /// earlier in the request.
    fn was_terminated(&self) -> bool {
        matches!(self.loss, Loss::Ended(EndNotice::Shutdown)) && !self.may_last
    }

    /// Whether a commit may have happened without a response to the client.
    fn leaves_doubt(&self) -> bool {
        let ended = self.outlook == InFlightOutcome::Autocommit && self.was_terminated();
        self.outlook > InFlightOutcome::RolledBack && !self.only_read && !ended
    }
}

impl Session<'_> {
    /// Reports the outcome of in-flight work to the client. `Ok`: the session continues without a
    /// server connection.
    pub(crate) async fn lost(&mut self, loss: Loss) -> Result<(), SessionEnd> {
        if matches!(loss, Loss::Cut(CutReason::Shutdown)) {
            return Err(self.stopped());
        }
        if matches!(loss, Loss::Ended(_))
            && let Some(over) = self.killed().await
        {
            return Err(over);
        }
        let Some(mut link) = self.link.take() else { return Ok(()) };
        self.changes.cancel_warm_up_requests();
        let split = self.split.leave_standby();
        if !split {
            self.abandoned.get_or_insert_with(|| Box::new(AbandonedBackend::of(&link)));
        }
        self.detached();
        self.activity.server_lost();
        match &loss {
            Loss::Cut(_) => count(&self.proxy.shared.counters.cut),
            Loss::Unsuited => {}
            Loss::Ended(EndNotice::Told) => return Err(SessionEnd::Silent),
            Loss::Ended(_) => count(&self.proxy.shared.counters.server_gone),
        }
        let unread = is_unread(&link, &loss, &self.replay.recording);
        let between = link.scanner.at_boundary();
        let only_read = split || self.is_standby(&link);
        let lost = LostServer {
            member: link.member.clone(),
            generation: link.generation,
            role: link.role,
        };
        let broken = self.client.is_broken()
            || (matches!(loss, Loss::Ended(_)) && self.tracker.breaks_copy());
        if !between || broken {
            if !broken {
                self.proxy.shared.counters.count_replay(Err(ReplayFailure::Excluded));
                self.replay = Default::default();
            }
            // No error can be sent in the middle of a message. After a protocol violation, the
            // server has already sent the error.
            return Err(SessionEnd::Silent);
        }
        self.client.set_awaits_sync(false);
        let answered = self.tracker.take_hints();
        self.changes.add(answered);
        // If nothing was withheld before the shutdown, the commit is handled like any other
        // in-flight commit.
        self.transaction.drop_empty_withheld();
        let (outlook, may_last) = (self.outlook(unread), self.may_last(answered, unread));
        let gone = LossContext { lost, loss, unread, outlook, may_last, split, only_read };
        let mut work = self.interruption(unread);
        let is_unsuited = matches!(gone.loss, Loss::Unsuited);
        work.failure = work.failure.filter(|_| !is_unsuited);
        if gone.leaves_doubt() || self.transaction.is_withholding() {
            work.failure = work.failure.and(Some(ReplayFailure::OutcomeUnknown));
        }
        self.claim(&work, &mut link, &gone.loss);
        // This releases the pool permit, which the next connection needs.
        drop(link);
        let result = self.recover(gone, &mut work).await;
        self.give_way().await;
        self.count_interruption(&work);
        result
    }

    async fn recover(
        &mut self,
        gone: LossContext,
        work: &mut Interruption,
    ) -> Result<(), SessionEnd> {
        let Some(why) = self.fatal_reason() else { return self.report_outcome(gone, work).await };
        work.recording.refuse(ReplayFailure::SessionState);
        self.replay.claimant = None;
        if self.transaction.is_withholding() || gone.leaves_doubt() {
            // A client that saw only the termination would assume that its COMMIT was rolled back.
            self.report_outcome(gone, work).await?;
        } else {
            work.failure = work.failure.and(Some(ReplayFailure::SessionState));
        }
        Err(cannot_migrate(&why))
    }

    /// The possible outcome of the client's in-flight work. For `unread`, see [`is_unread`].
    fn outlook(&self, unread: bool) -> InFlightOutcome {
        match unread {
            true => self.tracker.outcome_if_unread(),
            false => self.tracker.outlook(),
        }
    }

    /// Whether part of the request may be committed although the server terminated it. `answered`
    /// holds the hints of its completed statements.
    fn may_last(&self, answered: Hints, unread: bool) -> bool {
        let lasting = Hints::SELF_COMMITS | Hints::COMMITS | Hints::TWO_PHASE | Hints::ANYTHING;
        let read = self.tracker.pending().len().saturating_sub(unread.into());
        let runs = |pending: &&Pending| pending.originator == Originator::Client && pending.runs();
        let running = self.tracker.pending().take(read).filter(runs);
        running.fold(answered, |hints, pending| hints | pending.text.hints).any(lasting)
    }

    /// The reason why the session cannot be migrated, if there is one.
    fn fatal_reason(&mut self) -> Option<String> {
        if self.abandon_state_query() {
            let why = "The last statement may have changed the session state, and the server was lost before the state could be read.";
            return Some(why.into());
        }
        if self.password_was_relayed() {
            return Some(
                "The router relayed the password exchange and cannot repeat the login.".into(),
            );
        }
        let blocker = self.migration_blocker().map(|blocker| format!("The session has {blocker}."));
        blocker.or_else(|| self.state.listens().then(|| crate::listeners::GAP.into()))
    }

    /// Reports the outcome of in-flight work. `Ok`: that outcome allows the session to continue.
    async fn report_outcome(
        &mut self,
        gone: LossContext,
        work: &mut Interruption,
    ) -> Result<(), SessionEnd> {
        if self.transaction.is_withholding() {
            return self.lost_withheld(&gone.lost, work).await;
        }
        if self.tracker.is_desynchronized() {
            let why = "The router could not track the pending requests of the session";
            return Err(match gone.leaves_doubt() {
                true => SessionEnd::Error(unknown_fatal(why)),
                false => cannot_migrate(&format!("{why}.")),
            });
        }
        if let Some(converted) = self.converted.take() {
            return self.lost_converted(*converted, gone.unread, &gone.lost, work).await;
        }
        let (in_doubt, shutdown) = (gone.leaves_doubt(), gone.was_terminated());
        let LossContext { lost, loss, outlook, split, only_read, .. } = gone;
        if outlook == InFlightOutcome::Commit && !only_read {
            return self.lost_committing(&lost, work).await;
        }
        if outlook == InFlightOutcome::Autocommit && !only_read && self.knows_autocommit() {
            let outcome = self.resolve(&lost).await?;
            return self.settle_autocommit(outcome, b"", &lost, work).await;
        }
        // A statement outside a block may turn out to be a read.
        let may_replay = !split && (!in_doubt || outlook == InFlightOutcome::Autocommit);
        if may_replay && self.replay(work, &lost, in_doubt).await? {
            return Ok(());
        }
        // A rollback undoes settings, but not prepared statements or advisory locks.
        let in_block = self.tracker.in_block() || self.tracker.status() != TransactionStatus::Idle;
        let lasting = Hints::PREPARED | Hints::ADVISORY | Hints::ANYTHING;
        let is_undone = in_block && !work.recording.spans_transactions();
        let changed = self.changes.hints().any(if is_undone { lasting } else { Hints::STATE });
        let ends = "The last statements may have changed the session state, and the server was lost before the state could be read.";
        if changed && !in_doubt {
            return Err(cannot_migrate(ends));
        }
        let several = self.tracker.pending().any(|pending| pending.text.statements > 1);
        let error = match outlook {
            _ if only_read => self.standby_error(&loss),
            InFlightOutcome::Quiet | InFlightOutcome::Answered | InFlightOutcome::RolledBack => {
                rolled_back()
            }
            InFlightOutcome::Autocommit if shutdown || work.is_read_only => rolled_back(),
            InFlightOutcome::Autocommit if !several => {
                unknown("The statement was not in a transaction block")
            }
            InFlightOutcome::Autocommit | InFlightOutcome::Commit | InFlightOutcome::Unknown => {
                unknown("Several statements were sent together, and one of them may have committed")
            }
        };
        self.settle(Settled::Failed(&error))?;
        if changed {
            return Err(cannot_migrate(ends));
        }
        if split {
            self.return_to_primary();
        }
        Ok(())
    }

    /// The final error when the router stops. The outcome of an in-flight commit is not resolved.
    pub(crate) fn stopped(&self) -> SessionEnd {
        let stops = final_message::cut_error(&CutReason::Shutdown);
        let only_read =
            self.split.on_standby() || self.link.as_ref().is_some_and(|link| self.is_standby(link));
        let may_last = !only_read && self.tracker.outlook() > InFlightOutcome::RolledBack;
        if !may_last && !self.transaction.is_withholding() {
            return SessionEnd::Error(stops);
        }
        SessionEnd::Error(ErrorResponse {
            code: sqlstate::TRANSACTION_RESOLUTION_UNKNOWN,
            detail: "A statement was in flight, and it is not known whether it was committed."
                .into(),
            hint: "Connect again, and check whether the statement took effect before you retry it."
                .into(),
            ..stops
        })
    }

    /// Whether the server is still a standby, according to its parameters and the routing table.
    fn is_standby(&self, link: &ServerConnection) -> bool {
        let table = self.proxy.shared.table.borrow();
        link.role == Role::Standby
            && link.parameters.get(b"in_hot_standby") == Some(b"on")
            && table.primary.as_ref().is_some_and(|primary| primary.member != link.member)
    }

    /// Replays a transaction whose commit proved to have failed, or that only read. Returns whether
    /// it did. Otherwise `outcome` is what the client must learn.
    pub(crate) async fn replay_if_rolled_back(
        &mut self,
        outcome: &mut Outcome,
        lost: &LostServer,
        work: &mut Interruption,
    ) -> Result<bool, SessionEnd> {
        work.failure = match outcome {
            Outcome::RolledBack => return self.replay(work, lost, false).await,
            Outcome::Committed => None,
            Outcome::Unknown(_) if !work.has_written => {
                let is_replayed = self.replay(work, lost, true).await?;
                if work.is_read_only {
                    *outcome = Outcome::RolledBack;
                }
                return Ok(is_replayed);
            }
            Outcome::Unknown(_) => work.failure.and(Some(ReplayFailure::OutcomeUnknown)),
        };
        Ok(false)
    }

    pub(crate) fn settle(&mut self, settled: Settled<'_>) -> Result<(), SessionEnd> {
        self.transaction.forget_xid();
        self.changes.clear();
        self.forward_buffered();
        let settled = self.tracker.settle(settled, self.client.output());
        self.replay.recording.clear();
        settled.map_err(|CannotSynthesize| {
            SessionEnd::Error(ErrorResponse::fatal(
                sqlstate::TRANSACTION_RESOLUTION_UNKNOWN,
                "terminating connection because responses were lost with the primary",
                "The transaction was committed, but the results of its last statements were lost.",
                "Connect again.",
            ))
        })
    }

    /// Resolves an in-flight COMMIT.
    async fn lost_committing(
        &mut self,
        lost: &LostServer,
        work: &mut Interruption,
    ) -> Result<(), SessionEnd> {
        // A statement after the COMMIT ran in its own transaction, or did not run.
        let rest = unknown("The statement followed a COMMIT whose server was lost");
        let rolls_back = |pending: &Pending| pending.text.hints.any(Hints::ROLLS_BACK);
        let commits = |pending: &&Pending| pending.text.hints.any(Hints::COMMITS);
        if self.tracker.pending().take_while(|pending| !commits(pending)).any(rolls_back) {
            // The id is that of an earlier transaction in the same pipeline.
            self.transaction.forget_xid();
        }
        let mut outcome = self.resolve(lost).await?;
        if self.replay_if_rolled_back(&mut outcome, lost, work).await? {
            return Ok(());
        }
        match outcome {
            Outcome::Committed => {
                let touched = self.changes.hints();
                self.settle(Settled::Committed { rest: &rest })?;
                match touched.any(Hints::STATE) {
                    true => Err(cannot_migrate(
                        "The committed transaction may have changed the session state.",
                    )),
                    false => Ok(()),
                }
            }
            Outcome::RolledBack => self.settle(Settled::Failed(&rolled_back())),
            Outcome::Unknown(why) => self.settle(Settled::Failed(&unknown(&why))),
        }
    }

    /// Resolves a commit whose response was being withheld.
    async fn lost_withheld(
        &mut self,
        lost: &LostServer,
        work: &mut Interruption,
    ) -> Result<(), SessionEnd> {
        let touched = self.changes.hints();
        let of_client = |p: &Pending| p.originator == Originator::Client;
        if self.transaction.withheld_requests() != 1 || self.tracker.pending().any(of_client) {
            return Err(SessionEnd::Error(unknown_fatal("Several statements were in flight")));
        }
        // Only internal queries are in flight.
        self.settle(Settled::Failed(&rolled_back()))?;
        self.transaction.restore_withheld_xid();
        // The response stays withheld meanwhile, because `stopped` checks for it.
        let mut outcome = self.resolve(lost).await?;
        self.transaction.forget_xid();
        let answer = self.transaction.take_withheld();
        if self.replay_if_rolled_back(&mut outcome, lost, work).await? {
            return Ok(());
        }
        self.replay.recording.clear();
        match outcome {
            Outcome::Committed => {
                self.client.queue(&answer);
                if touched.any(Hints::STATE) {
                    return Err(cannot_migrate(
                        "The committed transaction may have changed the session state.",
                    ));
                }
                return Ok(());
            }
            Outcome::RolledBack => self.queue_error(&rolled_back()),
            Outcome::Unknown(why) => self.queue_error(&unknown(&why)),
        }
        write::ready_for_query(self.client.output(), TransactionStatus::Idle);
        Ok(())
    }

    fn queue_error(&mut self, error: &ErrorResponse) {
        self.client.queue(&error.encode());
    }
}

/// The error for a transaction that is known to be rolled back.
pub(crate) fn rolled_back() -> ErrorResponse {
    ErrorResponse::error(
        sqlstate::SERIALIZATION_FAILURE,
        "the primary has changed, and the transaction was rolled back",
        "",
        "Retry the transaction. The session is still usable.",
    )
}

pub(crate) fn unknown(why: &str) -> ErrorResponse {
    ErrorResponse::error(
        sqlstate::TRANSACTION_RESOLUTION_UNKNOWN,
        "the primary was lost, and whether the statement was committed is not known",
        format!("{why}."),
        "Check whether the statement took effect before you retry it. In an explicit transaction, \
         the router can usually determine the outcome.",
    )
}

/// Like [`unknown`], but the error ends the session.
pub(crate) fn unknown_fatal(why: &str) -> ErrorResponse {
    ErrorResponse { severity: Severity::Fatal, ..unknown(why) }
}

/// The error that ends a session that cannot be migrated to another server.
pub(crate) fn cannot_migrate(why: &str) -> SessionEnd {
    SessionEnd::Error(migration_error(why))
}

pub(crate) fn migration_error(why: &str) -> ErrorResponse {
    ErrorResponse::fatal(
        sqlstate::ADMIN_SHUTDOWN,
        "terminating connection because the session cannot be migrated to the new primary",
        why,
        "Connect again.",
    )
}
