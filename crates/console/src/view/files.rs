//! A directory of a file snapshot.

use super::parts::{failure, table};
use maud::{Html, ToHtml, html};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use sempre_api::{
    ActionError,
    units::{show_bytes, show_time_short},
};
use sempre_model::backup::browse::{BrowseRequest, EntryKind, SnapshotEntry};
use std::{ffi::OsStr, path::Path};

const ROWS_MAX: usize = 5_000;

fn encode(text: impl AsRef<OsStr>) -> String {
    percent_encode(text.as_ref().as_encoded_bytes(), NON_ALPHANUMERIC).to_string()
}

/// The URL of a snapshot's root directory.
pub fn url(repository: &str, set: &str, snapshot: &str) -> String {
    format!("/ui/files/{}/list", [repository, set, snapshot].map(encode).join("/"))
}

fn link(verb: &str, path: &Path) -> Html {
    html! { a href={ (verb) "?" (encode(path)) } { (path.file_name().unwrap_or(path.as_os_str()).display()) } }
}

pub fn render(request: &BrowseRequest, entries: &Result<Vec<SnapshotEntry>, ActionError>) -> Html {
    let row = |entry: &SnapshotEntry| {
        let path = Path::new(&entry.path);
        let (name, size) = match entry.kind {
            EntryKind::File => (link("download", path), show_bytes(entry.bytes)),
            EntryKind::Directory => (link("list", path), "Directory".into()),
            kind => (
                path.file_name().unwrap_or_default().to_string_lossy().to_html(),
                format!("{kind:?}"),
            ),
        };
        [
            name,
            show_time_short(entry.modified_unix_ms).to_html(),
            format!("{:04o}", entry.mode).to_html(),
            size.to_html(),
        ]
    };
    let path = Path::new(&request.path);
    html! {
        div.heading {
            h1 { "File set " (request.set) }
            p { "Snapshot " (request.snapshot.get(..8).unwrap_or(&request.snapshot)) " in " (request.repository) }
        }
        section #files .card {
            h2 { (path.display()) }
            @if let Some(parent) = path.parent() { p { "Up to " (link("list", parent)) } }
            @match entries {
                Ok(all) => {
                    (table(["Name", "Modified", "Mode", "#Size"], all.iter().take(ROWS_MAX).map(row)))
                    @if all.len() > ROWS_MAX {
                        p.note { "These are the first entries. " code { "sempre backup files ls SET" } " lists all." }
                    }
                }
                Err(error) => (failure(error)),
            }
        }
    }
}
