//! The precedence of a transaction that has written or locked (ADR 101). It is replayed before all
//! other work on the new primary, or not at all.

use crate::{recording::Step, session::Session};
use sempre_model::replay::Claim;
use sempre_route::{
    Role,
    replay::{Ending, held_locks},
};
use sempre_wire::my::{status, text::Survey};

impl Session<'_> {
    /// Whether a statement takes locks that last until the end of its transaction.
    pub fn holds_locks(&self, survey: &Survey) -> bool {
        survey.writes || survey.locks || self.state.may_be_serializable(&self.recording.beginning)
    }

    /// Announces the replay of the transaction on the connection that is being lost, unless it has
    /// no locks or may have lost them earlier. Without an `ending`, it has.
    pub fn claim(&mut self, ending: Option<Ending>) {
        self.precedence = None;
        let (Some(link), Some(ending)) = (&self.link, ending) else { return };
        let (shared, stream) = (&self.proxy.shared, &link.server.channel.stream);
        let holds = |step: &Step| {
            self.holds_locks(&Survey::of(step.source().0, self.syntax(step.source())))
        };
        if link.candidate.role == Role::Primary
            && self.status & status::IN_TRANSACTION != 0
            && held_locks(stream, ending, &shared.table.borrow().limits)
            && self.recording.steps.iter().any(holds)
        {
            let claim = Claim { lost: link.candidate.generation, transaction: None };
            self.precedence = Some(Box::new(shared.replays.announce(claim, stream)));
        }
    }

    /// Ends the precedence, and waits for the other replays before the connection is used further.
    pub async fn give_way(&mut self) {
        self.precedence = None;
        if std::mem::take(&mut self.has_passed_barrier)
            && let Some(link) = &self.link
        {
            let (member, generation) = (&link.candidate.target.member, link.candidate.generation);
            link.ticket.cut.during(self.proxy.shared.wait_for_replays(member, generation)).await;
        }
    }
}
