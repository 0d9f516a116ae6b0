//! The History page: the changes of primary on a timeline, the long operations, and the event log.

use super::{
    View,
    parts::{self, ago, axis, capitalized, meter, percent, prose},
};
use maud::{Html, html};
use sempre_api::{
    operations::OperationList,
    render::cause_text,
    replays::Replays,
    units::{show_ms, show_time_short},
};
use sempre_model::{
    Phase,
    cluster_state::{Cause, HistoryEntry},
    operation::{Operation, State},
};
use std::collections::BTreeSet;

/// The number of events that the page shows.
const EVENTS_MAX: usize = 100;

pub fn render(view: &View, replays: &Replays) -> Html {
    let record = &view.snapshot.record;
    let longest = record.history.iter().filter_map(stall_ms).max().unwrap_or(0);
    html! {
        div.heading { h1 { "History" } p { "A stall is the time in which no primary served." } }
        section.card {
            h2 { "Primary over time" }
            @match record.history.first() {
                Some(first) => { (lanes(view, first.at_unix_ms)) }
                None => { p.empty { "The cluster has not had a primary yet." } }
            }
        }
        section.card {
            h2 { "Changes of primary" }
            ol.changes {
                @for entry in record.history.iter().rev() {
                    (change(view, entry, longest, replays))
                }
            }
            @if !replays.other.is_empty() {
                p.note { "Interrupted transactions at other times: " (replays.other.to_string()) }
            }
            @if !replays.total().is_empty() || !replays.missing_members.is_empty() {
                p.note { "Members' routers count interrupted transactions. " (replays.not_counted()) }
            }
        }
        (operations(&OperationList::of(&view.snapshot)))
        section.card {
            h2 { "Events" }
            (parts::events(&record.events, EVENTS_MAX))
            @if record.events.len() > EVENTS_MAX {
                p.empty { code { "sempre events" } " lists the older events." }
            }
        }
    }
}

fn operations(list: &OperationList) -> Html {
    let row = |operation: &Operation| {
        let class = (operation.state == State::Failed).then_some("bad");
        [
            html! {
                (operation.id) ". " (capitalized(&operation.title()))
                @if let Some(why) = &operation.why { p.note { (prose(why)) } }
            },
            html! { span class=[class] { (capitalized(operation.state.name())) } },
            html! { (show_time_short(operation.began_unix_ms)) },
            html! { (list.duration_text(operation)) },
        ]
    };
    let jobs = list.jobs.iter().rev().map(|job| {
        let took = |began| show_ms(list.at_unix_ms.saturating_sub(began));
        [
            html! { (capitalized(&job.title)) p.note { (prose(&job.why)) } },
            html! { "Running" },
            html! { (job.began_unix_ms.map(show_time_short).unwrap_or_default()) },
            html! { (job.began_unix_ms.map(took).unwrap_or_default()) },
        ]
    });
    let rows = jobs.chain(list.operations.iter().rev().map(row));
    html! {
        @if !list.operations.is_empty() || !list.jobs.is_empty() {
            section.card {
                h2 { "Operations" }
                (parts::table(["Operation", "State", "Requested", "#Duration"], rows))
            }
        }
    }
}

/// The first primary interrupted nothing.
fn stall_ms(entry: &HistoryEntry) -> Option<u64> {
    (entry.cause != Cause::Bootstrap).then_some(entry.stall_ms)
}

fn class(entry: &HistoryEntry) -> &'static str {
    match entry.cause {
        Cause::Bootstrap | Cause::Switchover | Cause::RestoredInPlace => "planned",
        _ => "bad",
    }
}

/// One lane for each member that has been primary, with its terms as bars.
fn lanes(view: &View, from: u64) -> Html {
    let (history, now) = (&view.snapshot.record.history, view.now());
    let members: BTreeSet<_> = history.iter().map(|entry| &entry.primary).collect();
    let last_end = match &view.snapshot.record.phase {
        Phase::Fencing { served_until_unix_ms, .. }
        | Phase::Promoting { served_until_unix_ms, .. } => *served_until_unix_ms,
        _ => now,
    };
    let ends = history.iter().skip(1).map(|next| next.at_unix_ms.saturating_sub(next.stall_ms));
    let terms: Vec<_> = history.iter().zip(ends.chain([last_end])).collect();
    html! {
        div.lanes {
            @for member in members {
                span { (member) }
                svg.lane role="img"
                    aria-label={ "The periods in which " (member) " was the primary" } {
                    rect.track y="10" width="100%" height="8" rx="4" {}
                    @for (entry, end) in
                        terms.iter().filter(|(entry, _)| entry.primary == *member) {
                        @let x = percent(entry.at_unix_ms, from, now);
                        rect.term x=(x) y="10" height="8" rx="4"
                            width=(percent(end.saturating_sub(entry.at_unix_ms), 0,
                                now.saturating_sub(from))) {}
                        circle class=(class(entry)) cx=(x) cy="14" r="7" {
                            title {
                                (show_time_short(entry.at_unix_ms)) ": " (cause_text(&entry.cause))
                            }
                        }
                    }
                }
            }
            (axis(from))
        }
        p.legend { span.dot.planned { "planned" } span.dot.bad { "failover" } }
    }
}

fn change(view: &View, entry: &HistoryEntry, longest_ms: u64, replays: &Replays) -> Html {
    html! {
        li class=(class(entry)) {
            div.when {
                time { (show_time_short(entry.at_unix_ms)) } span { (ago(view, entry.at_unix_ms)) }
            }
            div.what {
                h3 {
                    (capitalized(cause_text(&entry.cause)))
                    span.tag {
                        @if let Some(from)
                            = entry.from.as_ref().filter(|from| **from != entry.primary) {
                            (from) " → "
                        }
                        (entry.primary)
                    }
                }
                @for line in &entry.evidence { p { (prose(line)) } }
                @if let Some(counts) = replays.changes.get(&entry.generation) {
                    p { "Interrupted transactions: " (counts.to_string()) }
                }
                p.note {
                    "Generation " (entry.generation)
                    // The two extremes stand for a position that was not recorded.
                    @if ![0, u64::MAX].contains(&entry.lsn.0) {
                        " began at " (view.status.engine.position_text(entry.lsn))
                    }
                }
            }
            div.stall {
                @if let Some(ms) = stall_ms(entry) {
                    span { "Stall " strong { (show_ms(ms)) } }
                    (meter(ms, longest_ms))
                }
            }
        }
    }
}
