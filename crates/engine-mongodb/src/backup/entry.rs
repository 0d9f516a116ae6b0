//! Oplog entries and their positions. The module is pure.
//!
//! Each entry is one transaction of the archive. A restore may therefore end among the entries of
//! a large transaction. MongoDB applies a transaction only at its last entry, so the restored data
//! then has no part of it.

use anyhow::{Context, Result};
use bson::{RawDocument, Timestamp};
use sempre_backup_log::Commit;
use sempre_model::Lsn;

/// Separates the two positions in the state of a copy.
const RANGE: &str = "..";

pub fn lsn(stamp: Timestamp) -> Lsn {
    Lsn(u64::from(stamp.time) << 32 | u64::from(stamp.increment))
}

pub fn timestamp(lsn: Lsn) -> Timestamp {
    Timestamp { time: (lsn.0 >> 32) as u32, increment: lsn.0 as u32 }
}

/// The position of an entry. The state also has the term and the time, because a term can be used
/// twice after a forced reconfiguration.
pub fn commit_of(entry: &[u8]) -> Result<Commit> {
    let entry = RawDocument::from_bytes(entry)?;
    let stamp = entry.get_timestamp("ts").context("an oplog entry has no timestamp")?;
    // The entry that initiates a set has no term.
    let term = entry.get_i64("t").unwrap_or(-1);
    let unix_ms = u64::try_from(entry.get_datetime("wall")?.timestamp_millis())?;
    let id = format!("{}:{}", stamp.time, stamp.increment);
    Ok(Commit { state: format!("{id}/{term}/{unix_ms}"), id, lsn: lsn(stamp), unix_ms })
}

/// The state of a copy whose data is at `checkpoint`, and whose oplog ends no later than `last`.
pub fn copy_state(checkpoint: Timestamp, last: &Commit) -> String {
    format!("{}:{}{RANGE}{}", checkpoint.time, checkpoint.increment, last.state)
}

/// See [`sempre_backup_log::Contains`]. An archived entry contains a copy only if it is exactly the
/// copy's last entry, so a copy with an entry that was rolled back is never contained.
pub fn contains(first: &str, second: &str) -> bool {
    let stamp = |state: &str| {
        let (seconds, counter) = state.split('/').next()?.split_once(':')?;
        Some((seconds.parse::<u32>().ok()?, counter.parse::<u32>().ok()?))
    };
    match (first.split_once(RANGE), second.split_once(RANGE)) {
        (Some((checkpoint, _)), None) => {
            stamp(second).is_some_and(|s| Some(s) <= stamp(checkpoint))
        }
        (None, Some((_, last))) => first == last,
        _ => first == second,
    }
}

/// Calls `visit` with the entry, or with each operation of an `applyOps` entry.
pub fn for_each_operation(
    entry: &RawDocument,
    visit: &mut dyn FnMut(&RawDocument) -> Result<()>,
) -> Result<()> {
    if entry.get_str("op")? == "c"
        && let Ok(operations) = entry.get_document("o")?.get_array("applyOps")
    {
        for operation in operations {
            let operation = operation?.as_document().context("an operation is no document")?;
            for_each_operation(operation, visit)?;
        }
        return Ok(());
    }
    visit(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bson::{DateTime, doc};

    fn commit(time: u32, increment: u32, term: i64) -> Commit {
        let (ts, wall) = (Timestamp { time, increment }, DateTime::from_millis(5));
        commit_of(&doc! { "ts": ts, "t": term, "wall": wall }.to_vec().unwrap()).unwrap()
    }

    #[test]
    fn copy_is_contained_only_in_its_exact_last_entry() {
        let copy = copy_state(Timestamp { time: 10, increment: 9 }, &commit(11, 2, 3));
        assert!(contains(&copy, &commit(10, 9, 3).state));
        assert!(!contains(&copy, &commit(10, 10, 3).state));
        assert!(contains(&commit(11, 2, 3).state, &copy));
        for other in [commit(11, 2, 4), commit(12, 1, 4), commit(11, 1, 3)] {
            assert!(!contains(&other.state, &copy), "{other:?}");
        }
    }
}
