//! Tests of the wait of a planned change for transactions and sessions.

use crate::common::{Cluster3, G, name};
use sempre_decide::leader::decide;
use sempre_model::{
    Command, Phase,
    cluster_state::Switchover,
    command::Change,
    drain::{DrainChange, DrainReport, PAUSES_MAX, Patience, PauseTerms},
    operation::{OperationChange, State},
};

fn apply(all: &mut Cluster3, change: Change) {
    all.record.apply(&Command { at_unix_ms: 0, change }).unwrap();
}

fn cluster(requests: Vec<Change>) -> Cluster3 {
    let mut all = Cluster3::serving("m1");
    requests.into_iter().for_each(|request| apply(&mut all, request));
    all.observation("m0").hand_over_ready = true;
    all
}

fn requested(patience: Patience) -> Cluster3 {
    let request = Switchover { patience, ..Switchover::now(Some(name("m2"))) };
    cluster(vec![Change::RequestSwitchover(request)])
}

/// Lets m0 report on the present wait, and returns the leader's proposal.
fn after_report(all: &mut Cluster3, is_blocked: bool, is_overdue: bool) -> Option<Change> {
    let attempt = all.record.pending_drain(0).unwrap().attempt;
    let blockers = Vec::from_iter(is_blocked.then(|| "backend 7".to_owned()));
    let report = DrainReport { attempt, blockers, is_overdue, ..DrainReport::default() };
    all.observation("m0").sessions.drain = Some(report);
    decide(&all.view()).proposal.map(|it| it.change)
}

fn begins(may_postpone: bool) -> Option<Change> {
    let terms = Some(PauseTerms { may_postpone, sessions: 0 });
    Some(Change::BeginHandOver { expect: G, to: name("m2"), terms })
}

fn failure(all: &Cluster3) -> String {
    let last = all.record.operations.log.last().unwrap();
    assert_eq!(last.state, State::Failed);
    last.why.clone().unwrap()
}

#[test]
fn switchover_waits_for_open_work_as_long_as_its_request_allows() {
    let default = sempre_model::Policy::default;
    let long_pause = sempre_model::Policy { drain_timeout_ms: 3_000, ..default() };
    let no_wait = sempre_model::Policy { switchover_wait_ms: 0.into(), ..default() };
    for (patience, policy, is_blocked, is_overdue, expected) in [
        (Patience::Wait, default(), false, false, begins(true)),
        (Patience::Wait, default(), true, false, None),
        (Patience::Wait, long_pause, true, false, None),
        (Patience::Wait, no_wait, true, false, begins(false)),
        (Patience::Brief, default(), true, false, None),
        (Patience::Brief, default(), true, true, begins(false)),
        (Patience::Force, default(), true, false, begins(false)),
    ] {
        let mut all = requested(patience);
        all.record.policy = policy;
        assert_eq!(after_report(&mut all, is_blocked, is_overdue), expected, "{patience:?}");
    }
}

#[test]
fn overdue_switchover_or_rolling_restart_fails_and_names_the_sessions() {
    let rolling = Change::Operation(OperationChange::BeginRollingRestart);
    let restart = cluster(vec![rolling, Change::RequestRestart(name("m0"))]);
    for mut all in [requested(Patience::Wait), restart] {
        let refusal = after_report(&mut all, true, true).unwrap();
        apply(&mut all, refusal);
        assert!(failure(&all).contains("backend 7"));
        assert!(all.record.switchover.is_none() && all.record.restarts.is_empty());
    }
}

#[test]
fn postponed_switchover_needs_new_reports_and_fails_after_its_last_pause() {
    let mut all = requested(Patience::Wait);
    for pause in 0..PAUSES_MAX {
        let proposal = decide(&all.view()).proposal;
        assert!(pause == 0 || proposal.is_none(), "the report is out of date: {proposal:?}");
        let begin = after_report(&mut all, false, false).unwrap();
        apply(&mut all, begin);
        assert_eq!(all.record.pause_ms(), 1_000 << pause.min(2));
        let attempt = all.record.demotion().unwrap().attempt();
        let change = Change::Drain(DrainChange::Postpone { attempt, why: "backend 7".into() });
        apply(&mut all, change.clone());
        assert_eq!(all.record.phase, Phase::Serving);
        let error = all.record.apply(&Command { at_unix_ms: 0, change }).map(drop).unwrap_err();
        assert!(matches!(error, sempre_model::Rejected::Stale(_)), "{error}");
    }
    assert!(failure(&all).contains("backend 7"));
}
