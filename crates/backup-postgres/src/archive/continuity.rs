//! Checks that a server's WAL continues the archived WAL, before anything is added to it.
//!
//! A server that went back to a snapshot writes other WAL at the same positions, and gives the same
//! numbers to other timelines. So the last archived bytes are compared with the server's.

use super::{Archive, WAL_REMOVED};
use crate::{
    Error, Result,
    coverage::{Coverage, attached},
};
use sempre_backup::{SegmentName, unless_damaged};
use sempre_model::{Lsn, Timeline};
use sempre_postgres::{History, Streamed};
use tokio::time::timeout;

/// The amount of WAL that is compared. Its records have transaction IDs, times and back pointers.
const COMPARED_BYTES: usize = 256 << 10;

impl Archive<'_> {
    /// Fails if the repository has other WAL of the server's timeline, or a later generation. If
    /// only an ancestor differs, the server's timeline is detached from the archived ones.
    pub(super) async fn check_continuity(
        &self,
        coverage: &mut Coverage,
        history: &History,
        flushed: Lsn,
    ) -> Result<()> {
        let newest = coverage.generation();
        if newest > self.task.generation.max(history.timeline.0.into()) {
            return Err(Error::OtherHistory(format!("it has the WAL of generation {newest}")));
        }
        let history = attached(&coverage.list, history.clone());
        let Some(other) = self.differing_timeline(coverage, &history, flushed).await? else {
            return Ok(());
        };
        if other == history.timeline {
            return Err(Error::OtherHistory(format!("the WAL of timeline {other} differs")));
        }
        tracing::warn!(%other, "the archived timeline differs from the server's; a new history begins");
        self.repository.put_detached(history.timeline).await?;
        coverage.list.detached.insert(history.timeline);
        Ok(())
    }

    /// The newest timeline of `history` that is another one in the repository.
    async fn differing_timeline(
        &self,
        coverage: &Coverage,
        history: &History,
        flushed: Lsn,
    ) -> Result<Option<Timeline>> {
        let archived = coverage.histories.values().rfind(|h| history.end_of(h.timeline).is_some());
        if let Some(archived) = archived.filter(|h| **h != history.up_to(h.timeline)) {
            return Ok(Some(archived.timeline));
        }
        let Some((timeline, end)) = coverage.end_along(history) else { return Ok(None) };
        let is_ahead = timeline == history.timeline && end > flushed;
        let differs =
            is_ahead || self.differs_before(timeline, end, coverage.segment_bytes).await?;
        Ok(differs.then_some(timeline))
    }

    /// Whether the archived bytes before `end` differ from the server's. False if either side no
    /// longer has them. The slot of a server that went backwards retains them.
    async fn differs_before(
        &self,
        timeline: Timeline,
        end: Lsn,
        segment_bytes: u64,
    ) -> Result<bool> {
        let name = SegmentName::at(timeline, Lsn(end.0.saturating_sub(1)), segment_bytes);
        let fetched = unless_damaged(self.repository.fetch_segment(name, segment_bytes).await)?;
        let Some(fetched) = fetched.flatten() else { return Ok(false) };
        let start = name.start(segment_bytes);
        let content = &fetched.content[..end.min(fetched.end).bytes_since(start) as usize];
        // The rest of a segment after a switch is zero.
        let Some(last) = content.iter().rposition(|byte| *byte != 0) else { return Ok(false) };
        let first = last.saturating_sub(COMPARED_BYTES);
        let mut expected = &content[first..=last];
        // No commit waits for a name with a colon.
        let mut connection = self.connect("archive:compare").await?;
        let compare = async {
            if connection.start(None, Lsn(start.0 + first as u64), timeline).await?.is_some() {
                return Ok(false);
            }
            while !expected.is_empty() {
                match connection.next().await? {
                    Streamed::Wal { bytes, .. } => {
                        let (part, rest) = expected.split_at(bytes.len().min(expected.len()));
                        if !bytes.starts_with(part) {
                            return Ok(true);
                        }
                        expected = rest;
                    }
                    Streamed::Alive { .. } => {}
                    Streamed::Ended => break,
                }
            }
            Ok(false)
        };
        match timeout(super::SILENCE, compare).await {
            Ok(Err(sempre_postgres::Error::Query { code: Some(code), .. }))
                if code == WAL_REMOVED =>
            {
                Ok(false)
            }
            Ok(differs) => Ok(differs?),
            Err(_) => Err(Error::Unreachable("the server did not send the WAL to compare".into())),
        }
    }
}
