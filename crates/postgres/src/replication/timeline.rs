//! Timeline histories, and the point where two of them diverge.

use crate::{Error, Instance, Result};
use sempre_model::ids::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::{fs, path::Path};

/// A timeline and its ancestors. A primary sends its history to members that rejoin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The timeline.
    pub timeline: Timeline,
    /// Its ancestors, oldest first, each with the position where the next timeline starts.
    pub ancestors: Vec<(Timeline, Lsn)>,
}

/// Whether a member's WAL has diverged from the primary's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Divergence {
    /// The member has not diverged and can keep streaming.
    None,
    /// The member has diverged.
    At {
        /// The fork point.
        lsn: Lsn,
        /// The WAL after the fork point, which must be discarded before the member can stream.
        bytes_discarded: u64,
    },
}

impl History {
    /// A timeline without ancestors.
    pub fn first() -> Self {
        Self { timeline: Timeline(1), ancestors: Vec::new() }
    }

    /// The history of one of its timelines.
    pub fn up_to(&self, timeline: Timeline) -> Self {
        let before = self.ancestors.iter().take_while(|(ancestor, _)| *ancestor != timeline);
        let ancestors: Vec<_> = before.copied().collect();
        match ancestors.len() == self.ancestors.len() {
            true => self.clone(),
            false => Self { timeline, ancestors },
        }
    }

    /// Parses a `.history` file.
    pub fn parse(timeline: Timeline, text: &str) -> Result<Self> {
        let bad = |why: String| Error::format(format!("the history of timeline {timeline}"), why);
        let mut ancestors: Vec<(Timeline, Lsn)> = Vec::new();
        for line in text.lines().map(str::trim).filter(|l| !l.is_empty() && !l.starts_with('#')) {
            let mut words = line.split_whitespace();
            let parent = words.next().and_then(|w| w.parse().ok()).map(Timeline);
            let lsn = words.next().and_then(|w| w.parse::<Lsn>().ok());
            let (Some(parent), Some(lsn)) = (parent, lsn) else {
                return Err(bad(format!("`{line}` is not `timeline position ...`")));
            };
            if parent >= timeline || ancestors.last().is_some_and(|(last, _)| *last >= parent) {
                return Err(bad(format!("timeline {parent} is out of order")));
            }
            ancestors.push((parent, lsn));
        }
        Ok(Self { timeline, ancestors })
    }

    /// The end of a timeline of this history. The current timeline ends at the maximum position.
    pub fn end_of(&self, timeline: Timeline) -> Option<Lsn> {
        if timeline == self.timeline {
            return Some(Lsn::MAX);
        }
        self.ancestors.iter().find(|(t, _)| *t == timeline).map(|(_, end)| *end)
    }

    /// Each timeline with its first position, newest first.
    pub(crate) fn begins(&self) -> Vec<(Timeline, Lsn)> {
        let starts = std::iter::once(Lsn(0)).chain(self.ancestors.iter().map(|(_, end)| *end));
        let names = self.ancestors.iter().map(|(t, _)| *t).chain([self.timeline]);
        let mut all: Vec<_> = names.zip(starts).collect();
        all.reverse();
        all
    }

    fn spans(&self, end: Lsn) -> Vec<(Timeline, Lsn)> {
        let mut spans = self.ancestors.clone();
        spans.push((self.timeline, end));
        spans
    }
}

/// Compares a member's WAL, which ends at `own_end` on `own`, with that of a primary on `theirs`.
pub fn divergence(own: &History, own_end: Lsn, theirs: &History) -> Divergence {
    let mut fork = Lsn(0);
    let mut shared = true;
    let (mine, others) = (own.spans(own_end), theirs.spans(Lsn::MAX));
    for (index, (timeline, end)) in mine.iter().enumerate() {
        match others.get(index) {
            Some((other, other_end)) if other == timeline => {
                fork = (*end).min(*other_end);
                shared = end == other_end || index + 1 == mine.len();
                if end != other_end {
                    break;
                }
            }
            _ => {
                shared = false;
                break;
            }
        }
    }
    if own_end <= fork || (shared && own_end == fork) {
        Divergence::None
    } else {
        Divergence::At { lsn: fork, bytes_discarded: own_end.bytes_since(fork) }
    }
}

/// The history file of a timeline within `pg_wal`.
pub(crate) fn history_file(timeline: Timeline) -> String {
    format!("{:08X}.history", timeline.0)
}

/// Reads the history of a timeline from `pg_wal`. Timeline 1 has no file.
pub(crate) fn read_history(wal_dir: &Path, timeline: Timeline) -> Result<History> {
    if timeline.0 <= 1 {
        return Ok(History::first());
    }
    let file = wal_dir.join(history_file(timeline));
    let text = fs::read_to_string(&file).map_err(Error::io("read", &file))?;
    History::parse(timeline, &text)
}

