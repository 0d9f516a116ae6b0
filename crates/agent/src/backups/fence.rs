//! Fences the repositories of the sync set during a failover.

use super::RepositoryAccess;
use sempre_backup_jobs::{FenceTask, Task};
use sempre_engine::AgentSnapshot;
use sempre_model::{
    ClusterState, Generation, Lsn, Phase, backup::archiver_of, cluster_state::Fenced,
};
use std::sync::Arc;
use tokio::sync::watch;

/// The task that fences a repository of the sync set while there is no primary.
pub(super) fn task(
    snapshot: &AgentSnapshot,
    name: &str,
    access: &RepositoryAccess,
) -> Option<Task> {
    let record = &snapshot.record;
    let relied = record.sync.members.iter().any(|m| record.archive(m) == Some(name));
    let known = record.backups.repositories.get(name)?;
    let fencing = matches!(record.phase, Phase::Fencing { .. });
    if !relied || !fencing || !known.is_reached_by(&snapshot.me) {
        return None;
    }
    // The timeline of a primary that never served is ignored.
    let timeline = record.history.last()?.timeline;
    Some(Task::Fence(FenceTask {
        location: access.location(record, name)?,
        below: record.generation.0,
        timeline,
    }))
}

/// Waits until a failover begins that relies on a repository. Returns None if the control loop has
/// ended.
pub(super) async fn begins(snapshot: &mut watch::Receiver<Arc<AgentSnapshot>>) -> Option<()> {
    let wants = |snapshot: &AgentSnapshot| {
        matches!(snapshot.record.phase, Phase::Fencing { .. })
            && snapshot.record.sync.members.iter().any(|m| snapshot.record.archive(m).is_some())
    };
    snapshot.wait_for(|snapshot| !wants(snapshot)).await.ok()?;
    snapshot.wait_for(|snapshot| wants(snapshot)).await.ok().map(|_| ())
}

/// The fence report for a repository whose log ends at `lsn`.
pub(super) fn fenced(
    record: &ClusterState,
    name: &str,
    generation: u64,
    lsn: Lsn,
) -> Option<Fenced> {
    let member = archiver_of(name).ok()?;
    let timeline = record.history.last()?.timeline;
    let generation = Generation(generation);
    tracing::info!(repository = %name, %generation, %timeline, %lsn, "fenced");
    Some(Fenced { member, generation, timeline, lsn, ancestors: Vec::new(), apply_failed: false })
}
