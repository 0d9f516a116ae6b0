//! Tests of the in-place restore: its stages, the steps of its member, and the promotion.

use crate::common::*;
use sempre_decide::{
    leader::{self, desired_sync},
    member::{self, DataDir, Step},
    promote::{Choice, Grounds, choose},
};
use sempre_model::{
    Generation, Lsn, Timeline,
    backup::{BackupChange, InPlace, InPlaceChange, Restored, Stage, TargetPoint},
    cluster_state::{Cause, Phase},
    command::Change,
    observation::{Database, ProcessState},
};

/// The position to which `m1` is restored, on the timeline of [`crate::common::fenced`].
const RESTORED: Restored = Restored { version: 7, timeline: Timeline(3), lsn: Lsn(3_000) };

fn order(stage: Stage) -> InPlace {
    InPlace {
        member: name("m1"),
        repository: "main".into(),
        moment: TargetPoint::Lsn(RESTORED.lsn).into(),
        needs_trial: false,
        version: RESTORED.version,
        at_unix_ms: 0,
        stage,
    }
}

/// `m0` serves, and `m1` is to be restored.
fn ordered(stage: Stage) -> Cluster3 {
    let mut cluster = Cluster3::serving("m0");
    cluster.keep_archive();
    cluster.record.policy.archive_in_sync_set = false;
    cluster.record.backups.in_place = Some(order(stage));
    cluster
}

/// Like `ordered`, after `m1` has left the sync set.
fn beside(stage: Stage) -> Cluster3 {
    let mut cluster = ordered(stage);
    cluster.record.sync = set(1, &["m2"]);
    cluster.record.sync_wanted = set(1, &["m2"]);
    cluster.database("m0").sync = Some(set(1, &["m2"]));
    cluster
}

/// All standbys are fenced, `m1` at its restored position.
fn fencing(stage: Stage, cause: Cause) -> Cluster3 {
    let mut cluster = Cluster3::fencing("m0");
    cluster.record.sync = set(1, &["m2"]);
    cluster.record.backups.in_place = Some(order(stage));
    if let Phase::Fencing { cause: why, target, .. } = &mut cluster.record.phase {
        *target = (cause == Cause::RestoredInPlace).then(|| name("m1"));
        *why = cause;
    }
    cluster.observation("m1").restored = Some(RESTORED);
    cluster.observation("m1").fenced = Some(fenced("m1", Generation(4), RESTORED.lsn));
    cluster
}

fn proposal(cluster: &Cluster3) -> Option<Change> {
    leader::decide(&cluster.view()).proposal.map(|p| p.change)
}

fn begins(stage: Stage) -> Option<Change> {
    let begin = InPlaceChange::Begin { version: RESTORED.version, stage };
    Some(Change::Backup(Box::new(BackupChange::InPlace(begin))))
}

fn promoted(cluster: &Cluster3) -> Option<(String, Grounds)> {
    match choose(&cluster.view()) {
        Choice::Promote { to, grounds, .. } => Some((to.to_string(), grounds)),
        Choice::Wait(_) => None,
    }
}

#[test]
fn member_leaves_the_sync_set_before_its_data_is_replaced() {
    let mut cluster = ordered(Stage::Ordered);
    let view = cluster.view();
    assert_eq!(
        desired_sync(&view, &name("m0"), view.database(&name("m0")).unwrap()),
        set(1, &["m2"])
    );
    assert!(matches!(proposal(&cluster), Some(Change::SetSync { .. })), "first it leaves");
    for (relied, wanted, enforced) in [("m1", "m2", "m2"), ("m2", "m1", "m2"), ("m2", "m2", "m1")] {
        cluster.record.sync = set(1, &[relied]);
        cluster.record.sync_wanted = set(1, &[wanted]);
        cluster.database("m0").sync = Some(set(1, &[enforced]));
        assert_ne!(proposal(&cluster), begins(Stage::Beside), "{relied} {wanted} {enforced}");
    }
    assert_eq!(proposal(&beside(Stage::Ordered)), begins(Stage::Beside));
}

