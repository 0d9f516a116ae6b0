//! The checks of invariants 7 to 12, which concern the order of replays and other work.
//!
//! A client reads the clock after an answer and before a request. A delay therefore only shortens the
//! period in which it is known to have a lock.

use super::{
    Round,
    check::{Data, Kind, Lock, Transaction, Violation, group, of},
};
use std::{collections::BTreeMap, time::Duration};

/// A new primary serves the clients of a running router within this time. It is far above the limit of
/// the barrier, because a slow machine must not cause a violation.
pub(super) const STALL_MAX: Duration = Duration::from_secs(10);

/// Finds the violations of invariants 7 to 11.
pub(super) fn check(history: &[Transaction], data: &Data) -> Vec<Violation> {
    let (orders, effects, times) = (group(&data.orders), group(&data.effects), group(&data.times));
    let (mut found, mut jobs, mut locks) = (Vec::new(), BTreeMap::new(), Vec::new());
    let mut add = |invariant, seen: &Transaction, what: String| {
        let text = format!("{what}: {seen:?}");
        found.push(Violation { invariant, at_us: Some(seen.ended_us), text });
    };
    for seen in history {
        // An unknown outcome counts as a commit only if a stored row proves one.
        let has_committed =
            (seen.may_commit && seen.error.is_none()) || orders.contains_key(&seen.number);
        if let Some(key) = seen.job_id.filter(|_| has_committed)
            && let Some(other) = jobs.insert(key, seen.number)
        {
            add(7, seen, format!("transaction {other} got the same key"));
        }
        if let Some([ledger, _]) = data.late.iter().find(|row| row[1] == seen.number) {
            add(8, seen, format!("ledger {ledger} had a higher key or watermark"));
        }
        let is_later = |row: &[i64; 2]| seen.answered_us.is_some_and(|us| row[1] > us);
        let (copies, times) = (of(&effects, seen.number), of(&times, seen.number));
        if copies.iter().any(is_later) {
            add(9, seen, format!("copied {copies:?}"));
        }
        if times.iter().any(|row| is_later(row) || row[1] != times[0][1]) {
            add(11, seen, format!("stored {times:?}"));
        }
        if let Some(lock) = seen.lock
            && (has_committed || seen.error.is_none())
        {
            locks.push((lock, seen));
        }
    }
    locks.sort_by_key(|(lock, _)| (lock.ledger, lock.from_us));
    for (at, (first, seen)) in locks.iter().enumerate() {
        let overlaps = |next: &Lock| next.ledger == first.ledger && next.from_us < first.until_us;
        for (next, other) in locks[at + 1..].iter().take_while(|(next, _)| overlaps(next)) {
            // A failing server ends its sessions one by one, and may grant their locks meanwhile. So a
            // lock without a commit counts only if its server has outlived the other's commit.
            let both_commit = seen.kind != Kind::Locker && other.kind != Kind::Locker;
            if both_commit || (first.server.is_some() && first.server == next.server) {
                add(10, seen, format!("transaction {} had {next:?}", other.number));
            }
        }
    }
    found
}

/// The time for which a new primary did not serve the running router, while the other was stopped or dead.
pub(super) fn stall(history: &[Transaction], round: &Round) -> Option<Duration> {
    let since_us = round.promoted_us?;
    let served = history.iter().filter(|seen| seen.shows_service() && seen.ended_us > since_us);
    served.map(|seen| Duration::from_micros(seen.ended_us.abs_diff(since_us))).min()
}

/// Finds the violations of invariant 12.
pub(super) fn check_stalls(history: &[Transaction], rounds: &[Round]) -> Vec<Violation> {
    let violation = |round: &Round| {
        let took = stall(history, round).filter(|took| *took >= STALL_MAX)?;
        let text = format!("the new primary served the other router after {took:.1?}");
        Some(Violation { invariant: 12, at_us: round.promoted_us, text })
    };
    rounds.iter().filter_map(violation).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{client::OUTCOME_UNKNOWN, history::Action};

    /// Two jobs, an entry whose outcome is unknown, a lock without a write, a copy, two times and an insert.
    fn correct() -> (Vec<Transaction>, Data) {
        let new =
            |number, kind| Transaction { number, kind, may_commit: true, ..Default::default() };
        let history = vec![
            Transaction { job_id: Some(5), lock: lock(10, Some(1)), ..new(1, Kind::Queue) },
            Transaction { job_id: Some(6), lock: lock(20, None), ..new(2, Kind::Queue) },
            Transaction { error: unknown(), lock: lock(30, None), ..new(3, Kind::Ledger) },
            Transaction { may_commit: false, lock: lock(40, Some(1)), ..new(4, Kind::Locker) },
            Transaction { answered_us: Some(100), ..new(5, Kind::Copy) },
            Transaction { answered_us: Some(100), ..new(6, Kind::Timed) },
            Transaction { ended_us: 600_000, ..new(7, Kind::Insert) },
        ];
        let (orders, effects, times) = (vec![[3, 1]], vec![[5, 99]], vec![[6, 90], [6, 90]]);
        (history, Data { orders, effects, times, ..Default::default() })
    }

    fn lock(from_us: i64, server: Option<i64>) -> Option<Lock> {
        Some(Lock { ledger: 0, from_us, until_us: from_us + 5, server })
    }

    fn unknown() -> Option<(String, String)> {
        Some((OUTCOME_UNKNOWN.into(), String::new()))
    }

    #[test]
    fn each_corruption_violates_exactly_its_invariant() {
        type Corruption = fn(&mut [Transaction], &mut Data);
        let cases: [(&[usize], Corruption); 17] = [
            (&[], |_, _| {}),
            (&[7], |seen, _| seen[1].job_id = Some(5)),
            (&[], |seen, _| (seen[1].job_id, seen[1].error) = (Some(5), unknown())),
            (&[8], |_, data| data.late.push([0, 3])),
            (&[9], |_, data| data.effects[0][1] = 101),
            (&[10], |seen, _| seen[1].lock = lock(12, None)),
            (&[], |seen, _| seen[1].lock = lock(15, None)),
            (&[], |seen, _| (seen[0].error, seen[1].lock) = (unknown(), lock(12, None))),
            (&[10], |seen, _| seen[2].lock = lock(12, None)),
            (&[], |seen, data| (seen[2].lock, data.orders) = (lock(12, None), Vec::new())),
            (&[10], |seen, _| seen[3].lock = lock(12, Some(1))),
            // The server that granted this lock was failing.
            (&[], |seen, _| seen[3].lock = lock(12, Some(2))),
            (&[11], |_, data| data.times[1][1] = 91),
            (&[11], |_, data| data.times = vec![[6, 101], [6, 101]]),
            (&[12], |seen, _| seen[6].ended_us = 11_000_000),
            (&[], |seen, _| (seen[6].ended_us, seen[6].router) = (11_000_000, 1)),
            (&[], |seen, _| seen[6].ended_us = 9_000_000),
        ];
        let action = Action::RouterStopped;
        let rounds = [Round { action, began_us: 0, injected_us: 0, promoted_us: Some(1_000) }];
        for (index, (expected, corrupt)) in cases.into_iter().enumerate() {
            let (mut history, mut data) = correct();
            corrupt(&mut history, &mut data);
            let found = [check(&history, &data), check_stalls(&history, &rounds)].concat();
            let invariants = Vec::from_iter(found.iter().map(|violation| violation.invariant));
            assert_eq!(invariants, expected, "case {index}: {found:?}");
        }
    }
}
