//! Versions of the configuration, which a restore needs in addition to the data files. They are
//! never deleted.

use crate::{
    Error, Progress, Repository, Result, Verified, names::CONFIGURATION, seal::Kind, unless_exists,
};
use sempre_model::Lsn;
use serde::{
    Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

/// A version of the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigurationVersion {
    /// The sequence number. It orders the versions regardless of clocks.
    pub number: u32,
    /// When it was saved, ms since 1970.
    pub unix_ms: u64,
    /// The server's position at that time.
    pub lsn: Lsn,
}

impl ConfigurationVersion {
    pub(crate) fn key(self) -> String {
        format!("{CONFIGURATION}{:08}-{}-{:016X}", self.number, self.unix_ms, self.lsn.0)
    }

    fn parse(key: &str) -> Option<Self> {
        let mut words = key.strip_prefix(CONFIGURATION)?.split('-');
        let (number, unix_ms) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(Self { number, unix_ms, lsn: Lsn(u64::from_str_radix(words.next()?, 16).ok()?) })
    }
}

impl Repository {
    /// The versions, the oldest first.
    pub async fn configuration_versions(&self) -> Result<Vec<ConfigurationVersion>> {
        let listed = self.store.list(CONFIGURATION).await?;
        Ok(listed.iter().filter_map(|listed| ConfigurationVersion::parse(&listed.key)).collect())
    }

    /// Reads a version.
    pub async fn configuration<T: DeserializeOwned>(
        &self,
        version: ConfigurationVersion,
    ) -> Result<T> {
        self.get(Kind::Configuration, &version.key()).await
    }

    /// Stores a new version, unless the newest one is the same.
    pub async fn put_configuration<T>(&self, value: &T, unix_ms: u64, lsn: Lsn) -> Result<()>
    where
        T: Serialize + DeserializeOwned + PartialEq,
    {
        let newest = self.configuration_versions().await?.pop();
        if let Some(newest) = newest {
            match self.configuration::<T>(newest).await {
                Ok(stored) if stored == *value => return Ok(()),
                Err(error @ Error::Store { .. }) => return Err(error),
                _ => {}
            }
        }
        self.expect_owner().await?;
        let number = newest.map_or(1, |newest| newest.number + 1);
        let key = ConfigurationVersion { number, unix_ms, lsn }.key();
        // The archiver and a base backup can save the configuration in the same millisecond.
        unless_exists(self.put(Kind::Configuration, &key, value).await)?;
        self.store.barrier().await
    }

    /// Reads every version, and adds the damaged ones to `found`.
    pub async fn verify_configuration(
        &self,
        found: &mut Verified,
        progress: &Progress,
    ) -> Result<()> {
        for version in self.configuration_versions().await? {
            progress.check()?;
            let read = self.configuration::<IgnoredAny>(version).await;
            found.count(&version.key(), 0, read.map(drop))?;
        }
        Ok(())
    }
}
