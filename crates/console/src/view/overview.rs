//! The Overview page: whether clients can write, the warnings and the members.

use super::{
    View,
    parts::{self, ago, capitalized, class, fact, icon, prose, table},
    picture, sites,
};
use maud::{Html, html};
use sempre_api::{
    render::{Tone, cause_text, member_details, member_tone, waits_for},
    status::{MemberRole, MemberStatus, PathState},
    units::{show_ms, show_time_short},
};
use sempre_model::{Phase, cluster_state::Cause, condition::Condition};

/// The number of events next to the picture.
const RECENT_EVENTS: usize = 3;

pub fn render(view: &View) -> Html {
    let status = &view.status;
    let (tone, headline) = headline(view);
    html! {
        section class={ "hero " (class(tone)) } {
            (icon(tone))
            div.summary {
                h1 aria-live="polite" { (headline) }
                p { (summary(view)) }
            }
            div.actions hidden[!view.offers_actions()] {
                span.optional {
                    @if !view.is_standby_site() {
                        button data-dialog="switchover" { "Switch over…" }
                    }
                }
                @if status.paused {
                    button data-dialog="resume" { "Resume…" }
                } @else {
                    button data-dialog="pause" { "Pause…" }
                }
            }
        }
        div.optional { (sites::render(view)) }
        div.columns.many[status.members.len() >
            picture::NARROW_MAX].calm[status.oddities.is_empty()] {
            section.card.topology { h2 { "Topology" } (picture::render(view)) }
            section #warnings .card {
                h2 { "Warnings" }
                @for warning in &status.oddities {
                    (parts::warning(warning))
                }
                @if status.oddities.is_empty() {
                    p.all-clear { (icon(Tone::Good)) "No warnings" }
                }
                @if status.oddities.len() < 2 {
                    h2.later { "Recent events" }
                    (parts::events(&view.snapshot.record.events, RECENT_EVENTS))
                }
            }
        }
        (facts(view))
        section #members .card { h2 { "Members" } (members(view)) }
        @let survival = sempre_api::render::survival_facts(status);
        @if !survival.is_empty() {
            section #survival .card {
                h2 { "Fault tolerance" }
                @for fact in &survival { p { (capitalized(fact)) } }
            }
        }
    }
}

/// The answer to the first question of an operator: can clients write?
fn headline(view: &View) -> (Tone, String) {
    let status = &view.status;
    let primary = status.primary.as_ref().map_or("", |name| name.as_str());
    let is_primary_silent = view.primary().is_some_and(|primary| view.is_silent(primary));
    let sees_writes = status.writable && !is_primary_silent;
    let (tone, text) = match &view.snapshot.record.phase {
        _ if view.is_cut_off() && !sees_writes => (Tone::Bad, "The cluster's state is unknown"),
        Phase::Forming => (Tone::Warn, "The cluster has no primary yet"),
        _ if status.has(Condition::UpgradeRunning) => (Tone::Warn, "Upgrading: writes are held"),
        Phase::Promoting { .. } if !status.has(Condition::Promoting) => {
            (Tone::Bad, "The primary is starting again: writes are unavailable")
        }
        Phase::HandingOver { to, .. } => {
            return (Tone::Warn, format!("Switching over from {primary} to {to}"));
        }
        Phase::Fencing { cause, .. } | Phase::Promoting { cause, .. } => match cause {
            Cause::Switchover => (Tone::Warn, "Switching over: writes are held"),
            _ => (Tone::Bad, "Changing the primary: writes are unavailable"),
        },
        Phase::Serving if is_primary_silent => {
            let tone = if status.writable { Tone::Warn } else { Tone::Bad };
            return (tone, format!("No contact with the primary, {primary}"));
        }
        Phase::Serving if status.writable => {
            let tone = if status.oddities.is_empty() { Tone::Good } else { Tone::Warn };
            return (tone, format!("Accepting writes on {primary}"));
        }
        Phase::Serving => (Tone::Bad, "Not accepting writes"),
        Phase::Following if status.has_writable_source() => {
            let tone = if status.oddities.is_empty() { Tone::Good } else { Tone::Warn };
            (tone, "Standby site: following the primary site")
        }
        Phase::Following => {
            (Tone::Bad, "Standby site: the primary site is not known to be writable")
        }
    };
    (tone, text.into())
}

