//! The replay of an interrupted transaction: its conditions, its time limit and its end.

use super::{History, comparison::Comparison, recording::Recording, script::Script};
use crate::{
    abandoned::AbandonedBackend,
    pool::close_gracefully,
    server_loss::LostServer,
    session::{Session, SessionEnd, Xid},
};
use sempre_model::replay::ReplayFailure;
use sempre_route::{Role, stats::count};
use sempre_wire::pg::{
    TransactionStatus,
    state::Footprint,
    track::{Hints, InFlightOutcome, Kind, Originator, Text, Verb},
};
use std::time::Duration;
use tokio::time::timeout;

/// The time limit for a replay, with its waits for locks. The statement that was in flight is not
/// part of it, and takes as long as it needs.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The transaction that a lost server has interrupted.
pub(crate) struct Interruption {
    pub recording: Recording,
    /// Why the client gets an error. `None`: it gets none.
    pub failure: Option<ReplayFailure>,
    /// The last request did not run, if it is a simple query.
    pub is_last_unread: bool,
    /// The statements are known to have had no effect.
    pub is_read_only: bool,
    /// The transaction is known to have written.
    pub has_written: bool,
    history: History,
    /// The client is waiting for a response.
    pub(super) in_request: bool,
}

/// Why a replay did not succeed.
enum Failure {
    /// The client gets the error that it would get without replay.
    Error(ReplayFailure),
    End(SessionEnd),
}

impl From<ReplayFailure> for Failure {
    fn from(why: ReplayFailure) -> Self {
        Self::Error(why)
    }
}

/// Whether a statement leaves nothing on a lost server, and cannot have crashed it.
fn is_harmless(text: Text) -> bool {
    matches!(text.verb, Verb::Empty | Verb::Begin | Verb::Session) && text.statements <= 1
}

