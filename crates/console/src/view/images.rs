//! The disk images on the Backups page.

use super::{
    backups::{ROWS_MAX, older},
    parts::table,
};
use maud::{Html, ToHtml, html};
use sempre_api::{
    backup::{ListedImageBackup, Listing},
    units::{show_bytes, show_ms, show_time_short},
};

/// The table of the backups of all images, the newest first.
pub fn backups(listing: &Listing) -> Html {
    let row = |backup: &ListedImageBackup| {
        [
            html! { code { (backup.id) } },
            show_time_short(backup.at_unix_ms).to_html(),
            html! {
                (backup.image)
                @if backup.held { span.tag { "Held" } }
                @if !backup.accepted { @for alarm in &backup.alarms { p.warn { (alarm) } } }
            },
            show_bytes(backup.bytes).to_html(),
            show_bytes(backup.new_bytes).to_html(),
            show_bytes(backup.stored_bytes).to_html(),
            show_ms(backup.took_ms).to_html(),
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
