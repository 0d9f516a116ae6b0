//! Decisions about long operations that depend on what the members report.

use crate::{LeaderView, Reasons};
use sempre_model::{
    MemberId,
    backup::BackupChange,
    command::Change,
    observation::ProcessState,
    operation::{Kind, OperationChange},
};

/// A backup outlasts an outage of its member up to this length, ms.
const ABANDONED_AFTER_MS: u64 = 10 * 60_000;

/// Ends a backup whose member is gone, because it would keep all later ones from starting.
pub fn abandoned_backup(view: &LeaderView) -> Option<Change> {
    let (repository, order) = view.record.backups.orders.iter().find(|(_, order)| {
        view.age(&order.member).unwrap_or(view.now.saturating_sub(view.started))
            >= ABANDONED_AFTER_MS
    })?;
    let outcome = Err(format!("{} has been unreachable for 10 minutes", order.member));
    let end = BackupChange::End { repository: repository.clone(), version: order.version, outcome };
    view.hears_majority().then(|| Change::Backup(Box::new(end)))
}

/// The leader's rule that fails the restart of a spare without data, which starts no database.
pub(crate) fn fail_restart_of_spare(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let record = view.record;
    let mut restarts = record.operations.running().filter(|it| it.kind == Kind::Restart);
    restarts.find_map(|operation| {
        let name = &record.member(operation.member.as_ref()?).filter(|it| it.tags.spare)?.name;
        let is_idle = view.observation(name)?.busy.is_none() && !view.database(name)?.has_data;
        let failure = Some(format!("{name} is a spare without data"));
        let end = Change::Operation(OperationChange::End { id: operation.id, failure });
        is_idle.then_some(end)
    })
}

/// The request for a reinitialization. A member forgets that its history was abandoned as soon as it
/// sees the request, so the request must then stay.
pub fn reinit_request(view: &LeaderView, member: MemberId) -> Change {
    let may_be_abandoned = view.observation(&member).is_none_or(|seen| {
        seen.history.iter().flat_map(|history| &history.watermark).any(|mark| mark.is_abandoned)
    });
    match may_be_abandoned {
        true => Change::Operation(OperationChange::RequireReinit(member)),
        false => Change::RequestReinit(member),
    }
}

/// Why a restart or a reinitialization cannot be withdrawn, although its request is still stored.
pub fn cancel_refusal(view: &LeaderView, id: u64) -> Option<String> {
    let operation = view.record.operations.running().find(|it| it.id == id)?;
    let member = operation.member.as_ref()?;
    match (operation.kind, view.observation(member), view.database(member)) {
        (Kind::Reinit, None, _) => Some(format!("{member} is unreachable, and may have begun")),
        (Kind::Reinit, Some(seen), database)
            if seen.busy.is_some() || database.is_some_and(|it| !it.has_data) =>
        {
            Some(format!("{member} has begun to replace its data"))
        }
        (Kind::Restart, _, Some(database))
            if matches!(database.process, ProcessState::Running | ProcessState::Stopping) =>
        {
            Some(format!("{member} may have begun to stop its database"))
        }
        _ => None,
    }
}
