//! The result of a history test: the failed transactions by fault, the targets and the violations.

use super::{
    ACTIONS, Action, Round,
    check::{INVARIANTS, Kind, Transaction, Violation},
    conflicts::stall,
};
use crate::faults::Fault;
use comfy_table::{Table, presets};
use std::{collections::BTreeMap, fmt};

/// The groups of clients in the report. The targets apply to the first.
const GROUPS: [(&str, &[Kind]); 7] = [
    ("little contention", &[Kind::Order, Kind::Insert]),
    ("contended", &[Kind::Contended]),
    ("slow reads, upserts of ids", &[Kind::Read, Kind::Upsert]),
    ("excluded", &[Kind::Excluded]),
    ("isolation levels, gaps, times", &[Kind::Isolated, Kind::Gap, Kind::Timed]),
    ("ledgers", &[Kind::Ledger, Kind::Queue, Kind::Watermark, Kind::Locker]),
    ("copies", &[Kind::Copy, Kind::Overwrite]),
];
/// With fewer open transactions, chance decides whether 9 of 10 commit.
const OPEN_MIN: usize = 50;
/// The number of violations that are shown for each invariant.
const SHOWN_MAX: usize = 5;

/// The result of a run. Its text is the report.
#[derive(Debug)]
pub struct Report {
    pub(super) rounds: Vec<Round>,
    pub(super) history: Vec<Transaction>,
    pub(super) violations: Vec<Violation>,
    pub(super) metrics: BTreeMap<String, f64>,
    /// Why the rounds ended early, or how the members differ.
    pub(super) failure: Option<anyhow::Error>,
}

/// The transactions of some clients in the rounds of one action.
#[derive(Default)]
struct Tally<'a> {
    open: usize,
    failed: usize,
    /// The failed transactions that began after the fault.
    failed_later: usize,
    states: BTreeMap<&'a str, usize>,
}

impl Tally<'_> {
    /// Whether the target is met, if there is one and it can be judged.
    fn meets_target(&self, action: Action) -> Option<bool> {
        match action {
            Action::Fault(Fault::Switchover) => Some(self.failed + self.failed_later == 0),
            Action::Fault(_) if self.open >= OPEN_MIN => Some(self.failed * 10 <= self.open),
            _ => None,
        }
    }
}

impl Report {
    /// Whether all rounds ended and all invariants hold.
    pub fn is_correct(&self) -> bool {
        self.violations.is_empty() && self.failure.is_none()
    }

    /// Whether few enough transactions failed.
    pub fn meets_targets(&self) -> bool {
        let verdict = |action| self.tally(action, GROUPS[0].1).meets_target(action);
        ACTIONS.into_iter().all(|action| verdict(action) != Some(false))
    }

    /// The number of the round at this time, from 1; 0 before the first.
    fn round_at(&self, at_us: i64) -> usize {
        self.rounds.partition_point(|round| round.began_us <= at_us)
    }

    fn tally(&self, action: Action, kinds: &[Kind]) -> Tally<'_> {
        let mut tally = Tally::default();
        for seen in self.history.iter().filter(|seen| kinds.contains(&seen.kind)) {
            let round = self.rounds[..self.round_at(seen.ended_us)].last();
            let Some(round) = round.filter(|round| round.action == action) else { continue };
            let began_before = seen.began_us <= round.injected_us;
            if let Some((state, _)) = &seen.error {
                *tally.states.entry(state.as_str()).or_default() += 1;
                tally.failed += usize::from(began_before);
                tally.failed_later += usize::from(!began_before);
            }
            // A commit during the injection of a crash may have preceded the crash.
            let met_fault = action == Action::Fault(Fault::Switchover)
                || seen.ended_us > round.injected_us
                || seen.error.is_some();
            tally.open += usize::from(began_before && met_fault);
        }
        tally
    }

    fn table(&self) -> Table {
        let mut table = Table::new();
        table.load_style(presets::UTF8_FULL_CONDENSED);
        table.set_header([
            "clients",
            "fault",
            "rounds",
            "open",
            "failed",
            "failed later",
            "errors",
            "target",
        ]);
        for (index, (group, kinds)) in GROUPS.into_iter().enumerate() {
            for action in ACTIONS {
                let tally = self.tally(action, kinds);
                let states = tally.states.iter().map(|(state, count)| format!("{state}: {count}"));
                let verdict = tally.meets_target(action).filter(|_| index == 0);
                table.add_row([
                    group.to_owned(),
                    action.name().to_owned(),
                    self.rounds.iter().filter(|round| round.action == action).count().to_string(),
                    tally.open.to_string(),
                    tally.failed.to_string(),
                    tally.failed_later.to_string(),
                    Vec::from_iter(states).join(", "),
                    verdict.map_or("", |is_met| if is_met { "met" } else { "MISSED" }).to_owned(),
                ]);
            }
        }
        table
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (faults, transactions) = (self.rounds.len(), self.history.len());
        writeln!(f, "{faults} faults, {transactions} transactions\n{}", self.table())?;
        for action in ACTIONS {
            let rounds = self.rounds.iter().filter(|round| round.action == action);
            if let Some(longest) = rounds.filter_map(|round| stall(&self.history, round)).max() {
                let name = action.name();
                writeln!(
                    f,
                    "longest stall of the other router after a promotion, {name}: {longest:.0?}"
                )?;
            }
        }
        let errors = self.history.iter().filter_map(|seen| seen.error.clone());
        for (state, message) in errors.collect::<BTreeMap<_, _>>() {
            writeln!(f, "an example of {state}: {message}")?;
        }
        for (name, sum) in self.metrics.iter().filter(|(_, sum)| **sum > 0.0) {
            writeln!(f, "both routers: {name} {sum}")?;
        }
        for (number, invariant) in (1_usize..).zip(INVARIANTS) {
            let found = Vec::from_iter(self.violations.iter().filter(|it| it.invariant == number));
            writeln!(f, "{} violations of {number}: {invariant}", found.len())?;
            for violation in found.into_iter().take(SHOWN_MAX) {
                let round = violation.at_us.map(|us| format!("round {}: ", self.round_at(us)));
                writeln!(f, "  {}{}", round.unwrap_or_default(), violation.text)?;
            }
        }
        self.failure.iter().try_for_each(|error| writeln!(f, "{error:#}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::TRY_AGAIN;

    /// One round with 100 open transactions, of which some fail.
    fn meets_targets(action: Action, kind: Kind, failed: i64) -> bool {
        let open = |number: i64| {
            let error = (number < failed).then(|| (TRY_AGAIN.to_owned(), String::new()));
            Transaction { number, kind, ended_us: 30, error, ..Default::default() }
        };
        let report = Report {
            rounds: vec![Round { action, began_us: 10, injected_us: 20, promoted_us: None }],
            history: (0..100).map(open).collect(),
            violations: Vec::new(),
            metrics: BTreeMap::new(),
            failure: None,
        };
        report.meets_targets()
    }

    #[test]
    fn only_refusals_of_uncontended_transactions_at_single_faults_miss_the_target() {
        let crash = Action::Fault(Fault::DatabaseKilled);
        assert!(meets_targets(crash, Kind::Order, 10));
        assert!(!meets_targets(crash, Kind::Order, 11));
        assert!(!meets_targets(Action::Fault(Fault::Switchover), Kind::Order, 1));
        assert!(meets_targets(crash, Kind::Isolated, 100));
        assert!(meets_targets(Action::DirectWriters, Kind::Order, 100));
    }
}
