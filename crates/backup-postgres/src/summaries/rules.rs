//! Decides whether WAL summaries may be used, and which are needed. The module is pure, and each
//! rule can only forbid their use.

use sempre_backup::{BLOCK_BYTES, Backup};
use sempre_model::{Lsn, Timeline};
use sempre_postgres::{History, WalSummary};

/// The major versions whose summary format is supported.
const VERSIONS: std::ops::RangeInclusive<u32> = 17..=19;
/// After this many consecutive backups that relied on summaries, one backup reads all blocks. So a
/// change that summaries miss, such as an edited file or a bug, does not persist forever.
const IN_A_ROW_MAX: u32 = 13;

/// The state of the server at the start of the new backup.
pub(super) struct NewBackup<'a> {
    pub(super) version_num: u32,
    pub(super) start: Lsn,
    pub(super) data_checksums: bool,
    /// The history of the timeline on which the backup begins.
    pub(super) history: &'a History,
}

/// A parent backup and the new backup.
pub(super) struct Backups<'a> {
    pub(super) parent: &'a Backup,
    pub(super) here: &'a NewBackup<'a>,
}

/// A range of WAL whose changes are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WalRange {
    pub(super) timeline: Timeline,
    pub(super) start: Lsn,
    pub(super) end: Lsn,
}

/// The first position without a summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gap {
    pub(super) timeline: Timeline,
    pub(super) at: Lsn,
}

impl Backups<'_> {
    /// The WAL ranges between the starts of the two backups, oldest first. The error says why
    /// summaries cannot be used.
    pub(super) fn ranges(&self) -> Result<Vec<WalRange>, String> {
        let Self { parent, here } = *self;
        let major = here.version_num / 10_000;
        if !VERSIONS.contains(&major) {
            return Err(format!("PostgreSQL {major} has no supported WAL summaries"));
        }
        if parent.version_num / 10_000 != major {
            return Err("the parent backup is of another version".to_owned());
        }
        if parent.block_bytes != BLOCK_BYTES {
            return Err("the parent backup has blocks of another size".to_owned());
        }
        if parent.data_checksums != Some(here.data_checksums) {
            // `pg_checksums` writes every page without writing WAL.
            return Err(
                "page checksums may have been turned on or off since the parent backup".to_owned()
            );
        }
        if parent.stats.wrong_pages > 0 {
            return Err("the parent backup has pages with wrong checksums".to_owned());
        }
        if parent.relied_on_summaries >= IN_A_ROW_MAX {
            return Err(format!("the previous {IN_A_ROW_MAX} backups relied on WAL summaries"));
        }
        let Some(end) = here.history.end_of(parent.timeline) else {
            return Err(format!("timeline {} is not in this server's history", parent.timeline));
        };
        if parent.stop > end {
            // The parent contains changes from after the fork, which this history lacks.
            return Err(format!("the parent backup extends past the end of its timeline, {end}"));
        }
        if parent.stop > here.start {
            // This happens on a standby that has not reached another restart point.
            return Err("the parent backup ended after the start of this one".to_owned());
        }
        Ok(self.path())
    }

    fn path(&self) -> Vec<WalRange> {
        let Self { parent, here } = *self;
        let ended = here.history.ancestors.iter().copied();
        let timelines = ended.chain([(here.history.timeline, here.start)]);
        let mut begin = parent.start;
        let mut ranges = Vec::new();
        for (timeline, end) in timelines.filter(|(timeline, _)| *timeline >= parent.timeline) {
            let end = end.min(here.start);
            if begin < end {
                ranges.push(WalRange { timeline, start: begin, end });
                begin = end;
            }
        }
        ranges
    }
}

/// The summaries that cover all these ranges, or the first position that none covers. Any
/// overlapping summary is included, because extra changes only cause extra reads.
pub(super) fn covering(ranges: &[WalRange], there: &[WalSummary]) -> Result<Vec<WalSummary>, Gap> {
    let mut needed = Vec::new();
    for range in ranges {
        let mut of: Vec<&WalSummary> = there
            .iter()
            .filter(|s| s.timeline == range.timeline && s.start < s.end)
            .filter(|s| s.start < range.end && s.end > range.start)
            .collect();
        of.sort();
        let mut at = range.start;
        for summary in &of {
            if summary.start > at {
                break;
            }
            at = at.max(summary.end);
        }
        if at < range.end {
            return Err(Gap { timeline: range.timeline, at });
        }
        needed.extend(of.into_iter().cloned());
    }
    Ok(needed)
}

#[cfg(test)]
mod tests;