impl Session<'_> {
    /// Takes the recording, after the loss of the server. For `unread`, see [`super::is_unread`].
    pub(crate) fn interruption(&mut self, unread: bool) -> Interruption {
        let mut recording = std::mem::take(&mut self.replay.recording);
        (self.replay.clock_check, self.replay.has_kept_key) = (None, false);
        // A rollback does not undo these, so the state as of BEGIN is not all there is to restore.
        if self.changes.hints().any(Hints::ADVISORY | Hints::ANYTHING) {
            recording.refuse(ReplayFailure::Excluded);
        }
        let (tracker, withholds) = (&self.tracker, self.transaction.is_withholding());
        let pending: Vec<_> =
            tracker.pending().filter(|pending| pending.originator == Originator::Client).collect();
        // A client whose block can only be rolled back notices nothing.
        let rolls_back = match &pending[..] {
            [] => tracker.status() == TransactionStatus::Failed && !recording.has_savepoint,
            [only] if only.kind == Kind::Query && tracker.in_block() => {
                only.text.verb == Verb::Rollback && only.text.ends_block()
            }
            _ => false,
        };
        let is_open = !tracker.is_synthesizing() && tracker.outlook() > InFlightOutcome::Answered;
        let failure = (withholds || is_open && !rolls_back).then_some(ReplayFailure::Excluded);
        let is_query = tracker
            .pending()
            .last()
            .is_some_and(|last| last.originator == Originator::Client && last.kind == Kind::Query);
        Interruption {
            recording,
            failure,
            is_last_unread: unread && is_query,
            is_read_only: false,
            has_written: withholds || matches!(self.transaction.xid(), Xid::Known(_)),
            history: std::mem::take(&mut self.replay.history),
            in_request: withholds || !pending.is_empty(),
        }
    }

    /// Counts the transaction, unless its replay has succeeded and it is still running.
    pub(crate) fn count_interruption(&mut self, work: &Interruption) {
        let counters = &self.proxy.shared.counters;
        match work.failure {
            Some(why) => {
                tracing::debug!(?why, "interrupted transaction not replayed");
                counters.count_replay(Err(why));
            }
            None if work.history != History::Undisturbed => counters.count_replay(Ok(())),
            None => {}
        }
    }

    /// Replays the transaction if that is safe, and returns whether it did. Otherwise the session
    /// is as it was at the loss. `in_doubt`: nothing proves that the transaction did not commit.
    pub(crate) async fn replay(
        &mut self,
        work: &mut Interruption,
        lost: &LostServer,
        in_doubt: bool,
    ) -> Result<bool, SessionEnd> {
        if work.failure.is_none() {
            return Ok(false);
        }
        let replayed = self.try_replay(work, lost, in_doubt).await;
        self.replay.claimant = None;
        match replayed {
            Ok(history) => {
                self.replay.history = history.max(std::mem::take(&mut work.history));
                work.failure = None;
                if self.tracker.is_idle() && !self.client.has_input() {
                    self.count_replayed();
                }
                Ok(true)
            }
            Err(Failure::Error(why)) => {
                let is_unknown = in_doubt && !work.is_read_only && why != ReplayFailure::Disabled;
                work.failure = Some(if is_unknown { ReplayFailure::OutcomeUnknown } else { why });
                Ok(false)
            }
            Err(Failure::End(end)) => Err(end),
        }
    }

    async fn try_replay(
        &mut self,
        work: &mut Interruption,
        lost: &LostServer,
        in_doubt: bool,
    ) -> Result<History, Failure> {
        let at_loss = self.tracker.clone();
        let mut script = Script::read(&work.recording, at_loss.statements())?;
        if work.is_last_unread && script.requests.last().is_some_and(|last| last.tag == b'Q') {
            script.texts.pop();
        }
        let summaries: Vec<_> = script.texts.iter().map(|text| at_loss.text(text)).collect();
        let has_run = in_doubt || !summaries.iter().copied().all(is_harmless);
        let writes = |text: &Text| matches!(text.verb, Verb::Write | Verb::Copy | Verb::Other);
        let in_request = work.in_request;
        // These refusals need no server, so that the client gets its error immediately.
        if has_run && self.state.setting(b"sempre.replay") == Some(b"off") {
            return Err(ReplayFailure::Disabled.into());
        }
        if has_run && work.history == History::Replayed {
            return Err(ReplayFailure::LostAgain.into());
        }
        if in_doubt && summaries.iter().any(writes) || self.is_unwanted(in_request) {
            return Err(ReplayFailure::Excluded.into());
        }
        let footprint = Footprint::of(script.answered());
        if footprint.writes && footprint.is_dependent {
            return Err(ReplayFailure::DependentWrite.into());
        }
        if (footprint.writes || footprint.locks) && self.replay.claimant.is_none() {
            return Err(ReplayFailure::LocksLost.into());
        }
        if let Err(end) = self.attach().await {
            work.failure = Some(ReplayFailure::Timeout);
            // A client that is idle or in doubt learns the fate of its transaction first.
            let is_final = match end {
                SessionEnd::Silent => true,
                SessionEnd::Raw(_) => !in_doubt,
                SessionEnd::Error(_) => !in_doubt && in_request,
            };
            return Err(if is_final { Failure::End(end) } else { ReplayFailure::Timeout.into() });
        }
        let link = self.link.as_ref().ok_or(ReplayFailure::LostAgain)?;
        let is_other_reader = lost.role == Role::Standby && link.member != lost.member;
        if has_run && link.generation <= lost.generation && !is_other_reader {
            return Err(ReplayFailure::LostAgain.into());
        }

        let (cut, member) = (link.ticket.cut.clone(), link.member.clone());
        let (hints, position) = (self.changes.hints(), self.client.checkpoint());
        let (buffered, proxy) = (self.replay.buffered.take(), self.proxy);
        let mut is_read_only = false;
        let run = async {
            let mut holds = false;
            if has_run {
                holds = self.judge(&script, footprint, in_doubt, &mut is_read_only).await?;
            }
            if !holds {
                self.give_way().await;
            }
            let claimant = self.replay.claimant.take();
            if holds && claimant.is_none() {
                return Err(ReplayFailure::LocksLost);
            }
            self.replay.comparison = Some(Box::new(Comparison::with(&work.recording)));
            let run = self.run_script(&script, lost, is_read_only, in_request);
            let Some(claimant) = claimant else { return run.await };
            let confirmed = claimant.precedence.run(&proxy.shared, &member, run).await;
            confirmed.unwrap_or(Err(ReplayFailure::NotConfirmed))
        };
        let mut result = timeout(TIMEOUT, Box::pin(cut.during(run))).await;
        if matches!(result, Ok(Some(Ok(_)))) {
            // The statement that was in flight must not take the rows of another replay.
            self.give_way().await;
            // A cancel request during that wait has found no statement on the server.
            if self.is_unwanted(in_request) {
                result = Ok(Some(Err(ReplayFailure::Excluded)));
            }
        }
        work.is_read_only = is_read_only;
        let comparison = self.replay.comparison.take();
        let why = match result {
            Ok(Some(Ok(rest))) => {
                self.client.queue(&comparison.map(|done| done.unseen).unwrap_or_default());
                self.client.prepend_input(&rest);
                return Ok(if has_run { History::Replayed } else { History::Resent });
            }
            Ok(Some(Err(why))) => why,
            Ok(None) => {
                count(&self.proxy.shared.counters.cut);
                ReplayFailure::LostAgain
            }
            Err(_) => ReplayFailure::Timeout,
        };
        if comparison.is_some() || matches!(why, ReplayFailure::LostAgain | ReplayFailure::Timeout)
        {
            let killed = self.killed().await.filter(|_| !in_doubt || is_read_only);
            self.abandon_replay(why).await;
            if let Some(end) = killed {
                return Err(Failure::End(end));
            }
        }
        self.tracker = at_loss;
        let strings: &[u8] = b"standard_conforming_strings";
        self.tracker.set_parameter(strings, self.parameters.get(strings).unwrap_or_default());
        self.changes.restore(hints);
        self.client.rewind(position);
        self.replay.buffered = buffered;
        Err(why.into())
    }

    /// Whether the client has left, or has cancelled the request that it is waiting for.
    pub(super) fn is_unwanted(&self, in_request: bool) -> bool {
        self.client.has_ended() || in_request && self.key.is_cancelled()
    }

    /// Fails if the texts must not run again. Returns whether the answered ones may have written or
    /// locked. `footprint` is theirs.
    async fn judge(
        &mut self,
        script: &Script<'_>,
        footprint: Footprint,
        in_doubt: bool,
        is_read_only: &mut bool,
    ) -> Result<bool, ReplayFailure> {
        let mut reach = self.admit_texts(&script.texts, &script.types).await?;
        *is_read_only = !reach.writes;
        if reach.writes && in_doubt {
            return Err(ReplayFailure::OutcomeUnknown);
        }
        let answered = script.answered();
        if answered.iter().all(|text| is_harmless(self.tracker.text(text))) {
            return Ok(false);
        }
        // The statement in flight may be the only one that writes or reads other rows.
        let is_plain = footprint.writes && !reach.reads_tables && !reach.has_writer;
        if reach.writes && !is_plain && answered.len() < script.texts.len() {
            reach = self.admit_texts(answered, &script.types).await?;
        }
        let is_dependent = footprint.is_dependent
            || reach.reads_tables
            || reach.has_writer && footprint.reads_tables;
        if reach.writes && is_dependent {
            return Err(ReplayFailure::DependentWrite);
        }
        Ok(reach.writes || footprint.locks)
    }

    /// Rolls back a failed replay by closing its connection.
    async fn abandon_replay(&mut self, why: ReplayFailure) {
        (self.replay.clock_check, self.replay.has_kept_key) = (None, false);
        if matches!(why, ReplayFailure::Timeout | ReplayFailure::NotConfirmed) {
            // A backend that waits for a lock does not notice that its connection has closed.
            self.key.guard(false);
            self.proxy.cancels.cancel(self.key.process, &self.key.secret).await;
            self.key.forget_cancel();
        }
        self.abandon_state_query();
        self.changes.cancel_warm_up_requests();
        (self.transaction, self.converted) = Default::default();
        self.client.set_awaits_sync(false);
        self.activity.server_lost();
        self.detached();
        if let Some(link) = self.link.take() {
            self.abandoned = Some(Box::new(AbandonedBackend::of(&link)));
            close_gracefully(link);
        }
    }
}
