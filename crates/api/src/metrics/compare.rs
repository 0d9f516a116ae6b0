//! Metrics of the comparisons of the members' data.

use super::{Page, seconds};
use crate::snapshot::Snapshot;

pub(super) fn write(snapshot: &Snapshot, page: &mut Page) {
    let stored = &snapshot.record.comparisons;
    let name = "sempre_compare_differences";
    page.head(name, "gauge", "Objects in which the member's data is known to differ, up to 21.");
    for member in snapshot.record.data_members() {
        page.sample(&[("member", member.name.as_str())], stored.of(&member.name).count());
    }
    let help = "When all data was last compared completely; 0 if never.";
    page.gauge(
        "sempre_compare_completed_timestamp_seconds",
        help,
        seconds(stored.completed_unix_ms),
    );
}
