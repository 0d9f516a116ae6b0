//! Classifies entries of the event log.
//!
//! Members of all releases compute each entry alike, so an entry has only its rule and its text.

use crate::cluster_state::Event;

const RESTORE: &str = "restore-in-place";

/// Whether the event reports that an in-place restore has ended without success.
pub fn is_failed_restore(event: &Event) -> bool {
    event.rule == RESTORE && event.text.contains("is not restored in place")
}

/// Whether the event reports that the trial of an in-place restore could not run.
pub fn is_skipped_trial(event: &Event) -> bool {
    event.rule == RESTORE && event.text.contains("replaces its data without a trial restore")
}