fn summary(view: &View) -> Html {
    let status = &view.status;
    html! {
        @if status.maintenance {
            span.tag.warn { "Maintenance mode" }
        } @else if status.paused {
            span.tag.warn { "Automatic failover is paused" }
        }
        @if let Some(switchover) = &status.switchover {
            span.tag.warn {
                "Switchover "
                @match switchover.at_unix_ms {
                    Some(at) => { "at " (show_time_short(at)) }
                    None => { "requested" }
                }
            }
        }
        (status.engine.name()) " · generation " (status.generation)
        @if !view.is_standby_site() { " · " (waits_for(status)) }
    }
}

fn facts(view: &View) -> Html {
    let status = &view.status;
    let reachable = status.members.len() - view.silent().count();
    let raft = match &status.raft.leader {
        Some(leader) if status.raft.quorum => format!("Quorum, with Raft leader {leader}"),
        _ => "No quorum".into(),
    };
    let change = view.snapshot.record.history.last().filter(|entry| entry.from.is_some());
    let (changed, cause) = change.map_or(("None".into(), String::new()), |entry| {
        let cause = capitalized(cause_text(&entry.cause));
        let stall = show_ms(entry.stall_ms).replace(' ', "\u{a0}");
        (ago(view, entry.at_unix_ms), format!("{cause}, stall of {stall}"))
    });
    let route = &view.snapshot.route;
    let clients = format!("Clients through {}", status.answered_by);
    let backup =
        status.repositories.iter().filter_map(|r| Some((r.newest_unix_ms?, &r.name))).max();
    html! {
        dl.facts.card {
            (fact("Members in contact", format!("{reachable} of {}", status.members.len()), raft))
            (fact("Last change of primary", changed, cause))
            (fact(&clients, route.read_write_now + route.read_only_now,
                format!("{} held", route.held_now)))
            @if let Some((at, name)) = backup {
                (fact("Newest backup", ago(view, at), format!("In repository {name}")))
            }
        }
    }
}

fn members(view: &View) -> Html {
    let row = |member: &MemberStatus| {
        [
            html! { strong { (member.name) } },
            html! { (parts::role(view, member)) },
            html! { span
            class={ "dot " (class(member_tone(member))) } { (parts::state(view, member)) } },
            html! { @if let Some(lag) = parts::lag(view, member) { (lag) } },
            paths(member),
            html! {
                (member_details(member, 0))
                @for note in &member.notes { p.note { (prose(note)) } }
                @if let Some(scrub) = member.integrity.as_ref().and_then(|it| it.running) {
                    p.note { "Scrub: " (sempre_api::scrub::progress(&scrub)) }
                }
            },
            html! {
                @if member.restart_requested {
                    span.tag.warn { "Restart requested" }
                } @else if member.role != MemberRole::Witness {
                    button.small data-dialog="restart" data-of=(member.name)
                        hidden[!view.offers_actions()]
                        aria-label={ "Restart " (member.name) } { "Restart…" }
                }
            },
        ]
    };
    let headings = ["Member", "Role", "State", "#Lag", "Networks", "Details", "#Action"];
    table(headings, view.status.members.iter().map(row))
}

fn paths(member: &MemberStatus) -> Html {
    html! {
        @for path in &member.paths {
            p {
                span class={ "dot " (picture::path_class(path.state)) } { (path.host) }
                @match path.state {
                    PathState::Lost => { " " span.bad { "lost" } }
                    PathState::Unheard => { " " span.bad { "never heard" } }
                    PathState::Up | PathState::Own => {}
                }
            }
        }
    }
}
