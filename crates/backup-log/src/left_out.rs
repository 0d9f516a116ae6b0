//! Finds the archived transactions that a server or the current history lacks.

use crate::{
    history::Point,
    log::{Log, read_history},
};
use sempre_backup::{Backup, unless_damaged};
use sempre_backup_jobs::{Result, left_out::ArchivedCommits};
use sempre_model::{Lsn, Timeline};
use std::collections::BTreeSet;

impl Log {
    /// The transactions of this history after a position, as the cluster reports positions.
    pub async fn commits_after(
        &self,
        backups: &[Backup],
        after: Lsn,
    ) -> Result<Option<ArchivedCommits>> {
        let last = self.last_where(Lsn::MAX, &|_: &Point| true).await?;
        let last = last.filter(|last| last.commit.lsn > after);
        Ok(last.map(|last| self.commits(backups, after, &last)))
    }

    /// For each other timeline, its transactions that this history does not have.
    pub async fn abandoned_commits(&self, backups: &[Backup]) -> Result<Vec<ArchivedCommits>> {
        let open = self.list.open.iter().map(|name| name.timeline);
        let mut timelines: BTreeSet<Timeline> = open.collect();
        timelines.extend(self.list.whole.keys().copied());
        timelines.remove(&self.history.last().timeline);
        let mut found = Vec::new();
        for timeline in timelines {
            let history = unless_damaged(read_history(&self.repository, timeline).await)?;
            let Some(history) = history else { continue };
            let other = Self { history, ..self.clone() };
            let span = self.history.spans.iter().find(|span| span.timeline == timeline);
            let fork = span.and_then(|span| span.end).unwrap_or(other.history.last().begin);
            let last = other.last_where(Lsn::MAX, &|_: &Point| true).await?;
            let Some(last) = last.filter(|last| last.offset > fork) else { continue };
            let common = other.last_where(fork, &|_: &Point| true).await?;
            let after = common.map_or(Lsn(0), |common| common.commit.lsn);
            found.push(other.commits(backups, after, &last));
        }
        Ok(found)
    }

    fn commits(&self, backups: &[Backup], after: Lsn, last: &Point) -> ArchivedCommits {
        let leads =
            |backup: &&Backup| self.history.includes(backup) && backup.start >= self.list.trimmed;
        ArchivedCommits {
            timeline: self.history.last().timeline,
            after,
            last: last.commit.lsn,
            last_unix_ms: last.commit.unix_ms,
            backups: backups.iter().filter(leads).map(|backup| backup.id.clone()).collect(),
        }
    }
}
