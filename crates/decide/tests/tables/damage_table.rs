//! The replacement of damaged copies, and the protection of the last intact one.

use crate::common::{Cluster3, name};
use sempre_decide::{
    damage::{is_automatic_clone, obstacle},
    detect,
    last_copy::{self, ATTEMPTS_PER_SOURCE, Removal, Verdict},
    leader,
};
use sempre_model::{
    Command, Generation, GroupView, Phase, SyncSet, Topology,
    cluster_state::EVENTS_MAX,
    command::Change,
    integrity::{CompletedScrub, Damage, Integrity, RunningScrub},
    observation::{DiskState, ProcessState, RepairClaim, Role},
    operation::State,
    policy::{Durability, OnCrash},
};
use std::collections::BTreeMap;

const LEAVE: &str = "leave-damaged-primary";
const REPLACE: &str = "replace-damaged-primary";
const CLONE: &str = "clone-damaged";
/// The wall clock of every decision.
const NOW_UNIX_MS: u64 = 1_000_000;

type Row = (&'static str, fn(&mut Cluster3));

fn integrity<'a>(cluster: &'a mut Cluster3, member: &str) -> &'a mut Integrity {
    cluster.observation(member).integrity.get_or_insert_default()
}

fn damage(cluster: &mut Cluster3, member: &str) {
    *integrity(cluster, member) = Integrity {
        damage: vec![Damage::new("orders", Some(5))],
        damaged_pages: 1,
        not_repairable: Some("no source".into()),
        ..Integrity::default()
    };
}

/// A cluster in which these members have lasting damage, and the others report none.
fn damaged(members: &[&str]) -> Cluster3 {
    let mut cluster = Cluster3::serving("m1");
    for member in ["m0", "m1", "m2"] {
        integrity(&mut cluster, member);
    }
    for member in members {
        damage(&mut cluster, member);
    }
    // The damaged standbys leave the sync set first.
    while let Some(change) = proposal(&cluster, "keep-sync-set") {
        apply(&mut cluster, change);
        cluster.database("m0").sync = Some(cluster.record.sync_wanted.clone());
    }
    cluster
}

fn apply(cluster: &mut Cluster3, change: Change) {
    cluster.record.apply(&Command { at_unix_ms: NOW_UNIX_MS, change }).unwrap();
    for heard in cluster.heard.values_mut() {
        heard.observation.record_version = cluster.record.version;
    }
}

fn proposal(cluster: &Cluster3, rule: &str) -> Option<Change> {
    leader::decide(&cluster.view()).proposal.filter(|it| it.rule == rule).map(|it| it.change)
}

fn assert_waits(cluster: &Cluster3, rule: &str, reason: &str) {
    assert_eq!(proposal(cluster, rule), None, "{reason}");
    let why_not = leader::decide(&cluster.view()).why_not;
    assert!(why_not.iter().any(|why| why.contains(reason)), "{reason}: {why_not:?}");
}

#[test]
fn damaged_primary_gives_way_to_a_member_without_damage_and_pauses_after_an_abort() {
    let mut cluster = damaged(&["m0", "m1"]);
    let change = proposal(&cluster, LEAVE).unwrap();
    apply(&mut cluster, change);
    assert!(matches!(&cluster.record.phase, Phase::HandingOver { to, .. } if *to == name("m2")));
    assert!(cluster.record.events.iter().any(|it| it.text.contains("page 5 of file orders")));
    let abort = Change::AbortHandOver { expect: cluster.record.generation, why: String::new() };
    apply(&mut cluster, abort);
    assert_waits(&cluster, LEAVE, "a moment ago");
}

#[test]
fn damaged_primary_stays_if_no_member_can_take_over() {
    let rows: [Row; 5] = [
        ("m2 is not ready", |it| {
            it.observation("m2").readiness.get_or_insert_default().certificate_has_expired = true;
        }),
        ("m2 is damaged too", |it| damage(it, "m2")),
        ("paused", |it| it.record.paused = true),
        ("the disk of m2", |it| it.observation("m2").disk = DiskState::Failing("EIO".into())),
        ("never_primary", |it| {
            it.record.members.get_mut(&name("m2")).unwrap().tags.never_primary = true;
        }),
    ];
    for (reason, change) in rows {
        let mut cluster = damaged(&["m0", "m1"]);
        change(&mut cluster);
        assert_eq!(proposal(&cluster, LEAVE), None, "{reason}");
    }
    assert_waits(&damaged(&["m0", "m1", "m2"]), LEAVE, "m2 is damaged too");
}

/// `m0` has restarted with lasting damage, and nobody can log in.
fn locked_out() -> Cluster3 {
    let mut cluster = damaged(&["m0"]);
    let database = cluster.database("m0");
    (database.process, database.role) = (ProcessState::Starting, Role::Unknown);
    (database.admitted, database.control_error) = (false, Some("invalid page".into()));
    database.downstreams.clear();
    cluster
}

