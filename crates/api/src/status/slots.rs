//! The warning about logical slots that a change of primary would lose.

use sempre_decide::LeaderView;
use sempre_model::{Condition, Warning};

pub(super) fn warnings(view: &LeaderView, found: &mut Vec<Warning>) {
    let slots = |name| view.database(name)?.failover_slots.as_ref();
    let Some(needed) = view.record.primary.as_ref().and_then(slots) else { return };
    for member in view.record.data_members().filter(|member| member.can_sync()) {
        let Some(own) = slots(&member.name) else { continue };
        let lost: Vec<_> =
            needed.iter().filter(|it| !own.contains(it)).map(String::as_str).collect();
        if !lost.is_empty() {
            found.push(Condition::LogicalSlotsNotReady.of(&member.name).warning(
                format!("logical slots would be lost if {} became the primary: {}", member.name, lost.join(", ")),
                "a copy becomes usable on a standby that streams from the primary, after the slot's consumer has advanced",
                "postpone a switchover to it; if this persists, check the consumer and the standby's log",
            ));
        }
    }
}
