//! The versions of the configuration.

use crate::common::Fixture;
use anyhow::Result;
use sempre_model::Lsn;

#[tokio::test]
async fn simultaneous_writers_store_one_version() -> Result<()> {
    let fixture = Fixture::quick().await?;
    let repository = &fixture.repository;
    for value in 1..=20u64 {
        let put = || repository.put_configuration(&value, value, Lsn(value));
        tokio::try_join!(put(), put())?;
    }
    let versions = repository.configuration_versions().await?;
    assert_eq!(versions.len(), 20);
    assert_eq!(repository.configuration::<u64>(versions[19]).await?, 20);
    Ok(())
}
