//! The Backups page: for each repository its recovery windows, its backups and the last drill.

use super::{
    View,
    parts::{ago, axis, capitalized, fact, failure, meter, percent, problem, prose, table},
};
use crate::listings::{ByRepository, Listed};
use maud::{Html, ToHtml, html};
use sempre_api::{
    backup::{ListedBackup, ListedSnapshot, Listing, RepositoryStatus, Window, gap_text},
    codes,
    render::Tone,
    units::{show_bytes, show_ms, show_time_short},
};

/// The number of backups, and of file snapshots, that the page shows for a repository.
pub(super) const ROWS_MAX: usize = 50;
/// A window that ends less than this before the present is shown as ending now.
const CURRENT_MS: u64 = 5_000;

pub fn render(view: &View, listings: &ByRepository) -> Html {
    let repositories = &view.status.repositories;
    html! {
        div.heading { h1 { "Backups" } }
        div.optional { (failures(view)) }
        div.optional { (super::copies::render(view)) }
        @for status in repositories {
            (repository(view, status, listings.get(&Some(status.name.clone())).map(|l| &**l)))
        }
        @if repositories.is_empty() && view.status.machines.is_empty() {
            section.card.blank {
                @match listings.get(&None).map(|listed| &listed.result) {
                    Some(Err(error)) if error.code == codes::ENGINE_CANNOT => {
                        h2 { (error.code.entry().title) }
                        p { (error.why) "." }
                    }
                    _ => {
                        h2 { "This cluster has no backup repository" }
                        p { code { "sempre backup init NAME --dir PATH" } " creates one. It can also be in S3." }
                    }
                }
            }
        }
    }
}

/// The failed backups in the event log, including those that a later backup has followed.
fn failures(view: &View) -> Html {
    let mut all = view.snapshot.record.events.clone();
    all.retain(sempre_model::legacy::events::is_failed_backup);
    html! {
        @if !all.is_empty() {
            section #failures .card {
                h2 { "Recent failures" }
                (super::parts::events(&all, ROWS_MAX))
            }
        }
    }
}

fn repository(view: &View, status: &RepositoryStatus, listed: Option<&Listed>) -> Html {
    let has_database = view.status.engine.has_database();
    let listing = listed.and_then(|listed| listed.result.as_ref().ok()?.as_ref());
    html! {
        section.card.repository {
            header {
                div { h2 { (status.name) } p.note { (status.place) } }
                @if has_database && !view.is_standby_site() && view.offers_actions() {
                    button data-dialog="backup" data-of=(status.name) { "Back up now…" }
                }
            }
            div { (job(view, status)) }
            @if let Some(damage) = &status.damage {
                (problem(Tone::Bad, "The repository is damaged", damage, ""))
            }
            @if has_database { (facts(view, status, listing)) }
            @if let Some(Err(error)) = listed.map(|listed| &listed.result) {
                (failure(error))
            } @else if let Some(listing) = listing.filter(|_| has_database) {
                h3 { "Recovery window" }
                (windows(view, status, listing))
                @if !listing.backups.is_empty() { h3 { "Base backups" } (backups(listing)) }
            } @else if listing.is_none() {
                p.empty { "Reading the repository…" }
            }
            @if has_database { h3 { "Last restore drill" } (drill(view, status)) }
            (super::sources::files(view, status))
            @if let Some(listing) = listing.filter(|listing| !listing.files.is_empty()) {
                h3 { "File snapshots" }
                (files(view, listing))
            }
            (super::sources::images(view, status))
            @if let Some(listing) = listing.filter(|listing| !listing.images.is_empty()) {
                h3 { "Image backups" }
                (super::images::backups(listing))
            }
            @if let Some(listed) = listed {
                p.note.listed { "The repository was read " (ago(view, listed.at_unix_ms)) "." }
            }
        }
    }
}

/// The backup in progress, and the failure of the last one.
fn job(view: &View, status: &RepositoryStatus) -> Html {
    html! {
        @if let Some(order) = &status.order {
            div.progress {
                span {
                    "Backing up " (order.member)
                    @if let Some(progress) = status.progress {
                        ": " (show_bytes(progress.done_bytes)) " at "
                            (show_bytes(progress.bytes_per_s)) "/s"
                        @if let Some(ms) = progress.left_ms { ", " (show_ms(ms)) " left" }
                    }
                }
                @if let Some(progress) = status.progress.filter(|p| p.total_bytes > 0) {
                    (meter(progress.done_bytes, progress.total_bytes))
                }
            }
        }
        @if let Some(ended) = &status.ended {
            @if let Err(why) = &ended.outcome {
                @let what = format!("The last backup failed on {}, {}", ended.member,
                    ago(view, ended.at_unix_ms));
                (problem(Tone::Bad, &what, why, ""))
            }
        }
    }
}

