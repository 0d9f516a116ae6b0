//! Tests of the leader's rule table. Each rule is reached from a constructed view, and its whole
//! proposal is compared.

use crate::common::{Cluster3, END, G, NOW, fenced, name, set, standby};
use sempre_decide::{
    leader::{RULES, decide, desired_sync},
    restart::LATE_MAX_MS,
};
use sempre_model::{
    Generation, Lsn, Phase, SyncSet, Timeline,
    backup::{BackupChange, InPlace, InPlaceChange, Stage, TargetPoint},
    cluster_state::{Cause, Switchover},
    command::Change,
    observation::{DiskState, ProcessState},
    policy::{Durability, OnCrash},
    restart::{RestartConditions, ScheduledRestart, WantedRole},
};

pub fn proposed(all: &Cluster3) -> Option<(&'static str, Change)> {
    decide(&all.view()).proposal.map(|p| (p.rule, p.change))
}

pub fn handing_over(me: &str) -> Cluster3 {
    let mut all = Cluster3::serving(me);
    all.record.phase = Phase::HandingOver { to: name("m1"), began_unix_ms: 77 };
    all.since = NOW - 200;
    all
}

/// A time just before the wall clock of a view.
const DUE: u64 = 999_000;

/// A cluster with a scheduled restart.
fn scheduled(member: &str, at_unix_ms: u64) -> Cluster3 {
    let mut all = Cluster3::serving("m1");
    schedule(&mut all, member, at_unix_ms, RestartConditions::default());
    all
}

fn schedule(all: &mut Cluster3, member: &str, at_unix_ms: u64, only_if: RestartConditions) {
    let wish = ScheduledRestart { at_unix_ms, only_if, timeout_seconds: None };
    all.record.scheduled_restarts.insert(name(member), wish);
}

/// The change that starts or drops a scheduled restart.
fn restart(member: &str, at_unix_ms: u64, dropped: Option<&str>) -> Change {
    let dropped = dropped.map(str::to_owned);
    Change::EndScheduledRestart { member: name(member), at_unix_ms, dropped }
}

