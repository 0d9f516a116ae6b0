//! Tests of the leader's rules for a switchover: its target, its waits and its abort.

use crate::{
    common::{Cluster3, END, G, NOW, fenced, name, set},
    leader_table::{handing_over, proposed},
};
use sempre_decide::leader::target;
use sempre_model::{Generation, Lsn, Phase, Timeline, cluster_state::Switchover, command::Change};

#[test]
fn site_switchover_is_aborted_when_its_target_is_no_longer_the_standby_leader() {
    use sempre_model::site::{Pair, SiteContact, SiteReport};
    let with_leader = |leader: &str| {
        let mut all = handing_over("m1");
        all.record.phase = Phase::HandingOver { to: name("r1"), began_unix_ms: 77 };
        let mut pair = Pair::default();
        pair.other.members = ["r1", "r2"].map(|m| (name(m), crate::common::member(m, 1))).into();
        all.record.sites.pair = Some(pair);
        let report = SiteReport { leader: Some(name(leader)), ..SiteReport::default() };
        all.observation("m1").site = Some(Box::new(SiteContact { report, ..Default::default() }));
        proposed(&all).map(|(_, change)| change)
    };
    assert_eq!(with_leader("r1"), None);
    let why = "switchover aborted: r1 is not available".into();
    assert_eq!(with_leader("r2"), Some(Change::AbortHandOver { expect: G, why }));
}

#[test]
fn switchover_waits_briefly_for_the_other_sync_standbys() {
    let mut all = Cluster3::fencing("m2");
    all.database("m0").clean_end_lsn = Some(END);
    all.observation("m2").fenced = None;
    all.since = NOW - 40;
    assert_eq!(proposed(&all), None);
    let sync_of = |all: &Cluster3| match proposed(all) {
        Some((_, Change::Promote { sync, .. })) => sync,
        other => panic!("{other:?}"),
    };
    all.observation("m2").fenced = Some(fenced("m2", Generation(4), END));
    assert_eq!(sync_of(&all), set(1, &["m2"]));
    all.observation("m2").fenced = None;
    all.since = NOW - 200;
    assert_eq!(sync_of(&all), set(0, &[]), "it is not waited for longer");
    all.since = NOW - 40;
    all.silent_for("m2", 1_500);
    assert_eq!(sync_of(&all), set(0, &[]), "a failed standby is not waited for");
}

#[test]
fn standby_without_a_reported_position_is_no_switchover_target() {
    let mut all = Cluster3::serving("m0");
    let wish = Switchover::now(Some(name("m2")));
    assert_eq!(target(&all.view(), &name("m0"), &wish), Ok(name("m2")));
    let old = &mut all.heard.get_mut(&name("m0")).unwrap().observation;
    let database = old.database.as_mut().unwrap();
    database.downstreams.get_mut(&name("m2")).unwrap().flush_lsn = Lsn(0);
    let why = target(&all.view(), &name("m0"), &wish).unwrap_err();
    assert!(why.contains("m2 has just connected"), "{why}");
}

#[test]
fn clean_switchover_skips_a_standby_on_another_timeline() {
    let mut all = Cluster3::fencing("m0");
    all.database("m0").clean_end_lsn = Some(END);
    all.observation("m1").fenced.as_mut().unwrap().timeline = Timeline(2);
    all.observation("m1").fenced.as_mut().unwrap().lsn = Lsn(9_000);
    let Some(("fill-vacancy", Change::Promote { to, .. })) = proposed(&all) else {
        panic!("m2 has all of the old primary's WAL")
    };
    assert_eq!(to, name("m2"));
}

#[test]
fn scheduled_switchover_takes_a_standby_that_has_applied_the_log_or_waits() {
    for (delays, expected) in [([0, 0], Some("m1")), ([9_000, 0], Some("m2")), ([9_000; 2], None)] {
        let mut all = Cluster3::serving("m1");
        all.record.switchover = Some(Switchover::new(None, Some(0)));
        all.observation("m0").hand_over_ready = true;
        all.database("m1").replay.delay_ms = delays[0];
        all.database("m2").replay.delay_ms = delays[1];
        let expected =
            expected.map(|to| Change::BeginHandOver { expect: G, to: name(to), terms: None });
        assert_eq!(proposed(&all).map(|(_, change)| change), expected, "{delays:?}");
    }
}

#[test]
fn immediate_switchover_waits_for_replay_unless_it_is_urgent() {
    let stop = Some(sempre_model::observation::Stopping::Member);
    for (accepts_replay_delay, stopping, begins) in
        [(false, None, false), (true, None, true), (false, stop, true)]
    {
        let mut all = Cluster3::serving("m1");
        all.record.switchover =
            Some(Switchover { accepts_replay_delay, ..Switchover::now(Some(name("m2"))) });
        (all.observation("m0").hand_over_ready, all.observation("m0").stopping) = (true, stopping);
        all.database("m2").replay.delay_ms = 9_000;
        let has_begun = proposed(&all).is_some_and(|(rule, _)| rule == "begin-hand-over");
        assert_eq!(has_begun, begins, "{accepts_replay_delay} {stopping:?}");
    }
}

#[test]
fn switchover_waits_for_routers_that_report_a_warm_up() {
    let mut all = Cluster3::serving("m1");
    all.record.switchover = Some(Switchover::now(Some(name("m2"))));
    all.observation("m0").hand_over_ready = true;
    all.observation("m2").warming = true;
    let decision = sempre_decide::leader::decide(&all.view());
    assert_eq!(decision.proposal, None);
    assert_eq!(*decision.why_not, ["switchover: waiting for the connection warm-up on m2"]);
    assert_eq!(decision.why_not.switchover.unwrap(), "waiting for the connection warm-up on m2");
    // An unreachable member is not waited for, because only that member knows its time limit.
    all.silent_for("m2", 600);
    all.record.switchover = Some(Switchover::now(Some(name("m1"))));
    assert_eq!(proposed(&all).map(|(rule, _)| rule), Some("begin-hand-over"));
}

#[test]
fn switchover_leaves_the_zone_for_a_standby_that_has_applied_the_log() {
    let mut all = Cluster3::serving("m1");
    for (member, zone) in all.record.members.values_mut().zip(["a", "a", "b"]) {
        member.zone = Some(zone.into());
    }
    let request = Switchover::now(None);
    assert_eq!(target(&all.view(), &name("m0"), &request), Ok(name("m1")));
    all.database("m1").replay.delay_ms = 9_000;
    assert_eq!(target(&all.view(), &name("m0"), &request), Ok(name("m2")));
}

#[test]
fn major_upgrade_needs_standbys_that_have_applied_the_log() {
    let mut all = Cluster3::serving("m1");
    assert_eq!(sempre_decide::major_upgrade::check(&all.view()), Ok(name("m0")));
    all.database("m2").replay.delay_ms = 5_000;
    let why = sempre_decide::major_upgrade::check(&all.view()).unwrap_err();
    assert!(why.contains("m2 has not applied the log"), "{why}");
}

#[test]
fn stall_of_a_primary_that_fails_in_its_demotion_begins_with_the_demotion() {
    let mut all = handing_over("m1");
    all.silent_for("m0", 900);
    for member in ["m1", "m2"] {
        all.observation(member).grant_ms = 100;
        all.database(member).receiver_age_ms = Some(900);
    }
    let proposal = proposed(&all);
    let Some(("replace-lost-primary", Change::BeginFailover { served_until_unix_ms, .. })) =
        proposal
    else {
        panic!("{proposal:?}")
    };
    assert_eq!(served_until_unix_ms, 77);
}
