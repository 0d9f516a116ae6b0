//! The rules that fetch missing WAL, or the whole database, from a repository in the sync set
//! during a failover.

use super::{DataDir, Local, Step, answers, outdated, record};
use crate::{promote, sync::fences_needed};
use sempre_model::{
    Member,
    cluster_state::{Fenced, Phase},
};

/// The name and position of the most advanced fenced repository in the sync set.
fn furthest_archive(local: &Local) -> Option<(String, Fenced)> {
    if outdated(local) || !matches!(record(local).phase, Phase::Fencing { .. }) {
        return None;
    }
    let archives = promote::fenced_archives(&local.view).into_iter();
    let furthest = archives.max_by_key(|f| (f.timeline, f.lsn))?;
    let repository = record(local).archive(&furthest.member)?;
    let place = record(local).backups.repositories.get(repository)?;
    place.is_reached_by(local.view.me).then(|| (repository.to_owned(), furthest))
}

/// Fetches the WAL that a repository has beyond this standby. It may contain acknowledged commits,
/// so the new primary must have it.
pub(super) fn take_archived(local: &Local) -> Option<Step> {
    let (repository, archived) = furthest_archive(local)?;
    let mine = local.view.observation(local.view.me)?.fenced.as_ref()?;
    let behind = mine.generation == record(local).generation
        && mine.timeline <= archived.timeline
        && !promote::has_left(record(local), mine, &archived)
        && !mine.contains(archived.timeline, archived.lsn);
    let able = local.running && answers(local) && local.armed.is_none();
    (behind && able && local.view.now >= local.retry_at).then_some(Step::TakeArchived {
        repository,
        timeline: archived.timeline,
        lsn: archived.lsn,
    })
}

/// Whether no acknowledged commit can be on an unfenced standby alone, or its loss is accepted.
fn is_complete(local: &Local) -> bool {
    let (view, sync) = (&local.view, &record(local).sync);
    let fenced = promote::fenced(view).into_iter().chain(promote::fenced_archives(view));
    let count = fenced.filter(|it| sync.members.contains(&it.member)).count();
    fences_needed(sync).is_some_and(|needed| count >= needed)
        || matches!(record(local).phase, Phase::Fencing { allow_data_loss: true, .. })
}

/// When only a repository has the data, the first member without data restores from it.
pub(super) fn recover_from_backup(local: &Local) -> Option<Step> {
    let (repository, archived) = furthest_archive(local)?;
    let policy = &record(local).policy;
    let waited = local.view.now.saturating_sub(local.view.since);
    if !policy.recover_from_backup
        || waited < policy.recover_from_backup_after_ms
        || local.data != DataDir::Missing
        || local.running
        || local.view.now < local.retry_at
    {
        return None;
    }
    let place = record(local).backups.repositories.get(&repository)?;
    let heard = |m: &&Member| m.can_lead() && local.view.database(&m.name).is_some();
    let has_data = |m: &Member| local.view.database(&m.name).is_some_and(|d| d.has_data);
    let fenced = |m: &Member| {
        let fenced = local.view.observation(&m.name).and_then(|o| o.fenced.as_ref());
        fenced.is_some_and(|fenced| !promote::has_left(record(local), fenced, &archived))
    };
    let members: Vec<&Member> = record(local).data_members().filter(heard).collect();
    if members.iter().any(|m| has_data(m) && fenced(m)) {
        return None;
    }
    // Once the last primary has data again, it is trusted to have every commit.
    let may_restore =
        |m: &Member| record(local).last_serving() != Some(&m.name) || is_complete(local);
    let first =
        members.iter().find(|m| !has_data(m) && may_restore(m) && place.is_reached_by(&m.name))?;
    (first.name == *local.view.me).then_some(Step::Recover {
        repository,
        timeline: archived.timeline,
        lsn: archived.lsn,
    })
}
