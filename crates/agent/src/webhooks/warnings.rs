//! Decides which warnings of the status are reported. This module does no I/O.

use sempre_decide::Millis;
use sempre_model::{
    Warning, legacy,
    webhook::{WebhookChange, Webhooks},
};
use std::collections::BTreeMap;

/// A warning is reported after it has lasted this long, and as cleared after it has been absent
/// this long. A switchover or a restart causes shorter ones.
pub const SETTLE_MS: Millis = 10_000;

/// A difference between the status and the reported warnings.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    /// The status has a warning with this ID and subject.
    Appeared(String, String),
    /// The status lacks the warning with this key.
    Cleared(String),
}

/// The time since which each difference has existed.
#[derive(Default)]
pub struct WarningFilter(BTreeMap<Difference, Millis>);

impl WarningFilter {
    /// Returns the differences that have lasted [`SETTLE_MS`].
    pub fn update(
        &mut self,
        reported: &Webhooks,
        current: Vec<Warning>,
        now: Millis,
    ) -> Option<WebhookChange> {
        let keyed = |warning: Warning| (legacy::warnings::key(&warning.what), warning);
        let current = Vec::from_iter(current.into_iter().map(keyed));
        // A warning that a release before 0.4.0 has stored has only its key.
        let is_same = |stored: &String, (key, warning): &(String, Warning)| {
            stored == key || reported.conditions.get(stored).is_some_and(|it| it.names(warning))
        };
        let earlier = std::mem::take(&mut self.0);
        let mut has_lasted = |difference: Difference| {
            let since = earlier.get(&difference).copied().unwrap_or(now);
            self.0.insert(difference, since);
            now >= since + SETTLE_MS
        };
        let cleared: Vec<_> = (reported.warnings.keys())
            .filter(|stored| !current.iter().any(|it| is_same(stored, it)))
            .filter(|stored| has_lasted(Difference::Cleared((*stored).clone())))
            .cloned()
            .collect();
        let appeared: Vec<_> = (current.into_iter())
            .filter(|it| !reported.warnings.keys().any(|stored| is_same(stored, it)))
            .filter(|(_, it)| has_lasted(Difference::Appeared(it.id.clone(), it.subject.clone())))
            .collect();
        let is_due = !appeared.is_empty() || !cleared.is_empty();
        is_due.then_some(WebhookChange::Warnings { appeared, cleared })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_model::{
        ClusterState, Command, Condition, FeatureLevel,
        command::Change,
        webhook::{Subject, Url},
    };

    fn warning(condition: Condition, what: &str) -> Warning {
        condition.of("m2").warning(what, "", "")
    }

    fn apply(state: &mut ClusterState, change: WebhookChange) {
        state.apply(&Command { at_unix_ms: 0, change: Change::Webhook(change) }).unwrap();
    }

    fn with_webhook() -> ClusterState {
        let mut state =
            ClusterState { feature_level: FeatureLevel::SUPPORTED, ..Default::default() };
        apply(&mut state, WebhookChange::Put { name: "ops".into(), url: Url("x".into()) });
        state
    }

    /// Lets a new leader see `current` for long enough. Returns the new notifications.
    fn settle(state: &mut ClusterState, current: &[Warning]) -> Vec<Subject> {
        let (mut filter, known) = (WarningFilter::default(), state.webhooks.queue.len());
        for now in [0, SETTLE_MS] {
            if let Some(change) = filter.update(&state.webhooks, current.to_vec(), now) {
                apply(state, change);
            }
        }
        state.webhooks.queue[known..].iter().map(|it| it.subject.clone()).collect()
    }

    #[test]
    fn only_lasting_changes_are_reported() {
        let lag = || vec![warning(Condition::ReplayLag, "lag")];
        let (mut filter, mut reported) = (WarningFilter::default(), Webhooks::default());
        for (now, current) in [(0, lag()), (9_000, vec![]), (9_500, lag()), (19_000, lag())] {
            assert_eq!(filter.update(&reported, current, now), None, "{now}");
        }
        let appeared = vec![("lag".into(), lag().remove(0))];
        let change = filter.update(&reported, lag(), 19_500);
        assert_eq!(change, Some(WebhookChange::Warnings { appeared, cleared: vec![] }));

        reported.warnings.insert("lag".into(), "lag".into());
        for (now, current) in [(20_000, lag()), (21_000, vec![]), (30_000, vec![])] {
            assert_eq!(filter.update(&reported, current, now), None, "{now}");
        }
        let cleared = vec!["lag".into()];
        let change = filter.update(&reported, vec![], 31_000);
        assert_eq!(change, Some(WebhookChange::Warnings { appeared: vec![], cleared }));
    }

    #[test]
    fn another_text_with_the_same_id_and_subject_is_not_reported() {
        let (mut state, first) = (with_webhook(), warning(Condition::InactiveSlot, "slot a"));
        assert_eq!(settle(&mut state, std::slice::from_ref(&first)).len(), 1);
        assert_eq!(settle(&mut state, &[warning(Condition::InactiveSlot, "slots a, b")]), []);
        assert_eq!(settle(&mut state, &[]), [Subject::WarningCleared("slot a".into())]);
        assert_eq!(state.webhooks.queue[1].cleared, Some(first.reference()));
        assert!(state.webhooks.conditions.is_empty());
    }

    #[test]
    fn stored_warning_without_an_id_is_not_repeated() {
        let mut state = with_webhook();
        let old = ["m2 is 1 MB behind", "a disk"].map(|it| warning(Condition::Unclassified, it));
        assert_eq!(settle(&mut state, &old[..1]).len(), 1);
        assert_eq!(settle(&mut state, &old), [Subject::Warning(old[1].clone())]);
        let new = [warning(Condition::ReceiveLag, "m2 is 2 GB behind")];
        assert_eq!(settle(&mut state, &new), [Subject::WarningCleared("a disk".into())]);
    }

    #[test]
    fn leader_of_0_4_0_finds_a_reported_warning_by_its_key() {
        let mut state = with_webhook();
        settle(&mut state, &[warning(Condition::ReceiveLag, "m2 is 2 GB behind")]);
        assert_eq!(Vec::from_iter(state.webhooks.warnings.keys()), ["m2 is behind"]);
    }

    #[test]
    fn warnings_that_release_0_3_0_reported_are_not_repeated() {
        use sempre_test_support::released::{fixture, read_json};
        let stored = read_json(&fixture("ce985631", "state/reported-warnings.json"));
        let appeared: Vec<(String, Warning)> = serde_json::from_value(stored).unwrap();
        let current = Vec::from_iter(appeared.iter().map(|(_, warning)| warning.clone()));
        let mut state = with_webhook();
        apply(&mut state, WebhookChange::Warnings { appeared, cleared: vec![] });
        assert_eq!(state.webhooks.warnings.len(), current.len());
        assert_eq!(settle(&mut state, &current), []);
    }
}
