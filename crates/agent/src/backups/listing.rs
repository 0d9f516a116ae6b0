//! The contents of a repository, as `sempre backup list` shows them.

use super::{
    access::{open, unusable},
    windows::without_failed_replays,
};
use sempre_api::{
    ActionError,
    backup::{ListedBackup, ListedImageBackup, ListedSnapshot, Listing, ObjectLock, Window},
};
use sempre_backup_jobs::{
    FilesSnapshot, OptionalEngine, RepositoryLocation, files::FileBackups, images,
};
use sempre_engine::AgentSnapshot;
use sempre_member::clock;

/// An archiver is not up to date if it lags by more than this plus its flush interval, in ms.
const BEHIND_MAX_MS: u64 = 5_000;

/// Whether an archiver keeps a repository up to date.
pub(super) fn is_archived(snapshot: &AgentSnapshot, repository: &str) -> bool {
    let limit = BEHIND_MAX_MS + snapshot.record.policy.archive_flush_interval_ms;
    snapshot.heard.values().any(|heard| {
        let age_ms = clock::now_ms().saturating_sub(heard.at);
        heard
            .observation
            .archives
            .get(repository)
            .is_some_and(|view| view.behind_ms.max(age_ms) < limit)
    })
}

/// Lists a repository. If `is_archived`, an archiver keeps it up to date, so the last recovery
/// window extends to the present.
pub async fn listing(
    engine: OptionalEngine,
    location: &RepositoryLocation,
    is_archived: bool,
) -> Result<Listing, ActionError> {
    let opened = open(location).await?;
    let failed = |error: sempre_backup_jobs::Error| unusable(location, error);
    // An old segment may be unreadable, as in an archive tier, although it can be listed.
    if let Ok(Some((brief, at))) = opened.with_inventory(clock::now_unix_ms()).await {
        let listing = contents(engine, location, brief, is_archived).await.map_err(failed)?;
        // Only a complete listing can confirm a gap.
        if listing.gaps.is_empty() {
            return Ok(Listing { log_checked_unix_ms: Some(at), ..listing });
        }
    }
    contents(engine, location, opened, is_archived).await.map_err(failed)
}

async fn contents(
    engine: OptionalEngine,
    location: &RepositoryLocation,
    opened: sempre_backup::Repository,
    is_archived: bool,
) -> sempre_backup_jobs::Result<Listing> {
    let backups = opened.backups().await?;
    let coverage = engine.coverage(&opened, &backups).await?;
    let held = opened.held().await?;
    let accepted = opened.accepted().await?;
    let protection = opened.protection(&backups).await?;
    let now = is_archived.then(clock::now_unix_ms);
    let windows = coverage.windows(&opened, &backups, now).await?;
    let failed_replays = opened.failed_replays(&backups).await?;
    let ends = backups.iter().map(|b| (b.ended_unix_ms, failed_replays.contains(&b.id)));
    let windows = without_failed_replays(windows, &Vec::from_iter(ends));
    // Damage to the file backups must not hide the other backups.
    let snapshots = snapshots(&opened, location).await;
    let files_error = snapshots.as_ref().err().map(ToString::to_string);
    let (files, unreadable) = snapshots.unwrap_or_default();
    let damage = opened.known_damage().await?;
    let images = image_backups(&opened).await?;
    let sizes = backups.iter().map(|backup| backup.stats.stored_bytes);
    let sizes = sizes.chain(images.iter().map(|image| image.stored_bytes));
    let backup_bytes = sizes.sum();
    let usage = opened.usage(backup_bytes, coverage.stored_bytes()).await?;
    let gaps = coverage.gaps(&backups).into_keys().collect();
    let listed = |backup: sempre_backup::Backup| ListedBackup {
        protected_until_unix_ms: protection
            .as_ref()
            .and_then(|p| p.until_unix_ms.get(&backup.id).copied()),
        held: held.contains(&backup.id),
        accepted: accepted.contains(&backup.id),
        rewritten_bytes: backup.stats.rewritten_bytes,
        noise_bytes: backup.stats.noise_bytes,
        checked_pages: backup.stats.checked_pages,
        read_bytes: backup.stats.read_bytes,
        unread_bytes: backup.stats.unread_bytes,
        compared_because: backup.compared_because.clone(),
        alarms: backup.alarms.clone(),
        notes: backup.notes.clone(),
        position: coverage.position(&backup),
        reach: coverage.end_after(&backup),
        id: backup.id,
        parent: backup.parent,
        member: backup.member,
        began_unix_ms: backup.began_unix_ms,
        ended_unix_ms: backup.ended_unix_ms,
        timeline: backup.timeline,
        start: backup.start,
        stop: backup.stop,
        bytes: backup.stats.bytes,
        new_bytes: backup.stats.new_bytes,
        stored_bytes: backup.stats.stored_bytes,
        took_ms: backup.stats.took_ms,
    };
    Ok(Listing {
        repository: location.name.clone(),
        place: location.store.to_string(),
        backups: backups.into_iter().map(listed).collect(),
        windows: windows
            .into_iter()
            .map(|w| Window {
                from_unix_ms: w.from_unix_ms,
                to_unix_ms: w.to_unix_ms.max(w.from_unix_ms),
                open: w.open,
            })
            .collect(),
        stored_bytes: usage.bytes,
        stored_bytes_is_lower_bound: usage.is_lower_bound,
        files,
        engine: opened.identity().engine,
        images,
        gaps,
        log_checked_unix_ms: None,
        never_drilled: false,
        failed_replays,
        files_error,
        damaged: damage.backups.into_iter().chain(unreadable).collect(),
        object_lock: protection
            .map(|p| ObjectLock { mode: p.lock.mode, retention_ms: p.lock.retention_ms }),
    })
}

