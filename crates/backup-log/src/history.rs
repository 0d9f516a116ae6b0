//! The history of a timeline: the parts of earlier timelines that lead to it. The module is pure.

use crate::Commit;
use sempre_backup::Backup;
use sempre_model::{Lsn, Timeline};
use serde::{Deserialize, Serialize};

/// A timeline's history, which a repository stores as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// The cluster whose archiver began the timeline.
    pub cluster_id: String,
    /// The generation whose primary wrote it.
    pub generation: u64,
    pub segment_bytes: u64,
    /// The parts in the order of their offsets. The last one is the timeline itself.
    pub spans: Vec<Span>,
}

/// The part of one timeline that belongs to a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub timeline: Timeline,
    /// The first offset. It is the start of a segment, and is greater than all earlier offsets.
    pub begin: Lsn,
    /// The end of the last transaction that the next primary had. `None` for the last span.
    pub end: Option<Lsn>,
    /// The last transaction before `begin`.
    pub after: Commit,
    /// Whether `after` is the end of the previous span. Otherwise transactions are missing.
    pub continues: bool,
}

/// The end of a transaction in the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    pub timeline: Timeline,
    pub offset: Lsn,
    pub commit: Commit,
}

impl History {
    /// The span of the timeline itself.
    pub fn last(&self) -> &Span {
        self.spans.last().expect("a history without spans is refused when it is read")
    }

    /// Whether a backup has only transactions of this history.
    pub fn includes(&self, backup: &Backup) -> bool {
        let span = self.spans.iter().find(|span| span.timeline == backup.timeline);
        span.is_some_and(|span| span.end.is_none_or(|end| backup.stop <= end))
    }

    /// The index of the span that contains an offset.
    pub fn index_at(&self, offset: Lsn) -> usize {
        self.spans.partition_point(|span| span.begin <= offset).saturating_sub(1)
    }

    /// The spans that end at `point`.
    pub fn until(&self, point: &Point) -> Vec<Span> {
        let mut spans = self.spans[..=self.index_at(point.offset)].to_vec();
        spans.last_mut().into_iter().for_each(|span| span.end = Some(point.offset));
        spans
    }
}
