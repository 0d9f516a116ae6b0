//! Changes of the primary and of the archiver.

use crate::rig::{Overtaken, Rig};
use sempre_backup::oldest_needed_wal;
use sempre_backup_jobs::LogCoverage;
use sempre_backup_log::Coverage;
use sempre_model::{
    Timeline,
    backup::{RecoveryTarget, TargetPoint},
};

#[tokio::test]
async fn discarded_transactions_and_their_backup_are_not_restored() {
    let (rig, mut old) = Rig::start().await;
    old.commit(29);
    rig.archive(&old).await;
    let discarded = rig.back_up(&old.log[24]).await.unwrap();
    let mut new = old.fail_over(12);
    new.commit(20);
    assert_eq!(rig.archive(&new).await.gap, None);
    assert_eq!(rig.restore(TargetPoint::Latest).await.unwrap(), (1, new.ids(1..32)));
    assert!(rig.refusal(TargetPoint::Gtid("1-13".into())).await.contains("no transaction"));
    let named = RecoveryTarget { backup: Some(discarded.id.clone()), ..TargetPoint::Latest.into() };
    assert!(rig.refusal(named.clone()).await.contains("--timeline 1"));
    let abandoned = RecoveryTarget { timeline: Some(Timeline(1)), ..named };
    assert_eq!(rig.restore(abandoned).await.unwrap(), (25, old.ids(25..30)));
    let backups = rig.repository.backups().await.unwrap();
    let coverage = Coverage::read(&rig.repository, &backups).await.unwrap();
    assert_eq!(coverage.abandoned(&backups, None).unwrap(), [discarded.id].into());
    // The archiver of the old primary returns.
    old.commit(5);
    let refused = rig.try_archive(old.generation, &mut old).await.unwrap_err();
    assert!(refused.to_string().contains("generation"), "{refused}");
}

#[tokio::test]
async fn restarts_failovers_and_pruning_keep_every_transaction() {
    let (rig, mut primary) = Rig::start().await;
    let (mut from, mut random) = (1, 1u64);
    for round in 0..50 {
        random =
            random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let (choice, count) = ((random >> 33) % 5, (random >> 40) as usize % 6);
        primary.commit(count);
        match choice {
            0 => primary = primary.fail_over(from.max(primary.log.len().saturating_sub(count + 3))),
            1 => {
                let mut broken = primary.clone().breaks_in_transaction();
                rig.try_archive(primary.generation, &mut broken).await.unwrap();
            }
            _ => {}
        }
        assert_eq!(rig.archive(&primary).await.gap, None, "round {round}");
        if choice == 2 {
            let backup = rig.back_up(&primary.last()).await.unwrap();
            let oldest = oldest_needed_wal(std::slice::from_ref(&backup), &[]).unwrap();
            rig.repository.trim_wal_except(oldest, &[], backup.wal_segment_bytes).await.unwrap();
            assert_eq!(backup.alarms, [""; 0]);
            from = primary.log.len();
        }
        let expected = (from as u64, primary.ids(from..primary.log.len()));
        assert_eq!(rig.restore(TargetPoint::Latest).await.unwrap(), expected, "round {round}");
    }
}

#[tokio::test]
async fn restarted_archiver_continues_its_timeline() {
    let (rig, mut primary) = Rig::start().await;
    for count in [0, 1, 9, 0, 2] {
        primary.commit(count);
        assert_eq!(rig.archive(&primary).await.timeline, Timeline(1));
    }
}

#[tokio::test]
async fn archiver_leaves_a_timeline_that_another_one_has_replaced() {
    let (rig, mut primary) = Rig::start().await;
    primary.commit(2);
    // The other archiver cannot continue the timeline, so it begins one in the same generation.
    let mut other = primary.clone();
    other.purged = 2;
    primary.commit(20);
    let mut source = Overtaken(primary.clone(), Some((&rig, other)));
    let stopped = rig.try_archive(1, &mut source).await.unwrap_err();
    assert!(stopped.to_string().contains("another archiver"), "{stopped}");
    let resumed = rig.archive(&primary).await;
    assert_eq!(resumed.timeline, Timeline(2));
    rig.back_up(&primary.last()).await.unwrap();
}

#[tokio::test]
async fn purged_log_is_a_gap_until_the_next_backup() {
    let (rig, mut primary) = Rig::start().await;
    primary.commit(4);
    rig.archive(&primary).await;
    primary.commit(4);
    primary.purged = 7;
    assert!(rig.archive(&primary).await.gap.is_some());
    primary.commit(2);
    assert!(rig.archive(&primary).await.gap.is_some());
    assert!(rig.refusal(TargetPoint::Latest).await.contains("--stop-at-gap"));
    assert!(rig.refusal(TargetPoint::Time(primary.log[5].unix_ms)).await.contains("not archived"));
    let accepted = RecoveryTarget { stop_at_gap: true, ..TargetPoint::Latest.into() };
    assert_eq!(rig.restore(accepted).await.unwrap(), (1, primary.ids(1..5)));
    let lagging = rig.back_up(&primary.log[6]).await.unwrap_err().to_string();
    assert!(lagging.contains("not archived"), "{lagging}");

    let backup = rig.back_up(&primary.log[9]).await.unwrap();
    assert!(backup.alarms[0].contains("binary log is missing"), "{:?}", backup.alarms);
    assert_eq!(rig.archive(&primary).await.gap, None);
    assert_eq!(rig.restore(TargetPoint::Latest).await.unwrap(), (10, primary.ids(10..11)));
    let backups = rig.repository.backups().await.unwrap();
    let coverage = Coverage::read(&rig.repository, &backups).await.unwrap();
    let windows = coverage.windows(&rig.repository, &backups, Some(u64::MAX)).await.unwrap();
    let ends: Vec<_> = windows.iter().map(|window| (window.to_unix_ms, window.open)).collect();
    assert_eq!(ends, [(primary.log[4].unix_ms, false), (u64::MAX, true)]);
}

#[tokio::test]
async fn failover_that_discards_every_backup_is_a_gap() {
    let (rig, old) = Rig::start().await;
    let mut new = old.fail_over(0);
    new.commit(2);
    assert!(rig.archive(&new).await.gap.is_some());
    assert!(rig.refusal(TargetPoint::Latest).await.contains("no backup"));
}
