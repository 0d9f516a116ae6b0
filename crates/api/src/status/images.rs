//! Status and warnings of disk images.

use super::{
    Warning,
    files::{OVERDUE_INTERVALS, Schedule},
    repositories::alarms,
    warnings::warning,
};
use crate::{Snapshot, backup::ImageStatus, units::show_ms};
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
    let policy = &snapshot.record.policy;
    for status in images {
        let name = &status.name;
        let Some(state) = snapshot.record.backups.images.get(name) else { continue };
        let schedule = Schedule {
            kind: "image",
            label: "image",
            command: "images",
            name,
            member: &state.image.member,
            ended: state.ended.as_ref(),
            since_unix_ms: state.newest_unix_ms.unwrap_or(state.added_unix_ms),
            interval_ms: state.image.interval_ms.unwrap_or(policy.backup_interval_ms),
        };
        schedule.warn(snapshot, found);
        alarms(&format!("image {name}"), &status.alarms, found);
        let drill = format!("`sempre drill restore --images {name}`");
        if let Some(Err(why)) = &state.proved {
            let what = format!("the last drill of image {name} failed");
            found.push(warning(what, why.clone(), format!("fix the cause, then run {drill}")));
        }
        // No drill is due before the first backup exists.
        let since = state.drilled_unix_ms.or(state.newest_unix_ms.map(|_| state.added_unix_ms));
        let age = since.map_or(0, |since| snapshot.now_unix_ms.saturating_sub(since));
        if policy.drill_interval_ms > 0 && age > OVERDUE_INTERVALS * policy.drill_interval_ms {
            found.push(warning(
                format!("no restore drill of image {name} has run for {}", show_ms(age)),
                format!("the policy requires one every {}", show_ms(policy.drill_interval_ms)),
                format!("check the log of {}, or run {drill}", state.image.member),
            ));
        }
    }
}
