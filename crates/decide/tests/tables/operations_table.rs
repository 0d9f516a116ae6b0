//! Decisions about upgrades, planned stops and short disturbances.

use crate::common::{Cluster3, END, G, fenced, name, primary, set};
use sempre_decide::{
    hold::{self, Guard, Step},
    leader, promote, restart, upgrade,
};
use sempre_model::{
    FeatureLevel, Lsn, Timeline,
    cluster_state::{Cause, Phase},
    command::Change,
    hold::{Hold, Maintenance},
    observation::Stopping,
};

const MEMBERS: [&str; 3] = ["m0", "m1", "m2"];

fn rule(cluster: &Cluster3) -> Option<&'static str> {
    leader::decide(&cluster.view()).proposal.map(|proposal| proposal.rule)
}

/// The primary m0 is silent, and its lease has this much time left at the others.
fn silent_primary(grant_ms: u64) -> Cluster3 {
    let mut cluster = Cluster3::serving("m1");
    cluster.silent_for("m0", 2_000 - grant_ms);
    for member in ["m1", "m2"] {
        cluster.observation(member).grant_ms = grant_ms;
        cluster.database(member).streaming_from = None;
    }
    cluster
}

#[test]
fn silent_primary_is_replaced_only_when_its_guard_has_reached_the_deadline() {
    assert_eq!(rule(&silent_primary(800)), None);
    assert_eq!(rule(&silent_primary(120)), None);
    assert_eq!(rule(&silent_primary(100)), Some("replace-lost-primary"));
    let mut fast = silent_primary(800);
    fast.record.policy.fast_promotion = true;
    assert_eq!(rule(&fast), Some("replace-lost-primary"));
}

#[test]
fn hold_prevents_a_failover_until_the_leader_has_seen_it_for_its_limit() {
    let mut cluster = silent_primary(0);
    let seen_ms = cluster.view().now - cluster.view().since;
    let hold = |limit_ms| Some(Hold { version: 1, limit_ms });
    for (limit_ms, expected) in
        [(None, None), (Some(seen_ms), None), (Some(seen_ms / 2), Some("end-expired-hold"))]
    {
        cluster.record.hold = hold(limit_ms);
        assert_eq!(rule(&cluster), expected, "{limit_ms:?}");
    }
}

#[test]
fn primary_holds_its_lease_only_while_a_planned_stop_prevents_renewals() {
    let mut cluster = Cluster3::serving("m0");
    let next = |cluster: &Cluster3, guard| hold::next(&cluster.view(), guard, true);
    cluster.observation("m0").stopping = Some(Stopping::Agent);
    let begin = Some(Step::Begin { limit_ms: Some(65_000) });
    assert_eq!(next(&cluster, Guard::Ready), begin);

    cluster.observation("m0").stopping = None;
    cluster.observation("m1").stopping = Some(Stopping::Agent);
    assert_eq!(next(&cluster, Guard::Ready), None, "a majority remains");
    cluster.observation("m2").stopping = Some(Stopping::Agent);
    assert_eq!(next(&cluster, Guard::Ready), begin);

    cluster.record.hold = Some(Hold { version: 1, limit_ms: Some(65_000) });
    let end = Some(Step::End(cluster.record.hold));
    assert_eq!(next(&cluster, Guard::Holding), None);
    assert_eq!(next(&cluster, Guard::Unable), end, "the database has ended");
    cluster.observation("m2").stopping = None;
    assert_eq!(next(&cluster, Guard::Holding), end);
    assert_eq!(hold::next(&cluster.view(), Guard::Holding, false), None, "no lease to return to");

    cluster.record.hold = None;
    assert_eq!(next(&cluster, Guard::Holding), Some(Step::End(None)), "an operator ended it");
    cluster.record.maintenance = Some(Maintenance { was_paused: false });
    assert_eq!(next(&cluster, Guard::Ready), Some(Step::Begin { limit_ms: None }));
}

#[test]
fn feature_level_rises_after_every_member_supports_it_and_is_marked() {
    let (mut cluster, level) =
        (Cluster3::serving("m1"), FeatureLevel(FeatureLevel::SUPPORTED.0 + 1));
    for member in MEMBERS {
        assert_eq!(upgrade::level_to_prepare(&cluster.view()), FeatureLevel::SUPPORTED);
        assert_eq!(upgrade::members_below(&cluster.view(), level)[0], &name(member));
        cluster.observation(member).features.supported = level;
    }
    assert_eq!(upgrade::level_to_prepare(&cluster.view()), level);
    for member in MEMBERS {
        assert_eq!(rule(&cluster), None);
        cluster.observation(member).features.prepared = level;
    }
    assert_eq!(rule(&cluster), Some("raise-feature-level"));
    cluster.silent_for("m2", 600);
    assert_eq!(rule(&cluster), None, "a silent member may have been downgraded");
}

