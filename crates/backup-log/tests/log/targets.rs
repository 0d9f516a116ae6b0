//! Recovery targets.

use crate::rig::Rig;
use sempre_backup_log::{Piece, Scan, Scanned};
use sempre_model::{
    Lsn,
    backup::{RecoveryTarget, TargetPoint},
};

#[tokio::test]
async fn every_transaction_is_a_target_with_the_nearest_backup() {
    let (rig, mut primary) = Rig::start().await;
    primary.commit(29);
    rig.archive(&primary).await;
    rig.back_up(&primary.log[14]).await.unwrap();
    let expected = |n: usize| {
        let from = if n < 15 { 1 } else { 15 };
        (from as u64, primary.ids(from..n))
    };
    for n in 2..=30 {
        let id = primary.log[n - 1].id.clone();
        assert_eq!(rig.restore(TargetPoint::Gtid(id.clone())).await.unwrap(), expected(n));
        assert_eq!(rig.restore(TargetPoint::BeforeGtid(id)).await.unwrap(), expected(n - 1));
    }
    assert_eq!(rig.restore(TargetPoint::Latest).await.unwrap(), expected(30));
    assert_eq!(rig.restore(TargetPoint::Backup).await.unwrap(), expected(15));
    let at = primary.log[19].unix_ms;
    assert_eq!(rig.restore(TargetPoint::Time(at)).await.unwrap(), expected(20));
    assert_eq!(rig.restore(TargetPoint::Time(at - 1)).await.unwrap(), expected(19));
}

#[tokio::test]
async fn unreachable_targets_are_refused() {
    let (rig, mut primary) = Rig::start().await;
    primary.commit(3);
    rig.archive(&primary).await;
    assert!(rig.refusal(TargetPoint::Time(1)).await.contains("before the end of the first backup"));
    assert!(rig.refusal(TargetPoint::Gtid("1-9".into())).await.contains("no transaction `1-9`"));
    assert!(rig.refusal(TargetPoint::Lsn(Lsn(1))).await.contains("--to-gtid"));
    let later = TargetPoint::Time(primary.last().unix_ms + 1);
    assert!(rig.refusal(later.clone()).await.contains("after the end of the archived log"));
    // The cluster confirms that the primary was idle.
    let confirmed = RecoveryTarget { archived_unix_ms: Some(u64::MAX), ..later.into() };
    assert_eq!(rig.restore(confirmed).await.unwrap(), (1, primary.ids(1..4)));
}

#[tokio::test]
async fn scan_reports_a_gap_and_continues_after_it() {
    let (rig, mut primary) = Rig::start().await;
    primary.commit(3);
    rig.archive(&primary).await;
    primary.commit(2);
    primary.purged = 5;
    rig.archive(&primary).await;
    primary.commit(2);
    rig.archive(&primary).await;
    let (mut scan, mut seen) = (Scan::since(&rig.repository, None).await.unwrap(), Vec::new());
    while let Some(item) = scan.next().await.unwrap() {
        match item {
            Scanned::Piece(Piece::Data(_)) => {}
            Scanned::Piece(Piece::Commit(commit)) => seen.push(commit.id),
            Scanned::Gap(_) => seen.push("gap".into()),
        }
    }
    assert_eq!(seen, ["1-2", "1-3", "1-4", "gap", "1-7", "1-8"]);
}
