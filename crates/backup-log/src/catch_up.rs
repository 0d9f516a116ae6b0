//! Finds the archived transactions that a standby lacks and its upstream has.

use crate::{Commit, Contains, Replay, Scan, history::Point, log::Log};
use sempre_backup::Repository;
use sempre_backup_jobs::{Error, Result};
use sempre_model::{Lsn, Timeline};

/// The transactions that a standby can take from a repository.
pub struct Missing {
    /// Reads them. It fails at a gap.
    pub replay: Replay,
    /// The last of them.
    pub end: Commit,
    /// Its timeline.
    pub timeline: Timeline,
}

impl Missing {
    /// The timeline and the position of the last archived transaction.
    pub async fn archive_end(repository: &Repository) -> Result<(Timeline, Lsn)> {
        let Some(log) = Log::open(repository, None).await? else { return Ok(Default::default()) };
        let end = log.last_where(Lsn::MAX, &|_: &Point| true).await?;
        Ok(end.map(|end| (end.timeline, end.commit.lsn)).unwrap_or_default())
    }

    /// Finds the transactions after the state `own`, up to the state `upstream`. The archive may end
    /// with transactions that a failover has discarded, so later ones are left out. Without an
    /// upstream, it finds all, if the archive continues the state `own`.
    pub async fn find(
        repository: &Repository,
        (own, upstream): (&str, Option<&str>),
        contains: Contains,
    ) -> Result<Self> {
        let lacks = |what: &str| Error::Refused(format!("the repository has no {what}"));
        let log = Log::open(repository, None).await?.ok_or_else(|| lacks("log"))?;
        let is_upstream =
            |point: &Point| upstream.is_none_or(|all| contains(all, &point.commit.state));
        let end = log.last_where(Lsn::MAX, &is_upstream).await?;
        let end = end.filter(|end| !contains(own, &end.commit.state));
        let end = end.ok_or_else(|| lacks("transaction that this member lacks"))?;
        if upstream.is_none() && !contains(&end.commit.state, own) {
            return Err(lacks("log that continues this member's history"));
        }
        let is_own = |point: &Point| contains(own, &point.commit.state);
        let start = log.last_where(end.offset, &is_own).await?;
        let start = start.ok_or_else(|| lacks("log from this member's position on"))?;
        let replay = Replay { scan: Scan::new(log, start.offset), end: end.offset };
        Ok(Self { replay, end: end.commit, timeline: end.timeline })
    }
}