#[test]
fn damaged_primary_that_does_not_serve_is_replaced_by_a_failover() {
    let rows: [Row; 4] = [
        ("synchronous", |_| {}),
        ("asynchronous", |it| {
            (it.record.policy.durability, it.record.sync) = (Durability::Async, SyncSet::default());
        }),
        ("not writable", |it| {
            let database = it.database("m0");
            (database.process, database.admitted) = (ProcessState::Running, true);
            (database.control_error, database.not_writable) = (None, Some("read-only".into()));
        }),
        ("group", |it| {
            it.record.cluster.as_mut().unwrap().topology = Topology::Group;
            it.record.sync = crate::common::set(2, &["m0", "m1", "m2"]);
            for member in ["m1", "m2"] {
                let group = GroupView { ready: true, size: 3, ..GroupView::default() };
                it.database(member).group = Some(group);
            }
        }),
    ];
    for (case, change) in rows {
        let mut cluster = locked_out();
        change(&mut cluster);
        assert_eq!(obstacle(&cluster.view(), &name("m0")), None, "{case}");
        let failover = proposal(&cluster, REPLACE).expect(case);
        apply(&mut cluster, failover);
        assert!(matches!(cluster.record.phase, Phase::Fencing { allow_data_loss: false, .. }));
    }
}

#[test]
fn damaged_primary_that_does_not_serve_stays_if_a_failover_is_not_safe() {
    let rows: [Row; 5] = [
        ("paused", |it| it.record.paused = true),
        ("`sempre failover --to m2 --allow-data-loss`", |it| it.record.sync = SyncSet::default()),
        ("`sempre failover --to m1 --allow-data-loss`", |it| it.silent_for("m2", 10_000)),
        ("no intact member can take over", |it| {
            damage(it, "m1");
            damage(it, "m2");
        }),
        // An agent that has just started has not queried its database yet.
        ("not streaming", |it| it.database("m0").control_error = None),
    ];
    for (advice, change) in rows {
        let mut cluster = locked_out();
        change(&mut cluster);
        assert_eq!(proposal(&cluster, REPLACE), None, "{advice}");
        let why = obstacle(&cluster.view(), &name("m0")).unwrap();
        assert!(why.contains(advice), "{advice}: {why}");
    }
    let mut cluster = locked_out();
    integrity(&mut cluster, "m0").not_repairable = None;
    assert_eq!(proposal(&cluster, REPLACE), None);
}

#[test]
fn damage_that_may_be_repaired_in_place_moves_nothing() {
    for member in ["m0", "m2"] {
        let mut cluster = damaged(&[member]);
        integrity(&mut cluster, member).not_repairable = None;
        assert_eq!(leader::decide(&cluster.view()).proposal, None);
    }
}

#[test]
fn crash_of_a_damaged_primary_causes_a_failover_only_if_a_standby_has_no_damage() {
    let rows: [(&[&str], bool); 3] = [(&[], false), (&["m0"], true), (&["m0", "m1", "m2"], false)];
    for (members, expected) in rows {
        let mut cluster = damaged(members);
        cluster.record.policy.on_crash = OnCrash::Restart;
        cluster.database("m0").process = ProcessState::Crashed;
        assert_eq!(detect::prefer_failover(&cluster.view(), &name("m0")), expected, "{members:?}");
    }
}

#[test]
fn damaged_standbys_are_cloned_one_at_a_time_and_an_operator_can_take_the_request_over() {
    let mut cluster = damaged(&["m1", "m2"]);
    let change = proposal(&cluster, CLONE).unwrap();
    apply(&mut cluster, change);
    assert!(is_automatic_clone(&cluster.record, &name("m1")));
    assert_eq!(proposal(&cluster, CLONE), None);
    for _ in 0..EVENTS_MAX {
        let change = Change::Note { rule: "other".into(), text: "text".into() };
        cluster.record.apply(&Command { at_unix_ms: NOW_UNIX_MS + 1, change }).unwrap();
        assert!(is_automatic_clone(&cluster.record, &name("m1")));
    }
    apply(&mut cluster, Change::RequestReinit(name("m1")));
    assert!(!is_automatic_clone(&cluster.record, &name("m1")));
}

#[test]
fn damaged_standby_keeps_its_data_while_a_clone_could_lose_something() {
    let rows: [Row; 7] = [
        ("paused", |it| it.record.paused = true),
        ("delay", |it| it.record.members.get_mut(&name("m2")).unwrap().tags.replay_delay_ms = 1),
        ("not rejoined", |it| it.database("m2").fits = Generation(2)),
        ("being repaired", |it| {
            it.database("m1").repair = Some(RepairClaim { asked_unix_ms: 0, active: true });
        }),
        ("all are damaged", |it| {
            damage(it, "m0");
            damage(it, "m1");
        }),
        ("no checksums", |it| {
            for member in ["m0", "m1"] {
                integrity(it, member).lacks_checksums = true;
            }
        }),
        ("no reports", |it| {
            for member in ["m0", "m1"] {
                it.observation(member).integrity = None;
            }
        }),
    ];
    assert!(proposal(&damaged(&["m2"]), CLONE).is_some());
    for (case, change) in rows {
        let mut cluster = damaged(&["m2"]);
        change(&mut cluster);
        assert_eq!(proposal(&cluster, CLONE), None, "{case}");
    }
}

