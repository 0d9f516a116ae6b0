//! Backs up directories into each kind of store, and restores them.

use crate::common::{Fixture, WalEnd, noise, tree};
use anyhow::Result;
use sempre_backup::{
    Backup, Repository, RestoreOptions, Retention, Secret, SegmentName, VerifyOptions, WalWriter,
};
use sempre_model::{Lsn, Timeline};
use std::{collections::BTreeSet, fs, os::unix::fs::symlink, path::Path, sync::Arc};

#[tokio::test(flavor = "multi_thread")]
async fn backups_restore_and_store_only_changed_blocks() -> Result<()> {
    Fixture::on_each(comes_back).await
}

async fn comes_back(mut fixture: Fixture) -> Result<()> {
    let mut big = noise(1, 3_000_000);
    fixture.put("PG_VERSION", b"15\n");
    fixture.put("base/5/1", &big);
    fixture.put("base/5/2", &[0; 500_000]);
    fixture.put("base/5/3", b"");
    let first = fixture.back_up().await?;
    assert_eq!((first.stats.files, first.stats.new_bytes), (4, 3_000_003));
    let before = tree(&fixture.data());
    let (target, fetched) = fixture.restore(&first, "a", false).await?;
    assert_eq!((tree(&target), fetched), (before.clone(), 3_000_003));

    big[1_000_000] ^= 1;
    fixture.put("base/5/1", &big);
    fixture.put("base/5/2", &noise(2, 10));
    let second = fixture.back_up().await?;
    assert_eq!(second.parent.as_deref(), Some(first.id.as_str()));
    assert_eq!(second.stats.new_bytes, u64::from(sempre_backup::BLOCK_BYTES) + 10);
    // A delta restore fetches only the differences, and removes extra files.
    fs::write(target.join("base/5/9"), "more")?;
    let (target, fetched) = fixture.restore(&second, "a", true).await?;
    assert_eq!(tree(&target), tree(&fixture.data()));
    assert_eq!(fetched, u64::from(sempre_backup::BLOCK_BYTES) + 10);
    let (target, _) = fixture.restore(&first, "b", false).await?;
    assert_eq!(tree(&target), before, "the first is as it was");
    let error = fixture.restore(&first, "b", false).await.unwrap_err().to_string();
    assert!(error.contains("is not empty"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn delta_restore_refuses_a_directory_that_has_other_files() -> Result<()> {
    Fixture::on_each(keeps_other_files).await
}

async fn keeps_other_files(mut fixture: Fixture) -> Result<()> {
    fixture.put("base/5/1", b"rows");
    let backup = fixture.back_up().await?;
    let (target, _) = fixture.restore(&backup, "a", false).await?;
    // Only a part of an interrupted restore remains.
    for entry in fs::read_dir(&target)?.flatten().filter(|entry| entry.file_name() != "base") {
        fs::remove_dir_all(entry.path()).or_else(|_| fs::remove_file(entry.path()))?;
    }
    fs::write(target.join("orders.dump"), "kept")?;
    let error = fixture.restore(&backup, "a", true).await.unwrap_err().to_string();
    assert!(error.contains("not a data directory") && error.contains("orders.dump"), "{error}");
    fs::remove_file(target.join("orders.dump"))?;
    fixture.restore(&backup, "a", true).await?;
    assert_eq!(tree(&target), tree(&fixture.data()));
    Ok(())
}

const TABLESPACE: &str = "16400";

/// Restores over `back`, with this directory for the tablespace.
async fn restore_over(fixture: &Fixture, backup: &Backup, place: Option<&Path>) -> Result<()> {
    let named = place.map(|place| (TABLESPACE.to_owned(), place.to_owned()));
    let tablespaces = named.into_iter().collect();
    let options = RestoreOptions { delta: true, tablespaces, ..RestoreOptions::default() };
    let target = fixture.dir.path().join("back");
    fixture.repository.restore_files(backup, &target, options, Arc::default()).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tablespace_is_restored_over_only_where_it_is_the_targets_own() -> Result<()> {
    let mut fixture = Fixture::quick().await?;
    let (live, other) = (fixture.dir.path().join("live"), fixture.dir.path().join("other"));
    fs::create_dir_all(live.join("PG_15/5"))?;
    fs::write(live.join("PG_15/5/1"), "one")?;
    fs::create_dir(fixture.data().join("pg_tblspc"))?;
    symlink(&live, fixture.data().join("pg_tblspc").join(TABLESPACE))?;
    let copied = tree(&live);
    let tablespaces = vec![(TABLESPACE.to_owned(), live.display().to_string())];
    let backup = Backup { tablespaces, ..fixture.back_up().await? };

    // The original server keeps running there.
    fs::write(live.join("PG_15/5/2"), "two")?;
    let running = tree(&live);
    let refused = restore_over(&fixture, &backup, None).await.unwrap_err().to_string();
    assert!(refused.contains("--tablespace 16400="), "{refused}");
    assert_eq!(tree(&live), running);

    // Another directory is named, and is remembered from then on.
    fs::create_dir_all(other.join("PG_15/left"))?;
    restore_over(&fixture, &backup, Some(&other)).await?;
    assert_eq!(tree(&other), copied);
    fs::write(other.join("PG_15/5/1"), "odd")?;
    restore_over(&fixture, &backup, None).await?;
    assert_eq!((tree(&other), tree(&live)), (copied, running));

    // The files of another PostgreSQL version in the same directory stay.
    fs::create_dir(other.join("PG_14"))?;
    restore_over(&fixture, &backup, None).await?;
    assert!(other.join("PG_14").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_to_the_disk_of_the_wal_stays() -> Result<()> {
    let mut fixture = Fixture::quick().await?;
    fs::create_dir(fixture.data().join("pg_wal"))?;
    let backup = fixture.back_up().await?;
    let (target, _) = fixture.restore(&backup, "back", false).await?;
    let (link, disk) = (target.join("pg_wal"), fixture.dir.path().join("disk"));
    fs::rename(&link, &disk)?;
    symlink(&disk, &link)?;
    fs::write(disk.join("others"), "")?;
    fixture.restore(&backup, "back", true).await?;
    assert_eq!(fs::read_link(&link)?, disk);
    assert!(disk.join("others").exists());

    // The link's target may itself be replaced.
    fs::remove_file(&link)?;
    symlink("base", &link)?;
    fixture.restore(&backup, "back", true).await?;
    assert!(link.is_dir() && !link.is_symlink());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repository_opens_with_its_key_only() -> Result<()> {
    Fixture::on_each(opens_with_its_key).await
}

async fn opens_with_its_key(mut fixture: Fixture) -> Result<()> {
    fixture.put("PG_VERSION", b"the secret of the house\n".repeat(1000).as_slice());
    let backup = fixture.back_up().await?;
    let store = fixture.repository.store.clone();
    let error = Repository::open(store.clone(), &Secret::random()).await.unwrap_err().to_string();
    assert!(error.contains("does not open"), "{error}");
    for (path, content) in tree(&fixture.stored()) {
        let content = content.unwrap_or_default();
        assert!(!content.windows(6).any(|w| w == b"secret"), "{}", path.display());
    }
    // After a rotation the old key opens nothing, and old objects stay readable.
    let mut repository = Repository::open(store.clone(), &fixture.key).await?;
    let new_key = Secret::random();
    repository.rotate(&fixture.key, &new_key).await?;
    assert!(matches!(
        Repository::open(store.clone(), &fixture.key).await,
        Err(sempre_backup::Error::WrongKey { .. })
    ));
    fixture.repository = Repository::open(store, &new_key).await?;
    fixture.put("base/5/1", b"more");
    let later = fixture.back_up().await?;
    for backup in [backup, later] {
        let (target, _) = fixture.restore(&backup, &backup.id, false).await?;
        assert_eq!(
            fs::read(target.join("PG_VERSION"))?,
            fs::read(fixture.data().join("PG_VERSION"))?
        );
    }
    let error = fixture.repository.expect_cluster("other", 8).unwrap_err().to_string();
    assert!(error.contains("main") && error.contains("other"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn kept_backups_restore_after_pruning() -> Result<()> {
    Fixture::on_each(kept_is_whole).await
}

async fn kept_is_whole(mut fixture: Fixture) -> Result<()> {
    fixture.put("base/5/1", &noise(1, 400_000));
    for day in 0..5 {
        fixture.put("base/5/2", &noise(day + 2, 300_000));
        fixture.back_up().await?;
    }
    let repository = &fixture.repository;
    let policy = Retention { last: 2, ..Retention::default() };
    let plan = repository.plan_retention(&policy, &BTreeSet::new(), fixture.now).await?;
    assert_eq!(repository.apply_retention(&plan).await?.len(), 3);
    let packs = fixture.keys("packs/").await?.len();
    repository.collect(crate::common::real_now()).await?;
    assert!(fixture.keys("packs/").await?.len() < packs);
    let found = repository.verify(None, VerifyOptions::default(), Default::default()).await?;
    assert_eq!((found.backups, found.damages), (2, vec![]));
    assert_eq!(fixture.check_all().await?.len(), 2);
    Ok(())
}

/// WAL is appended to objects that the store has in parts.
#[tokio::test(flavor = "multi_thread")]
async fn wal_round_trips_on_every_store() -> Result<()> {
    Fixture::on_each(wal_comes_back).await
}

async fn wal_comes_back(fixture: Fixture) -> Result<()> {
    const SEGMENT: u64 = 1 << 20;
    let (repository, timeline) = (fixture.repository.clone(), Timeline(1));
    let mut writer = WalWriter::new(repository.clone(), timeline, Lsn(SEGMENT), SEGMENT)?;
    let wal = noise(9, 2_500_000);
    let mut at = 0;
    for step in [1, 8192, 600_000, 1_000_000, 800_000] {
        writer.write(Lsn(SEGMENT + at as u64), &wal[at..at + step]).await?;
        at += step;
        let end = Lsn(SEGMENT + at as u64);
        assert_eq!(writer.flush().await?, end);
        assert_eq!(repository.wal_end(timeline, Lsn(SEGMENT), SEGMENT).await?, end);
    }
    writer.settle().await?;
    let list = repository.list_wal().await?;
    assert_eq!(list.whole[&timeline].keys().copied().collect::<Vec<_>>(), [1, 2]);
    assert_eq!(list.open.iter().map(|name| name.number).collect::<Vec<_>>(), [3]);
    for number in 1..=3 {
        let begin = (number - 1) as usize * SEGMENT as usize;
        let fetched = repository.fetch_segment(SegmentName { timeline, number }, SEGMENT).await?;
        let want = &wal[begin..at.min(begin + SEGMENT as usize)];
        assert!(fetched.unwrap().content.starts_with(want), "segment {number}");
    }
    Ok(())
}
