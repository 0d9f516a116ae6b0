//! Tells the user of archived transactions that a restore does not include.

use crate::backup::location;
use sempre_backup::Repository;
use sempre_backup_jobs::left_out;
use sempre_model::backup::{RecoveryTarget, TargetPoint};

/// A note for each abandoned timeline that the user may have expected in a restore to this target.
pub async fn notes(repository: &Repository, target: &RecoveryTarget) -> Vec<String> {
    let is_implied = matches!(target.goal, TargetPoint::Latest | TargetPoint::Time(_));
    if target.timeline.is_some() || !is_implied {
        return Vec::new();
    }
    let found = match left_out::abandoned(location::optional_engine(repository), repository).await {
        Ok(found) => found,
        Err(error) => return vec![format!("abandoned timelines could not be read: {error}")],
    };
    let engine = repository.identity().engine;
    let describe = |commits: &left_out::ArchivedCommits| {
        format!(
            "the repository also has {}, which a failover or a restore has left out of the current \
             history; to get them, run `sempre restore --timeline {timeline} --target DIR` with \
             the same repository",
            commits.describe(engine),
            timeline = commits.timeline
        )
    };
    found.iter().map(describe).collect()
}