/// The file snapshots in a repository, and the IDs of the unreadable ones.
async fn snapshots(
    repository: &sempre_backup::Repository,
    location: &RepositoryLocation,
) -> sempre_backup_jobs::Result<(Vec<ListedSnapshot>, Vec<String>)> {
    let files = FileBackups::beside(repository.clone(), location).await?;
    let flags = files.of_set(None);
    let (held, accepted) = (flags.held().await?, flags.accepted().await?);
    let snapshot = |snapshot: FilesSnapshot| ListedSnapshot {
        held: held.contains(&snapshot.id),
        accepted: accepted.contains(&snapshot.id),
        alarms: snapshot.alarms,
        notes: snapshot.notes,
        id: snapshot.id,
        files: snapshot.set,
        member: snapshot.member,
        at_unix_ms: snapshot.at_unix_ms,
        paths: snapshot.paths,
        entries: snapshot.entries,
        bytes: snapshot.bytes,
        stored_bytes: snapshot.stored_bytes,
        took_ms: snapshot.took_ms,
    };
    Ok((files.snapshots.readable.into_iter().map(snapshot).collect(), files.snapshots.unreadable))
}

/// The backups of all images in a repository.
async fn image_backups(
    repository: &sempre_backup::Repository,
) -> sempre_backup_jobs::Result<Vec<ListedImageBackup>> {
    let mut listed = Vec::new();
    for name in repository.image_names().await? {
        let (image, backups) =
            (repository.image(&name)?, images::backups(repository, &name).await?);
        let (held, accepted) = (image.held().await?, image.accepted().await?);
        let manifests = Vec::from_iter(backups.iter().map(|backup| backup.manifest.clone()));
        let until =
            image.protection(&manifests).await?.map(|p| p.until_unix_ms).unwrap_or_default();
        listed.extend(backups.iter().zip(manifests).map(|(backup, manifest)| ListedImageBackup {
            image: name.clone(),
            path: backup.path().to_owned(),
            data_bytes: backup.data_bytes(),
            held: held.contains(&manifest.id),
            accepted: accepted.contains(&manifest.id),
            protected_until_unix_ms: until.get(&manifest.id).copied(),
            id: manifest.id,
            parent: manifest.parent,
            member: manifest.member,
            at_unix_ms: manifest.began_unix_ms,
            bytes: manifest.stats.bytes,
            read_bytes: manifest.stats.read_bytes,
            new_bytes: manifest.stats.new_bytes,
            stored_bytes: manifest.stats.stored_bytes,
            took_ms: manifest.stats.took_ms,
            alarms: manifest.alarms,
        }));
    }
    Ok(listed)
}
