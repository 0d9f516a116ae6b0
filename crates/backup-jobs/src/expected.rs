//! Finds backups that have disappeared as a whole, which the objects that remain do not show.

use crate::{BackupEngine, RepositoryLocation, Result, files::FileBackups, newest};
use sempre_backup::Repository;
use sempre_model::backup::{BackupEnded, copies::DATABASE, files_scope, image_scope};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The precision of the times of stored objects, ms.
const PRECISION_MS: u64 = 1000;

/// The newest backups of a repository, as the cluster knows them.
#[derive(Default, Serialize, Deserialize)]
pub struct Expected {
    /// The last backup of the database.
    pub database: Option<BackupEnded>,
    /// The last backup of each file set.
    pub files: Vec<(String, Option<BackupEnded>)>,
    /// The last backup of each image.
    pub images: Vec<(String, Option<BackupEnded>)>,
    /// The number of backups of each protected thing after the last retention.
    pub counts: BTreeMap<String, u32>,
    /// For a copy, the newest time that it restores of each protected thing, Unix ms.
    pub copied: BTreeMap<String, u64>,
}

impl Expected {
    /// The ID of the last backup of a protected thing, if it has disappeared.
    async fn missing(
        &self,
        holder: &Repository,
        scope: &str,
        last: &Option<BackupEnded>,
    ) -> Result<Option<String>> {
        let Some(BackupEnded { at_unix_ms, outcome: Ok(made), .. }) = last else { return Ok(None) };
        let (listed, forgotten) = (holder.backups().await?, holder.forgotten().await?);
        // `backup prune` leaves no trace of a forgotten backup but a new count.
        let was_pruned = match self.counts.get(scope) {
            Some(&count) => {
                Some(count) != made.there && listed.len() + forgotten.len() >= count as usize
            }
            None => scope == DATABASE,
        };
        let is_explained = was_pruned
            || forgotten.contains(&made.id)
            || listed.iter().any(|it| it.id == made.id || it.began_unix_ms >= *at_unix_ms)
            || holder.catalog().await?.damaged_ids().any(|id| *id == made.id);
        Ok((!is_explained).then(|| made.id.clone()))
    }

    /// Names each of these backups that the repository does not have.
    pub async fn lost(
        &self,
        engine: &dyn BackupEngine,
        repository: &Repository,
        place: &RepositoryLocation,
    ) -> Result<Vec<String>> {
        let (files, mut lost) = (FileBackups::beside(repository.clone(), place).await?, Vec::new());
        if let Some(id) = self.missing(repository, DATABASE, &self.database).await? {
            lost.push(format!("the newest backup of the database, {id}, no longer exists"));
        }
        for (name, last) in &self.files {
            if let Some(id) =
                self.missing(&files.of_set(Some(name)), &files_scope(name), last).await?
                && files.sets_of(&id).is_empty()
            {
                lost.push(format!(
                    "the newest snapshot of file set {name}, {id}, no longer exists"
                ));
            }
        }
        for (name, last) in &self.images {
            if let Some(id) =
                self.missing(&repository.image(name)?, &image_scope(name), last).await?
            {
                lost.push(format!("the newest backup of image {name}, {id}, no longer exists"));
            }
        }
        if self.copied.is_empty() {
            return Ok(lost);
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
        Ok(lost)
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
            .filter_map(|it| Some((files_scope(&it.set?), it.at_unix_ms + it.took_ms))),
    );
    for name in target.image_names().await? {
        all.extend(
            target
                .image(&name)?
                .backups()
                .await?
                .pop()
                .map(|it| (image_scope(&name), it.ended_unix_ms)),
        );
    }
    Ok(all)
}

/// The newest time to which the database can be restored, Unix ms, and whether a gap limits it.
pub(crate) async fn newest_of_database(
    engine: &dyn BackupEngine,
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
