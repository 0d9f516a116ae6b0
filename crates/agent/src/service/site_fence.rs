//! Keeps a removed site out of the repositories that both sites used.

use super::Service;
use crate::monitor::site_removal::proof;
use sempre_api::{ActionError, codes};
use sempre_backup::Error;
use sempre_model::site::SiteChange;
use std::time::Duration;
use tokio::{task::JoinSet, time::timeout};

/// A repository that does not answer within this time is skipped.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The advice for a removed site.
pub(super) const RESTORE_INSTEAD: &str =
    "A removed site cannot take over. Create a new cluster with `sempre init --from-backup`.";

impl Service {
    /// Removes the other site, and fences it. The archivers fence the repositories that this member
    /// does not reach now.
    pub(super) async fn remove_and_fence(&self) -> Result<(), ActionError> {
        let record = self.record();
        // A site that has lost a repository to the other one must not win it back.
        let may_fence = self.lost_repository(false).await.is_none();
        let pair = record.pair().filter(|_| may_fence);
        let proof = pair.and_then(|pair| proof(&record, !pair.owns_odd));
        let change = proof.map_or(SiteChange::Remove, |proof| SiteChange::RemoveAndFence { proof });
        self.commit(change.into(), String::new()).await?;
        self.lost_repository(true).await;
        Ok(())
    }

    /// Refuses a site failover if a repository shows that the other site has removed this one.
    pub(super) async fn check_repositories(&self, what: &str) -> Result<(), ActionError> {
        let Some(name) = self.lost_repository(false).await else { return Ok(()) };
        let why = format!("the repository {name} shows that this site was removed");
        Err(codes::REFUSED.error(what, why).next(RESTORE_INSTEAD))
    }

    /// A repository that has a later site epoch than this site. With `fences`, each repository is
    /// first given this site's epoch.
    async fn lost_repository(&self, fences: bool) -> Option<String> {
        let (record, mut checks) = (self.record(), JoinSet::new());
        let names = record.backups.repositories.keys();
        for location in names.filter_map(|name| self.repositories.location(&record, name)) {
            checks.spawn(timeout(TIMEOUT, async move {
                let repository = location.open().await.ok()?;
                if fences {
                    repository.fence_earlier_sites().await.ok()?;
                }
                let owner = repository.expect_owner().await;
                matches!(owner, Err(Error::SiteFenced { .. })).then_some(location.name)
            }));
        }
        checks.join_all().await.into_iter().flatten().flatten().next()
    }
}
