//! The state of a file set or an image on the Backups page.

use super::{
    View,
    parts::{ago, meter, problem},
};
use maud::{Html, html};
use sempre_api::{
    backup::{RepositoryStatus, SourceStatus},
    render::Tone,
    units::show_ms,
};
use sempre_model::{MemberId, backup::SourceId};

/// The file sets of a repository.
pub fn files(view: &View, repository: &RepositoryStatus) -> Html {
    let sources = repository.sources().into_iter().filter(|it| matches!(it.id, SourceId::Files(_)));
    html! {
        @for (source, status) in sources.zip(&repository.files) {
            @let paths = Vec::from_iter(status.set.paths.iter().map(|path| path.to_string_lossy()));
            h3 { "File set " (status.name) }
            (state(view, &source, &paths.join(", "), &status.set.member))
        }
    }
}

/// The images of a repository.
pub fn images(view: &View, repository: &RepositoryStatus) -> Html {
    let sources = repository.sources().into_iter().filter(|it| matches!(it.id, SourceId::Image(_)));
    html! {
        @for (source, status) in sources.zip(&repository.images) {
            h3 { "Image " (status.name) }
            (state(view, &source, &status.image.path, &status.image.member))
        }
    }
}

/// The last backup and the last drill of a source.
fn state(view: &View, source: &SourceStatus, paths: &str, member: &MemberId) -> Html {
    html! {
        p {
            code { (paths) } " on " (member)
            @match source.newest_unix_ms {
                Some(newest) => { " was backed up " (ago(view, newest)) "." }
                None => { " has no backup yet." }
            }
            @if let Some(Ok(report)) = source.last_drill {
                " A drill restored it in " (show_ms(report.rto_ms)) ", "
                    (ago(view, report.at_unix_ms)) "."
            } @else if source.last_drill.is_none() && source.newest_unix_ms.is_some() {
                " It has never had a drill."
            }
        }
        @if source.request.is_some() {
            div.progress {
                span { "Backing up" }
                @if let Some(progress) = source.progress.filter(|p| p.total_bytes > 0) {
                    (meter(progress.done_bytes, progress.total_bytes))
                }
            }
        }
        @match source.ended.map(|ended| &ended.outcome) {
            Some(Err(why)) => { (problem(Tone::Bad, "The last backup failed", why, "")) }
            Some(Ok(made)) => { @for note in &made.notes { p.note { (note) } } }
            None => {}
        }
        @if let Some(Err(why)) = source.last_drill {
            (problem(Tone::Bad, "The restore drill failed", why, ""))
        }
        @for note in source.notes { p.note { (note) } }
    }
}
