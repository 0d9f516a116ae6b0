//! Decides when a planned change may pause clients, from the work that it would interrupt.

use crate::{LeaderView, Millis, Reasons};
use sempre_model::{
    MemberId,
    command::Change,
    drain::{
        DOUBLINGS_MAX, DrainChange, DrainReport, OpenWork, PAUSES_MAX, Patience, PauseTerms,
        PendingDrain, REFUSAL_ADVICE, name_sessions,
    },
    operation::{Kind, OperationChange},
};
use std::{cmp::Reverse, collections::BTreeMap};

/// The number of pauses that a switchover with [`Patience::Brief`] may end without a demotion.
const BRIEF_POSTPONEMENTS_MAX: u32 = 1;
/// After each of these times without a good moment, the forecast counts on a pause that is twice as
/// long, ms. Overlapping transactions that outlast the first pause leave no such moment.
const DOUBLES_AFTER_MS: [u64; DOUBLINGS_MAX as usize] = [5_000, 20_000];
/// The obstacle after a sample that failed or was late.
pub const UNLISTED: &str = "the server's sessions could not be listed";
/// The obstacle while [`Deadline`] keeps the last pause.
const LAST_PAUSE: &str = "one pause is left, and is kept until the end of switchover_wait_ms";

/// What the members report about a pending change.
enum Findings {
    /// A report is about an earlier wait.
    Incomplete,
    /// Nothing is in the way. This many routed sessions will end.
    Clear(usize),
    Blocked {
        sessions: String,
        is_overdue: bool,
        ending: usize,
    },
}

/// `None` if the member of the server sends no reports.
fn findings(view: &LeaderView, pending: &PendingDrain) -> Option<Findings> {
    view.observation(&pending.server)?.sessions.drain.as_ref()?;
    let is_scheduled = view.record.switchover.as_ref().is_some_and(|it| it.at_unix_ms.is_some());
    let mut reports: Vec<&DrainReport> = Vec::new();
    for member in view.record.members.keys().filter_map(|name| view.observation(name)) {
        let Some(report) = &member.sessions.drain else { continue };
        // A member whose cluster state or clock is behind might never report.
        let will_report = member.record_version >= view.record.version && !is_scheduled;
        if report.attempt == pending.attempt {
            reports.push(report);
        } else if will_report || member.member == pending.server {
            return Some(Findings::Incomplete);
        }
    }
    let blockers: Vec<String> = reports.iter().flat_map(|it| it.blockers.clone()).collect();
    let ending = reports.iter().map(|report| report.ending).sum();
    let is_overdue = reports.iter().any(|report| report.is_overdue);
    Some(match blockers.is_empty() {
        true => Findings::Clear(ending),
        false => Findings::Blocked { sessions: name_sessions(&blockers), is_overdue, ending },
    })
}

/// Begins the demotion of a switchover that is otherwise ready, lets it wait, or refuses it.
pub(crate) fn begin_pause(
    view: &LeaderView,
    to: MemberId,
    why_not: &mut Reasons,
) -> Option<Change> {
    let begin = |terms| Some(Change::BeginHandOver { expect: view.record.generation, to, terms });
    let pending = view.record.pending_drain(view.now_unix_ms);
    let Some((found, pending)) = pending.and_then(|it| Some((findings(view, &it)?, it))) else {
        return begin(None);
    };
    let is_brief = view.record.switchover.as_ref()?.patience == Patience::Brief;
    let has_tried = is_brief && pending.attempt.postponed > BRIEF_POSTPONEMENTS_MAX;
    let waits = pending.wait_ms > 0 && !has_tried;
    let why = match found {
        Findings::Clear(sessions) => {
            return begin(Some(PauseTerms { may_postpone: waits, sessions }));
        }
        Findings::Blocked { is_overdue, ending, .. } if !waits || is_overdue && is_brief => {
            return begin(Some(PauseTerms { may_postpone: false, sessions: ending }));
        }
        Findings::Blocked { sessions, is_overdue: true, .. } => {
            return Some(Change::Drain(DrainChange::Refuse {
                attempt: pending.attempt,
                why: sessions,
            }));
        }
        Findings::Blocked { sessions, .. } => format!("waiting, because {sessions}"),
        Findings::Incomplete => "waiting for the members to list their sessions".into(),
    };
    why_not.delays(Kind::Switchover, why);
    None
}

