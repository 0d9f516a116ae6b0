use super::*;
use crate::{
    Command, FeatureLevel, Lsn, Member, MemberKind, Phase, SyncSet, Tags, Timeline,
    backup::{InPlace, Stage, TargetPoint},
    cluster_state::{Cause, Switchover},
    member::Ports,
    rotation::Alternates,
    site::{OtherSite, Pair, SiteChange},
};

fn name(text: &str) -> MemberId {
    MemberId::new(text).unwrap()
}

fn member(text: &str) -> (MemberId, Member) {
    let (kind, ports, tags) = (MemberKind::Data, Ports::default(), Tags::default());
    let (paths, zone, own_certificate) = Default::default();
    (
        name(text),
        Member { name: name(text), node: 1, kind, paths, ports, zone, tags, own_certificate },
    )
}

fn serving() -> ClusterState {
    ClusterState {
        feature_level: FeatureLevel::OPERATIONS,
        members: ["a", "b", "c"].map(member).into(),
        primary: Some(name("a")),
        phase: Phase::Serving,
        ..ClusterState::default()
    }
}

fn paired() -> ClusterState {
    let other = OtherSite { name: "west".into(), members: [member("w")].into(), version: 1 };
    let mut state = serving();
    state.sites.epoch = 1;
    state.sites.pair = Some(Pair { owns_odd: true, other, ..Pair::default() });
    state
}

fn apply(state: &mut ClusterState, change: Change) -> Result<(), Rejected> {
    state.apply(&Command { at_unix_ms: 1, change })
}

fn switchover(to: &str) -> Change {
    Change::RequestSwitchover(Switchover::now(Some(name(to))))
}

fn hand_over(state: &mut ClusterState, to: &str) {
    apply(state, switchover(to)).unwrap();
    apply(state, Change::BeginHandOver { expect: state.generation, to: name(to), terms: None })
        .unwrap();
}

fn promote(state: &mut ClusterState, to: &str, cause: Cause) {
    let (expect, generation) = (state.generation, state.generation.next());
    let (target, allow_data_loss, served_until_unix_ms, evidence, fenced) = Default::default();
    for change in [
        Change::BeginFailover {
            expect,
            cause,
            target,
            allow_data_loss,
            served_until_unix_ms,
            evidence,
        },
        Change::Promote {
            generation,
            to: name(to),
            fenced,
            sync: SyncSet::default(),
            evidence: vec![],
        },
        Change::ConfirmServing { generation, timeline: Timeline(2), lsn: Lsn(1) },
    ] {
        apply(state, change).unwrap();
    }
}

fn restore(state: &mut ClusterState, stage: Stage) {
    let (member, repository, moment) = (name("b"), "main".into(), TargetPoint::Latest.into());
    let (version, at_unix_ms, needs_trial) = Default::default();
    state.backups.in_place =
        Some(InPlace { member, repository, moment, version, at_unix_ms, stage, needs_trial });
    apply(state, Change::SetPaused(false)).unwrap();
}

fn states(state: &ClusterState) -> Vec<State> {
    state.operations.log.iter().map(|operation| operation.state).collect()
}

fn last_reason(state: &ClusterState) -> &str {
    state.operations.log.last().unwrap().why.as_deref().unwrap()
}

#[test]
fn switchover_succeeds_only_if_its_target_serves() {
    for (promoted, outcome) in [("b", State::Succeeded), ("a", State::Failed), ("c", State::Failed)]
    {
        let mut state = serving();
        hand_over(&mut state, "b");
        assert!(apply(&mut state, Change::Operation(OperationChange::Cancel(1))).is_err());
        promote(&mut state, promoted, Cause::Switchover);
        assert_eq!(states(&state), [outcome], "{promoted}");
    }
}

#[test]
fn every_end_of_a_switchover_request_has_an_outcome() {
    let mut state = serving();
    for change in [switchover("b"), switchover("b"), Change::Operation(OperationChange::Cancel(2))]
    {
        apply(&mut state, change).unwrap();
    }
    assert_eq!((states(&state), &state.switchover), (vec![State::Cancelled; 2], &None));
    hand_over(&mut state, "b");
    let abort = Change::AbortHandOver { expect: state.generation, why: "b is gone".into() };
    apply(&mut state, abort).unwrap();
    assert_eq!(last_reason(&state), "b is gone");
    apply(&mut state, switchover("b")).unwrap();
    apply(&mut state, Change::RemoveMember { name: name("b"), force: false }).unwrap();
    assert_eq!((last_reason(&state), &state.switchover), ("b removed", &None));
}

#[test]
fn restore_refuses_a_site_switchover_and_fails_when_the_other_site_takes_over() {
    let mut state = paired();
    restore(&mut state, Stage::Beside);
    let refusal = apply(&mut state, switchover("w")).unwrap_err().to_string();
    assert!(refusal.contains("an in-place restore is in progress"), "{refusal}");
    apply(&mut state, SiteChange::Yield { epoch: 2, began: crate::Generation(100) }.into())
        .unwrap();
    assert_eq!(states(&state), [State::Failed]);
    assert!(last_reason(&state).contains("west took over"));
}

