//! The Object Lock protection period of each backup.
//!
//! A backup is protected until the retention of any object that it needs ends. That is the oldest of its
//! packs, which may belong to an earlier backup, its first WAL segment, and the objects that all
//! backups need.

use crate::{
    Backup, ObjectLock, Repository, Result, SegmentName,
    names::{self, IDENTITY, KEYS, PACKS, REPOSITORY, SEGMENTS},
    store::Listed,
    unless_damaged,
    wal::{self, HISTORIES, WAL},
};
use std::collections::BTreeMap;

/// The protection of the backups in a bucket with Object Lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protection {
    /// The bucket's default retention.
    pub lock: ObjectLock,
    /// When the protection of each backup ends, ms since 1970. 0: an object was never protected.
    pub until_unix_ms: BTreeMap<String, u64>,
}

impl Repository {
    /// None if the store has no default retention.
    pub async fn protection(&self, backups: &[Backup]) -> Result<Option<Protection>> {
        let Some(s3) = self.store.as_s3() else { return Ok(None) };
        let Some(lock) = s3.object_lock().await? else { return Ok(None) };
        let shared = self.shared_objects().await?;
        let mut written = BTreeMap::new();
        let has_wal = self.image_name().is_none();
        for prefix in [PACKS, SEGMENTS].into_iter().chain(has_wal.then_some(WAL)) {
            let listed = self.store.list(prefix).await?.into_iter();
            written.extend(listed.map(|listed| (listed.key, listed.written_unix_ms)));
        }
        let mut until_unix_ms = BTreeMap::new();
        for backup in backups {
            let first = || SegmentName::at(backup.timeline, backup.start, backup.wal_segment_bytes);
            let mut keys = Vec::from_iter(has_wal.then(|| wal::whole(first())));
            for number in 0..backup.sorted_segments + backup.late_segments {
                let list = names::segment(&backup.id, number);
                let packs = unless_damaged(self.packs_of(&list).await)?.unwrap_or_default();
                keys.extend(packs.iter().map(|pack| pack.name()).chain([list]));
            }
            let own = keys.iter().filter_map(|key| Some((*written.get(key)?, key)));
            let all = own.chain(shared.iter().map(|listed| (listed.written_unix_ms, &listed.key)));
            let Some((oldest_ms, key)) = all.min() else { continue };
            // The bucket may have had another retention when the object was written.
            let until = s3.retained_until(&self.store_key(key)).await?;
            let until = until.unwrap_or(oldest_ms + lock.retention_ms);
            until_unix_ms.insert(backup.id.clone(), until);
        }
        Ok(Some(Protection { lock, until_unix_ms }))
    }

    /// Writes the small objects that all backups need again, so that they are protected as long as a
    /// new backup is. Does nothing without Object Lock.
    pub async fn renew_protection(&self) -> Result<()> {
        let Some(s3) = self.store.as_s3() else { return Ok(()) };
        if s3.object_lock().await?.is_some() {
            for listed in self.shared_objects().await? {
                s3.rewrite(&listed.key).await?;
            }
        }
        Ok(())
    }

    async fn shared_objects(&self) -> Result<Vec<Listed>> {
        let Some(s3) = self.store.as_s3() else { return Ok(Vec::new()) };
        let mut objects = vec![s3.head(REPOSITORY).await?, s3.head(IDENTITY).await?];
        objects.extend(self.store.list(KEYS).await?);
        if self.image_name().is_none() {
            objects.extend(self.store.list(HISTORIES).await?);
            objects.extend(self.store.list(names::CONFIGURATION).await?.pop());
        }
        Ok(objects)
    }
}
