//! Metrics of the backups and drills of the database, of file sets and of images.

use super::{Page, seconds};
use crate::{Status, backup::SourceStatus};
use Value::{Alarms, DrillDuration, DrillFailed, DrillTime, LastFailed, LastSuccess, Running};
use sempre_model::{backup::SourceId, legacy::stored::is_cancellation};

/// What a gauge measures.
#[derive(Clone, Copy)]
enum Value {
    LastSuccess,
    Running,
    LastFailed,
    Alarms,
    DrillFailed,
    DrillDuration,
    DrillTime,
}

impl Value {
    fn of(self, source: &SourceStatus) -> Option<f64> {
        Some(match self {
            LastSuccess => seconds(source.newest_unix_ms?),
            Running => f64::from(source.request.is_some()),
            LastFailed => {
                f64::from(source.ended?.outcome.as_ref().is_err_and(|why| !is_cancellation(why)))
            }
            Alarms => source.alarms.len() as f64,
            DrillFailed => f64::from(source.last_drill?.is_err()),
            DrillDuration => seconds(source.last_drill?.as_ref().ok()?.rto_ms),
            DrillTime => seconds(source.last_drill?.as_ref().ok()?.at_unix_ms),
        })
    }
}

/// The gauges of one kind of source.
pub(super) struct Family {
    is_member: fn(&SourceId) -> bool,
    /// The label with the source's name, which follows the label `repository`.
    label: Option<&'static str>,
    /// The value, the name and the help text of each gauge.
    gauges: &'static [(Value, &'static str, &'static str)],
}

#[rustfmt::skip]
pub(super) const DATABASE: Family = Family {
    is_member: SourceId::is_database,
    label: None,
    gauges: &[
        (LastSuccess, "sempre_backup_last_success_timestamp_seconds",
            "Time of the newest successful base backup, in seconds since the Unix epoch."),
        (Running, "sempre_backup_running", "1 if a base backup is running."),
        (LastFailed, "sempre_backup_last_failed", "1 if the last base backup failed."),
        (Alarms, "sempre_backup_alarms", "Backup anomalies that no operator has accepted."),
        (DrillDuration, "sempre_restore_proved_seconds", "Duration of the last restore drill, if it succeeded."),
        (DrillTime, "sempre_restore_proved_timestamp_seconds",
            "Time of the last restore drill, if it succeeded, in seconds since the Unix epoch."),
    ],
};

#[rustfmt::skip]
pub(super) const FILES: Family = Family {
    is_member: |id| matches!(id, SourceId::Files(_)),
    label: Some("files"),
    gauges: &[
        (LastSuccess, "sempre_files_last_success_timestamp_seconds",
            "Time of the newest successful backup of the file set, in seconds since the Unix epoch."),
        (Alarms, "sempre_files_alarms", "Number of the file set's anomalies that no operator has accepted."),
        (DrillFailed, "sempre_files_drill_failed", "1 if the last restore drill of the file set failed."),
        (Running, "sempre_files_running", "1 if a backup of the file set is running."),
        (LastFailed, "sempre_files_last_failed", "1 if the last backup of the file set failed."),
    ],
};

#[rustfmt::skip]
pub(super) const IMAGES: Family = Family {
    is_member: |id| matches!(id, SourceId::Image(_)),
    label: Some("image"),
    gauges: &[
        (LastSuccess, "sempre_image_last_success_timestamp_seconds",
            "Time of the newest successful backup of the image, in seconds since the Unix epoch."),
        (Running, "sempre_image_running", "1 if a backup of the image is running."),
        (LastFailed, "sempre_image_last_failed", "1 if the last backup of the image failed."),
        (Alarms, "sempre_image_alarms", "Backup anomalies of the image that no operator has accepted."),
        (DrillFailed, "sempre_image_drill_failed", "1 if the last restore drill of the image failed."),
        (DrillDuration, "sempre_image_restore_seconds", "Time that the last restore drill of the image took to restore it, in seconds."),
    ],
};

pub(super) fn write(status: &Status, family: &Family, page: &mut Page) {
    let sources = Vec::from_iter(status.sources().filter(|it| (family.is_member)(&it.id)));
    for (value, name, help) in family.gauges.iter().filter(|_| !sources.is_empty()) {
        page.head(name, "gauge", help);
        for (source, value) in sources.iter().filter_map(|it| Some((it, value.of(it)?))) {
            let mut labels = vec![("repository", source.repository)];
            labels.extend(family.label.map(|label| (label, source.id.name())));
            page.sample(&labels, value);
        }
    }
}
