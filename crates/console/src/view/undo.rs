//! The Undo page: restores a table under a new name, as of a mistake or of a chosen time.

use super::{
    View,
    backups::{window_end, windows},
    dialogs::hidden,
    parts::{failure, meter, prose, table},
};
use crate::listings::ByRepository;
use maud::{Html, ToHtml, html};
use sempre_api::{
    undo::{Mistake, Mistakes, UndoJob, UndoRequest, UndoState},
    units::{show_time, show_time_short},
};
use serde::{Deserialize, Serialize};

/// The number of mistakes that the page shows.
const ROWS_MAX: usize = 100;

/// The values with which a button opens the restore dialog.
#[derive(Serialize, Deserialize)]
enum Choice {
    /// The first and the last second of the recovery window.
    Between(u64, u64),
    Before(Mistake),
}

fn subject(repository: &str, choice: Choice) -> String {
    serde_json::json!((repository, choice)).to_string()
}

pub fn render(view: &View, listings: &ByRepository, state: &UndoState) -> Html {
    html! {
        div.heading {
            h1 { "Undo" }
            p { "Restore a table or a database under a new name. Existing data does not change." }
        }
        div.optional { @if let Some(running) = &state.job { (job(view, running)) } }
        @for status in &view.status.repositories {
            @let listed = listings.get(&Some(status.name.clone())).map(|listed| &listed.result);
            @let listing = listed.and_then(|listed| listed.as_ref().ok()?.as_ref());
            @let all = listing.iter().flat_map(|listing| &listing.windows);
            @let from = all.clone().map(|it| it.from_unix_ms.div_ceil(1_000)).min();
            @let to = all.map(|it| window_end(view.now(), status.rpo_ms, it) / 1_000).max();
            section.card.repository {
                header {
                    h2 { (status.name) }
                    @if let Some((from, to)) = from.zip(to) {
                        div.actions {
                            button data-dialog="find" data-of=(status.name) { "Find mistakes…" }
                            button data-dialog="undo"
                                data-of=(subject(&status.name, Choice::Between(from, to))) {
                                "Choose a time…"
                            }
                        }
                    }
                }
                @if let Some(Err(error)) = listed { (failure(error)) }
                @if let Some(listing) = listing { (windows(view, status, listing)) }
                @if let Some(found) = state.mistakes.as_ref().filter(|it| it.repository == status.name) {
                    (mistakes(found))
                }
            }
        }
        @if view.status.repositories.is_empty() {
            section.card.blank { h2 { "This cluster has no backup repository" } }
        }
    }
}

fn job(view: &View, job: &UndoJob) -> Html {
    let title = match &job.request {
        UndoRequest::Restore { database, table, into, .. } => {
            format!("Restore of {} as {into}", table.as_ref().unwrap_or(database))
        }
        _ => "Search for mistakes".into(),
    };
    html! {
        section #job .card.repository {
            header {
                h2 {
                    (title)
                    @match job.succeeded {
                        None => span.tag { "Running" },
                        Some(true) => span.tag.good { "Done" },
                        Some(false) => span.tag.bad { "Failed" },
                    }
                }
                @if job.succeeded.is_none() { button data-dialog="cancel_undo" { "End…" } }
            }
            p.note { "Began " (super::parts::ago(view, job.began_unix_ms)) }
            @if job.succeeded.is_none() && matches!(job.request, UndoRequest::Restore { .. }) {
                div.progress {
                    span {
                        // A private server may read the backup on demand, which has no percentage.
                        @if job.percent == 0 { "Reading the backup and the log" }
                        @else if job.percent < 100 { "Fetching the backup: " (job.percent) " %" }
                        @else { "Replaying the log and copying the rows" }
                    }
                    @if job.percent > 0 { (meter(job.percent, 100)) }
                }
            }
            @for line in &job.output { p { (prose(line)) } }
        }
    }
}

fn mistakes(all: &Mistakes) -> Html {
    let row = |it: &Mistake| {
        let of = subject(&all.repository, Choice::Before(it.clone()));
        [
            show_time_short(it.unix_ms).to_html(),
            it.operation.replace('_', " ").to_uppercase().to_html(),
            it.database.to_html(),
            it.table.as_deref().unwrap_or_default().to_html(),
            html! { @if let Some(rows) = it.rows { (rows) } },
            html! { button.small data-dialog="undo" data-of=(of) { "Restore…" } },
        ]
    };
    let headings = ["Time", "Operation", "Database", "Table", "#Rows", ""];
    html! {
        div #mistakes {
            h3 { "Mistakes" }
            @if all.found.is_empty() { p.empty { "The search found none." } } @else {
                (table(headings, all.found.iter().rev().take(ROWS_MAX).map(row)))
            }
            @if all.found.len() > ROWS_MAX {
                p.empty { code { "sempre backup find" } " lists all " (all.found.len()) "." }
            }
            @for note in &all.notes { p.note { (prose(note)) } }
        }
    }
}

pub fn find_form(repository: &str) -> Html {
    html! {
        (hidden("repository", repository))
        p { "The search lists each DROP and TRUNCATE in the archived log." }
        label.field {
            "Also list a DELETE or UPDATE of at least this many rows"
            input type="number" name="min_rows" value="1000" min="1" required;
        }
    }
}

pub fn restore_form(subject: &str) -> Option<Html> {
    let (repository, choice): (String, Choice) = serde_json::from_str(subject).ok()?;
    let (database, table) = match &choice {
        Choice::Before(mistake) => (Some(&mistake.database), mistake.table.as_ref()),
        Choice::Between(..) => (None, None),
    };
    Some(html! {
        (hidden("repository", &repository))
        @match &choice {
            Choice::Before(mistake) => {
                (hidden("option", &mistake.before.0))
                (hidden("value", &mistake.before.1))
                p { "The copy is from just before the mistake of " (show_time_short(mistake.unix_ms)) "." }
            }
            Choice::Between(from, to) => {
                (hidden("option", "--to-time"))
                label.field {
                    "Time (UTC)"
                    input name="value" value=(show_time(to.saturating_mul(1_000))) required;
                }
                input type="range" min=(from) max=(to) value=(to) aria-label="Recovery window";
            }
        }
        label.field { "Database" input name="database" value=[database] required; }
        label.field { "Table (empty: the whole database)" input name="table" value=[table]; }
        label.field { "New name" input name="into" required; }
    })
}
