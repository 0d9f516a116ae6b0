//! Failover with a repository in the sync set. It supplies the WAL that a standby lacks, or the
//! whole database if no standby is left.

use super::PostgresJob;
use anyhow::{Context, Result, bail};
use sempre_backup::Repository;
use sempre_backup_postgres::{Position, archived_history, extend_wal};
use sempre_decide::member::DataDir;
use sempre_engine::Outcome;
use sempre_model::{Timeline, cluster_state::Fenced, command::Change};

impl PostgresJob {
    async fn repository(&self, name: &str) -> Result<Repository> {
        Ok(self.repository_location(name)?.open().await?)
    }

    /// Fetches the archived WAL beyond a fenced standby's position. The standby then has every
    /// acknowledged commit, and may be promoted.
    pub(crate) async fn fetch_archived_wal(&mut self, name: &str, to: Position) -> Result<Outcome> {
        let own = self.read_fence().await?.fenced.context("the standby is not fenced")?;
        let (timeline, have) = (own.timeline, own.lsn);
        let repository = self.repository(name).await?;
        let instance = self.instance();
        repository.expect_cluster(instance.me.as_str(), self.system_identifier()?)?;
        let segment_bytes = instance.control_data()?.wal_segment_bytes;
        let history =
            extend_wal(&repository, &instance.wal_dir(), segment_bytes, (timeline, have), to)
                .await?;
        let (member, generation) = (instance.me.clone(), self.record.generation);
        let (timeline, lsn) = (history.timeline, to.1.max(have));
        tracing::info!(repository = name, %have, %lsn, "fetched the archived WAL");
        let fenced = Fenced {
            member,
            generation,
            timeline,
            lsn,
            ancestors: history.ancestors,
            apply_failed: false,
        };
        Ok(Outcome { fenced: Some(fenced), ..Outcome::default() })
    }

    /// Restores the database with the WAL up to the end of the last timeline that served. The
    /// result is a standby without an upstream, which can be fenced.
    pub(crate) async fn recover(&mut self, name: &str, timeline: Timeline) -> Result<Outcome> {
        match self.server.inspect_data().await {
            (DataDir::Missing, ..) => {}
            (DataDir::Unusable(why), ..) => bail!(why),
            _ => bail!("the data directory is not empty"),
        }
        let history = archived_history(&self.repository(name).await?, timeline).await?;
        let seeded = self.restore_data(name, Some(history), None).await?;
        let text = format!(
            "{}: no other member has the data; restored from backup {} in {name}, with the WAL up to {} on timeline {}",
            self.instance().me,
            seeded.backup,
            seeded.end,
            seeded.timeline
        );
        let mut propose = vec![Change::Note { rule: "recover-from-backup".into(), text }];
        propose.extend(self.certificate_change().await);
        self.checked(propose).await
    }
}
