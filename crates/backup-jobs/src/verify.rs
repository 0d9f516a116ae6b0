//! The verification of a whole repository.

use crate::{
    BackupEngine, RepositoryLocation, Result,
    expected::Expected,
    files::{Checked, FileBackups},
    unix_ms,
};
use sempre_backup::{Progress, Repository, Verified, VerifyOptions};
use sempre_model::backup::copies::RepositoryReport;
use std::sync::Arc;

/// Reads everything but the file backups.
pub async fn objects(
    repository: &Repository,
    progress: &Arc<Progress>,
) -> sempre_backup::Result<Verified> {
    let options = VerifyOptions::default();
    let mut verified = repository.verify(None, options, progress.clone()).await?;
    repository.verify_images(&mut verified, options, progress).await?;
    repository.verify_wal(&mut verified, progress.clone()).await?;
    repository.verify_configuration(&mut verified, progress).await?;
    Ok(verified)
}

/// Whether damage caused `error` when the repository was opened with the cluster's key.
pub async fn is_damage(location: &RepositoryLocation, error: &sempre_backup::Error) -> bool {
    use sempre_backup::Error::{Damaged, Missing, NoRepository, WrongKey};
    match (error, location.store()) {
        (Damaged { .. } | Missing { .. } | WrongKey { .. }, _) => true,
        // An empty directory may be a mount point that only this machine has not mounted.
        (NoRepository { .. }, Ok(store)) => {
            store.list("").await.is_ok_and(|objects| !objects.is_empty())
        }
        _ => false,
    }
}

/// Verifies a repository, and stores the findings in it.
pub(crate) async fn scheduled(
    engine: &dyn BackupEngine,
    location: &RepositoryLocation,
    expected: &Expected,
    progress: Arc<Progress>,
) -> Result<RepositoryReport> {
    let repository = location.open().await?;
    // This comes first, because retention may remove those backups during the verification.
    let lost = expected.lost(engine, &repository, location).await;
    let verified = objects(&repository, &progress).await?;
    let Checked { damages, mut known, .. } =
        FileBackups::beside(repository.clone(), location).await?.files.check(progress).await?;
    known.add(&verified);
    repository.record_damage(&known).await?;
    repository.take_inventory(unix_ms()).await?;
    let backups = repository.backups().await?;
    let gaps = engine.coverage(&repository, &backups).await?.gaps(&backups).into_values();
    let gaps =
        gaps.map(|ids| format!("a part of the log is missing after backup {}", ids.join(", ")));
    let damage =
        match verified.damages.into_iter().map(|it| it.why).chain(damages).chain(gaps).next() {
            None => lost?.into_iter().next(),
            found => found,
        };
    Ok(RepositoryReport {
        verified: Some(location.name.clone()),
        damage,
        ..RepositoryReport::default()
    })
}