/// One view for each rule, with the expected proposal.
fn table() -> Vec<(&'static str, Cluster3, Change)> {
    let fill = Cluster3::fencing("m2");
    let fill_change = Change::Promote {
        generation: Generation(4),
        to: name("m1"),
        fenced: vec![fenced("m1", Generation(4), END), fenced("m2", Generation(4), END)],
        sync: set(1, &["m2"]),
        evidence: vec![
            "m1 is the most advanced of 2 fenced standbys (at 0/1388 on timeline 3); commits waited for 1 of {m1, m2}"
                .into(),
            "m0 confirmed that its database is stopped".into(),
        ],
    };

    let confirm = Cluster3::promoting("m2");
    let confirm_change = Change::ConfirmServing {
        generation: Generation(4),
        timeline: Timeline(4),
        lsn: Lsn(1_000),
    };

    let mut shrink = Cluster3::promoting("m0");
    shrink.database("m1").downstreams.clear();
    shrink.silent_for("m2", 1_500);
    let shrink_change = Change::SetSync {
        generation: Generation(4),
        expect: set(1, &["m1", "m2"]),
        sync: set(1, &["m1", "m2"]),
        wanted: set(0, &[]),
        why: "initial sync set without the failed standbys: 0 of {}".into(),
    };

    let mut complete = handing_over("m1");
    complete.observation("m0").attests_below = Generation(4);
    let complete_change = Change::BeginFailover {
        expect: G,
        cause: Cause::Switchover,
        target: Some(name("m1")),
        allow_data_loss: false,
        served_until_unix_ms: 77,
        evidence: vec!["m0 shut down for a switchover to m1".into()],
    };

    let mut lost = Cluster3::serving("m1");
    lost.silent_for("m0", 900);
    for m in ["m1", "m2"] {
        lost.database(m).receiver_age_ms = Some(900);
        lost.observation(m).grant_ms = 100;
    }
    let lost_change = Change::BeginFailover {
        expect: G,
        cause: Cause::MemberLost,
        target: None,
        allow_data_loss: false,
        served_until_unix_ms: 1_000_000 - 900,
        evidence: vec![
            "m1 has no heartbeat from m0 for 900 ms".into(),
            "m2 has no heartbeat from m0 for 910 ms".into(),
        ],
    };

    let mut abort = handing_over("m2");
    abort.database("m1").process = ProcessState::Crashed;
    let abort_change =
        Change::AbortHandOver { expect: G, why: "switchover aborted: m1 is not available".into() };

    let mut full = Cluster3::serving("m1");
    full.observation("m0").disk = DiskState::Full;

    let mut in_place = Cluster3::serving("m1");
    in_place.record.sync = set(1, &["m1"]);
    in_place.record.sync_wanted = set(1, &["m1"]);
    in_place.database("m0").sync = Some(set(1, &["m1"]));
    in_place.record.backups.in_place = Some(InPlace {
        member: name("m2"),
        repository: "main".into(),
        moment: TargetPoint::Latest.into(),
        needs_trial: false,
        version: 9,
        at_unix_ms: 0,
        stage: Stage::Ordered,
    });
    let begin = InPlaceChange::Begin { version: 9, stage: Stage::Beside };
    let in_place_change = Change::Backup(Box::new(BackupChange::InPlace(begin)));

    let mut wish = Cluster3::serving("m1");
    wish.record.switchover = Some(Switchover::now(Some(name("m2"))));
    wish.observation("m0").hand_over_ready = true;

    let mut keep = Cluster3::serving("m1");
    keep.silent_for("m2", 1_500);
    let keep_change = Change::SetSync {
        generation: G,
        expect: set(1, &["m1", "m2"]),
        sync: set(1, &["m1", "m2"]),
        wanted: set(1, &["m1"]),
        why: "failover relies on 1 of {m1, m2}; commits wait for 1 of {m1}".into(),
    };

    vec![
        ("fill-vacancy", fill, fill_change),
        ("confirm-serving", confirm, confirm_change),
        ("shrink-while-promoting", shrink, shrink_change),
        ("complete-hand-over", complete, complete_change),
        ("replace-lost-primary", lost, lost_change),
        ("abort-hand-over", abort, abort_change),
        ("leave-full-disk", full, Change::BeginHandOver { expect: G, to: name("m1"), terms: None }),
        ("restore-in-place", in_place, in_place_change),
        ("begin-hand-over", wish, Change::BeginHandOver { expect: G, to: name("m2"), terms: None }),
        ("restart-on-schedule", scheduled("m1", DUE), restart("m1", DUE, None)),
        ("keep-sync-set", keep, keep_change),
    ]
}

#[test]
fn each_rule_is_reached_and_proposes_the_whole_change() {
    for (rule, all, change) in table() {
        assert_eq!(proposed(&all), Some((rule, change)));
    }
}

#[test]
fn the_table_of_this_test_is_complete() {
    let rules: Vec<_> = RULES.iter().map(|(rule, _)| *rule).collect();
    let tested: Vec<_> = table().iter().map(|(rule, _, _)| *rule).collect();
    assert_eq!(tested, rules);
}

#[test]
fn healthy_cluster_gets_no_proposal() {
    for me in ["m0", "m1", "m2"] {
        assert_eq!(proposed(&Cluster3::serving(me)), None);
    }
}

#[test]
fn observation_older_than_the_state_does_not_narrow_the_sync_set() {
    let mut all = Cluster3::serving("m1");
    all.record.sync = set(1, &["m0", "m1", "m2"]);
    all.observation("m0").record_version = all.record.version - 1;
    assert_eq!(proposed(&all), None, "the reported set may be outdated");
    all.observation("m0").record_version = all.record.version;
    let narrowed = proposed(&all).map(|(rule, _)| rule);
    assert_eq!(narrowed, Some("keep-sync-set"));
}

