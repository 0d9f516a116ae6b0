//! The requests that WAL takes on S3, and keys that may not delete.

use crate::common::{
    WalEnd,
    s3::{Behaviour, HASTE, Server},
};
use anyhow::Result;
use sempre_backup::{Error, Identity, Repository, S3, Secret, SegmentName, WalWriter};
use sempre_model::{Lsn, Timeline};
use std::sync::Arc;

const SEGMENT: u64 = 1 << 20;
const FIRST: SegmentName = SegmentName { timeline: Timeline(1), number: 1 };

pub async fn create(store: S3) -> Result<Repository> {
    store.probe().await?;
    let identity = Identity::new("id", "main", 7, 1);
    Ok(Repository::create(Arc::new(store), &Secret::random(), identity).await?)
}

async fn append(writer: &mut WalWriter, bytes: u64) -> sempre_backup::Result<Lsn> {
    writer.write(writer.end(), &vec![7; bytes as usize]).await?;
    writer.flush().await
}

#[tokio::test(flavor = "multi_thread")]
async fn segment_is_completed_without_reading_its_parts() -> Result<()> {
    for denies_deletes in [false, true] {
        let dir = tempfile::tempdir()?;
        let server = Server::start(dir.path()).await?;
        server.behave(Behaviour { denies_deletes, ..Behaviour::default() });
        let repository = create(S3::new(&server.config(), HASTE)?).await?;
        let mut writer = WalWriter::new(repository.clone(), Timeline(1), Lsn(SEGMENT), SEGMENT)?;
        for _ in 0..50 {
            append(&mut writer, 1000).await?;
        }
        server.take_log();
        assert_eq!(repository.segment_end(FIRST, SEGMENT).await?, Some(Lsn(SEGMENT + 50_000)));
        assert!(server.take_log().len() <= 6, "the end is found without reading every part");

        let end = append(&mut writer, SEGMENT).await?;
        writer.settle().await?;
        let log = server.take_log();
        let count = |kind: &str| log.iter().filter(|request| request.kind == kind).count();
        assert_eq!((count("GET"), count("DELETE")), (0, 1), "{log:?}");
        assert_eq!(
            repository.store.list("open-wal/").await?.len(),
            1 + usize::from(denies_deletes)
        );
        assert_eq!(repository.wal_end(Timeline(1), Lsn(SEGMENT), SEGMENT).await?, end);

        let removed = repository.trim_wal_except(Lsn(9 * SEGMENT), &[], SEGMENT).await?;
        assert_eq!(removed, if denies_deletes { 0 } else { 2 });
        assert_eq!(repository.store.list("open-wal/").await?.is_empty(), !denies_deletes);
        let deleted = repository.store.delete("identity").await;
        assert_eq!(matches!(deleted, Err(Error::TooEarly { .. })), denies_deletes);
    }
    Ok(())
}

/// Seals a partial segment while its writer appends without a pause.
pub async fn check_seal(repository: &Repository) -> Result<()> {
    let mut writer = WalWriter::new(repository.clone(), Timeline(1), Lsn(SEGMENT), SEGMENT)?;
    let mut acknowledged = append(&mut writer, 10).await?;
    let writing = async {
        while let Ok(end) = append(&mut writer, 10).await {
            acknowledged = end;
        }
    };
    let sealing = async {
        repository.seal_partials().await?;
        anyhow::Ok(repository.fetch_segment(FIRST, SEGMENT).await?.unwrap().end)
    };
    let ((), read) = tokio::join!(writing, sealing);
    assert_eq!(read?, acknowledged);
    repository.seal_partials().await?;
    assert_eq!(repository.segment_end(FIRST, SEGMENT).await?, Some(acknowledged));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_acknowledged_after_what_a_seal_has_read() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(dir.path()).await?;
    let latency = std::time::Duration::from_millis(20);
    server.behave(Behaviour { latency, ..Behaviour::default() });
    check_seal(&create(S3::new(&server.config(), HASTE)?).await?).await
}
