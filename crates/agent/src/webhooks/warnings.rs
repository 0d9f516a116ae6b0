//! Decides which warnings of the status are reported. This module does no I/O.

use sempre_api::Warning;
use sempre_decide::Millis;
use sempre_model::{observation, webhook::WebhookChange};
use std::collections::BTreeMap;

/// A warning is reported after it has lasted this long, and as cleared after it has been absent
/// this long. A switchover or a restart causes shorter ones.
pub const SETTLE_MS: Millis = 10_000;
/// The units that follow a measurement in a warning.
const UNITS: [&str; 14] = [
    "ms",
    "s",
    "min",
    "h",
    "d",
    "B",
    "kB",
    "MB",
    "GB",
    "TB",
    "PB",
    "%",
    "transaction",
    "transactions",
];

/// The times since which the status has differed from the reported warnings, by key.
#[derive(Default)]
pub struct WarningFilter(BTreeMap<String, Millis>);

impl WarningFilter {
    /// Returns the differences that have lasted [`SETTLE_MS`].
    pub fn update(
        &mut self,
        reported: &BTreeMap<String, String>,
        current: Vec<Warning>,
        now: Millis,
    ) -> Option<WebhookChange> {
        let mut current: BTreeMap<_, _> = current.into_iter().map(|w| (key(&w.what), w)).collect();
        let differing = (current.keys().chain(reported.keys()))
            .filter(|key| current.contains_key(*key) != reported.contains_key(*key));
        self.0 = differing.map(|key| (key.clone(), *self.0.get(key).unwrap_or(&now))).collect();
        let (mut appeared, mut cleared) = (Vec::new(), Vec::new());
        for (key, _) in self.0.iter().filter(|(_, since)| now >= *since + SETTLE_MS) {
            match current.remove(key) {
                Some(Warning { what, why, what_to_do }) => {
                    appeared.push((key.clone(), observation::Warning { what, why, what_to_do }));
                }
                None => cleared.push(key.clone()),
            }
        }
        let is_due = !appeared.is_empty() || !cleared.is_empty();
        is_due.then_some(WebhookChange::Warnings { appeared, cleared })
    }
}

/// Identifies a warning by its summary without measurements, which change while it lasts.
fn key(what: &str) -> String {
    // A Raft leader that started after a member was lost has never received its heartbeats.
    let unheard = what.strip_prefix("this member has received no heartbeat from ");
    if let Some(member) = unheard.or(what.split_once(" is silent:").map(|(member, _)| member)) {
        return format!("{member} is silent");
    }
    let mut words: Vec<&str> = Vec::new();
    for word in what.split(' ') {
        let is_number = |word: &&str| word.trim_start_matches('(').parse::<f64>().is_ok();
        match UNITS.contains(&word.trim_end_matches([',', ':', ')'])) {
            true if words.last().is_some_and(is_number) => drop(words.pop()),
            _ => words.push(word),
        }
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurements_do_not_make_a_new_warning() {
        for (one, other, is_same) in [
            ("m2 is 900 kB behind", "m2 is 1.5 GB behind", true),
            ("m2 is 1 transaction behind", "m2 is 20 transactions behind", true),
            ("no drill has run for 3 d, since", "no drill has run for 4 d, since", true),
            (
                "m2 is silent: its last heartbeat arrived 3.0 s ago",
                "this member has received no heartbeat from m2",
                true,
            ),
            ("2 is 1 MB behind", "3 is 1 MB behind", false),
            ("network path 10.0.0.1 to a is down", "network path 10.0.1.1 to a is down", false),
        ] {
            assert_eq!(key(one) == key(other), is_same, "{one}, {other}");
        }
    }

    #[test]
    fn only_lasting_changes_are_reported() {
        let lag = || vec![Warning { what: "lag".into(), why: "".into(), what_to_do: "".into() }];
        let (mut filter, mut reported) = (WarningFilter::default(), BTreeMap::new());
        for (now, current) in [(0, lag()), (9_000, vec![]), (9_500, lag()), (19_000, lag())] {
            assert_eq!(filter.update(&reported, current, now), None, "{now}");
        }
        let appeared = vec![("lag".into(), observation::Warning::new("lag", "", ""))];
        let change = filter.update(&reported, lag(), 19_500);
        assert_eq!(change, Some(WebhookChange::Warnings { appeared, cleared: vec![] }));

        reported.insert("lag".into(), "lag".into());
        for (now, current) in [(20_000, lag()), (21_000, vec![]), (30_000, vec![])] {
            assert_eq!(filter.update(&reported, current, now), None, "{now}");
        }
        let cleared = vec!["lag".into()];
        let change = filter.update(&reported, vec![], 31_000);
        assert_eq!(change, Some(WebhookChange::Warnings { appeared: vec![], cleared }));
    }
}
