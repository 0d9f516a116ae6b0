//! The additional steps of a member of a standby site.
//!
//! The cluster state of a standby site lacks the changes of primary that it has missed, and every
//! member of a site that was given up may have acknowledged commits that the other site lacks. So
//! each member compares its history with that of the primary itself, and saves the difference.

use super::note;
use crate::{MysqlJob, only_copy::DISCARD};
use anyhow::{Context, Result, ensure};
use sempre_engine::Outcome;
use sempre_model::{ClusterState, MemberId};
use sempre_mysql::{History, Session};
use std::{path::PathBuf, time::Duration};

/// The timeout of a question to the other site. A site failover waits for the step that asks.
pub(crate) const SITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The members that have replication accounts on every server.
pub(crate) fn account_owners(record: &ClusterState) -> Vec<MemberId> {
    record.data_members_of_all_sites().map(|member| member.name.clone()).collect()
}

impl MysqlJob {
    /// The primary of the other site, with its history.
    async fn source_history(&self) -> Result<(&MemberId, History)> {
        let source = self.record.followed_primary().context("the other site has no primary")?;
        let history = self.history_of(source).await;
        Ok((source, history.with_context(|| format!("could not read the history of {source}"))?))
    }

    /// Describes the transactions that this server has and the other site's primary lacks, once for
    /// each primary. It cannot be left to MariaDB to refuse them: the member's position counts as
    /// received from when it begins to follow, and its upstream may be a standby.
    pub(crate) async fn divergence_from_source(
        &self,
        session: &mut Session,
    ) -> Result<Option<String>> {
        if !self.record.is_standby_site() || self.applied.checked_for == self.record.generation {
            return Ok(None);
        }
        session.stop_receiving().await?;
        // The relay log of such a server may never be applied.
        if !self.server.instance.has_errant_transactions(session).await? {
            self.apply_relay_log(session).await?;
        }
        let own = session.history().await?;
        let (source, theirs) = self.source_history().await?;
        let has_diverged = !own.beyond(&theirs).is_empty();
        Ok(has_diverged.then(|| format!("its history has diverged from that of {source}")))
    }

    /// Seeds a member that needs binary logs which the other site has purged, so that the data do
    /// not cross the distance. Returns `None` if it has no repository, or has diverged.
    pub(crate) async fn catch_up_from_repository(
        &mut self,
        upstream: &MemberId,
        own: &History,
    ) -> Result<Option<Outcome>> {
        let (record, me) = (self.record.clone(), self.server.instance.me.clone());
        let shared = record.backups.repositories.iter().find(|(_, known)| known.is_reached_by(&me));
        let Some((name, _)) = shared.filter(|_| record.is_remote(upstream)) else {
            return Ok(None);
        };
        // Transactions that have diverged are saved only before a clone.
        if !own.beyond(&self.source_history().await?.1).is_empty() {
            return Ok(None);
        }
        self.wait_for_repair_turn().await;
        let (done, how) = match self.seed(name, false, Some(own.end().1)).await {
            Ok(done) => (done, format!("it was seeded from {name}")),
            Err(error) => {
                let how = format!("it was cloned, because seeding from {name} failed: {error:#}");
                (self.clone_data(upstream, false).await?, how)
            }
        };
        let text = format!("{me} needs binary logs that {upstream} no longer has; {how}");
        Ok(Some(Outcome { propose: vec![note(text)], ..done }))
    }

    /// At a standby site, saves the transactions that the other site's primary lacks, before a clone
    /// replaces them. Clients may have seen them commit, so a failure prevents the clone.
    pub(crate) async fn save_for_site(&self) -> Result<Option<PathBuf>> {
        let instance = &self.server.instance;
        // The GTIDs of a server with a fault do not identify its transactions.
        if !self.record.is_standby_site() || instance.fault().is_some() {
            return Ok(None);
        }
        let mut session = self.server.session().await?;
        session.stop_receiving().await?;
        let (own, purged) = (session.history().await?, instance.purged(&mut session).await?);
        let (source, theirs) = self.source_history().await?;
        if own.beyond(&theirs).is_empty() {
            return Ok(None);
        }
        let file = instance.save_diverged(&own, &theirs).await.with_context(|| {
            format!("the transactions that {source} lacks could not be saved; {DISCARD}")
        })?;
        ensure!(
            purged.beyond(&theirs).is_empty(),
            "this member has transactions that {source} lacks, and some of them are no longer in its binary logs; {DISCARD}"
        );
        Ok(file)
    }
}