/// Whether this member's step of a rolling restart must wait.
pub(crate) fn delays_restart(view: &LeaderView) -> bool {
    let pending = view.record.pending_drain(view.now_unix_ms);
    let own = pending.filter(|it| it.is_restart && it.server == *view.me && it.wait_ms > 0);
    own.and_then(|it| findings(view, &it)).is_some_and(|it| !matches!(it, Findings::Clear(_)))
}

/// Fails a step of a rolling restart that has waited until its deadline.
pub(crate) fn refuse_restart(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let pending = view.record.pending_drain(view.now_unix_ms).filter(|it| it.is_restart)?;
    let Findings::Blocked { sessions, is_overdue: true, .. } = findings(view, &pending)? else {
        return None;
    };
    let failure = Some(format!("restart refused: {sessions}; {REFUSAL_ADVICE}"));
    Some(Change::Operation(OperationChange::End { id: pending.attempt.operation, failure }))
}

/// Names the work that forbids a server's stop at the end of a pause, the oldest first.
///
/// `last` is the present sample, and `earlier` one from after the routers' acknowledgements. Each is
/// `None` if it failed. Only direct clients begin transactions between the two, and they might never
/// stop. The sessions in `long` have older work, which `earlier` may lack.
pub fn obstacles(
    earlier: Option<&[OpenWork]>,
    last: Option<&[OpenWork]>,
    long: &[u32],
) -> Vec<String> {
    let Some(last) = last else { return vec![UNLISTED.to_owned()] };
    let is_obstacle = |work: &OpenWork| {
        work.transaction.is_none()
            || long.contains(&work.id)
            || earlier.is_none_or(|all| all.iter().any(|it| work.continues(it)))
    };
    let mut found: Vec<&OpenWork> =
        last.iter().filter(|work| !work.is_exempt && is_obstacle(work)).collect();
    // The key of a transaction begins with its start time.
    found.sort_by_key(|work| work.transaction.clone());
    found.into_iter().map(OpenWork::summary).collect()
}

/// Measures for how long one operation has waited for a member's findings.
#[derive(Debug, Default)]
pub struct Deadline {
    waited_ms: u64,
    checked_at: Option<Millis>,
}

impl Deadline {
    /// Completes the report of the member `me`, which was collected during the time `began..now`.
    ///
    /// The cluster state refuses a switchover whose last pause fails. So that pause is kept until
    /// the deadline.
    pub fn complete(
        &mut self,
        report: &mut DrainReport,
        pending: &PendingDrain,
        me: &MemberId,
        (began, now): (Millis, Millis),
    ) {
        let checked_at = self.checked_at.replace(now);
        if pending.attempt.postponed > 0 {
            // The pauses count too.
            self.waited_ms += now.saturating_sub(checked_at.unwrap_or(began));
        } else if !report.blockers.is_empty() {
            self.waited_ms += now.saturating_sub(began);
        }
        let is_due = self.waited_ms >= pending.wait_ms;
        let is_last = pending.attempt.postponed + 1 >= PAUSES_MAX;
        if is_last && !is_due && pending.server == *me && report.blockers.is_empty() {
            report.blockers.push(LAST_PAUSE.to_owned());
        }
        report.is_overdue = is_due && !report.blockers.is_empty();
    }
}

/// Follows a server's transactions through the samples of one operation.
#[derive(Debug, Default)]
pub struct Transactions {
    began: Option<Millis>,
    /// The first sample since the last pause.
    first_sample: Option<Millis>,
    last_sample: Millis,
    /// The transaction of each session, and when it was first seen.
    open: BTreeMap<u32, (OpenWork, Millis)>,
    /// The duration of each session's last transaction, if no pause could have covered it.
    long: BTreeMap<u32, u64>,
}

