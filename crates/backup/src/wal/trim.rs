//! Removes archived WAL that no backup needs.

use super::names::{self, HISTORIES, OPEN_WAL, WAL};
use crate::{Backup, Error, Listed, Repository, Result, seal::Kind, unless_exists};
use sempre_model::Lsn;

impl Repository {
    /// Removes the complete and partial segments that end at or before `oldest`, on every timeline,
    /// except those from the start to the end of each of these backups. Returns their number.
    /// Histories stay, because they are small and are always needed to distinguish timelines.
    pub async fn trim_wal_except(
        &self,
        oldest: Lsn,
        backups: &[Backup],
        segment_bytes: u64,
    ) -> Result<usize> {
        let number_at = |lsn: Lsn| lsn.0 / segment_bytes;
        let is_old = |listed: &Listed, root: &str| {
            names::parse_key(&listed.key, root).is_some_and(|(_, number, _)| {
                let needs = |b: &Backup| (number_at(b.start)..=number_at(b.stop)).contains(&number);
                number < number_at(oldest) && !backups.iter().any(needs)
            })
        };
        if backups.iter().any(|backup| number_at(backup.stop) + 1 < number_at(oldest)) {
            self.mark_trimmed(Lsn(number_at(oldest) * segment_bytes)).await?;
        }
        let mut keys = self.wal_keys(0).await?;
        keys.complete.retain(|listed| is_old(listed, WAL));
        keys.partial.retain(|listed| is_old(listed, OPEN_WAL));
        let deleted = self.delete_many(&keys.complete).await?;
        let removed = deleted.into_iter().filter(|is_gone| *is_gone).count()
            + self.delete_partials(keys.partial).await?;
        if removed > 0 {
            self.store.barrier().await?;
        }
        Ok(removed)
    }

    /// The position before which the log between backups has been removed.
    pub async fn trimmed_before(&self) -> Result<Lsn> {
        Ok(self.list_histories().await?.trimmed)
    }

    /// Records that the gaps between backups before this position are no damage.
    async fn mark_trimmed(&self, at: Lsn) -> Result<()> {
        let mut marks = self.store.list(HISTORIES).await?;
        marks.retain(|listed| names::trimmed_of(&listed.key).is_some());
        if marks.iter().all(|listed| names::trimmed_of(&listed.key) < Some(at)) {
            unless_exists(self.put_using_reserve(Kind::History, &names::trimmed(at), &"").await)?;
            self.store.barrier().await?;
            self.delete_many(&marks).await?;
        }
        Ok(())
    }

    /// Deletes partial objects, which on S3 are given by the prefixes of their segments.
    async fn delete_partials(&self, partials: Vec<Listed>) -> Result<usize> {
        let (is_s3, mut removed) = (self.store.as_s3().is_some(), 0);
        for partial in partials {
            let objects = match is_s3 && partial.key.ends_with('/') {
                true => self.store.list(&partial.key).await?,
                false => vec![partial],
            };
            for object in objects {
                match self.store.delete_appended(&names::partial_object(&object.key)).await {
                    // The credentials may not delete, and each further attempt is billed.
                    Err(Error::TooEarly { .. }) if is_s3 => return Ok(removed),
                    Err(Error::TooEarly { .. }) => {}
                    deleted => removed += deleted.map(|()| 1)?,
                }
            }
        }
        Ok(removed)
    }
}
