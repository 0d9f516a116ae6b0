//! Warnings about the results of `sempre compare`.

use crate::Snapshot;
use sempre_model::{Condition, Warning, compare::ObjectKind};

pub(super) fn warnings(snapshot: &Snapshot, found: &mut Vec<Warning>) {
    let state = &snapshot.record;
    let stored = &state.comparisons;
    for name in state.members.keys() {
        let Some(primary) = stored.of(name).next().map(|first| &first.primary) else { continue };
        let objects: Vec<_> = stored.of(name).map(|each| each.object.to_string()).collect();
        let is_outvoted =
            state.data_members().any(|m| m.name != *primary && !stored.differs(&m.name));
        let advice = if stored.of(name).all(|each| each.object.kind == ObjectKind::Index) {
            "run REINDEX for each index on the primary, then `sempre compare`".into()
        } else if is_outvoted && state.primary.as_ref() != Some(name) {
            format!(
                "run `sempre compare`. If only {name} differs, repair it by hand and compare \
                 again; or save any rows that only {name} has, then run `sempre reinit {name}`"
            )
        } else {
            "find out which copy is correct before you replace one, because it may not be the \
             primary's; see docs/guides/divergence.md"
                .into()
        };
        let what = match primary == name {
            true => format!("the data of {name} is damaged"),
            false => format!("the data of {name} differs from that of {primary}"),
        };
        found.push(Condition::DataDiffers.of(name).warning(
            what,
            format!("a comparison found differences in {}", objects.join(", ")),
            advice,
        ));
    }
    if sempre_decide::schedule::Schedule::of_comparisons(&state.policy).is_some()
        && stored.attempted_unix_ms > stored.completed_unix_ms
    {
        found.push(Condition::ComparisonIncomplete.warning(
            "the last comparison of the members was incomplete",
            "a member or a table could not be read, or the primary changed",
            "run `sempre compare`, which lists what is undecided",
        ));
    }
}
