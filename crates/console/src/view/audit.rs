//! The Audit page.

use super::parts::table;
use maud::{Html, ToHtml, html};
use sempre_api::{
    audit::{AuditEntry, AuditLog, AuditResult},
    units::show_time_short,
};

/// The number of entries in each list.
const ROWS_MAX: usize = 100;

/// Refusals have a list of their own, so that they cannot hide the changes.
pub fn render(log: &AuditLog) -> Html {
    let (refused, accepted): (Vec<_>, Vec<_>) =
        log.entries.iter().rev().partition(|entry| entry.result == AuditResult::Refused);
    let row = |entry: &&AuditEntry| {
        [
            show_time_short(entry.at_unix_ms).to_html(),
            entry.name.as_deref().unwrap_or("(anonymous)").to_html(),
            html! { (entry.address) },
            html! { (entry.member) },
            html! { code { (entry.request) } },
            html! { span.bad[entry.result != AuditResult::Ok] { (entry.result_text()) } },
        ]
    };
    let headings = ["Time", "Name", "Address", "Member", "Request", "Result"];
    html! {
        div.heading { h1 { "Audit" } p { code { "sempre audit" } " also lists older entries." } }
        @for (title, entries) in [("Changes and reads of secrets", accepted), ("Refused", refused)] {
            section.card.audit {
                h2 { (title) }
                @if entries.is_empty() { p.empty { "There is no entry." } } @else {
                    (table(headings, entries.iter().take(ROWS_MAX).map(row)))
                }
            }
        }
    }
}
