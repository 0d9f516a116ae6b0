//! Classifies entries of the event log.
//!
//! Members of all releases compute each entry alike, so an entry has only its rule and its text.

use crate::cluster_state::Event;

const RESTORE: &str = "restore-in-place";
/// A part of the event for a trial restore that could not run.
pub(crate) const NO_TRIAL: &str = "replaces its data without a trial restore";

/// Whether the event reports that the trial of an in-place restore could not run.
pub fn is_skipped_trial(event: &Event) -> bool {
    event.rule == RESTORE && event.text.contains(NO_TRIAL)
}

/// Whether the event reports a failed backup of the database, a file set or an image.
pub fn is_failed_backup(event: &Event) -> bool {
    event.text.starts_with("backup ") && event.text.contains(" failed on ")
}