impl Transactions {
    /// Clients resume after a pause. The transactions that outlasted it must not pass for new ones.
    pub fn resume(&mut self) {
        self.first_sample = None;
    }

    /// Takes a sample, and returns the work that is not likely to end within `pause_ms`, the oldest
    /// first. Young transactions are left out while there is an old one, or a session lock.
    pub fn unfinished<'a>(
        &mut self,
        sample: &'a [OpenWork],
        pause_ms: u64,
        now: Millis,
    ) -> Vec<&'a OpenWork> {
        let (first_sample, margin) = (*self.first_sample.get_or_insert(now), pause_ms / 2);
        let waited = now.saturating_sub(*self.began.get_or_insert(now));
        let pause_ms = pause_ms << DOUBLES_AFTER_MS.iter().filter(|it| waited >= **it).count();
        let mut ended = std::mem::take(&mut self.open);
        for work in sample.iter().filter(|work| work.transaction.is_some()) {
            let continues = ended.get(&work.id).is_some_and(|(earlier, _)| work.continues(earlier));
            let known = if continues { ended.remove(&work.id) } else { None };
            self.open.insert(work.id, (work.clone(), known.map_or(now, |(_, since)| since)));
        }
        let last_seen = std::mem::replace(&mut self.last_sample, now);
        self.long.extend(
            ended.into_iter().map(|(id, (_, since))| (id, last_seen.saturating_sub(since))),
        );
        self.long.retain(|_, duration| *duration > pause_ms.saturating_add(margin));
        let ends_soon = |work: &OpenWork| {
            let Some((_, since)) = self.open.get(&work.id) else { return false };
            let age = now.saturating_sub(*since);
            match self.long.get(&work.id) {
                // A worker may begin each long transaction as soon as the last one ends.
                Some(duration) => age.abs_diff(*duration) <= margin,
                // A transaction of the first sample has an unknown age.
                None => *since > first_sample && age <= pause_ms,
            }
        };
        let age = |work: &OpenWork| {
            self.open.get(&work.id).map_or(u64::MAX, |(_, since)| now.saturating_sub(*since))
        };
        let mut found: Vec<&OpenWork> =
            sample.iter().filter(|work| !work.is_exempt && !ends_soon(work)).collect();
        if found.iter().any(|work| age(work) > pause_ms) {
            found.retain(|work| age(work) > pause_ms);
        }
        found.sort_by_key(|work| (Reverse(age(work)), work.transaction.clone()));
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_work_that_is_unlikely_to_end_within_the_pause_is_waited_for() {
        let mut seen = Transactions::default();
        for (now, transaction, is_exempt, waits, why) in [
            (0, Some("a"), false, true, "its age is unknown"),
            (200, Some("b"), false, false, "it is young"),
            (1_400, Some("b"), false, true, "it is older than the pause"),
            (5_100, Some("b"), true, false, "it is exempt"),
            (5_200, Some("c"), false, true, "the session's last one took 5 s"),
            (9_800, Some("c"), false, false, "it is about to reach 5 s"),
            (11_000, Some("c"), false, true, "it takes longer than the last one"),
            (11_200, None, false, true, "the session holds a lock"),
        ] {
            let transaction = transaction.map(str::to_owned);
            let sample = [OpenWork { transaction, is_exempt, ..OpenWork::default() }];
            assert_eq!(!seen.unfinished(&sample, 1_000, now).is_empty(), waits, "{why}");
        }
    }

    fn open(id: u32, key: String) -> OpenWork {
        OpenWork { id, transaction: Some(key), ..OpenWork::default() }
    }

    #[test]
    fn wait_names_the_oldest_transactions_and_not_the_young_ones() {
        let mut seen = Transactions::default();
        for (now, keys, expected, why) in [
            (0, ["12:00:09", "12:00:05", "12:00:01"], vec![3, 2, 1], "all ages are unknown"),
            (2_000, ["12:00:09", "12:00:05", "12:00:01"], vec![3, 2, 1], "all are old"),
            (2_100, ["12:00:11", "12:00:05", "12:00:01"], vec![3, 2], "the first is young"),
            (2_200, ["12:00:11", "12:00:12", "12:00:12"], vec![1, 2, 3], "all may be long again"),
        ] {
            let sample: Vec<OpenWork> =
                keys.into_iter().zip(1..).map(|(key, id)| open(id, key.to_owned())).collect();
            let found = seen.unfinished(&sample, 1_000, now);
            let ids: Vec<u32> = found.iter().map(|work| work.id).collect();
            assert_eq!(ids, expected, "{why}");
        }
    }

    #[test]
    fn server_stops_only_if_a_sample_shows_that_the_earlier_work_has_ended() {
        let (first, second) = (open(1, "a".into()), open(1, "b".into()));
        let lock = OpenWork { transaction: None, ..first.clone() };
        let exempt = OpenWork { is_exempt: true, ..first.clone() };
        let one = |work: &OpenWork| Some(vec![work.clone()]);
        let empty = || Some(Vec::<OpenWork>::new());
        for (earlier, last, long, stops, why) in [
            (one(&first), empty(), None, true, "the transaction has ended"),
            (one(&first), one(&first), None, false, "the transaction continues"),
            (one(&first), one(&second), None, true, "a direct client has begun the next one"),
            (one(&first), one(&lock), None, false, "the session keeps a lock"),
            (one(&exempt), one(&exempt), None, true, "the session is exempt"),
            (empty(), one(&first), Some(1_u32), false, "the statement was too young to be listed"),
            (None, one(&second), None, false, "the earlier sample failed"),
            (empty(), None, None, false, "the last sample failed"),
        ] {
            let found = obstacles(earlier.as_deref(), last.as_deref(), long.as_slice());
            assert_eq!(found.is_empty(), stops, "{why}");
        }
    }

    #[test]
    fn last_pause_is_kept_until_the_whole_wait_has_passed() {
        let me = MemberId::new("a").unwrap();
        let mut deadline = Deadline::default();
        for (now, postponed, has_work, expected, why) in [
            (90_000, 0, true, (true, false), "the time without a finding does not count"),
            (100_000, 1, false, (false, false), "the second pause may begin"),
            (123_000, PAUSES_MAX - 1, false, (true, false), "33 s have passed"),
            (150_000, PAUSES_MAX - 1, false, (false, false), "the last pause may begin"),
            (150_100, PAUSES_MAX - 1, true, (true, true), "the work has outlasted the wait"),
        ] {
            let attempt = sempre_model::drain::Attempt { operation: 1, postponed };
            let pending =
                PendingDrain { attempt, server: me.clone(), is_restart: false, wait_ms: 60_000 };
            let blockers = Vec::from_iter(has_work.then(|| "backend 7".to_owned()));
            let mut report = DrainReport { blockers, ..DrainReport::default() };
            deadline.complete(&mut report, &pending, &me, (now - 100, now));
            assert_eq!((!report.blockers.is_empty(), report.is_overdue), expected, "{why}");
        }
    }

    #[test]
    fn steady_stream_of_overlapping_transactions_is_paused_within_seconds() {
        for (duration, expected) in [(100, 0..300), (2_000, 5_000..6_000), (3_500, 20_000..21_000)]
        {
            let mut seen = Transactions::default();
            let is_clear = |now: &u64| {
                let key = |id: u32| (now + duration * u64::from(id) / 20) / duration;
                let sample = Vec::from_iter((0..20).map(|id| open(id, format!("{}.", key(id)))));
                seen.unfinished(&sample, 1_000, *now).is_empty()
            };
            let clear_at = (0..60_000).step_by(120).find(is_clear).unwrap();
            assert!(expected.contains(&clear_at), "{duration}: {clear_at}");
        }
    }

    #[test]
    fn transaction_that_outlasted_a_pause_is_waited_for_even_after_its_first_write() {
        let mut seen = Transactions::default();
        assert!(seen.unfinished(&[], 1_000, 0).is_empty());
        seen.resume();
        for (now, key) in [(1_500, "12:00:00"), (1_620, "12:00:00 77")] {
            assert_eq!(seen.unfinished(&[open(1, key.into())], 1_000, now).len(), 1);
        }
    }
}