#[test]
fn standby_that_replayed_most_is_first_among_those_with_the_same_wal() {
    let mut cluster = Cluster3::fencing("m1");
    for member in ["m1", "m2"] {
        cluster.observation(member).fenced = Some(fenced(member, G.next(), END));
    }
    let first = |cluster: &Cluster3| promote::fenced(&cluster.view())[0].member.clone();
    cluster.database("m1").replay_lsn = Lsn(END.0 - 1);
    assert_eq!(first(&cluster), name("m2"));
    cluster.record.members.get_mut(&name("m1")).unwrap().tags.priority = 1;
    assert_eq!(first(&cluster), name("m1"));
    cluster.database("m1").replay.delay_ms = 5_000;
    assert_eq!(first(&cluster), name("m2"));
}

#[test]
fn configuration_that_failed_on_one_member_is_not_tried_on_another() {
    let mut cluster = Cluster3::serving("m1");
    cluster.database("m1").configuration_error = Some("no such library".into());
    let view = cluster.view();
    assert_eq!(restart::restart_refusal(&view, &name("m1")), None);
    assert!(restart::restart_refusal(&view, &name("m0")).unwrap().0.contains("no such library"));
    assert!(restart::switchover_refusal(&view, &name("m2")).unwrap().contains("no such library"));
}

#[test]
fn late_heartbeat_does_not_allow_a_switchover_that_would_pause_replay() {
    let mut cluster = Cluster3::serving("m0");
    cluster.database("m1").standby_limits.insert("max_connections".into(), 120);
    cluster.database("m2").standby_limits.insert("max_connections".into(), 150);
    let policy = cluster.record.policy.clone();
    for (silence_ms, is_refused) in
        [(0, true), (policy.detect_ms + 1, true), (policy.lease_ttl_ms + 1, false)]
    {
        cluster.silent_for("m1", silence_ms);
        let refusal = restart::switchover_refusal(&cluster.view(), &name("m2"));
        assert_eq!(refusal.is_some(), is_refused, "after {silence_ms} ms: {refusal:?}");
    }
}

#[test]
fn sync_set_does_not_shrink_on_old_heartbeats_of_the_primary() {
    let mut cluster = Cluster3::serving("m1");
    cluster.record.policy.detect_ms = 4_000;
    cluster.observation("m2").busy = Some("rejoining".into());
    assert_eq!(rule(&cluster), Some("keep-sync-set"));
    cluster.silent_for("m0", 1_000);
    assert_eq!(rule(&cluster), None);
}

#[test]
fn switchover_without_a_sync_set_waits_for_the_fence_of_its_target() {
    let mut cluster = Cluster3::fencing("m1");
    (cluster.record.sync, cluster.since) = (set(0, &[]), cluster.view().now);
    cluster.hear(primary("m0", G, &[]));
    cluster.observation("m0").attests_below = G.next();
    (cluster.observation("m1").fenced, cluster.observation("m2").fenced) = (None, None);
    assert_eq!(rule(&cluster), Some("fill-vacancy"), "after a failure, only m0 can serve");
    let Phase::Fencing { cause, target, .. } = &mut cluster.record.phase else { unreachable!() };
    (*cause, *target) = (Cause::Switchover, Some(name("m2")));
    assert_eq!(rule(&cluster), None);
}

#[test]
fn messages_of_a_mysql_cluster_count_transactions() {
    let mut cluster = Cluster3::fencing("m1");
    cluster.record.cluster.as_mut().unwrap().engine = sempre_model::Engine::Mysql;
    let generation = cluster.record.generation;
    let confirm = Change::ConfirmServing { generation, timeline: Timeline(4), lsn: Lsn(8_192) };
    for change in [leader::decide(&cluster.view()).proposal.unwrap().change, confirm] {
        cluster.record.apply(&sempre_model::Command { at_unix_ms: 1, change }).unwrap();
        let text = &cluster.record.events.last().unwrap().text;
        assert!(text.contains("transaction "), "{text}");
        assert!(!["WAL", "timeline", "0/"].iter().any(|word| text.contains(word)), "{text}");
    }
    assert_eq!(cluster.record.lag_text(8_192), "2 transactions");
}

#[test]
fn reinitialization_of_a_member_with_an_abandoned_history_cannot_be_cancelled() {
    use sempre_model::{Command, operation::OperationChange, rollback::Watermark};
    for is_abandoned in [false, true] {
        let mut cluster = Cluster3::serving("m0");
        cluster.observation("m1").history.get_or_insert_default().watermark =
            Some(Watermark { is_abandoned, ..Watermark::default() });
        let request = sempre_decide::operations::reinit_request(&cluster.view(), name("m1"));
        let mut apply = |change| cluster.record.apply(&Command { at_unix_ms: 1, change });
        apply(request).unwrap();
        assert_eq!(apply(Change::Operation(OperationChange::Cancel(1))).is_err(), is_abandoned);
    }
}
