//! Maintains the [`Lineage`] of a group member's data, and compares it before a join.

use crate::{MysqlJob, MysqlServer};
use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use sempre_model::{Lsn, MemberId};
use sempre_mysql::{Bootstrap, Lineage};
use std::time::Duration;

/// Asks a member of the group for its [`Lineage`].
pub const LINEAGE: &str = "mysql/group-lineage";
/// The timeout of that call. The join is repeated if no member answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

impl MysqlServer {
    /// Answers [`LINEAGE`].
    pub(crate) async fn serve_lineage(&self) -> Result<Bytes> {
        // A server that does not run may have the lineage of an abandoned group.
        self.session().await?.close().await;
        Ok(serde_json::to_vec(&self.instance.lineage()?.unwrap_or_default())?.into())
    }
}

impl MysqlJob {
    /// Stores that this member bootstraps the group with data that end at `from`. The arguments
    /// are those of [`Bootstrap`].
    pub(super) fn extend_lineage(&self, from: Lsn, renumbers: bool, renames: bool) -> Result<()> {
        let instance = &self.server.instance;
        let mut lineage = instance.lineage()?.unwrap_or_default();
        lineage.0.push(Bootstrap { id: rand::random(), from, renumbers, renames });
        Ok(instance.set_lineage(&lineage)?)
    }

    /// The group's lineage, from the first of these members that answers.
    pub(super) async fn group_lineage(&self, members: &[&MemberId]) -> Result<Lineage> {
        let mut failure = anyhow!("it has no other member");
        for member in members {
            match self.server.peers.call(member, LINEAGE, Bytes::new(), ANSWER_TIMEOUT).await {
                Ok(answer) => return Ok(serde_json::from_slice(&answer)?),
                Err(error) => failure = error.into(),
            }
        }
        Err(failure).context("could not compare the history with the group's")
    }

    /// Whether this member's data, which end at `position`, have transactions whose numbers the
    /// group has used again.
    pub(super) fn has_left(&self, position: Lsn, group: &Lineage) -> Result<bool> {
        // An in-place restore has given up the old history on purpose.
        let is_given_up = self.was_restored_since(self.applied.checked_for.0);
        let own = self.server.instance.lineage()?.filter(|_| !is_given_up);
        Ok(own.is_some_and(|own| own.has_left(position, group)))
    }
}
