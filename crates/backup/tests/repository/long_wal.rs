//! Archives with many segments, bulk loads, and outages.

use crate::{
    common::{
        Fixture, noise,
        s3::{Behaviour, Fault, HASTE, Server},
    },
    s3_wal::create,
};
use anyhow::Result;
use sempre_backup::{RetryPolicy, S3, SegmentName, WalWriter};
use sempre_model::{Lsn, Timeline};
use std::{fs, sync::Arc, time::Duration};

const SEGMENT: u64 = 2 << 20;
const TIMELINE: Timeline = Timeline(1);

#[tokio::test(flavor = "multi_thread")]
async fn listing_has_the_wanted_range_and_the_end_of_each_timeline() -> Result<()> {
    Fixture::on_each(async |fixture| {
        let bucket = fixture.stored().join("bucket/here");
        let root = if bucket.exists() { bucket } else { fixture.stored() };
        let first = Vec::from_iter((3..40).chain(5_000..6_100));
        for (timeline, numbers) in [(1, first.clone()), (2, Vec::from_iter(6_099..6_200))] {
            let dir = root.join(format!("wal/{timeline:08X}"));
            fs::create_dir_all(&dir)?;
            numbers.iter().try_for_each(|n| fs::write(dir.join(format!("{n:016X}")), "x"))?;
        }
        let repository = &fixture.repository;
        let mut writer =
            WalWriter::new(repository.clone(), Timeline(2), Lsn(6_200 * SEGMENT), SEGMENT)?;
        writer.write(writer.end(), &[7; 100]).await?;
        writer.flush().await?;

        for from in [0, 20, 6_000, 6_150, u64::MAX] {
            let list = repository.list_wal_from(from).await?;
            let listed = Vec::from_iter(list.whole[&TIMELINE].keys().copied());
            let wanted = first.iter().filter(|number| **number >= from).count();
            assert!(first.ends_with(&listed), "from {from}");
            assert!((wanted.max(16)..wanted + 40).contains(&listed.len()), "from {from}");
            assert_eq!(list.whole[&Timeline(2)].keys().next_back(), Some(&6_199));
            assert_eq!(list.open, [SegmentName { timeline: Timeline(2), number: 6_200 }].into());
        }
        assert_eq!(
            repository.trim_wal_except(Lsn(6_099 * SEGMENT), &[], SEGMENT).await?,
            first.len() - 1
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn inventory_replaces_the_listing_of_old_segments_while_it_is_plausible() -> Result<()> {
    Fixture::on_each(async |fixture| {
        let bucket = fixture.stored().join("bucket/here");
        let root = if bucket.exists() { bucket } else { fixture.stored() };
        let path = |timeline: u32, n: u64| root.join(format!("wal/{timeline:08X}/{n:016X}"));
        let store = |timeline, mut numbers: std::ops::Range<u64>| {
            fs::create_dir_all(path(timeline, 0).parent().unwrap())?;
            numbers.try_for_each(|number| fs::write(path(timeline, number), "x"))
        };
        let numbers = |list: sempre_backup::WalList| {
            Vec::from_iter(list.whole.into_iter().map(|(t, w)| (t, Vec::from_iter(w.into_keys()))))
        };
        let repository = &fixture.repository;
        store(1, 3..40)?;
        repository.take_inventory(1).await?;
        assert!(repository.with_inventory(1).await?.is_none(), "a short log is listed");

        store(1, 100..5_000)?;
        store(2, 4_999..10_200)?;
        repository.take_inventory(2).await?;
        store(2, 10_200..10_250)?;
        store(3, 10_249..10_300)?;
        let (brief, at) = repository.with_inventory(3).await?.unwrap();
        let list = brief.list_wal().await?;
        // Each listed segment has one byte.
        assert!(at == 2 && list.stored_bytes < 200, "{} were listed", list.stored_bytes);
        assert!(numbers(list) == numbers(repository.list_wal().await?));

        assert!(repository.with_inventory(3 * 86_400_000).await?.is_none(), "it is too old");
        fs::remove_file(path(1, 100))?;
        assert!(repository.with_inventory(3).await?.is_none(), "old segments were removed");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_uploads_count_only_up_to_the_first_missing_segment() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(dir.path()).await?;
    let repository = create(S3::new(&server.config(), HASTE)?).await?;
    server.behave(Behaviour { latency: Duration::from_secs(1), ..Behaviour::default() });
    let wal = noise(1, 1000).repeat(3 * SEGMENT as usize / 1000 + 1);
    let wal = &wal[..3 * SEGMENT as usize];
    let mut writer = WalWriter::new(repository.clone(), TIMELINE, Lsn(0), SEGMENT)?.with_uploads(4);
    writer.write(Lsn(0), wal).await?;
    assert_eq!(writer.flushed(), Lsn(0), "three uploads are in flight");
    writer.finish_segment().await?;
    server.behave(Behaviour::default());
    let last = SegmentName { timeline: TIMELINE, number: 2 };
    let fetched = repository.fetch_segment(last, SEGMENT).await?.unwrap();
    assert!(fetched.content == wal[2 * SEGMENT as usize..]);

    // As after a crash before the second upload had ended.
    repository.store.delete("wal/00000001/0000000000000001.ahead").await?;
    let listed = async || {
        let list = repository.list_wal().await.unwrap();
        Vec::from_iter(list.whole[&TIMELINE].keys().copied())
    };
    assert_eq!(listed().await, [0]);
    // Once the segments are acknowledged, the missing one is a gap.
    assert_eq!(writer.flush().await?, Lsn(3 * SEGMENT));
    assert_eq!(listed().await, [0, 2]);
    assert_eq!(repository.trim_wal_except(Lsn(3 * SEGMENT), &[], SEGMENT).await?, 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_outlasts_an_outage_until_it_is_cancelled() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(&dir.path().join("s3")).await?;
    let policy = RetryPolicy { outage: Duration::from_secs(600), ..HASTE };
    let mut fixture = Fixture::on(dir, Arc::new(S3::new(&server.config(), policy)?)).await?;
    fixture.put("base/5/1", &noise(1, 300_000));
    let outage = || server.faults([Fault::Busy; 7]);
    outage();
    assert!(
        matches!(fixture.repository.backups().await, Err(sempre_backup::Error::Store { .. })),
        "a request does not wait"
    );
    server.no_faults();

    let backup = fixture.back_up().await?;
    outage();
    fixture.check(&backup).await?;

    server.always(Some(Fault::Busy));
    let (progress, target) =
        (Arc::<sempre_backup::Progress>::default(), fixture.dir.path().join("cancelled"));
    let restore = fixture.repository.restore_files(
        &backup,
        &target,
        Default::default(),
        Arc::clone(&progress),
    );
    let requests = server.requests();
    let cancel = async {
        while server.requests() <= requests + HASTE.tries as usize {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        progress.cancel();
    };
    assert!(tokio::join!(restore, cancel).0.is_err());
    Ok(())
}