fn log_name(view: &View) -> &'static str {
    view.snapshot.record.engine().capabilities().log_name
}

/// A distance between two positions of the log.
fn amount(view: &View, distance: u64) -> String {
    let transactions = view.snapshot.record.engine().transactions(distance);
    transactions.map_or_else(|| show_bytes(distance), |count| format!("{count} transactions"))
}

fn facts(view: &View, status: &RepositoryStatus, listing: Option<&Listing>) -> Html {
    let newest = status.newest_unix_ms;
    let archive = match status.rpo_ms {
        Some(ms) if ms < CURRENT_MS => html! { span.good { "Current" } },
        Some(ms) => html! { span.warn { (show_ms(ms)) " behind" } },
        None => html! { span.bad { "Not running" } },
    };
    let archiver = html! {
        @if let Some(member) = &status.archiver {
            "On " (member)
            @if let Some(lag) = status.lag_bytes { ", " (amount(view, lag)) " not archived yet" }
        }
    };
    let drill = match &status.proved {
        Some(Ok(_)) => html! { span.good { "Passed" } },
        Some(Err(_)) => html! { span.bad { "Failed" } },
        None => html! { "None" },
    };
    let drilled = view.snapshot.record.backups.drilled_unix_ms.get(&status.name);
    let stored = listing.map_or("Unknown".into(), Listing::size_text);
    html! {
        dl.facts {
            (fact("Newest backup", newest.map_or("None".into(), |at| ago(view, at)),
                newest.map(show_time_short).unwrap_or_default()))
            @if view.status.engine.capabilities().log_archive {
                (fact(&capitalized(&format!("{} archive", log_name(view))), archive, archiver))
            }
            (fact("Repository size", stored, "Compressed and encrypted"))
            (fact("Restore drill", drill,
                drilled.map(|at| capitalized(&ago(view, *at))).unwrap_or_default()))
        }
    }
}

/// The end of a window. The listing may be minutes old, so the archiver's report ends an open one.
pub(super) fn window_end(now: u64, rpo_ms: Option<u64>, window: &Window) -> u64 {
    match rpo_ms.filter(|_| window.open) {
        Some(behind_ms) => now.saturating_sub(behind_ms).max(window.from_unix_ms),
        None => window.to_unix_ms,
    }
}

pub(super) fn windows(view: &View, status: &RepositoryStatus, listing: &Listing) -> Html {
    let now = view.now();
    let end = |window| window_end(now, status.rpo_ms, window);
    html! {
        @if let Some(from) = listing.windows.iter().map(|window| window.from_unix_ms).min() {
            @for window in &listing.windows {
                p.window {
                    // The start is rounded up, so that the time that is shown can be restored.
                    "Restorable from " strong {
                        (show_time_short(window.from_unix_ms.next_multiple_of(1_000)))
                    }
                    @if window.open && now.saturating_sub(end(window)) < CURRENT_MS {
                        " to " strong { "now" }
                    } @else {
                        " to about " strong { (show_time_short(end(window))) }
                    }
                }
            }
            svg.lane aria-hidden="true" {
                rect.track y="8" width="100%" height="12" rx="6" {}
                @for window in &listing.windows {
                    rect.restorable x=(percent(window.from_unix_ms, from, now)) y="8" height="12"
                        rx="6"
                        width=(percent(end(window).saturating_sub(window.from_unix_ms), 0,
                            now.saturating_sub(from))) {}
                }
                @for backup in &listing.backups {
                    circle.planned cx=(percent(backup.ended_unix_ms, from, now)) cy="14" r="7" {
                        title { (backup.id) }
                    }
                }
            }
            (axis(from))
            p.legend { span.dot.good { "restorable" } span.dot.planned { "base backup" } }
        } @else if !listing.engine.default_topology().has_log() && !listing.backups.is_empty() {
            p { "Each backup restores the data as they were at its end." }
        } @else {
            (problem(Tone::Bad, "Nothing can be restored",
                "the repository has no base backup with the log that it needs", "make a backup"))
        }
        @for gap in &listing.gaps {
            (problem(Tone::Bad, &capitalized(&gap_text(listing.engine, *gap)), "", ""))
        }
        @for failed in listing.failed_replay_texts() {
            (problem(Tone::Bad, &capitalized(&failed), "", ""))
        }
        @if let Some(checked) = listing.log_checked_text(now) { p { (prose(&capitalized(&checked))) } }
    }
}

