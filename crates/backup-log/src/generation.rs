//! The generations that a repository has seen, which a cluster that takes it over must exceed.

use crate::log::Log;
use sempre_backup::Repository;
use sempre_backup_jobs::Result;
use sempre_model::engine::Positions;

/// The lowest generation that no primary of the repository's clusters had. `None` for WAL, whose
/// timelines are generations: there, the restore chooses the next one.
///
/// A generation is part of the names of transactions. If a new cluster reused one, the archiver
/// would take archived transactions that the cluster lacks for its own.
pub async fn unused_generation(repository: &Repository) -> Result<Option<u64>> {
    if repository.identity().engine.capabilities().positions == Positions::Bytes {
        return Ok(None);
    }
    let log = Log::salvage(repository, &repository.list_histories().await?).await?;
    let archived = log.map_or(0, |log| log.history.generation);
    Ok(Some(archived.max(repository.highest_generation().await?) + 1))
}