#[test]
fn restarted_leader_keeps_standbys_until_heartbeats_can_arrive() {
    let mut all = Cluster3::serving("m0");
    all.heard.remove(&name("m2"));
    all.started = NOW - 20;
    assert_eq!(proposed(&all), None);
    all.started = NOW - all.record.policy.sync_timeout_ms;
    assert_eq!(proposed(&all).map(|(rule, _)| rule), Some("keep-sync-set"), "it is lost");
    all.heard.remove(&name("m1"));
    assert_eq!(proposed(&all), None, "the leader itself may be cut off");
}

#[test]
fn initial_sync_set_is_confirmed_only_when_every_walsender_knows_it() {
    let mut all = Cluster3::promoting("m2");
    all.database("m1").sync_since_lsn = None;
    assert_eq!(proposed(&all), None);
}

#[test]
fn fences_confirm_a_promoted_primary_until_it_restarts() {
    let mut all = Cluster3::promoting("m0");
    all.database("m1").downstreams.clear();
    assert_eq!(proposed(&all), None, "it restarted and has no standby yet");
    all.database("m1").promoted = true;
    assert_eq!(proposed(&all).map(|(rule, _)| rule), Some("confirm-serving"));
    let Phase::Promoting { fenced, .. } = &mut all.record.phase else { unreachable!() };
    fenced[1].lsn = Lsn(END.0 - 1);
    assert_eq!(proposed(&all), None, "the standby has less than what is shown");
}

#[test]
fn primary_without_a_sync_set_serves_only_after_it_reports_the_end_of_its_recovery() {
    let mut all = Cluster3::promoting("m1");
    let Phase::Promoting { sync, .. } = &mut all.record.phase else { unreachable!() };
    *sync = set(0, &[]);
    all.database("m1").sync = Some(set(0, &[]));
    let confirms =
        |all: &Cluster3| proposed(all).is_some_and(|(rule, _)| rule == "confirm-serving");
    assert!(confirms(&all));
    all.database("m1").recovered_lsn = None;
    assert!(!confirms(&all));
}

#[test]
fn standby_confirmed_by_its_fence_gets_time_to_stream() {
    let mut all = Cluster3::serving("m1");
    all.database("m0").promoted = true;
    all.database("m0").downstreams.remove(&name("m2"));
    all.database("m0").downstreams.get_mut(&name("m1")).unwrap().state = "startup".into();
    all.since = NOW - 500;
    assert_eq!(proposed(&all), None);
    all.silent_for("m2", 1_500);
    assert_eq!(proposed(&all).map(|(rule, _)| rule), Some("keep-sync-set"), "it is lost");
    all.hear(standby("m2", None));
    all.since = NOW - 50_000;
    assert_eq!(proposed(&all).map(|(rule, _)| rule), Some("keep-sync-set"), "it never came");
}

#[test]
fn new_lease_is_not_expired_by_older_voter_reports() {
    let mut all = Cluster3::serving("m1");
    for m in ["m0", "m1", "m2"] {
        all.observation(m).grant_ms = 0;
    }
    assert_eq!(proposed(&all), None, "m0 says that it holds it");
    all.observation("m0").lease = None;
    all.since = NOW - 10_000;
    assert_eq!(proposed(&all).map(|(rule, _)| rule), Some("replace-lost-primary"));
}

#[test]
fn stalled_leader_ignores_old_reports_of_silence() {
    let mut all = Cluster3::serving("m1");
    for heard in all.heard.values_mut() {
        heard.at = NOW - 710;
    }
    all.heard.get_mut(&name("m2")).unwrap().at = NOW - 690;
    all.heard.get_mut(&name("m1")).unwrap().at = NOW;
    all.database("m1").streaming_from = None;
    assert_eq!(proposed(&all).filter(|(rule, _)| *rule == "replace-lost-primary"), None);
}

#[test]
fn a_primary_that_the_leader_itself_streams_from_is_not_lost() {
    let mut all = Cluster3::serving("m1");
    all.silent_for("m0", 900);
    (all.observation("m1").grant_ms, all.observation("m2").grant_ms) = (100, 100);
    all.database("m2").receiver_age_ms = Some(900);
    assert_eq!(all.database("m1").receiver_age_ms, Some(30));
    assert_eq!(proposed(&all).filter(|(rule, _)| *rule == "replace-lost-primary"), None);
}