#[test]
fn failed_clone_ends_its_request_and_is_not_repeated_immediately() {
    let mut cluster = damaged(&["m2"]);
    let request = proposal(&cluster, CLONE).unwrap();
    apply(&mut cluster, request);
    let end = last_copy::withdrawal(&cluster.record, &name("m2"), "no source").unwrap();
    apply(&mut cluster, end);
    assert!(cluster.record.reinits.is_empty());
    assert_eq!(cluster.record.operations.log.last().unwrap().state, State::Failed);
    assert_waits(&cluster, CLONE, "its last clone ended");
}

#[test]
fn clone_avoids_damaged_and_failed_sources_until_all_have_failed() {
    let (m0, m2) = (name("m0"), name("m2"));
    let mut failures = BTreeMap::new();
    let best = |cluster: &Cluster3, failures: &BTreeMap<_, _>| {
        last_copy::ranked_sources(&cluster.view(), Some(&name("m2")), failures).remove(0)
    };
    assert_eq!(best(&damaged(&[]), &failures), m2);
    assert_eq!(best(&damaged(&["m2"]), &failures), m0);
    failures.insert(m2, ATTEMPTS_PER_SOURCE);
    assert_eq!(best(&damaged(&[]), &failures), m0);
    assert!(!last_copy::have_all_failed(&damaged(&[]).view(), &failures));
    assert!(last_copy::have_all_failed(&damaged(&["m0"]).view(), &failures));
}

#[test]
fn only_the_requested_scrub_shows_that_a_member_is_intact() {
    let verdict = |cluster: &Cluster3| last_copy::verdict(&cluster.view(), &name("m0"), 7);
    let scrub = |run| Some(CompletedScrub { run, ..CompletedScrub::default() });
    let mut cluster = damaged(&[]);
    integrity(&mut cluster, "m0").completed = scrub(6);
    assert!(matches!(verdict(&cluster), Verdict::Pending(_)));
    integrity(&mut cluster, "m0").scrub_error = Some("EIO".into());
    assert!(matches!(verdict(&cluster), Verdict::Pending(_)), "the error is of an earlier scrub");
    integrity(&mut cluster, "m0").running = Some(RunningScrub { run: 7, ..Default::default() });
    assert_eq!(verdict(&cluster), Verdict::Failed("the scrub of m0 fails: EIO".into()));
    integrity(&mut cluster, "m0").completed = scrub(7);
    assert_eq!(verdict(&cluster), Verdict::Intact);
    integrity(&mut cluster, "m0").damaged_pages = 1;
    assert!(matches!(verdict(&cluster), Verdict::Pending(_)), "a repair may follow");
    damage(&mut cluster, "m0");
    assert!(matches!(verdict(&cluster), Verdict::Damaged(_)));
}

#[test]
fn removal_of_a_reachable_member_needs_an_intact_copy() {
    let removal = |cluster: &Cluster3| last_copy::removal(&cluster.view(), &name("m2"));
    assert_eq!(removal(&damaged(&[])), Removal::Safe, "two copies remain");
    let mut cluster = damaged(&["m1"]);
    assert_eq!(removal(&cluster), Removal::NeedsScrub(name("m0")));
    integrity(&mut cluster, "m0").completed = Some(CompletedScrub::default());
    assert_eq!(removal(&cluster), Removal::Safe, "the scrub is recent");
    damage(&mut cluster, "m0");
    assert!(matches!(removal(&cluster), Removal::LastCopy(_)));
    cluster.silent_for("m2", 10_000);
    assert_eq!(removal(&cluster), Removal::Safe, "a dead member can always be removed");
}

#[test]
fn old_data_are_needed_until_the_server_has_a_role_and_is_in_its_group() {
    use sempre_model::{GroupView, observation as seen};
    let cases = [
        (seen::ProcessState::Running, seen::Role::Standby, None, true),
        (seen::ProcessState::Running, seen::Role::Standby, Some(true), true),
        (seen::ProcessState::Running, seen::Role::Standby, Some(false), false),
        // MongoDB's initial sync.
        (seen::ProcessState::Running, seen::Role::Unknown, None, false),
        (seen::ProcessState::Stopping, seen::Role::Standby, None, false),
    ];
    for (process, role, ready, expected) in cases {
        let group = ready.map(|ready| GroupView { ready, ..GroupView::default() });
        let database = seen::Database { process, role, group, ..seen::Database::default() };
        assert_eq!(last_copy::runs_with_complete_data(&database), expected, "{database:?}");
    }
}
