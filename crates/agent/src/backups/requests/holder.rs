//! Finds the database, file set or image to which a backup belongs.

use super::{BackupRequestHandler, failed, has_alarm, open, resolve_name};
use crate::backups::access::unusable;
use sempre_api::{ActionError, codes};
use sempre_backup::Repository;
use sempre_backup_jobs::{files::FileBackups, machine::ForgottenBackups};
use sempre_model::{ClusterState, backup::SourceId};

impl BackupRequestHandler {
    /// Opens the backups among which `backup` is. Also returns the key of their alarms, unless their
    /// source is no longer backed up to this repository.
    pub(super) async fn open_holder(
        &self,
        state: &ClusterState,
        repository: Option<&str>,
        backup: &str,
    ) -> Result<(Repository, Option<String>), ActionError> {
        let name = resolve_name(state, repository)?;
        let location = self.location(state, name)?;
        let opened = open(&location).await?;
        // The backup of an alarm may be gone.
        let holder = match alarmed(state, name, backup) {
            Some(SourceId::Image(image)) => opened.image(&image),
            _ => opened.holder_of(backup).await,
        };
        let holder = holder.map_err(failed)?;
        // The ID of any other backup has a `T` after its date.
        if backup.bytes().all(|byte| byte.is_ascii_hexdigit())
            && holder.backup(backup).await.is_err()
        {
            let files = FileBackups::beside(opened, &location).await;
            let files = files.map_err(|error| unusable(&location, error))?;
            if let Some(found) = file_set(state, name, &files, backup)? {
                return Ok(found);
            }
        }
        let key = match holder.image_name() {
            Some(image) => key_in(state, name, SourceId::Image(image.to_owned())),
            None => Some(name.to_owned()),
        };
        Ok((holder, key))
    }

    /// Updates the list of forgotten backups for the source with this key. File sets have their own.
    pub(super) async fn list_forgotten(
        &self,
        state: &ClusterState,
        key: Option<&str>,
        id: &str,
        is_forgotten: bool,
    ) -> Result<(), ActionError> {
        let source = key.and_then(|key| state.backups.source(&SourceId::parse(key)));
        let Some(source) = source.filter(|it| !matches!(it.id, SourceId::Files(_))) else {
            return Ok(());
        };
        let location = self.location(state, &source.repository)?;
        let listed = ForgottenBackups::set(&open(&location).await?, id, is_forgotten).await;
        listed.map_err(|error| unusable(&location, error))
    }
}

/// The file set or image of a repository that has an alarm for this backup.
fn alarmed(state: &ClusterState, repository: &str, backup: &str) -> Option<SourceId> {
    let own = state.backups.sources().filter(|it| it.repository == repository).map(|it| it.id);
    own.filter(|id| !id.is_database()).find(|id| has_alarm(state, &id.key(), backup))
}

/// The key of a source, if it is backed up to this repository.
fn key_in(state: &ClusterState, repository: &str, id: SourceId) -> Option<String> {
    state.backups.source(&id).filter(|it| it.repository == repository).map(|_| id.key())
}

fn file_set(
    state: &ClusterState,
    repository: &str,
    files: &FileBackups,
    snapshot: &str,
) -> Result<Option<(Repository, Option<String>)>, ActionError> {
    let refused =
        |why: &str| codes::REFUSED.error(format!("snapshot {snapshot} was not changed"), why);
    let alarmed = alarmed(state, repository, snapshot);
    let set = match (&alarmed, &files.sets_of(snapshot)[..]) {
        (Some(SourceId::Files(set)), _) => Some(set.as_str()),
        (_, []) => return Ok(None),
        (_, [set]) => *set,
        _ => return Err(refused("it matches several snapshots").next("Give the full ID.")),
    };
    let key = set.and_then(|set| key_in(state, repository, SourceId::Files(set.to_owned())));
    Ok(Some((files.of_set(set), key)))
}