#[test]
fn standby_that_must_apply_first_joins_the_sync_set_only_when_it_is_current() {
    let mut all = Cluster3::serving("m0");
    (all.record.sync, all.record.sync_wanted) = (set(1, &["m1"]), set(1, &["m1"]));
    for (must_apply, delay_ms, has_initial_backlog, joins) in [
        (false, 9_000, false, true),
        (true, 9_000, false, false),
        (true, 0, true, false),
        (true, 0, false, true),
    ] {
        let standby = all.database("m2");
        standby.has_initial_backlog = has_initial_backlog;
        (standby.syncs_after_replay, standby.replay.delay_ms) = (must_apply, delay_ms);
        let primary = all.heard[&name("m0")].observation.database.as_ref().unwrap();
        let desired = desired_sync(&all.view(), &name("m0"), primary);
        assert_eq!(desired.members.contains(&name("m2")), joins, "{must_apply} {delay_ms}");
    }
}

#[test]
fn restarted_primary_keeps_its_standbys_until_they_can_have_reconnected() {
    let mut all = Cluster3::serving("m0");
    all.database("m0").downstreams.clear();
    for (awaits_standbys, k) in [(true, 1), (false, 0)] {
        all.database("m0").awaits_standbys = awaits_standbys;
        let primary = all.heard[&name("m0")].observation.database.as_ref().unwrap();
        assert_eq!(desired_sync(&all.view(), &name("m0"), primary).k, k);
    }
}

#[test]
fn sync_durability_prefers_priority_over_current_membership() {
    let mut all = Cluster3::serving("m0");
    all.record.policy.sync_spares = 0;
    all.record.members.get_mut(&name("m2")).unwrap().tags.priority = 7;
    (all.record.sync, all.record.sync_wanted) = (set(1, &["m1"]), set(1, &["m1"]));
    let wished = |all: &Cluster3| {
        let database = all.heard[&name("m0")].observation.database.as_ref().unwrap();
        desired_sync(&all.view(), &name("m0"), database)
    };
    assert_eq!(wished(&all), set(1, &["m1"]), "with quorum a steady set matters more");
    all.record.policy.durability = Durability::Sync;
    assert_eq!(wished(&all), set(1, &["m2"]));
}

#[test]
fn an_asynchronous_standby_is_promoted_within_the_limit_of_a_known_position_only() {
    let chosen = |last_lsn: u64| {
        let mut all = Cluster3::fencing("m1");
        all.record.policy.durability = Durability::Async;
        all.record.policy.max_lag_bytes = 1_000;
        all.record.sync = SyncSet::default();
        let old = &mut all.heard.get_mut(&name("m0")).unwrap().observation;
        old.database.as_mut().unwrap().lsn = Lsn(last_lsn);
        proposed(&all).map(|(_, change)| match change {
            Change::Promote { to, .. } => to,
            other => panic!("{other:?}"),
        })
    };
    assert_eq!(chosen(END.0 + 1_000), Some(name("m1")));
    // Beyond the limit, the reachable last primary is chosen again. The same holds when its agent
    // has just started and does not know the final position.
    assert_eq!(chosen(END.0 + 1_001), Some(name("m0")));
    assert_eq!(chosen(0), Some(name("m0")));
}

#[test]
fn diverged_standby_does_not_block_the_first_confirmation() {
    let mut all = Cluster3::promoting("m0");
    all.database("m1").downstreams.clear();
    assert_eq!(proposed(&all), None, "it may still be connecting");
    all.since = NOW - 4_000;
    let rule = proposed(&all).map(|(rule, _)| rule);
    assert_eq!(rule, Some("shrink-while-promoting"));
}

#[test]
fn strict_mode_replaces_failed_standbys_during_promotion() {
    let mut all = Cluster3::promoting("m0");
    all.record.policy.strict = true;
    let Phase::Promoting { sync, .. } = &mut all.record.phase else { unreachable!() };
    *sync = set(1, &[]);
    let Some((rule, Change::SetSync { wanted, .. })) = proposed(&all) else {
        panic!("the promotion could never be confirmed")
    };
    assert_eq!((rule, wanted), ("shrink-while-promoting", set(1, &["m2"])));
}