#[test]
fn others_are_fenced_only_when_the_restored_member_is_healthy() {
    let mut cluster = beside(Stage::Beside);
    assert_eq!(proposal(&cluster), None);
    cluster.observation("m1").restored = Some(Restored { version: 6, ..RESTORED });
    assert_eq!(proposal(&cluster), None, "by another order");
    cluster.observation("m1").restored = Some(RESTORED);
    cluster.observation("m1").busy = Some("busy".into());
    assert_eq!(proposal(&cluster), None);
    cluster.observation("m1").busy = None;
    let Some(Change::BeginFailover { cause, target, allow_data_loss, .. }) = proposal(&cluster)
    else {
        panic!("{:?}", proposal(&cluster));
    };
    assert_eq!((cause, target, allow_data_loss), (Cause::RestoredInPlace, Some(name("m1")), false));
}

#[test]
fn only_member_restores_after_it_has_stopped() {
    let mut cluster = beside(Stage::Ordered);
    cluster.record.backups.in_place.as_mut().unwrap().member = name("m0");
    let Some(Change::BeginFailover { cause, .. }) = proposal(&cluster) else { panic!() };
    assert_eq!(cause, Cause::RestoredInPlace);
    let mut cluster = fencing(Stage::Ordered, Cause::RestoredInPlace);
    cluster.observation("m1").restored = None;
    assert_eq!(proposal(&cluster), begins(Stage::Alone), "no other member is promoted");
    let mut cluster = fencing(Stage::Ordered, Cause::MemberLost);
    assert_eq!(promoted(&cluster), Some(("m2".into(), Grounds::Quorum)));
    cluster.observation("m2").fenced = None;
    cluster.database("m0").has_data = false;
    assert_eq!(proposal(&cluster), None, "the failover may still succeed");
    cluster.since = NOW - 10_000;
    assert_eq!(proposal(&cluster), begins(Stage::Alone), "the failover did not succeed");
}

#[test]
fn only_the_restored_member_is_promoted_at_its_restored_position() {
    let cluster = fencing(Stage::Beside, Cause::RestoredInPlace);
    assert_eq!(promoted(&cluster), Some(("m1".into(), Grounds::Restored)));
    let Some(Change::Promote { sync, .. }) = proposal(&cluster) else { panic!() };
    assert_eq!(sync, set(0, &[]), "the others have to be rewound");

    for lsn in [RESTORED.lsn.0 - 1, RESTORED.lsn.0 + 1, END.0] {
        let mut other = fencing(Stage::Beside, Cause::RestoredInPlace);
        other.observation("m1").fenced = Some(fenced("m1", Generation(4), Lsn(lsn)));
        assert_eq!(promoted(&other), None, "{lsn}");
    }
    let mut late = fencing(Stage::Beside, Cause::RestoredInPlace);
    late.observation("m1").restored = None;
    assert_eq!(promoted(&late), None);
    // The old primary's lease may still be valid.
    let mut leased = fencing(Stage::Beside, Cause::RestoredInPlace);
    leased.observation("m0").attests_below = G;
    for m in ["m0", "m1", "m2"] {
        leased.observation(m).old_grant_ms = 1_900;
    }
    assert_eq!(promoted(&leased), None);
}

#[test]
fn unrelated_failover_ignores_the_restore() {
    let cluster = fencing(Stage::Beside, Cause::MemberLost);
    assert_eq!(promoted(&cluster), Some(("m2".into(), Grounds::Quorum)));
    let Some(Change::Promote { sync, .. }) = proposal(&cluster) else { panic!() };
    assert_eq!(sync, set(0, &[]), "no commit may wait for the restored member");
    let cluster = fencing(Stage::Alone, Cause::MemberLost);
    assert_eq!(promoted(&cluster), Some(("m1".into(), Grounds::Restored)), "but for this");
}

#[test]
fn restore_is_abandoned_if_its_member_cannot_take_over() {
    let mut cluster = fencing(Stage::Beside, Cause::RestoredInPlace);
    cluster.silent_for("m1", 5_000);
    assert_eq!(proposal(&cluster), None, "not immediately");
    cluster.since = NOW - 10_000;
    let Some(Change::Backup(change)) = proposal(&cluster) else { panic!() };
    assert!(matches!(
        *change,
        BackupChange::InPlace(InPlaceChange::GiveUp { version: Some(7), .. })
    ));
    cluster.record.backups.in_place = None;
    assert_eq!(promoted(&cluster), Some(("m2".into(), Grounds::Quorum)));
    let mut alone = fencing(Stage::Alone, Cause::RestoredInPlace);
    alone.silent_for("m1", 5_000);
    alone.since = NOW - 10_000;
    assert_eq!(proposal(&alone), None, "it may be the only one with the newest commits");
}

