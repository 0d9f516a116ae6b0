//! Finds backups that have disappeared as a whole, which the objects that remain do not show.

use crate::{
    OptionalEngine, RepositoryLocation, Result,
    files::{FileBackups, describe_missing},
    machine::SnapshotList,
    newest,
};
use sempre_backup::Repository;
use sempre_model::backup::{DATABASE, NewestBackup, SourceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The precision of the times of stored objects, ms.
const PRECISION_MS: u64 = 1000;

/// The newest backups of a repository, as the cluster knows them.
#[derive(Default, Serialize, Deserialize)]
pub struct Expected {
    /// For an original, the newest backup of each protected thing.
    pub newest: BTreeMap<String, NewestBackup>,
    /// For a copy, the newest time that it restores of each protected thing, Unix ms.
    pub copied: BTreeMap<String, u64>,
    /// The copy is one of several disks that are swapped, so it may be absent.
    pub is_swapped: bool,
}

/// Whether a backup has disappeared, and no later one has replaced it.
async fn is_missing(holder: &Repository, newest: &NewestBackup) -> Result<bool> {
    let (NewestBackup { id, at_unix_ms }, catalog) = (newest, holder.catalog().await?);
    let is_explained =
        catalog.backups.iter().any(|it| it.id == *id || it.began_unix_ms >= *at_unix_ms)
            || catalog.damaged_ids().any(|it| *it == *id)
            || holder.forgotten().await?.contains(id);
    Ok(!is_explained)
}

impl Expected {
    /// Names each of these backups that the repository does not have, and each file snapshot that
    /// only the repository's own list still has.
    pub async fn lost(
        &self,
        engine: OptionalEngine,
        repository: &Repository,
        place: &RepositoryLocation,
    ) -> Result<Vec<String>> {
        let (files, mut lost) = (FileBackups::beside(repository.clone(), place).await?, Vec::new());
        for (key, newest) in &self.newest {
            let source = SourceId::parse(key);
            let (holder, what) = match &source {
                SourceId::Files(_) if !files.sets_of(&newest.id).is_empty() => continue,
                SourceId::Files(set) => (files.of_set(Some(set)), format!("snapshot of {source}")),
                SourceId::Image(name) => (repository.image(name)?, format!("backup of {source}")),
                SourceId::Database(_) => (repository.clone(), "backup of the database".into()),
            };
            if is_missing(&holder, newest).await? {
                lost.push(format!("the newest {what}, {}, no longer exists", newest.id));
            }
        }
        let mut missing = SnapshotList::missing(&files, None).await?;
        missing.retain(|id| self.newest.values().all(|it| it.id != *id));
        let listed = (!missing.is_empty()).then(|| describe_missing(&missing));
        if self.copied.is_empty() {
            return Ok(lost.into_iter().chain(listed).collect());
        }
        let mut found = newest_of_sources(repository, files).await?;
        let database = newest_of_database(engine, repository).await?.0;
        found.extend(database.map(|unix_ms| (DATABASE.into(), unix_ms + PRECISION_MS)));
        for (name, unix_ms) in &self.copied {
            if found.get(name) < Some(unix_ms) {
                lost.push(format!(
                    "the newest state of {name} no longer exists in the copy; it was lost or forgotten, so copy to {} again",
                    place.name
                ));
            }
        }
        Ok(lost.into_iter().chain(listed).collect())
    }
}

/// The end time of the newest backup of each file set and image, Unix ms.
pub(crate) async fn newest_of_sources(
    target: &Repository,
    files: FileBackups,
) -> Result<BTreeMap<String, u64>> {
    let snapshots = files.snapshots.readable;
    let mut all = BTreeMap::new();
    all.extend(
        snapshots
            .into_iter()
            .filter_map(|it| Some((SourceId::Files(it.set?).key(), it.at_unix_ms + it.took_ms))),
    );
    for name in target.image_names().await? {
        let newest = target.image(&name)?.backups().await?.pop();
        all.extend(newest.map(|it| (SourceId::Image(name).key(), it.ended_unix_ms)));
    }
    Ok(all)
}

/// The newest time to which the database can be restored, Unix ms, and whether a gap limits it.
pub(crate) async fn newest_of_database(
    engine: OptionalEngine,
    target: &Repository,
) -> Result<(Option<u64>, bool)> {
    let backups = target.backups().await?;
    if backups.is_empty() {
        return Ok((None, false));
    }
    let coverage = engine.coverage(target, newest(&backups)).await?;
    let windows = coverage.windows(target, newest(&backups), None).await?;
    let unix_ms = windows.iter().map(|it| it.to_unix_ms.max(it.from_unix_ms)).max();
    Ok((unix_ms, !coverage.gaps(newest(&backups)).is_empty()))
}
