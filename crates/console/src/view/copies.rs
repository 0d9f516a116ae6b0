//! The repositories that have each protected thing, and the overview of a machine without a database.

use super::{
    View, files,
    parts::{ago, class, events, icon, problem, table},
};
use maud::{Html, ToHtml, html};
use sempre_api::{backup::copies::Protected, render::Tone, units::show_bytes};
use sempre_model::{
    access::Role,
    backup::{SourceId, machines::ServedMachine},
};

const RECENT_EVENTS: usize = 8;

pub fn render(view: &View) -> Html {
    let row = |it: &Protected| {
        let places = html! {
            @for copy in &it.copies {
                p.warn[copy.is_doubtful] {
                    strong { (copy.repository) } " (" (copy.place) "), " (ago(view, copy.newest_unix_ms))
                    @if let (SourceId::Files(set), true) = (SourceId::parse(&it.name), view.has(Role::Admin)) {
                        " · " a href=(files::url(&copy.repository, &set, "latest")) { "Browse" }
                    }
                }
            }
        };
        [it.name.to_html(), it.copies.len().to_html(), places]
    };
    html! {
        (machines(view))
        @if !view.status.protected.is_empty() {
            section #copies .card {
                h2 { "Copies" }
                (table(["Protected", "Copies", "Newest state"], view.status.protected.iter().map(row)))
                @for copy in &view.status.copies {
                    @if let Some(why) = copy.jobs.transfer.as_ref().and_then(|it| it.report.error.as_ref()) {
                        (problem(Tone::Bad, &format!("The last job of {} failed", copy.name), why, ""))
                    }
                }
            }
        }
    }
}

/// The machines of a repository server.
fn machines(view: &View) -> Html {
    let when =
        |at: Option<u64>| html! { @match at { Some(at) => (ago(view, at)), None => "never" } };
    let row = |it: &ServedMachine| {
        let warnings = sempre_api::machines::warnings(it, view.status.at_unix_ms);
        let warnings = html! { @for id in warnings { p.warn { (id) } } };
        [
            it.name.to_html(),
            when(it.backup_unix_ms),
            when(it.report.drilled_unix_ms),
            show_bytes(it.bytes).to_html(),
            warnings,
        ]
    };
    html! {
        @if !view.status.machines.is_empty() {
            section #machines .card {
                h2 { "Machines" }
                (table(["Machine", "Last backup", "Last drill", "Size", "Warnings"], view.status.machines.iter().map(row)))
            }
        }
    }
}

pub fn machine(view: &View) -> Html {
    let status = &view.status;
    let (tone, headline) =
        match (status.oddities.is_empty(), status.protected.iter().all(|it| !it.copies.is_empty()))
        {
            (false, _) => (Tone::Warn, "The backups need attention"),
            (_, false) => (Tone::Warn, "Not everything has a backup yet"),
            _ if status.protected.is_empty() => {
                (Tone::Good, "This machine has no backups of its own")
            }
            _ => (Tone::Good, "Each file set and image has a backup"),
        };
    html! {
        section class={ "hero " (class(tone)) } { (icon(tone)) div.summary { h1 { (headline) } } }
        div.optional {
            @if !status.oddities.is_empty() {
                section #warnings .card {
                    h2 { "Warnings" }
                    @for it in &status.oddities { (super::parts::warning(it)) }
                }
            }
        }
        div.optional { (render(view)) }
        section.card { h2 { "Recent events" } (events(&view.snapshot.record.events, RECENT_EVENTS)) }
    }
}
