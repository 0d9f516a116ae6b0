//! Compares the repositories with the position from which a site failover would continue.

use super::Service;
use sempre_api::site::UnreplayedLog;
use sempre_model::{Lsn, Timeline, engine::Positions, site::LogPosition};
use std::time::Duration;
use tokio::{task::JoinSet, time::timeout};

/// A repository may have been lost with the other site, and must not delay the failover.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The name of a repository, and the end of its log or why that is not known.
type ArchiveEnd = (String, Result<(Timeline, Lsn), String>);

impl Service {
    pub(super) async fn archive_ends(&self) -> Vec<ArchiveEnd> {
        let (record, mut reads) = (self.record(), JoinSet::new());
        let Some(engine) = self.driver.backup().0 else { return Vec::new() };
        for name in record.backups.repositories.keys().cloned() {
            let location = self.repositories.location(&record, &name);
            let read = async move {
                let location = location.ok_or("this member cannot access it")?;
                let repository = location.open().await.map_err(|error| error.to_string())?;
                let end = engine.newest_position(&repository).await.map_err(|e| e.to_string())?;
                Ok(end.ok_or("a site failover does not replay the archive of this engine")?)
            };
            reads.spawn(async move {
                (name, timeout(TIMEOUT, read).await.unwrap_or(Err("it does not answer".to_owned())))
            });
        }
        reads.join_all().await
    }

    pub(super) fn unreplayed(&self, ends: Vec<ArchiveEnd>, own: LogPosition) -> Vec<UnreplayedLog> {
        let record = self.record();
        // The archive of a binary log has timelines of its own.
        let is_wal = record.capabilities().positions == Positions::Bytes;
        let comparable = |(timeline, lsn)| (if is_wal { timeline } else { own.timeline }, lsn);
        let describe = |(name, end): ArchiveEnd| match end.map(comparable) {
            Ok(end) if end <= (own.timeline, own.lsn) => None,
            Ok((timeline, lsn)) => Some(UnreplayedLog {
                what: format!(
                    "repository {name} has the log up to {}",
                    record.position_text(timeline, lsn)
                ),
                replayable: true,
                lsn: lsn.0,
            }),
            Err(why) => Some(UnreplayedLog {
                what: format!("repository {name} may have later commits ({why})"),
                replayable: false,
                lsn: 0,
            }),
        };
        ends.into_iter().filter_map(describe).collect()
    }
}