/// The history file of a reserved timeline. PostgreSQL skips comments, and a history without
/// ancestors descends from no timeline in use, so no standby follows it.
const RESERVED: &str = "# Reserved by sempre: a newer primary took a later timeline.\n";

impl Instance {
    /// Makes the next promotion choose timeline `next` or a later one.
    ///
    /// PostgreSQL chooses the first higher number that has no history file. A member that died
    /// right after its promotion may have used that number without the others knowing. Two
    /// timelines with one number are indistinguishable, so standbys of one would stream from the
    /// other. The skipped numbers therefore get placeholder history files.
    pub fn reserve_timelines(&self, next: Timeline) -> Result<()> {
        let control = self.control_data()?;
        let own = control.timeline.max(control.min_recovery_timeline);
        for number in (own.0 + 1)..next.0 {
            let path = self.wal_dir().join(history_file(Timeline(number)));
            if !path.exists() {
                crate::files::write_atomically(&path, RESERVED)?;
            }
        }
        Ok(())
    }

    /// Puts a history file into `pg_wal`. A standby then follows that timeline.
    pub fn put_history(&self, timeline: Timeline, text: &str) -> Result<()> {
        crate::files::write_atomically(&self.wal_dir().join(history_file(timeline)), text).map(drop)
    }

    /// The history of a timeline, from the data directory's `pg_wal`.
    pub fn timeline_history(&self, timeline: Timeline) -> Result<History> {
        read_history(&self.wal_dir(), timeline)
    }

    /// The path of `pg_wal`.
    pub fn wal_dir(&self) -> std::path::PathBuf {
        self.layout.data_dir.join("pg_wal")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn history(timeline: u32, ancestors: &[(u32, u64)]) -> History {
        History {
            timeline: Timeline(timeline),
            ancestors: ancestors.iter().map(|(t, l)| (Timeline(*t), Lsn(*l))).collect(),
        }
    }

    #[test]
    fn histories_are_read() {
        let text = "1\t0/3000158\tno recovery target specified\n\n2\t0/4000000\tbefore 2026\n";
        let read = History::parse(Timeline(3), text).unwrap();
        assert_eq!(read, history(3, &[(1, 0x300_0158), (2, 0x400_0000)]));
        assert_eq!(read.end_of(Timeline(2)), Some(Lsn(0x400_0000)));
        for bad in ["x", "1", "3 0/1", "2 0/1\n1 0/2"] {
            assert!(History::parse(Timeline(3), bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn divergence_is_the_fork_point_of_two_histories() {
        let at = |lsn, end: u64| Divergence::At { lsn: Lsn(lsn), bytes_discarded: end - lsn };
        let cases = [
            // the primary's own timeline
            (history(1, &[]), 50, history(1, &[]), Divergence::None),
            // stopped before, at and after the switch
            (history(1, &[]), 90, history(2, &[(1, 100)]), Divergence::None),
            (history(1, &[]), 100, history(2, &[(1, 100)]), Divergence::None),
            (history(1, &[]), 108, history(2, &[(1, 100)]), at(100, 108)),
            // both promoted from timeline 1, at equal and at different positions
            (history(2, &[(1, 100)]), 150, history(3, &[(1, 100)]), at(100, 150)),
            (history(2, &[(1, 120)]), 150, history(3, &[(1, 100)]), at(100, 150)),
            (history(2, &[(1, 80)]), 150, history(3, &[(1, 100)]), at(80, 150)),
            // promoted, but wrote no WAL
            (history(2, &[(1, 100)]), 100, history(3, &[(1, 100)]), Divergence::None),
            // ahead by a timeline the other does not know
            (history(2, &[(1, 100)]), 150, history(1, &[]), at(100, 150)),
            // two switches behind
            (history(1, &[]), 100, history(3, &[(1, 100), (2, 200)]), Divergence::None),
            (history(2, &[(1, 100)]), 201, history(3, &[(1, 100), (2, 200)]), at(200, 201)),
        ];
        for (own, end, theirs, wanted) in cases {
            assert_eq!(divergence(&own, Lsn(end), &theirs), wanted, "{own:?} {end} {theirs:?}");
        }
    }

    fn text() -> impl Strategy<Value = String> {
        "([1-4]\t[0-9A-F]{1,2}/[0-9A-F]{1,8}\tx\n){0,3}(\\PC{0,9}\n)?"
    }

    proptest! {
        #[test]
        fn history_parser_handles_arbitrary_text(own in text(), theirs in text(), end: u64) {
            let read = |text: &str| History::parse(Timeline(5), text);
            let (Ok(own), Ok(theirs)) = (read(&own), read(&theirs)) else { return Ok(()) };
            prop_assert!(own.ancestors.is_sorted_by(|(a, _), (b, _)| a < b));
            prop_assert_eq!(divergence(&own, Lsn(end), &own), Divergence::None);
            if let Divergence::At { lsn, bytes_discarded } = divergence(&own, Lsn(end), &theirs) {
                prop_assert_eq!(lsn.0 + bytes_discarded, end);
            }
        }
    }
}
