//! The transactions that the loss of a server interrupted, counted for each change of primary.
//!
//! Each member keeps [`Sample`]s of its own routers. Their times assign them to the changes.

use sempre_model::{
    Generation, MemberId,
    cluster_state::{Cause, HistoryEntry},
    replay::ReplayFailure,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};
use utoipa::ToSchema;

/// A change includes this time before its stall, ms. A router may notice a crash before the members
/// do, and their clocks differ.
const BEFORE_STALL_MS: u64 = 1_000;
/// A change includes this time after its stall, ms. Sessions take turns to log in, and a client may
/// pause within its transaction.
const AFTER_STALL_MS: u64 = 60_000;

/// The outcomes of interrupted transactions. A statement outside a transaction block counts as one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplayCounts {
    /// The transactions that ran again without an error for their clients.
    pub replayed: u64,
    /// The transactions whose clients got an error, by reason.
    #[schema(value_type = BTreeMap<String, u64>)]
    pub failed: BTreeMap<ReplayFailure, u64>,
}

impl ReplayCounts {
    /// Adds `count` transactions with this outcome.
    pub fn count(&mut self, outcome: Result<(), ReplayFailure>, count: u64) {
        match outcome {
            Ok(()) => self.replayed += count,
            Err(why) if count > 0 => *self.failed.entry(why).or_default() += count,
            Err(_) => {}
        }
    }

    /// The transactions that failed for this reason.
    pub fn failed_for(&self, why: ReplayFailure) -> u64 {
        self.failed.get(&why).copied().unwrap_or(0)
    }

    /// Whether no transaction was counted.
    pub fn is_empty(&self) -> bool {
        self.replayed == 0 && self.failed.is_empty()
    }

    /// The increase since an earlier reading of the same counters.
    pub fn since(&self, earlier: &Self) -> Self {
        let mut increase = Self::default();
        increase.count(Ok(()), self.replayed.saturating_sub(earlier.replayed));
        for (why, count) in &self.failed {
            increase.count(Err(*why), count.saturating_sub(earlier.failed_for(*why)));
        }
        increase
    }

    fn include(&mut self, other: &Self) {
        self.replayed += other.replayed;
        for (why, count) in &other.failed {
            self.count(Err(*why), *count);
        }
    }
}

impl fmt::Display for ReplayCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} replayed, {} failed", self.replayed, self.failed.values().sum::<u64>())?;
        let reasons: Vec<_> =
            self.failed.iter().map(|(why, count)| format!("{} {count}", why.name())).collect();
        if reasons.is_empty() { Ok(()) } else { write!(f, " ({})", reasons.join(", ")) }
    }
}

/// What the routers of one member have counted since its previous sample.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// The time, Unix ms.
    pub at_unix_ms: u64,
    /// The transactions.
    pub counts: ReplayCounts,
}

/// The interrupted transactions of the members' routers. Standalone routers are not included.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Replays {
    /// The transactions of each change of primary that has any, by the generation that it began.
    #[schema(value_type = BTreeMap<String, ReplayCounts>)]
    pub changes: BTreeMap<Generation, ReplayCounts>,
    /// The transactions at other times, such as those of a lost standby.
    pub other: ReplayCounts,
    /// The members whose counts are missing, because they did not answer.
    pub missing_members: Vec<MemberId>,
}

