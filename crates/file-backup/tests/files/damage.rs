//! Damage stays with the files that it hits, and a later backup repairs it.

use crate::common::{DAY_MS, Fixture, progress, random_bytes};
use sempre_file_backup::{Error, SnapshotSettings};
use std::{
    fs,
    path::{Path, PathBuf},
};

fn flip(object: &Path) {
    let mut content = fs::read(object).unwrap();
    content[40] ^= 1;
    fs::write(object, content).unwrap();
}

fn truncate(object: &Path) {
    fs::File::options().write(true).open(object).unwrap().set_len(50).unwrap();
}

fn remove(object: &Path) {
    fs::remove_file(object).unwrap();
}

fn largest_pack(fixture: &Fixture) -> PathBuf {
    fixture.objects("data").into_iter().max_by_key(|pack| pack.metadata().unwrap().len()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_after_a_verification_repairs_any_pack_or_index() {
    for (kind, damage) in [
        ("data", flip as fn(&Path)),
        ("data", truncate),
        ("data", remove),
        ("index", flip),
        ("index", remove),
    ] {
        let mut fixture = Fixture::new();
        (0..9).for_each(|n| fixture.write(&format!("d/{n}"), random_bytes(n, 20_000)));
        let first = fixture.back_up(false).await;
        damage(&if kind == "data" {
            largest_pack(&fixture)
        } else {
            fixture.objects(kind).remove(0)
        });
        let checked = fixture.files.check(progress()).await.unwrap();
        assert!(!checked.damages.is_empty(), "{kind}");
        assert_eq!(checked.known.backups.contains(&first.id), kind == "data");

        fixture.files.damaged = checked.known.objects;
        let second = fixture.back_up(false).await;
        fixture.expect_current(&second.id).await;
        for days in 0..2 {
            fixture.files.collect(second.at_unix_ms + days * DAY_MS, false).await.unwrap();
            fixture.expect_current(&first.id).await;
            fixture.expect_intact().await;
        }
        assert!(fixture.files.check(progress()).await.unwrap().known.objects.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_backup_survives_unnoticed_damage_to_every_older_pack() {
    let mut fixture = Fixture::new();
    fixture.write("scan", random_bytes(1, 100_000));
    let first = fixture.back_up(false).await;
    fixture.objects("data").iter().for_each(|pack| flip(pack));
    let full = fixture.back_up(true).await;
    fixture.files.forgotten.insert(first.id);
    for days in 0..2 {
        fixture.expect_current(&full.id).await;
        fixture.files.collect(full.at_unix_ms + days * DAY_MS, false).await.unwrap();
    }
    fixture.expect_intact().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_names_the_damaged_file_and_brings_back_the_others() {
    let fixture = Fixture::new();
    let large = random_bytes(1, 6_000_000);
    fixture.write("large", &large);
    fixture.back_up(false).await;
    flip(&largest_pack(&fixture));
    (0..50).for_each(|n| fixture.write(&format!("other/{n}"), n.to_string()));
    let snapshot = fixture.back_up(false).await;
    let (copy, Err(Error::Incomplete { failures, .. })) = fixture.restore(&snapshot.id).await
    else {
        panic!("the restore must fail")
    };
    assert!(failures.len() == 1 && failures[0].contains("data/large: "), "{failures:?}");
    crate::common::Tree::of(&fixture.source.join("other")).expect_at(&copy.join("other"));
    assert_eq!(fs::read_dir(&copy).unwrap().count(), 2);
    let salvaged = fs::read(copy.join("large.sempre-damaged")).unwrap();
    assert!(salvaged.len() == large.len() && salvaged != large);
    assert!(salvaged.iter().zip(large).all(|(kept, byte)| *kept == byte || *kept == 0));
    let checked = fixture.files.check(progress()).await.unwrap();
    assert!(checked.damages[0].ends_with("/data/large"), "{checked:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_snapshot_keeps_its_data_and_is_not_skipped_as_the_latest() {
    let fixture = Fixture::new();
    fixture.write("a", "first");
    let first = fixture.back_up(false).await;
    fixture.write("a", "second");
    let second = fixture.back_up(false).await;
    let object = fixture.root.path().join("store/files/snapshots").join(&second.id);
    flip(&object);
    let listed = fixture.files.snapshots().await.unwrap();
    let error = listed.select("data", None).map(drop).unwrap_err().to_string();
    assert!(error.contains("may be the latest"), "{error}");
    assert!(listed.select("data", Some(&first.id)).is_ok());
    for days in 0..2 {
        let collected = fixture.files.collect(second.at_unix_ms + days * DAY_MS, true).await;
        assert!(collected.unwrap().blocked.is_some());
    }
    flip(&object);
    fixture.expect_current(&second.id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_keeps_the_packs_that_a_concurrent_collection_retires() {
    let fixture = Fixture::new();
    fixture.write("a", random_bytes(1, 100_000));
    let first = fixture.back_up(false).await;
    fixture.write("b", random_bytes(2, 1_000_000));
    let (progress, mut collector) = (progress(), fixture.files.clone());
    collector.forgotten.insert(first.id);
    let slow = SnapshotSettings { max_bytes_per_s: Some(500_000), ..Default::default() };
    let collect = async {
        while progress.snapshot().done_bytes == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        collector.collect(first.at_unix_ms, false).await.unwrap();
    };
    let (second, ()) =
        tokio::join!(fixture.files.back_up(&fixture.set, slow, progress.clone()), collect);
    collector.collect(first.at_unix_ms + DAY_MS, false).await.unwrap();
    fixture.expect_current(&second.unwrap().id).await;
    fixture.expect_intact().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pack_without_index_and_header_is_kept_while_a_snapshot_lacks_data() {
    let fixture = Fixture::new();
    fixture.write("a", random_bytes(1, 100_000));
    let snapshot = fixture.back_up(false).await;
    let pack = largest_pack(&fixture);
    let whole = fs::read(&pack).unwrap();
    truncate(&pack);
    remove(&fixture.objects("index")[0]);
    for days in 0..3 {
        fixture.files.collect(snapshot.at_unix_ms + days * DAY_MS, true).await.unwrap();
    }
    assert!(pack.exists());
    fs::write(pack, whole).unwrap();
    fixture.expect_current(&snapshot.id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_or_missing_key_file_and_configuration_are_repaired() {
    let mut fixture = Fixture::new();
    fixture.write("a", "a");
    let first = fixture.back_up(false).await;
    for harm in [truncate, remove] {
        harm(&fixture.objects("keys")[0]);
        harm(&fixture.root.path().join("store/files/config"));
        fixture.files = crate::common::files(fixture.root.path(), &fixture.key);
        fixture.expect_current(&first.id).await;
        assert!(fixture.files.check(progress()).await.unwrap().damages.concat().contains("config"));
        fixture.back_up(false).await;
        assert_eq!(fixture.objects("keys").len(), 2);
        fixture.expect_intact().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_snapshot_does_not_hide_a_later_one() {
    let fixture = Fixture::new();
    fixture.back_up(false).await;
    let object = &fixture.objects("snapshots")[0];
    truncate(object);
    let error = fixture
        .files
        .snapshots()
        .await
        .unwrap()
        .select("data", None)
        .map(drop)
        .unwrap_err()
        .to_string();
    assert!(error.contains("may be the latest"), "{error}");
    fs::File::open(object).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    let later = fixture.back_up(false).await;
    assert_eq!(fixture.files.snapshots().await.unwrap().select("data", None).unwrap().id, later.id);
}
