//! Finds backups that have disappeared as a whole, which the objects that remain do not show.

use crate::{RepositoryLocation, Result, files::FileBackups};
use sempre_backup::Repository;
use sempre_model::backup::{BackupEnded, copies::DATABASE, files_scope, image_scope};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The newest backups of a repository, as the cluster knows them.
#[derive(Default, Serialize, Deserialize)]
pub struct Expected {
    /// The last backup of each file set.
    pub files: Vec<(String, Option<BackupEnded>)>,
    /// The last backup of each image.
    pub images: Vec<(String, Option<BackupEnded>)>,
    /// For a copy, the newest time that it restores of each protected thing, Unix ms.
    pub copied: BTreeMap<String, u64>,
}

fn ids(last: &[(String, Option<BackupEnded>)]) -> impl Iterator<Item = (&String, &String)> {
    last.iter().filter_map(|(name, ended)| Some((name, &ended.as_ref()?.outcome.as_ref().ok()?.id)))
}

impl Expected {
    /// Names each of these backups that the repository does not have.
    pub async fn lost(
        &self,
        repository: &Repository,
        place: &RepositoryLocation,
    ) -> Result<Vec<String>> {
        let (files, mut lost) = (FileBackups::beside(repository.clone(), place).await?, Vec::new());
        for (name, id) in ids(&self.files) {
            if files.sets_of(id).is_empty() {
                lost.push(format!(
                    "the newest snapshot of file set {name}, {id}, no longer exists"
                ));
            }
        }
        for (name, id) in Vec::from_iter(ids(&self.images)) {
            let image = repository.image(name)?;
            let is_listed = image.backups().await?.iter().any(|backup| backup.id == *id);
            if !is_listed && !image.forgotten().await?.contains(id) {
                lost.push(format!("the newest backup of image {name}, {id}, no longer exists"));
            }
        }
        if self.copied.is_empty() {
            return Ok(lost);
        }
        let found = newest_of_sources(repository, files).await?;
        for (name, unix_ms) in &self.copied {
            let is_lost = match name.as_str() {
                DATABASE => repository.backups().await?.is_empty(),
                _ => found.get(name) < Some(unix_ms),
            };
            if is_lost {
                lost.push(format!(
                    "the newest backup of {name} no longer exists in the copy; copy to {} again",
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
