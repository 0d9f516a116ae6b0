//! The checks that keep a clone from destroying or omitting data.

use crate::{MysqlJob, lacks::names};
use anyhow::{Result, bail, ensure};
use sempre_model::{MemberId, cluster_state::Cause};
use sempre_mysql::History;

/// The advice for a member with data that could not be saved.
pub(crate) const DISCARD: &str = "its data are kept until `sempre reinit MEMBER` discards them";

impl MysqlJob {
    /// Fails if a copy of `from` would lack rows, or have errant transactions.
    pub(crate) async fn refuse_incomplete_clone(&self, from: &MemberId) -> Result<()> {
        match self.server.clone_obstacle_of(from).await? {
            Some(why) => bail!("{from} cannot be copied yet: {why}"),
            None => Ok(()),
        }
    }

    /// Fails if `donor` lacks tables that this member is known to have without a binary log.
    pub(crate) async fn keep_unique_tables(&self, donor: &MemberId) -> Result<()> {
        let unique = self.server.instance.unique_tables().into_iter();
        let mut unique: Vec<_> = unique.filter(|table| !table.is_volatile()).collect();
        if !unique.is_empty()
            && let Some(lacks) = self.server.lacks_of(donor, &unique).await?
        {
            unique = lacks.tables;
        }
        ensure!(
            unique.is_empty(),
            "this member needs a clone, but it has tables or rows that {donor} lacks ({}); {DISCARD}",
            names(&unique)
        );
        Ok(())
    }

    /// Whether an operator has given up later transactions with an in-place restore since
    /// `generation`.
    pub(crate) fn was_restored_since(&self, generation: u64) -> bool {
        let mut later = self.record.history.iter().filter(|entry| entry.generation.0 > generation);
        self.record.decisive_restore().is_some()
            || later.any(|entry| entry.cause == Cause::RestoredInPlace)
    }

    /// Fails if `donor`, whose history is `theirs`, lacks transactions that cannot be saved because
    /// they precede this member's binary logs.
    pub(crate) fn keep_purged(
        &self,
        purged: &History,
        donor: &MemberId,
        theirs: &History,
    ) -> Result<()> {
        // A donor whose binary log was reset has the data, but not their GTIDs.
        let was_reset = History::from(theirs.set().without(purged.set())).has_gap();
        ensure!(
            was_reset || purged.beyond(theirs).is_empty(),
            "this member has transactions that {donor} lacks, and some of them are not in its binary logs; {DISCARD}"
        );
        Ok(())
    }
}
