//! Status and warnings of disk images.

use super::{Warning, files::Schedule};
use crate::{Snapshot, backup::ImageStatus};
use sempre_model::backup::{ImageState, image_scope};

/// The status of the images in one repository.
pub(super) fn images(snapshot: &Snapshot, repository: &str) -> Vec<ImageStatus> {
    let backups = &snapshot.record.backups;
    let here = backups.images.iter().filter(|(_, state)| state.image.repository == repository);
    let status = |(name, state): (&String, &ImageState)| {
        let scope = image_scope(name);
        let progress = snapshot.seen.values().find_map(|s| s.observation.backing_up.get(&scope));
        let ImageState { image, order, ended, notes, newest_unix_ms, proved, .. } = state.clone();
        ImageStatus {
            name: name.clone(),
            image,
            order,
            progress: progress.copied(),
            ended,
            notes,
            newest_unix_ms,
            proved,
            alarms: backups.alarms.get(&scope).cloned().unwrap_or_default(),
        }
    };
    here.map(status).collect()
}

/// Adds warnings about the backups, alarms and drills of images.
pub(super) fn warnings(snapshot: &Snapshot, images: &[ImageStatus], found: &mut Vec<Warning>) {
    for status in images {
        let name = &status.name;
        let Some(state) = snapshot.record.backups.images.get(name) else { continue };
        let schedule = Schedule {
            kind: "image",
            label: "image",
            command: "images",
            name,
            scope: image_scope(name),
            member: &state.image.member,
            ended: state.ended.as_ref(),
            since_unix_ms: state.newest_unix_ms.unwrap_or(state.added_unix_ms),
            interval_ms: state.image.interval_ms,
            alarms: &status.alarms,
            drill: state.proved.as_ref(),
            drill_since_unix_ms: state
                .drilled_unix_ms
                .or(state.newest_unix_ms.map(|_| state.added_unix_ms)),
        };
        schedule.warn(snapshot, found);
    }
}