fn backups(listing: &Listing) -> Html {
    let log = capitalized(listing.engine.capabilities().log_name);
    let row = |backup: &ListedBackup| {
        [
            html! { code { (backup.id) } },
            show_time_short(backup.ended_unix_ms).to_html(),
            html! {
                @if backup.parent.is_some() { "Incremental" } @else { "Full" }
                @if backup.held { span.tag { "Held" } }
                @if backup.reach < backup.stop { span.tag.bad { (log) " is missing" } }
                @if !backup.accepted { @for alarm in &backup.alarms { p.warn { (alarm) } } }
            },
            html! { (backup.member) },
            show_bytes(backup.bytes).to_html(),
            show_bytes(backup.new_bytes).to_html(),
            show_bytes(backup.stored_bytes).to_html(),
            show_ms(backup.took_ms).to_html(),
        ]
    };
    let headings = ["Backup", "Ended", "Kind", "Member", "#Size", "#New", "#Stored", "#Duration"];
    html! {
        (table(headings, listing.backups.iter().rev().take(ROWS_MAX).map(row)))
        (older(listing.backups.len()))
    }
}

fn files(view: &View, listing: &Listing) -> Html {
    let row = |snapshot: &ListedSnapshot| {
        [
            html! { code { (snapshot.id.get(..8).unwrap_or(&snapshot.id)) } },
            show_time_short(snapshot.at_unix_ms).to_html(),
            html! {
                (snapshot.files.as_deref().unwrap_or("(external)"))
                @if let Some(set) = snapshot.files.as_ref().filter(|_| view.has(sempre_model::access::Role::Admin)) {
                    " · " a href=(super::files::url(&listing.repository, set, &snapshot.id)) { "Browse" }
                }
                @if snapshot.held { span.tag { "Held" } }
                @if !snapshot.accepted { @for alarm in &snapshot.alarms { p.warn { (alarm) } } }
            },
            snapshot.member.to_html(),
            show_bytes(snapshot.bytes).to_html(),
            show_bytes(snapshot.stored_bytes).to_html(),
        ]
    };
    let headings = ["Snapshot", "Began", "File set", "Member", "#Size", "#Stored"];
    html! {
        (table(headings, listing.files.iter().rev().take(ROWS_MAX).map(row)))
        (older(listing.files.len()))
    }
}

pub(super) fn older(count: usize) -> Html {
    html! {
        @if count > ROWS_MAX {
            p.empty { code { "sempre backup list" } " shows all " (count) "." }
        }
    }
}

fn drill(view: &View, status: &RepositoryStatus) -> Html {
    html! {
        @if let Some(running) = view.snapshot.record.backups.drills.get(&status.name) {
            p.note { "A drill is in progress on " (running.member) "." }
        }
        @match &status.proved {
            Some(Ok(report)) => {
                p {
                    "Backup " code { (report.backup) } " (" (show_bytes(report.bytes))
                        ") was restored in "
                    strong { (show_ms(report.rto_ms)) } " on " (show_time_short(report.at_unix_ms))
                        "."
                    @match report.lost_bytes {
                        Some(0) => { " It had all of the primary's " (log_name(view)) "." }
                        Some(bytes) => {
                            " It lacked " (amount(view, bytes)) " of the primary's " (log_name(view)) "."
                        }
                        None => {}
                    }
                }
                ul.checks {
                    @for check in &report.checks { li { (prose(check)) } }
                    @for line in report.comparison.iter().flat_map(|it| it.lines()) { li { (line) } }
                }
            }
            Some(Err(why)) => { (problem(Tone::Bad, "The restore drill failed", why, "")) }
            None => {
                p.empty {
                    "No restore has been tested. "
                    code { "sempre drill restore" } " tests one."
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_window_ends_where_the_archiver_is() {
        let open = Window { from_unix_ms: 100, to_unix_ms: 500, open: true };
        assert_eq!(window_end(900, Some(10), &open), 890);
        assert_eq!(window_end(900, Some(600), &open), 300, "the archive lags behind the listing");
        assert_eq!(window_end(900, None, &open), 500, "no archiver reports");
        assert_eq!(window_end(900, Some(10), &Window { open: false, ..open }), 500);
    }
}
