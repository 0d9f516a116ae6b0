//! Applies the commands of a switchover, from its request to the demotion of the primary.

use super::apply::Text;
use crate::{
    MemberId,
    cluster_state::{ClusterState, Phase, Switchover},
    drain::PauseTerms,
    refusal::{Refusal, Rejected, not_eligible, refused_as, stale},
};

impl ClusterState {
    pub(super) fn begin_hand_over(
        &mut self,
        at: u64,
        to: &MemberId,
        terms: Option<PauseTerms>,
    ) -> Text {
        if self.phase != Phase::Serving {
            return Err(stale(format!("the cluster is {}", self.phase.name())));
        }
        if !self.is_remote(to) && !self.known(to)?.can_lead() {
            return Err(not_eligible(to));
        }
        self.begin_pause(terms);
        self.phase = Phase::HandingOver { to: to.clone(), began_unix_ms: at };
        Ok(format!("switchover to {to} started"))
    }

    pub(super) fn abort_hand_over(&mut self) -> Result<(), Rejected> {
        if !matches!(self.phase, Phase::HandingOver { .. }) {
            return Err(stale(format!("the cluster is {}", self.phase.name())));
        }
        self.phase = Phase::Serving;
        Ok(())
    }

    pub(super) fn request_switchover(&mut self, wish: &Switchover) -> Text {
        if let Some(to) = wish.to.as_ref().filter(|to| !self.is_remote(to)) {
            if !self.known(to)?.can_lead() {
                return Err(refused_as(
                    Refusal::NotEligible,
                    format!(
                        "{to} cannot become primary: it is a witness or has the tag never_primary or replay_delay_ms"
                    ),
                ));
            }
            if self.primary.as_ref() == Some(to) {
                return Err(refused_as(
                    Refusal::AlreadyPrimary,
                    format!("{to} is already the primary"),
                ));
            }
        }
        self.switchover = Some(wish.clone());
        self.failback.requested = false;
        let to = wish.to.as_ref().map_or("the best standby", |m| m.as_str());
        Ok(format!("switchover to {to} requested"))
    }

    pub(super) fn cancel_switchover(&mut self) -> Text {
        if self.switchover.take().is_none() {
            return Err(refused_as(Refusal::NothingToCancel, "there is no switchover to cancel"));
        }
        Ok("switchover cancelled".into())
    }
}
