//! Supplies a standby with WAL that its upstream has removed.

use crate::{Result, segment};
use sempre_backup::{Repository, SegmentName};
use sempre_model::Timeline;

/// The content of a segment, if the repository has all of it.
pub async fn complete_segment(
    repository: &Repository,
    (timeline, number): (Timeline, u64),
    segment_bytes: u64,
) -> Result<Option<Vec<u8>>> {
    let fetched =
        segment::fetch(repository, SegmentName { timeline, number }, segment_bytes).await?;
    let complete = fetched.filter(|fetched| fetched.end.0 == (number + 1) * segment_bytes);
    Ok(complete.map(|fetched| fetched.content))
}
