//! Archived transactions that a change of primary or a restore leaves out.
//!
//! Every command that gives up commits describes them with this module, before and afterwards.

use crate::{OptionalEngine, RepositoryLocation, Result, newest, show_time};
use sempre_backup::Repository;
use sempre_model::{Engine, Lsn, Timeline, site::LogPosition};
use std::time::Duration;
use tokio::time::timeout;

/// A repository may have been lost with the primary, and must not keep an operator waiting.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The transactions at the end of an archived timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedCommits {
    /// The timeline that a restore must follow to get them.
    pub timeline: Timeline,
    /// The position after which they begin, or 0 if that is not known.
    pub after: Lsn,
    /// The position of the last one.
    pub last: Lsn,
    /// The time of the last one, ms since 1970.
    pub last_unix_ms: u64,
    /// The IDs of the backups from which a restore reaches them.
    pub backups: Vec<String>,
}

impl ArchivedCommits {
    /// Their positions and their time.
    pub fn describe(&self, engine: Engine) -> String {
        let after = match self.after {
            Lsn(0) => String::new(),
            after => format!(" after {}", engine.position_text(after)),
        };
        let (last, time) = (engine.position_text(self.last), show_time(self.last_unix_ms));
        format!(
            "transactions{after} up to {last} on timeline {}, the last of {time}",
            self.timeline
        )
    }

    /// How to get them from a repository of the cluster.
    pub fn remedy(&self, repository: &str) -> String {
        match self.backups.is_empty() {
            true => "no backup precedes them, so they cannot be restored".to_owned(),
            false => format!(
                "`sempre restore --repository {repository} --timeline {timeline} --target DIR` \
                 restores them, until retention removes the backups before them",
                timeline = self.timeline
            ),
        }
    }
}

/// The restorable transactions that the repository's current history does not have.
pub async fn abandoned(
    engine: OptionalEngine,
    repository: &Repository,
) -> Result<Vec<ArchivedCommits>> {
    let backups = repository.backups().await?;
    let coverage = engine.coverage(repository, newest(&backups)).await?;
    let mut found = coverage.abandoned_commits(repository, &backups).await?;
    found.retain(|commits| !commits.backups.is_empty());
    Ok(found)
}

/// The warning before `successor` continues with its own data, which end at `own`. Without a position,
/// it describes the end of the archive. `None` if the repository has nothing more.
pub async fn warning_before_promotion(
    engine: OptionalEngine,
    location: &RepositoryLocation,
    successor: &str,
    own: Option<LogPosition>,
) -> Option<String> {
    let name = &location.name;
    let found = match timeout(CHECK_TIMEOUT, commits_after(engine, location, own)).await {
        Ok(Ok(found)) => found,
        Ok(Err(error)) => return Some(unchecked(name, &error.to_string())),
        Err(_) => return Some(unchecked(name, "it does not answer")),
    };
    let (kind, commits) = found?;
    Some(format!(
        "repository {name} has {}; those that {successor} lacks are left out, unless it can replay \
         them before its promotion; afterwards, {}",
        commits.describe(kind),
        commits.remedy(name)
    ))
}

/// The transactions of the repository's current history that a server at `own` lacks, or all of them.
pub async fn commits_after(
    engine: OptionalEngine,
    location: &RepositoryLocation,
    own: Option<LogPosition>,
) -> Result<Option<(Engine, ArchivedCommits)>> {
    let repository = location.open().await?;
    let backups = repository.backups().await?;
    let coverage = engine.coverage(&repository, newest(&backups)).await?;
    let found = coverage.commits_after(&repository, &backups, own).await?;
    Ok(found.map(|commits| (repository.identity().engine, commits)))
}

/// The warning about a repository that could not be read.
pub fn unchecked(repository: &str, why: &str) -> String {
    format!(
        "repository {repository} could not be checked for later commits ({why}); once it can be \
         read, `sempre restore --repository {repository} --target DIR` names any that were left \
         out"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_has_the_positions_the_time_and_a_command_that_can_work() {
        let mut commits = ArchivedCommits {
            timeline: Timeline(2),
            after: Lsn(0x10),
            last: Lsn(0x20),
            last_unix_ms: 86_400_000,
            backups: vec!["b".into()],
        };
        assert_eq!(
            commits.describe(Engine::Postgresql),
            "transactions after 0/10 up to 0/20 on timeline 2, the last of 1970-01-02 00:00:00Z"
        );
        let command = "`sempre restore --repository main --timeline 2 --target DIR`";
        assert!(commits.remedy("main").starts_with(command));
        commits.backups.clear();
        assert!(!commits.remedy("main").contains("sempre restore"));
    }
}
