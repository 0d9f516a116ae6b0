//! Metrics of disk images.

use super::{Page, seconds};
use crate::{backup::ImageStatus, status::Status};

/// The name, help text and value of each gauge.
type Gauge = (&'static str, &'static str, fn(&ImageStatus) -> Option<f64>);

const GAUGES: [Gauge; 6] = [
    (
        "sempre_image_last_success_timestamp_seconds",
        "Time of the newest successful backup of the image, in seconds since the Unix epoch.",
        |image| image.newest_unix_ms.map(seconds),
    ),
    ("sempre_image_running", "1 if a backup of the image is running.", |image| {
        flag(image.order.is_some())
    }),
    ("sempre_image_last_failed", "1 if the last backup of the image failed.", |image| {
        flag(image.ended.as_ref()?.outcome.is_err())
    }),
    (
        "sempre_image_alarms",
        "Backup anomalies of the image that no operator has accepted.",
        |image| Some(image.alarms.len() as f64),
    ),
    ("sempre_image_drill_failed", "1 if the last restore drill of the image failed.", |image| {
        flag(image.proved.as_ref()?.is_err())
    }),
    (
        "sempre_image_restore_seconds",
        "Time that the last restore drill of the image took to restore it, in seconds.",
        |image| Some(seconds(image.proved.as_ref()?.as_ref().ok()?.rto_ms)),
    ),
];

fn flag(is_set: bool) -> Option<f64> {
    Some(f64::from(u8::from(is_set)))
}

pub(super) fn write(status: &Status, page: &mut Page) {
    let images = || status.repositories.iter().flat_map(|repository| &repository.images);
    if images().next().is_none() {
        return;
    }
    for (name, help, value) in GAUGES {
        page.head(name, "gauge", help);
        for (status, value) in images().filter_map(|status| Some((status, value(status)?))) {
            let labels = [("repository", &*status.image.repository), ("image", &*status.name)];
            page.sample(name, &labels, value);
        }
    }
}
