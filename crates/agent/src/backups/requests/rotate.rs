//! Rotates the key of a repository. The new key is committed to the cluster state first, so that a
//! valid key is known if a member fails during the rotation.

use super::{Answer, BackupRequestHandler, open, respond};
use crate::backups::shared_key::{self, KeyStep};
use sempre_api::{ActionError, codes};
use sempre_backup::Secret;
use sempre_backup_jobs::{RepositoryKey, RepositoryLocation};
use sempre_model::{
    ClusterState,
    backup::{BackupChange, BackupKey},
};

impl BackupRequestHandler {
    /// Rotates the key, or resumes an interrupted rotation. Answers with the location and its new
    /// key.
    pub(super) async fn rotate(&self, record: &ClusterState, name: &str) -> Answer {
        let known = self.location(record, name)?;
        // An unreachable repository keeps its key.
        let mut opened = open(&known).await?;
        self.expect_original(record, name, "the key was not rotated").await?;
        let snapshot = self.snapshot.borrow().clone();
        let at_other_site = |step| shared_key::call(&self.host.peers, &snapshot, &known.key, step);
        let answer = at_other_site(KeyStep::Ask).await.map_err(unfinished)?;
        let is_shared = answer == Some(true);
        if is_shared && record.is_standby_site() && known.next_key.is_none() {
            // Two sites that began at once would each refuse the other's key.
            let refusal =
                codes::REFUSED.error("the key was not rotated", "this is the standby site");
            return Err(
                refusal.next("Run the command at the primary site, which passes the key on.")
            );
        }
        let repository = name.to_owned();
        let next = match &known.next_key {
            Some(next) => next.clone(),
            None => {
                let next = BackupKey(Secret::random().to_text());
                let change =
                    BackupChange::Rotate { repository: repository.clone(), next: next.clone() };
                self.propose(change).await?;
                next
            }
        };
        if is_shared {
            at_other_site(KeyStep::Begin(next.clone())).await.map_err(unfinished)?;
        }
        let (old, new) = (secret(&known.key)?, secret(&next)?);
        opened.rotate(&old, &new).await.map_err(unfinished)?;
        let files =
            async { Ok::<_, sempre_backup_jobs::Error>(known.files()?.change_key(&new).await?) };
        files.await.map_err(unfinished)?;
        if is_shared {
            at_other_site(KeyStep::End(next.clone())).await.map_err(unfinished)?;
        }
        self.propose(BackupChange::Rotated { repository, key: next.clone() }).await?;
        let location = RepositoryLocation { key: next, next_key: None, ..known };
        let warning = "the other site is unreachable or runs an older sempre; if it uses this repository, \
             detach it there, and attach it with the new key";
        respond(RepositoryKey { location, warning: answer.is_none().then(|| warning.into()) })
    }
}

fn secret(key: &BackupKey) -> Result<Secret, ActionError> {
    Secret::from_text(&key.0).map_err(unfinished)
}

fn unfinished(error: impl std::fmt::Display) -> ActionError {
    let next = "Remove the cause, then run the same command again to resume the rotation.";
    codes::REPOSITORY.error("the key rotation did not finish", error.to_string()).next(next)
}
