//! The lease of this member: its renewal, its expiry and its hold.

use super::{State, heartbeat::Renewal};
use crate::{
    Millis,
    hold::{self, Guard, Step},
};
use sempre_model::MemberId;

impl State {
    /// The expiry of the current generation's lease, if this member holds it.
    pub fn lease_until(&self, now: Millis) -> Option<Millis> {
        self.record
            .may_hold_lease(&self.me)
            .then(|| self.holder.until(self.record.generation, now))
            .flatten()
    }

    /// Until when this member may serve as the primary: by its lease, or by a hold of it. A hold
    /// is reported one lease term at a time.
    pub fn serves_until(&self, now: Millis) -> Option<Millis> {
        let server = self.guard.postmaster.as_ref().filter(|server| {
            self.guard.connected && server.generation == Some(self.record.generation)
        });
        let term = now + self.record.policy.lease_ttl_ms;
        let held = server.and_then(|server| server.hold).filter(|_| self.record.hold.is_some());
        let held = held.map(|hold| hold.deadline().map_or(term, |at| term.min(at.0 / 1_000_000)));
        self.lease_until(now).max(held.filter(|until| *until > now))
    }

    /// The grant limit to write to disk, if it must change. A new voter grants no lease until its
    /// first limit is there.
    ///
    /// A replaced member has forgotten its promise, and an isolated former primary still counts
    /// grants under that member's name. So the limit waits until this member has applied the entry
    /// that added its node, and has promised that generation.
    pub fn grant_limit_to_write(&mut self, now: Millis) -> Option<u64> {
        let is_listed = self.record.member(&self.me).is_some_and(|it| it.node == self.node());
        if !is_listed || self.voter.promised() < self.record.generation {
            return None;
        }
        self.voter.longest_to_write(&self.record.policy, now)
    }

    /// Begins a lease renewal, if this member may hold the lease. Its own vote is counted
    /// immediately.
    pub(super) fn begin_renewal(&mut self, now: Millis) -> Option<(Renewal, Option<Millis>)> {
        if !self.record.may_hold_lease(&self.me) || !self.voters().contains(&self.me) {
            return None;
        }
        let generation = self.record.generation;
        let ttl_ms = self.record.policy.lease_ttl_ms;
        let id = self.holder.begin(generation, ttl_ms, now);
        let own = self.voter.renew(generation, ttl_ms, &self.record.policy, now);
        let until = own.then(|| self.count_grant(id, &self.me.clone())).flatten();
        Some((Renewal { id, generation, ttl_ms }, until))
    }

    /// Counts a voter's grant. Returns the lease's new expiry if it changed.
    pub(super) fn count_grant(&mut self, id: u64, voter: &MemberId) -> Option<Millis> {
        let voters = self.voters();
        self.holder.granted(id, voter, &voters).map(|(_, until)| until)
    }

    /// The next step of a hold, and the expiry of the normal lease if at least half of it is left.
    pub fn hold_step(&self, now: Millis) -> Option<(Step, Option<Millis>)> {
        let (generation, policy) = (self.record.generation, &self.record.policy);
        let guard = match &self.guard.postmaster {
            Some(server) if server.hold.is_some() => Guard::Holding,
            Some(server) if server.dying || server.stopping.is_some() => Guard::Unable,
            Some(server) if server.generation == Some(generation) && self.guard.can_hold => {
                Guard::Ready
            }
            _ => Guard::Unable,
        };
        let until = self.lease_until(now).filter(|until| *until >= now + policy.lease_ttl_ms / 2);
        let voters = self.voters();
        let step = hold::next(&self.view(now, &voters), guard, until.is_some())?;
        Some((step, until))
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        agent::{Identity, State},
        fixtures::{name, record},
    };
    use sempre_model::{Generation, MemberKind};

    /// Whether the member, after the writes that are due, grants a lease of generation 1.
    fn grants(state: &mut State) -> bool {
        if let Some(limit) = state.grant_limit_to_write(0) {
            state.voter.written(limit);
        }
        let policy = &state.record.policy;
        state.voter.renew(Generation(1), policy.lease_ttl_ms, policy, 0)
    }

    #[test]
    fn replaced_member_grants_no_lease_of_a_generation_that_its_predecessor_has_ended() {
        let mut cluster = record(&[("a", MemberKind::Data), ("b", MemberKind::Data)]);
        cluster.generation = Generation(1);
        let (identity, (voter, applied)) = (Identity::new(name("b"), 9, 0), Default::default());
        let mut state =
            State::new(identity, cluster.clone().into(), voter, applied, Box::new(|_, _| None), 0);
        state.voter.promise(Generation(1));
        assert!(!grants(&mut state), "it has applied only the beginning of the log");

        cluster.generation = Generation(2);
        cluster.members.get_mut(&name("b")).unwrap().node = 9;
        state.apply_record(cluster.into(), true, 0);
        assert!(!grants(&mut state), "its promise is not on disk yet");

        state.voter.promise(Generation(2));
        assert!(!grants(&mut state));
        let policy = &state.record.policy;
        assert!(state.voter.renew(Generation(2), policy.lease_ttl_ms, policy, 0));
    }
}
