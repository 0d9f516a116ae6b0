//! The lines of the status about single failures and the failback.

use super::paint::{Paint, clean, wrap};
use crate::{
    status::{FailbackStatus, FailureKind, Status, Survival},
    units::show_ms,
};

/// Says which failures the cluster survives, and describes the tie-breaker and the failback.
pub fn survival_facts(status: &Status) -> Vec<String> {
    let mut facts = status.ndb.as_ref().map(|it| it.facts()).unwrap_or_default();
    facts.extend(status.survives.iter().flat_map(survival));
    facts.extend(status.tie_breaker.as_ref().map(|it| it.text(status.at_unix_ms)));
    facts.extend(status.failback.as_ref().map(failback));
    facts
}

pub(super) fn lines(status: &Status, paint: Paint, width: u16) -> Vec<String> {
    let mut lines = Vec::new();
    for fact in survival_facts(status) {
        for (index, line) in wrap(&clean(&fact), usize::from(width) - 4).iter().enumerate() {
            lines.push(format!("{}{}", if index == 0 { "  " } else { "    " }, paint.dim(line)));
        }
    }
    lines
}

fn survival(survival: &Survival) -> Vec<String> {
    let kinds = [
        (survival.any_member, "any member"),
        (survival.any_zone == Some(true), "any zone"),
        (survival.any_network, "any network"),
    ];
    let survived: Vec<_> =
        kinds.iter().filter(|(holds, _)| *holds).map(|(_, kind)| *kind).collect();
    let mut lines = Vec::new();
    if !survived.is_empty() {
        lines.push(format!("survives the loss of {}", survived.join(", ")));
    }
    // Failures with the same reason share a line.
    let mut reasons: Vec<(&str, Vec<String>)> = Vec::new();
    for failure in &survival.not_survived {
        let name = match failure.kind {
            FailureKind::Member => failure.name.clone(),
            FailureKind::Zone => format!("zone {}", failure.name),
            FailureKind::Network => format!("network {}", failure.name),
        };
        match reasons.iter_mut().find(|(why, _)| *why == failure.why) {
            Some((_, names)) => names.push(name),
            None => reasons.push((&failure.why, vec![name])),
        }
    }
    for (why, names) in reasons {
        lines.push(format!("does not survive the loss of {}: {why}", names.join(" or ")));
    }
    lines
}

fn failback(failback: &FailbackStatus) -> String {
    let (healthy, wait) = (show_ms(failback.healthy_ms), show_ms(failback.wait_ms));
    match (&failback.to, &failback.obstacle) {
        (None, Some(obstacle)) => format!("failback is postponed: {obstacle}"),
        (None, None) => "failback waits for a preferred member to become healthy".into(),
        (Some(to), Some(obstacle)) => format!("failback to {to} is postponed: {obstacle}"),
        (Some(to), None) => format!("failback to {to}: healthy for {healthy} of {wait}"),
    }
}
