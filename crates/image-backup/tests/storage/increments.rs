//! What a backup reads and stores, and how it coexists with other backups.

use crate::fixture::{BLOCK, Fixture, MB, noise, now, read};
use sempre_backup::{Error, Repository, Secret};
use sempre_image_backup::select;
use std::collections::BTreeSet;

#[tokio::test(flavor = "multi_thread")]
async fn only_changed_blocks_are_stored_and_every_backup_restores() {
    let mut fixture = Fixture::new(40 * MB + 1234).await;
    fixture.disk.write(15 * MB, &noise(1, 2 * MB));
    fixture.disk.write(20 * MB, &[0; MB as usize]);
    fixture.disk.write(40 * MB, &noise(2, 4096));
    let mut all = vec![(fixture.back_up().await, fixture.disk.content())];
    let stats = all[0].0.manifest.stats;
    assert_eq!((stats.read_bytes, stats.new_bytes), (3 * MB + 1234, 2 * MB + 1234));
    assert_eq!(all[0].0.data_bytes(), stats.new_bytes);

    let same = fixture.back_up().await;
    assert_eq!(fixture.keys(&format!("images/vm/packs/{}/", same.id())).await, [""; 0]);
    fixture.disk.write(15 * MB + 8192, &noise(3, 4096));
    fixture.disk.write(16 * MB, &[0; BLOCK as usize]);
    all.push((fixture.back_up().await, fixture.disk.content()));
    assert_eq!(all[1].0.manifest.stats.new_bytes, BLOCK);
    for bytes in [50 * MB, 16 * MB + BLOCK + 1] {
        fixture.disk.bytes = bytes;
        all.push((fixture.back_up().await, fixture.disk.content()));
    }
    for (backup, content) in &all {
        assert!(fixture.restored(backup).await.unwrap() == *content, "{}", backup.id());
        let ranges = [(16 * MB - 70_001, 135_000), (backup.bytes() - 9, 9), (5, 0)];
        let expected = ranges.map(|(at, bytes)| &content[at as usize..][..bytes as usize]);
        assert!(read(backup, &ranges).await.unwrap() == expected);
        let error =
            read(backup, &[(backup.bytes() - 1, 2)]).await.map(drop).unwrap_err().to_string();
        assert!(error.contains("ends after the image"), "{error}");
    }

    // The newest backup keeps the packs of forgotten ones, and the others are removed.
    let (newest, content) = all.pop().unwrap();
    for id in all.iter().map(|(backup, _)| backup.id()).chain([same.id()]) {
        fixture.image().forget(id).await.unwrap();
    }
    assert!(!fixture.image().collect(now()).await.unwrap().packs.is_empty());
    assert!(fixture.restored(&newest).await.unwrap() == content);
    assert!(fixture.damages().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn clean_blocks_are_skipped_only_if_the_bitmap_continues_from_the_parent() {
    let mut fixture = Fixture::new(2 * MB).await;
    fixture.disk.write(0, &noise(1, 2 * MB));
    fixture.back_up().await;
    fixture.disk.dirty = Some(BTreeSet::new());
    let read_bytes = async |fixture: &mut Fixture| {
        fixture.disk.write(MB, &noise(now(), 4096));
        let backup = fixture.back_up().await;
        assert!(fixture.restored(&backup).await.unwrap() == fixture.disk.content());
        backup.manifest.stats.read_bytes
    };
    assert_eq!(read_bytes(&mut fixture).await, 2 * MB, "the parent has no bitmap state");
    assert_eq!(read_bytes(&mut fixture).await, BLOCK);
    fixture.settings.path = "/dev/vdc".into();
    assert_eq!(read_bytes(&mut fixture).await, 2 * MB, "another disk");
    fixture.disk.bytes = 3 * MB;
    assert_eq!(read_bytes(&mut fixture).await, 3 * MB, "another size");
    fixture.settings.full = true;
    assert_eq!(read_bytes(&mut fixture).await, 3 * MB);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_image_has_several_segments_and_a_small_increment() {
    const GB: u64 = 1 << 30;
    let mut fixture = Fixture::new(40 * GB).await;
    let places = [0, 16 * GB - 4096, 40 * GB - 8192];
    places.iter().for_each(|offset| fixture.disk.write(*offset, &noise(*offset, 8192)));
    assert_eq!(fixture.back_up().await.manifest.sorted_segments, 3);
    fixture.disk.write(16 * GB, &noise(1, 4096));
    let second = fixture.back_up().await;
    assert!(second.manifest.stats.stored_bytes < 8192, "{:?}", second.manifest.stats);
    let ranges = places.map(|offset| (offset, 8192));
    let expected = ranges.map(|(offset, bytes)| fixture.disk.read(offset, bytes));
    assert!(read(&second, &ranges).await.unwrap() == expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_image_fails_and_leaves_no_data() {
    let mut fixture = Fixture::new(MB).await;
    fixture.disk.write(0, &noise(1, MB));
    fixture.disk.changes_while_read = true;
    assert_eq!(fixture.try_back_up().await.unwrap_err().to_string(), "it changed");
    assert!(fixture.image().backups().await.unwrap().is_empty());
    assert_eq!(fixture.keys("images/vm/").await.len(), 1, "only the record of the revocation");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_selected_by_time_or_id_even_if_the_clock_jumps() {
    let mut fixture = Fixture::new(BLOCK).await;
    let mut ids = Vec::new();
    for clock in [|| 1_000_000, || 3_000_000, || 2_000_000] {
        fixture.settings.clock = clock;
        ids.push(fixture.back_up().await.id().to_owned());
    }
    let selected = async |name, id, time| {
        let backup = select(&fixture.repository, name, id, time).await;
        backup.map(|backup| backup.id().to_owned()).unwrap_or_else(|error| error.to_string())
    };
    assert_eq!(selected("vm", None, None).await, ids[2]);
    assert_eq!(selected("vm", None, Some(1_999_999)).await, ids[0]);
    assert_eq!(selected("vm", Some(&ids[1][..18]), None).await, ids[1]);
    assert!(selected("vm", None, Some(999_999)).await.contains("before the first backup"));
    assert!(selected("mv", None, None).await.contains("its images are vm"));
    assert!(selected("../packs", None, None).await.contains("not a valid image name"));
}

#[tokio::test(flavor = "multi_thread")]
async fn image_is_invisible_to_the_database_and_follows_its_keys_and_owner() {
    let mut fixture = Fixture::new(MB).await;
    fixture.disk.write(0, &noise(1, MB));
    let first = fixture.back_up().await;
    let keys = fixture.keys("").await;
    assert!(fixture.repository.backups().await.unwrap().is_empty());
    fixture.repository.collect(u64::MAX).await.unwrap();
    assert_eq!(fixture.keys("").await, keys);
    let holder = fixture.repository.holder_of(first.id()).await.unwrap();
    assert_eq!(holder.image_name(), Some("vm"));
    fixture.settings.name = "other".into();
    fixture.back_up().await;
    let error = fixture.repository.holder_of("2").await.map(drop).unwrap_err().to_string();
    assert!(error.contains("is ambiguous"), "{error}");

    let new = Secret::random();
    fixture.repository.rotate(&fixture.key, &new).await.unwrap();
    let opened = Repository::open(fixture.repository.store.clone(), &new).await.unwrap();
    let found = select(&opened, "vm", None, None).await.unwrap();
    assert!(fixture.restored(&found).await.unwrap() == fixture.disk.content());

    std::fs::rename(fixture.stored("images/vm"), fixture.stored("images/moved")).unwrap();
    assert!(select(&opened, "moved", None, None).await.is_err(), "it has other keys");

    opened.take_over("successor", 2).await.unwrap();
    fixture.repository = opened.written_by("id");
    let refused = fixture.try_back_up().await.unwrap_err();
    assert!(matches!(refused, sempre_image_backup::Error::Repository(Error::TakenOver { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_image_raises_an_alarm() {
    let mut fixture = Fixture::new(9 * MB).await;
    fixture.disk.write(0, &vec![7; 9 * MB as usize]);
    assert!(fixture.back_up().await.manifest.alarms.is_empty());
    fixture.disk.write(0, &noise(1, MB).repeat(9));
    assert!(fixture.back_up().await.manifest.alarms[0].contains("may have been encrypted"));
}