#[test]
fn log_of_an_older_level_replays_without_the_newer_rules() {
    let mut state = ClusterState { feature_level: FeatureLevel(2), ..paired() };
    restore(&mut state, Stage::Beside);
    assert!(state.check_conflicts(&switchover("w"), FeatureLevel::SUPPORTED).is_err());
    apply(&mut state, switchover("w")).unwrap();
    assert!(serde_json::to_value(&state).unwrap().get("operations").is_none());
}

#[test]
fn restore_succeeds_only_if_its_member_serves_with_restored_data() {
    for (stage, outcome) in [(Stage::Beside, State::Succeeded), (Stage::Ordered, State::Failed)] {
        let mut state = serving();
        restore(&mut state, stage);
        promote(&mut state, "b", Cause::RestoredInPlace);
        assert_eq!(states(&state), [outcome]);
    }
}

#[test]
fn no_operation_blocks_a_failover() {
    let mut state = serving();
    let rotation = RotationChange::Begin { next: Alternates::default(), held: true };
    for change in [
        Change::Rotation(rotation.into()),
        Change::Operation(OperationChange::BeginRollingRestart),
        Change::RequestRestart(name("c")),
        Change::RequestReinit(name("b")),
        switchover("b"),
    ] {
        apply(&mut state, change).unwrap();
    }
    restore(&mut state, Stage::Ordered);
    promote(&mut state, "c", Cause::MemberLost);
    assert_eq!(state.primary, Some(name("c")));
}

#[test]
fn rolling_restart_blocks_an_upgrade_until_it_expires() {
    let mut state = serving();
    apply(&mut state, Change::Operation(OperationChange::BeginRollingRestart)).unwrap();
    apply(&mut state, Change::Operation(OperationChange::Renew(1))).unwrap();
    assert!(apply(&mut state, Change::Operation(OperationChange::Expire(1))).is_err());
    assert!(state.upgrade_refusal().unwrap().contains("a rolling restart is in progress"));
    apply(&mut state, Change::Operation(OperationChange::Expire(2))).unwrap();
    assert_eq!((states(&state), state.upgrade_refusal()), (vec![State::Failed], None));
    assert!(apply(&mut state, Change::Operation(OperationChange::Renew(1))).is_err());
}

#[test]
fn check_of_an_upgrade_knows_the_refusal_of_a_paired_cluster() {
    assert_eq!(paired().upgrade_refusal(), None);
    let older = ClusterState { feature_level: FeatureLevel(2), ..paired() };
    assert!(older.upgrade_refusal().unwrap().contains("paired with the site west"));
}

#[test]
fn frequent_operations_do_not_displace_rare_ones() {
    let mut state = serving();
    apply(&mut state, Change::RequestRestart(name("b"))).unwrap();
    let end = Change::Operation(OperationChange::End { id: 1, failure: None });
    assert!(apply(&mut state, end.clone()).is_err(), "the database was not stopped yet");
    apply(&mut state, Change::RestartDone(name("b"))).unwrap();
    apply(&mut state, end).unwrap();
    (0..100).for_each(|_| apply(&mut state, switchover("b")).unwrap());
    let log = &state.operations.log;
    assert_eq!(
        (log.len(), log[0].kind, log[log.len() - 1].id),
        (ENDED_MAX + 2, Kind::Restart, 101)
    );
}

#[test]
fn reinitialization_ends_with_a_cancellation_or_a_promotion_unless_a_site_change_needs_it() {
    let mut state = paired();
    ["b", "c"]
        .into_iter()
        .for_each(|it| apply(&mut state, Change::RequestReinit(name(it))).unwrap());
    apply(&mut state, Change::Operation(OperationChange::Cancel(1))).unwrap();
    promote(&mut state, "c", Cause::Manual);
    assert_eq!((states(&state), state.reinits.len()), (vec![State::Cancelled; 2], 0));
    apply(&mut state, Change::RequestReinit(name("b"))).unwrap();
    let began = state.generation;
    apply(&mut state, SiteChange::Yield { epoch: 2, began }.into()).unwrap();
    for id in 3..=5 {
        let refusal =
            apply(&mut state, Change::Operation(OperationChange::Cancel(id))).unwrap_err();
        assert!(refusal.to_string().contains("must be cloned"), "{refusal}");
    }
}

#[test]
fn request_has_the_id_of_its_own_operation() {
    let mut state = serving();
    let restart = |member| Change::RequestRestart(name(member));
    for change in [restart("b"), restart("c"), switchover("b")] {
        apply(&mut state, change).unwrap();
    }
    let ids = [restart("b"), restart("c"), switchover("b"), Change::CancelSwitchover]
        .map(|change| state.operation_of(&change));
    assert_eq!(ids, [Some(1), Some(2), Some(3), None]);
}

#[test]
fn completed_switchover_stores_reduced_protection_from_its_feature_level() {
    let mut state = serving();
    hand_over(&mut state, "b");
    promote(&mut state, "b", Cause::Switchover);
    let end = || Change::Operation(OperationChange::End { id: 1, failure: Some("less".into()) });
    assert!(apply(&mut state, end()).is_err());
    state.feature_level = FeatureLevel::REDUCED_PROTECTION;
    apply(&mut state, end()).unwrap();
    assert_eq!((states(&state), last_reason(&state)), (vec![State::Succeeded], "less"));
}
