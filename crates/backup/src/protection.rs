//! The Object Lock protection period of each backup.
//!
//! A backup is protected until the retention of any object that it needs ends. That is the oldest of its
//! packs, which may belong to an earlier backup, its first WAL segment, and the objects that all
//! backups need.

use crate::{
    Backup, ObjectLock, PackRef, Repository, Result, S3, SegmentName,
    names::{self, IDENTITY, KEYS, REPOSITORY},
    store::Listed,
    task::concurrently,
    unless_damaged, unless_missing,
    wal::{self, HISTORIES},
};
use futures_util::FutureExt;
use std::collections::{BTreeMap, BTreeSet};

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
        let mut keys = Vec::new();
        for backup in backups {
            keys.push(self.oldest_objects(backup).await?);
        }
        // Backups share most of their oldest packs.
        let distinct = BTreeSet::from_iter(keys.iter().flatten());
        let times = concurrently(distinct.iter().map(|key| self.written_unix_ms(s3, key))).await?;
        let written = BTreeMap::from_iter(distinct.into_iter().zip(times));
        let mut oldest = Vec::new();
        for (backup, keys) in backups.iter().zip(&keys) {
            let own = keys.iter().filter_map(|key| Some((written[key]?, key)));
            let all = own.chain(shared.iter().map(|listed| (listed.written_unix_ms, &listed.key)));
            oldest.extend(all.min().map(|(ms, key)| (&backup.id, ms, self.store_key(key))));
        }
        // The bucket may have had another retention when the object was written.
        let retained = concurrently(oldest.iter().map(|(.., key)| s3.retained_until(key))).await?;
        let until = oldest.iter().zip(retained).map(|((id, written_ms, _), until)| {
            ((*id).clone(), until.unwrap_or(written_ms + lock.retention_ms))
        });
        let until_unix_ms = until.collect();
        Ok(Some(Protection { lock, until_unix_ms }))
    }

    /// The keys among which a backup's oldest object is: its first WAL segment, the first part of its
    /// file list, and the first pack that it uses of each backup.
    async fn oldest_objects(&self, backup: &Backup) -> Result<Vec<String>> {
        let lists = backup.file_lists();
        let packs = concurrently(lists.iter().map(|list| self.packs_of(list).map(unless_damaged)));
        let mut packs = Vec::from_iter(packs.await?.into_iter().flatten().flatten());
        packs.sort_unstable();
        packs.dedup_by(|later, first| later.backup == first.backup);
        let mut keys = Vec::from_iter(packs.iter().map(PackRef::name));
        keys.extend(lists.into_iter().next());
        if self.image_name().is_none() {
            let first = SegmentName::at(backup.timeline, backup.start, backup.wal_segment_bytes);
            keys.extend([wal::whole(first), wal::ahead(first)]);
        }
        Ok(keys)
    }

    /// When an object was written. None if it does not exist.
    async fn written_unix_ms(&self, s3: &S3, key: &str) -> Result<Option<u64>> {
        Ok(unless_missing(s3.head(&self.store_key(key)).await)?.map(|it| it.written_unix_ms))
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