impl Replays {
    /// Assigns the samples of one member to the changes in `history`.
    pub fn of<'a>(samples: impl Iterator<Item = &'a Sample>, history: &[HistoryEntry]) -> Self {
        let mut replays = Self::default();
        for sample in samples {
            let includes = |entry: &&HistoryEntry| {
                let first = entry.at_unix_ms.saturating_sub(entry.stall_ms + BEFORE_STALL_MS);
                entry.cause != Cause::Bootstrap
                    && (first..=entry.at_unix_ms + AFTER_STALL_MS).contains(&sample.at_unix_ms)
            };
            let counts = match history.iter().rfind(includes) {
                Some(entry) => replays.changes.entry(entry.generation).or_default(),
                None => &mut replays.other,
            };
            counts.include(&sample.counts);
        }
        replays
    }

    /// Adds the counts of another member.
    pub fn include(&mut self, member: &Self) {
        for (generation, counts) in &member.changes {
            self.changes.entry(*generation).or_default().include(counts);
        }
        self.other.include(&member.other);
    }

    /// The sum of all counts.
    pub fn total(&self) -> ReplayCounts {
        let mut total = self.other.clone();
        self.changes.values().for_each(|counts| total.include(counts));
        total
    }

    /// The sentences that name the clients whose transactions are not counted.
    pub fn not_counted(&self) -> String {
        let always = "Not counted: sessions that are direct, passed through, or ended with their \
                      router, and those of standalone routers, which have their own metrics.";
        let names: Vec<_> = self.missing_members.iter().map(MemberId::as_str).collect();
        if names.is_empty() {
            return always.into();
        }
        format!("{always} No counts came from {}.", names.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_model::{Lsn, Timeline};

    fn counts(replayed: u64, excluded: u64) -> ReplayCounts {
        let mut counts = ReplayCounts { replayed, ..ReplayCounts::default() };
        counts.count(Err(ReplayFailure::Excluded), excluded);
        counts
    }

    fn history() -> [HistoryEntry; 3] {
        let changes = [
            (1, Cause::Bootstrap, 10_000),
            (2, Cause::DatabaseCrashed, 100_000),
            (3, Cause::Switchover, 110_000),
        ];
        changes.map(|(generation, cause, at_unix_ms)| HistoryEntry {
            generation: Generation(generation),
            primary: MemberId::new("m1").unwrap(),
            from: None,
            cause,
            timeline: Timeline(1),
            lsn: Lsn(0),
            at_unix_ms,
            stall_ms: 2_000,
            evidence: Vec::new(),
        })
    }

    #[test]
    fn sample_belongs_to_the_newest_change_that_includes_its_time() {
        for (at_unix_ms, expected) in [
            (11_000, None),
            (96_999, None),
            (97_000, Some(2)),
            (106_999, Some(2)),
            (107_000, Some(3)),
            (170_000, Some(3)),
            (170_001, None),
        ] {
            let sample = Sample { at_unix_ms, counts: counts(2, 1) };
            let replays = Replays::of([sample].iter(), &history());
            assert_eq!(replays.changes.keys().next().map(|it| it.0), expected, "{at_unix_ms}");
            assert_eq!(replays.total(), counts(2, 1));
        }
    }

    #[test]
    fn counts_of_members_are_summed_and_missing_members_are_named() {
        let samples = [50_000, 99_000, 101_000]
            .map(|at_unix_ms| Sample { at_unix_ms, counts: counts(5, 3).since(&counts(3, 2)) });
        let mut all = Replays::of(samples.iter(), &history());
        all.include(&serde_json::from_str(&serde_json::to_string(&all).unwrap()).unwrap());
        all.missing_members.push(MemberId::new("m3").unwrap());
        let shown = crate::render::render_replays(&all, 300);
        for line in [
            "  generation 2: 8 replayed, 4 failed (excluded 4)\n",
            "  at other times: 4 replayed, 2 failed (excluded 2)\n",
            "No counts came from m3.\n",
        ] {
            assert!(shown.contains(line), "{shown}");
        }
        assert!(counts(1, 1).since(&counts(1, 1)).is_empty());
    }

    #[test]
    fn reasons_have_the_same_names_in_json_and_in_text() {
        for why in ReplayFailure::ALL {
            assert_eq!(serde_json::json!(why), why.name());
        }
        let later = r#"{"replayed": 0, "failed": {"of_a_later_release": 2}}"#;
        let later: ReplayCounts = serde_json::from_str(later).unwrap();
        assert_eq!(later.failed_for(ReplayFailure::Other), 2);
    }
}
