//! The metrics of the repositories that have each protected thing.

use super::{Page, seconds};
use crate::Status;

pub(super) fn write(status: &Status, page: &mut Page) {
    if status.protected.is_empty() {
        return;
    }
    let name = "sempre_backup_copy_age_seconds";
    page.head(name, "gauge", "The age of the newest state of the database, a file set or an image that a repository or a copy restores.");
    for protected in &status.protected {
        for copy in &protected.copies {
            page.sample(
                &[("repository", &copy.repository), ("protected", &protected.name)],
                seconds(status.at_unix_ms.saturating_sub(copy.newest_unix_ms)),
            );
        }
    }
}
