//! The log of backups that are older than the recovery window, and listings of a part of the log.

use crate::rig::Rig;
use sempre_backup_jobs::LogCoverage;
use sempre_backup_log::Coverage;
use sempre_model::backup::{RecoveryTarget, TargetPoint};

#[tokio::test]
async fn old_backup_restores_to_its_end_after_the_later_log_is_removed() {
    let (rig, mut primary) = Rig::start().await;
    let lagging = primary.last();
    primary.commit(150);
    rig.archive(&primary).await;
    let ends = rig.repository.list_wal_ends().await.unwrap();
    assert!(!ends.listed_from.is_empty(), "the first segments are not listed");
    // The search for the position of a standby that is far behind reads those too.
    let old = rig.back_up(&lagging).await.unwrap();
    let newest = rig.back_up(&primary.last()).await.unwrap();
    primary.commit(3);
    rig.archive(&primary).await;

    let backups = rig.repository.backups().await.unwrap();
    let trimmed =
        rig.repository.trim_wal_except(newest.start, &backups[..2], old.wal_segment_bytes);
    assert!(trimmed.await.unwrap() > 16);
    let coverage = Coverage::read(&rig.repository, &backups).await.unwrap();
    assert!(coverage.gaps(&backups).is_empty());
    let windows = coverage.windows(&rig.repository, &backups, Some(u64::MAX)).await.unwrap();
    assert_eq!(Vec::from_iter(windows.iter().map(|window| window.open)), [false, true]);
    let from_old =
        |goal: TargetPoint| RecoveryTarget { backup: Some(old.id.clone()), ..goal.into() };
    assert_eq!(rig.restore(from_old(TargetPoint::Backup)).await.unwrap(), (1, Vec::new()));
    assert!(rig.refusal(from_old(TargetPoint::Latest)).await.contains("--stop-at-gap"));
    assert_eq!(rig.restore(TargetPoint::Latest).await.unwrap(), (151, primary.ids(151..154)));
}