#[test]
fn a_crash_is_replaced_or_restarted_as_the_policy_says() {
    for (on_crash, replaced) in [(OnCrash::Failover, true), (OnCrash::Restart, false)] {
        let mut all = Cluster3::serving("m1");
        all.record.policy.on_crash = on_crash;
        all.database("m0").process = ProcessState::Crashed;
        let rule = proposed(&all).map(|(rule, _)| rule);
        assert_eq!(rule == Some("replace-lost-primary"), replaced, "{on_crash:?}: {rule:?}");
    }
}

#[test]
fn member_chosen_while_down_is_not_replaced_for_the_same_crash() {
    for (was_fenced, replaced) in [(true, true), (false, false)] {
        let mut all = Cluster3::promoting("m0");
        all.record.policy.on_crash = OnCrash::Failover;
        all.record.sync = set(2, &["m1", "m2"]);
        let primary = all.record.primary.clone().unwrap();
        let Phase::Promoting { fenced, .. } = &mut all.record.phase else { unreachable!() };
        fenced.retain(|f| was_fenced || f.member != primary);
        all.database(primary.as_str()).process = ProcessState::Crashed;
        let rule = proposed(&all).map(|(rule, _)| rule);
        assert_eq!(rule == Some("replace-lost-primary"), replaced, "{was_fenced}: {rule:?}");
    }
}

#[test]
fn on_crash_auto_chooses_the_faster_recovery() {
    // The WAL to replay, in MB: by the primary on a restart, and by the standby before a promotion.
    for (redo, left, replaced) in [(0, 0, true), (10, 2_000, false), (3_000, 2_000, true)] {
        let mut all = Cluster3::serving("m1");
        all.database("m0").process = ProcessState::Crashed;
        all.database("m0").redo_bytes = redo << 20;
        for standby in ["m1", "m2"] {
            all.database(standby).lsn = Lsn(10 << 30);
            all.database(standby).replay_lsn = Lsn((10 << 30) - (left << 20));
        }
        let rule = proposed(&all).map(|(rule, _)| rule);
        assert_eq!(rule == Some("replace-lost-primary"), replaced, "{redo} {left}: {rule:?}");
    }
}

#[test]
fn primary_failure_during_a_pause_only_records_one_event() {
    let mut all = Cluster3::serving("m1");
    let apply = |all: &mut Cluster3, change| {
        let command = sempre_model::Command { at_unix_ms: 1, change };
        all.record.apply(&command).unwrap();
        let version = all.record.version;
        for heard in all.heard.values_mut() {
            heard.observation.record_version = version;
        }
    };
    apply(&mut all, Change::SetPaused(true));
    all.database("m0").process = ProcessState::Crashed;
    let Some(("replace-lost-primary", note @ Change::Note { .. })) = proposed(&all) else {
        panic!("{:?}", proposed(&all));
    };
    apply(&mut all, note);
    assert!(all.record.events.last().unwrap().text.contains("the cluster is paused"));
    let left = decide(&all.view());
    assert_eq!(left.proposal, None);
    assert!(left.why_not.iter().any(|why| why.contains("m0 has failed")), "{:?}", left.why_not);

    apply(&mut all, Change::SetPaused(false));
    assert!(matches!(proposed(&all), Some(("replace-lost-primary", Change::BeginFailover { .. }))));
}

