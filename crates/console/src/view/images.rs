//! The disk images on the Backups page.

use super::{
    View,
    backups::{ROWS_MAX, older},
    parts::{ago, meter, problem, table},
};
use maud::{Markup, Render, html};
use sempre_api::{
    backup::{ImageStatus, ListedImageBackup, Listing},
    render::Tone,
    units::{show_bytes, show_ms, show_time_short},
};

/// An image with its last backup, its alarms and its last drill.
pub fn state(view: &View, status: &ImageStatus) -> Markup {
    html! {
        h3 { "Image " (status.name) }
        p {
            code { (status.image.path) } " on " (status.image.member)
            @match status.newest_unix_ms {
                Some(newest) => { " was backed up " (ago(view, newest)) "." }
                None => { " has no backup yet." }
            }
            @if let Some(Ok(report)) = &status.proved {
                " A drill restored it in " (show_ms(report.rto_ms)) ", "
                    (ago(view, report.at_unix_ms)) "."
            }
        }
        @if status.order.is_some() {
            div.progress {
                span { "Backing up" }
                @if let Some(progress) = status.progress.filter(|p| p.total_bytes > 0) {
                    (meter(progress.done_bytes, progress.total_bytes))
                }
            }
        }
        @if let Some(Err(why)) = status.ended.as_ref().map(|ended| &ended.outcome) {
            (problem(Tone::Bad, "The last backup failed", why, ""))
        }
        @if let Some(Err(why)) = &status.proved {
            (problem(Tone::Bad, "The restore drill failed", why, ""))
        }
        @for note in &status.notes { p.note { (note) } }
    }
}

/// The table of the backups of all images, the newest first.
pub fn backups(listing: &Listing) -> Markup {
    let row = |backup: &ListedImageBackup| {
        [
            html! { code { (backup.id) } },
            show_time_short(backup.at_unix_ms).render(),
            html! {
                (backup.image)
                @if backup.held { span.tag { "Held" } }
                @if !backup.accepted { @for alarm in &backup.alarms { p.warn { (alarm) } } }
            },
            show_bytes(backup.bytes).render(),
            show_bytes(backup.new_bytes).render(),
            show_bytes(backup.stored_bytes).render(),
            show_ms(backup.took_ms).render(),
        ]
    };
    let mut all = Vec::from_iter(&listing.images);
    all.sort_by_key(|backup| backup.at_unix_ms);
    let headings = ["Backup", "Began", "Image", "#Size", "#New", "#Stored", "#Duration"];
    html! {
        (table(headings, all.into_iter().rev().take(ROWS_MAX).map(row)))
        (older(listing.images.len()))
    }
}
