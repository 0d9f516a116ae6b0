//! The running backup jobs that the log of operations does not contain.
//!
//! They are derived from the state of each source and copy. That state has no outcome for each
//! request, so a job has no ID, and is listed only while it runs.

use crate::{Snapshot, units::show_bytes};
use sempre_model::{MemberId, backup::copies::job_scope};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A running backup of files or of an image, a drill, or a job of a whole repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RunningJob {
    /// The work and its subject, such as `drill of image disk`.
    pub title: String,
    /// The member that runs it.
    pub member: MemberId,
    /// The version of the cluster state in which it was accepted.
    pub version: u64,
    /// The time of the request. It is null for a copy and a verification.
    pub began_unix_ms: Option<u64>,
    /// Its progress, or what it waits for.
    pub why: String,
}

/// The jobs that run, oldest first.
pub(super) fn running(snapshot: &Snapshot) -> Vec<RunningJob> {
    let job = |title, member: MemberId, version, began_unix_ms, key: Option<String>| {
        let why = match key.and_then(|key| progress(snapshot, &member, &key)) {
            Some(progress) => progress,
            None if snapshot.is_silent(&member) => format!("it waits for {member}"),
            None => format!("{member} runs it"),
        };
        RunningJob { title, member, version, began_unix_ms, why }
    };
    let (backups, mut all) = (&snapshot.record.backups, Vec::new());
    for source in backups.sources() {
        let id = &source.id;
        all.extend(source.request.filter(|_| !id.is_database()).map(|it| {
            job(
                format!("backup of {id}"),
                it.member,
                it.version,
                Some(it.at_unix_ms),
                Some(id.key()),
            )
        }));
        all.extend(source.drill.map(|it| {
            job(format!("drill of {id}"), it.member, it.version, Some(it.at_unix_ms), None)
        }));
    }
    for (name, jobs) in &backups.jobs {
        all.extend(jobs.running.clone().map(|it| {
            job(it.work.title(name), it.member, it.version, None, Some(job_scope(name)))
        }));
    }
    all.sort_by_key(|job| job.version);
    all
}

/// How much the member has read for the job with this key.
pub(super) fn progress(snapshot: &Snapshot, member: &MemberId, key: &str) -> Option<String> {
    let seen = snapshot.observation(member).filter(|_| !snapshot.is_silent(member))?;
    let progress = seen.backing_up.get(key)?;
    let (done, total) = (show_bytes(progress.done_bytes), show_bytes(progress.total_bytes));
    Some(format!("{member} has read {done} of {total}"))
}