#[test]
fn scheduled_restart_is_evaluated_when_due() {
    assert_eq!(proposed(&scheduled("m1", 1_000_001)), None, "too early");

    let mut all = scheduled("m1", DUE);
    let only_if = RestartConditions { role: Some(WantedRole::Primary), ..Default::default() };
    schedule(&mut all, "m1", DUE, only_if);
    let dropped =
        Some(("restart-on-schedule", restart("m1", DUE, Some("the member's role is not primary"))));
    assert_eq!(proposed(&all), dropped);

    // Each condition delays the restart, but only up to the limit.
    type Hinder = fn(&mut Cluster3);
    let hindered: [(Hinder, &str); 4] = [
        (|all| all.record.paused = true, "the cluster is paused"),
        (|all| all.silent_for("m1", 5_000), "m1 is not running"),
        (|all| all.database("m1").process = ProcessState::Starting, "m1 is not running"),
        (|all| all.record.restarts = [(name("m2"), 9)].into(), "a restart of m2 is pending"),
    ];
    for (hinder, why) in hindered {
        let mut all = scheduled("m1", DUE);
        hinder(&mut all);
        let decision = decide(&all.view());
        assert!(decision.why_not.contains(&format!("scheduled restart of m1: {why}")));
        assert_ne!(decision.proposal.map(|p| p.rule), Some("restart-on-schedule"));

        let late = 1_000_000 - LATE_MAX_MS - 1;
        schedule(&mut all, "m1", late, RestartConditions::default());
        let dropped = restart("m1", late, Some(&format!("not started within 300 s: {why}")));
        assert_eq!(proposed(&all), Some(("restart-on-schedule", dropped)));
    }
}

#[test]
fn simultaneous_restarts_run_in_sequence_with_the_primary_last() {
    let mut all = Cluster3::serving("m1");
    for m in ["m0", "m1", "m2"] {
        schedule(&mut all, m, DUE, RestartConditions::default());
    }
    // A member that is not running does not delay the others.
    all.database("m1").process = ProcessState::Starting;
    for (next, others) in [("m2", 2), ("m0", 1)] {
        let Some(("restart-on-schedule", change)) = proposed(&all) else {
            panic!("{:?}", proposed(&all));
        };
        assert_eq!(change, restart(next, DUE, None));
        all.record.apply(&sempre_model::Command { at_unix_ms: 1, change }).unwrap();
        assert_eq!(all.record.scheduled_restarts.len(), others);
        all.record.restarts.clear();
    }
}

#[test]
fn the_primary_does_not_restart_before_standbys_that_must_have_a_parameter_first() {
    let mut all = scheduled("m0", DUE);
    all.database("m2").pending_restart = vec!["max_connections".into()];
    let decision = decide(&all.view());
    assert_eq!(decision.proposal, None);
    assert!(decision.why_not[0].contains("take effect on m2 first"), "{decision:?}");
    all.database("m2").pending_restart = vec!["shared_buffers".into()];
    assert_eq!(proposed(&all), Some(("restart-on-schedule", restart("m0", DUE, None))));
}

#[test]
fn failing_primary_is_replaced_only_if_another_member_is_eligible() {
    let mut all = Cluster3::serving("m0");
    all.database("m0").process = ProcessState::Failing("a typing error".into());
    assert!(matches!(proposed(&all), Some(("replace-lost-primary", Change::BeginFailover { .. }))));
    for standby in ["m1", "m2"] {
        all.record.members.get_mut(&name(standby)).unwrap().tags.never_primary = true;
    }
    assert_ne!(proposed(&all).map(|(rule, _)| rule), Some("replace-lost-primary"));
}

#[test]
fn sync_set_excludes_a_possibly_diverged_standby() {
    let mut all = Cluster3::serving("m1");
    all.record.sync = set(1, &["m1"]);
    let wished = |all: &mut Cluster3| {
        let database = all.database("m0").clone();
        desired_sync(&all.view(), &name("m0"), &database)
    };
    all.database("m2").fits = Generation(2);
    assert_eq!(wished(&mut all), set(1, &["m1"]));
    all.database("m2").fits = G;
    assert_eq!(wished(&mut all), set(1, &["m1", "m2"]));

    let mut all = Cluster3::fencing("m2");
    all.database("m0").clean_end_lsn = Some(END);
    all.record.switchover = None;
    all.observation("m2").fenced = Some(fenced("m2", Generation(4), Lsn(END.0 + 1)));
    all.since = NOW - 5_000;
    let Some((_, Change::Promote { to, sync, .. })) = proposed(&all) else {
        panic!("{:?}", proposed(&all));
    };
    assert_eq!((to, sync), (name("m2"), set(1, &["m1"])), "the one that has most");
}