#[test]
fn member_restores_then_waits_until_it_is_fenced() {
    let stopped = Database { has_data: true, ..Database::default() };
    let running = Database { process: ProcessState::Running, ..stopped.clone() };
    let data = DataDir::Present { was_primary: false };
    let next = |cluster: &Cluster3, database: &Database, restored, upstream: Option<&str>| {
        let mut local = local(cluster, database, data.clone());
        local.restored = restored;
        local.upstream = upstream.map(name);
        (local.promised, local.checked_for) = (cluster.record.generation, G);
        member::next(&local).map(|next| next.step)
    };
    let of = |all: Cluster3| Cluster3 { me: name("m1"), ..all };

    let serving = of(beside(Stage::Ordered));
    let step = next(&serving, &running, None, Some("m0"));
    assert_eq!(step, None, "it streams until it may begin");
    let begun = of(beside(Stage::Beside));
    let restore = Some(Step::RestoreInPlace(order(Stage::Beside)));
    assert_eq!(next(&begun, &running, None, Some("m0")), restore);
    let other = Some(Restored { version: 6, ..RESTORED });
    assert_eq!(next(&begun, &stopped, other, None), restore);
    assert_eq!(next(&begun, &stopped, Some(RESTORED), None), None, "it waits");
    let other = of(fencing(Stage::Beside, Cause::MemberLost));
    assert_eq!(next(&other, &stopped, Some(RESTORED), None), None, "and is not fenced");

    let turn = of(fencing(Stage::Beside, Cause::RestoredInPlace));
    let start = Some(Step::StartStandby { upstream: None });
    assert_eq!(next(&turn, &stopped, Some(RESTORED), None), start);
    let follow = Some(Step::Follow { upstream: None });
    assert_eq!(next(&turn, &running, Some(RESTORED), Some("m0")), follow);
    assert_eq!(next(&turn, &running, Some(RESTORED), None), None);
}

#[test]
fn new_target_without_a_primary_still_blocks_other_promotions() {
    let mut cluster = fencing(Stage::Alone, Cause::MemberLost);
    cluster.keep_archive();
    let again = InPlaceChange::Order {
        member: name("m1"),
        repository: "main".into(),
        moment: TargetPoint::Latest.into(),
        needs_trial: false,
    };
    let change = Change::Backup(Box::new(BackupChange::InPlace(again)));
    let command = sempre_model::Command { at_unix_ms: 1, change };
    cluster.record.apply(&command).unwrap();
    assert_eq!(cluster.record.backups.in_place.as_ref().unwrap().stage, Stage::Alone);
    assert_eq!(promoted(&cluster), None, "its data may have been the newest");
}

#[test]
fn restore_that_ends_without_success_leaves_an_event() {
    let confirm = |stage| {
        let mut cluster = fencing(stage, Cause::MemberLost);
        let record = &mut cluster.record;
        let (generation, sync) = (record.generation, set(0, &[]));
        for change in [
            Change::Promote { generation, to: name("m1"), fenced: vec![], sync, evidence: vec![] },
            Change::ConfirmServing { generation, timeline: Timeline(4), lsn: END },
        ] {
            record.apply(&sempre_model::Command { at_unix_ms: 1, change }).unwrap();
        }
        assert_eq!(record.backups.in_place, None);
        record.events.iter().any(|event| event.text.contains("m1 is not restored in place"))
    };
    assert!(confirm(Stage::Ordered), "a failover promoted the member with all its data");
    assert!(!confirm(Stage::Alone));
}

#[test]
fn asynchronous_failover_does_not_return_to_the_data_before_a_restore() {
    let mut cluster = Cluster3::fencing("m1");
    cluster.record.policy.durability = sempre_model::policy::Durability::Async;
    cluster.record.sync = set(0, &[]);
    cluster.database("m0").lsn = END;
    cluster.database("m0").has_data = false;
    assert_eq!(promoted(&cluster).map(|(_, grounds)| grounds), Some(Grounds::WithinLag));
    let last = cluster.record.history.last_mut().unwrap();
    (last.cause, last.timeline) = (Cause::RestoredInPlace, Timeline(4));
    assert_eq!(promoted(&cluster), None);
}
