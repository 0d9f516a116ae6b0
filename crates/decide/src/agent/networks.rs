//! Tracks the health of the network paths to other members, and ranks the networks.

use super::State;
use crate::Millis;
use sempre_model::observation::PathView;
use sempre_model::{MemberId, PathTimeout};

/// A path is dead if it has been silent this much longer than another path to the same member, ms.
/// This also holds while the other path is briefly silent, when [`State::path_lost`] cannot tell.
const MUCH_LONGER_MS: u64 = 1_000;

impl State {
    /// Records a message from `member` on `path`.
    pub fn mark_path_alive(&mut self, member: &MemberId, path: usize, now: Millis) {
        let count = self.record.member(member).map_or(1, |m| m.paths.len());
        let paths = self.path_timers.entry(member.clone()).or_default();
        paths.resize(count, PathTimeout::default());
        let limit = self.record.policy.path_detect_ms;
        let others = paths.iter().enumerate().any(|(i, p)| i != path && p.steady(limit, now));
        if let Some(timer) = paths.get_mut(path) {
            timer.speaks(others, limit, now);
        }
    }

    /// The age and round-trip time of each path to `member`.
    pub fn path_views(&self, member: &MemberId, now: Millis) -> Vec<PathView> {
        let count = self.record.member(member).map_or(0, |m| m.paths.len());
        let heard = self.path_timers.get(member);
        let rtt = self.rtt_us.get(member);
        (0..count)
            .map(|i| PathView {
                age_ms: heard.and_then(|h| h.get(i)).and_then(|p| p.silent_ms(now)),
                rtt_us: rtt.and_then(|r| r.get(i).copied().flatten()),
            })
            .collect()
    }

    /// Whether a heartbeat on this path is overdue for an answer.
    pub fn path_doubtful(&self, member: &MemberId, path: usize, now: Millis) -> bool {
        let interval = self.record.policy.heartbeat_ms;
        self.unanswered_since
            .get(&(member.clone(), path))
            .is_some_and(|since| now.saturating_sub(*since) >= interval / 2)
    }

    /// Whether `path` to `member` is lost: it has timed out and a heartbeat on it is unanswered,
    /// while another path to the member works. A member that is silent on all paths has no lost
    /// path. A path that recently recovered gets a longer timeout ([`PathTimeout`]).
    pub fn path_lost(&self, member: &MemberId, path: usize, now: Millis) -> bool {
        let limit = self.record.policy.path_detect_ms;
        let paths = self.path_timers.get(member).map_or(&[][..], Vec::as_slice);
        let others = paths.get(path).is_some_and(|silent| {
            paths.iter().enumerate().any(|(i, p)| i != path && p.outlives(silent, limit, now))
        });
        // A path that never carried a message is lost as well.
        let silent =
            paths.get(path).is_some_and(|p| p.silent_ms(now).is_none() || p.over(limit, now));
        let unanswered = self
            .unanswered_since
            .get(&(member.clone(), path))
            .is_some_and(|since| now.saturating_sub(*since) >= limit / 2);
        unanswered && others && silent
    }

    /// Whether the client sessions on `path` to `member` must be cut. Unlike replication, they do not
    /// move without an error, so they wait longer after an outage of all paths.
    pub fn path_is_dead(&self, member: &MemberId, path: usize, now: Millis) -> bool {
        let limit = self.record.policy.path_detect_ms;
        let paths = self.path_timers.get(member).map_or(&[][..], Vec::as_slice);
        self.path_lost(member, path, now)
            && !paths.get(path).is_some_and(|silent| silent.may_recover(paths, limit, now))
    }

    /// Whether `path` to `member` ranks after the other paths.
    pub fn path_comes_last(&self, member: &MemberId, path: usize, now: Millis) -> bool {
        let paths = self.path_timers.get(member).map_or(&[][..], Vec::as_slice);
        let silent_ms = |path: &PathTimeout| {
            path.silent_ms(now).unwrap_or_else(|| now.saturating_sub(self.started))
        };
        let least = paths.iter().map(silent_ms).min().unwrap_or(0);
        let is_behind = |path| silent_ms(path) >= least + MUCH_LONGER_MS;
        self.path_lost(member, path, now) || paths.get(path).is_some_and(is_behind)
    }

    /// The network with the fewest dead paths, which a group uses. Dead members count against none.
    pub fn best_network(&self, now: Millis) -> usize {
        let members = || self.record.data_members();
        let count = members().map(|m| m.paths.len()).max().unwrap_or(0);
        let dead =
            |path: &usize| members().filter(|m| self.path_comes_last(&m.name, *path, now)).count();
        (0..count).min_by_key(dead).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        agent::{Identity, State},
        fixtures::{name, record},
    };
    use sempre_model::{MemberKind, Path};

    /// The state of `a`. Each member has two networks.
    fn state(members: &[&str]) -> State {
        let mut record = record(&Vec::from_iter(members.iter().map(|it| (*it, MemberKind::Data))));
        for member in record.members.values_mut() {
            member.paths = ["10.0.0.1", "10.1.0.1"].map(|host| Path { host: host.into() }).into();
        }
        let (voter, applied) = Default::default();
        State::new(
            Identity::new(name("a"), 1, 0),
            record.into(),
            voter,
            applied,
            Box::new(|_, _| None),
            1_000,
        )
    }

    /// A group that is bootstrapped on a dead network cannot accept writes.
    #[test]
    fn dead_network_is_not_chosen_while_the_other_is_briefly_silent() {
        let mut state = state(&["a", "b", "c"]);
        for now in (1_000..3_000).step_by(100) {
            for (member, path) in [("b", 0), ("b", 1), ("c", 0), ("c", 1)] {
                state.mark_path_alive(&name(member), path, now);
            }
        }
        assert_eq!(state.best_network(3_000), 0);
        // The first network and member `b` both fail.
        (3_000..6_000).step_by(100).for_each(|now| state.mark_path_alive(&name("c"), 1, now));
        assert_eq!(state.best_network(6_400), 1);
        let last = |member, path| state.path_comes_last(&name(member), path, 6_400);
        assert!(last("c", 0) && !last("c", 1));
        assert!(!last("b", 0) && !last("b", 1), "b is silent on all paths");
    }

    #[test]
    fn sessions_wait_for_a_path_that_recovers_late_from_an_outage_of_all() {
        let (mut state, b) = (state(&["a", "b"]), name("b"));
        for now in (1_000..5_000).step_by(100) {
            (0..2).for_each(|path| state.mark_path_alive(&b, path, now));
        }
        state.unanswered_since.insert((b.clone(), 0), 5_000);
        (5_700..6_700).step_by(100).for_each(|now| state.mark_path_alive(&b, 1, now));
        assert!(state.path_lost(&b, 0, 6_700) && !state.path_is_dead(&b, 0, 6_700));
        (6_700..8_200).step_by(100).for_each(|now| state.mark_path_alive(&b, 1, now));
        assert!(state.path_is_dead(&b, 0, 8_200));
    }
}
