//! Objects that are damaged or missing.

use crate::rig::{Primary, Rig};
use sempre_backup::Verified;
use sempre_backup_jobs::LogCoverage;
use sempre_backup_log::Coverage;
use sempre_model::backup::TargetPoint;
use sempre_test_support::poll::until_async;
use std::fs;

/// A log of two timelines, and the keys of its objects.
async fn archived() -> (Rig, Primary, Vec<String>) {
    let (rig, mut old) = Rig::start().await;
    old.commit(15);
    rig.archive(&old).await;
    let mut new = old.fail_over(16);
    new.commit(14);
    rig.archive(&new).await;
    // The archiver deletes the partial objects of complete segments in the background.
    let open = rig.repository.list_wal().await.unwrap().open.len();
    until_async("the partial objects are deleted", async || {
        rig.repository.store.list("open-wal/").await.unwrap().len() <= open
    })
    .await;
    let keys = rig.repository.store.list("").await.unwrap().into_iter().map(|listed| listed.key);
    let is_log =
        |key: &String| ["wal/", "open-wal/", "history/"].iter().any(|p| key.starts_with(p));
    let keys: Vec<_> = keys.filter(is_log).collect();
    assert!(keys.len() > 10, "{keys:?}");
    (rig, new, keys)
}

#[tokio::test]
async fn damage_to_any_object_is_found_and_gives_no_wrong_restore() {
    let (rig, primary, keys) = archived().await;
    for key in keys {
        let path = rig.dir.path().join(&key);
        let intact = fs::read(&path).unwrap();
        let mut damaged = intact.clone();
        damaged[50] ^= 1;
        fs::write(&path, damaged).unwrap();
        let mut found = Verified::default();
        rig.repository.verify_wal(&mut found, Default::default()).await.unwrap();
        let restored = rig.restore(TargetPoint::Latest).await;
        // The partial objects of a complete segment are not read.
        assert!(
            found.damages.len() == 1 || key.starts_with("open-wal/") && restored.is_ok(),
            "{key}"
        );
        if let Ok(restored) = restored {
            assert_eq!(restored, (1, primary.ids(1..30)), "{key}");
        }
        fs::write(&path, intact).unwrap();
    }
}

#[tokio::test]
async fn missing_object_is_a_gap_and_gives_no_wrong_restore() {
    let (rig, primary, keys) = archived().await;
    let backups = rig.repository.backups().await.unwrap();
    // Nothing in a repository can show that its very last object is missing.
    let last = keys.iter().rfind(|key| key.starts_with("open-wal/")).unwrap();
    for key in keys.iter().filter(|key| *key != last) {
        let path = rig.dir.path().join(key);
        let intact = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let gaps = Coverage::read(&rig.repository, &backups).await.unwrap().gaps(&backups);
        match rig.restore(TargetPoint::Latest).await {
            Ok(restored) => {
                assert_eq!((restored, gaps.len()), ((1, primary.ids(1..30)), 0), "{key}")
            }
            Err(_) => assert_eq!(gaps.len(), 1, "{key}"),
        }
        fs::write(&path, intact).unwrap();
    }
}

#[tokio::test]
async fn archiver_replaces_a_damaged_end_from_the_primary() {
    for prefix in ["open-wal/", "history/"] {
        let (rig, mut primary, keys) = archived().await;
        let last = keys.iter().rfind(|key| key.starts_with(prefix)).unwrap();
        fs::write(rig.dir.path().join(last), [1; 100]).unwrap();
        primary.commit(2);
        assert_eq!(rig.archive(&primary).await.gap, None, "{last}");
        assert_eq!(rig.restore(TargetPoint::Latest).await.unwrap(), (1, primary.ids(1..32)));
    }
}
