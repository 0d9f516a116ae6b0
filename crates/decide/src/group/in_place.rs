//! The rules of an in-place restore in the group topology (ADR 76).
//!
//! One member leaves the group and restores its data while the others keep serving. Then all others
//! stop, and the member forms a new group alone. The others join it, and are cloned because they
//! have another history.

use super::{
    REMERGE_MS,
    leader::{ended, expected, has_unobserved_members},
    member::Step as GroupStep,
};
use crate::{
    LeaderView, Reasons,
    in_place::{begin, give_up, restored, take_over},
    member::{Local, Step},
};
use sempre_model::{
    MemberId, Phase, SyncSet, Timeline,
    backup::{InPlace, Stage},
    cluster_state::{Cause, Fenced},
    command::Change,
    legacy::stored::RESTORED,
    operation::Kind,
};

/// The limit on the time without a primary, ms. If the old group has not stopped by then, it is
/// formed again with its data. A restore that waits for a group to form begins.
const TAKE_OVER_MS: u64 = 30_000;

/// The leader's rule, which advances the restore by one stage.
pub(super) fn advance(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    let record = view.record;
    let order = record.backups.in_place.as_ref().filter(|order| !order.needs_trial)?;
    let member = &order.member;
    let is_late = view.now.saturating_sub(view.since) >= TAKE_OVER_MS;
    match (&record.phase, order.stage) {
        (Phase::Serving, Stage::Ordered) if record.primary.as_ref() == Some(member) => {
            Some(match record.data_members().any(|m| m.name != *member && m.can_lead()) {
                true => give_up(order, "it became the primary before the restore began".into()),
                false => take_over(view, order, format!("{member} is to be restored in place")),
            })
        }
        (Phase::Serving, Stage::Ordered) if record.sync.members.contains(member) => {
            why_not.delays(Kind::Restore, format!("it starts when {member} has left the group"));
            None
        }
        (Phase::Serving, Stage::Ordered) => Some(begin(order, Stage::Beside)),
        (Phase::Fencing { cause: Cause::RestoredInPlace, .. }, Stage::Ordered) => {
            Some(begin(order, Stage::Alone))
        }
        (Phase::Fencing { .. }, Stage::Ordered) if is_late => {
            Some(take_over(view, order, format!("no group, and {member} is to be restored")))
        }
        (Phase::Serving, Stage::Beside) => {
            let end = record.engine().position_text(restored(view, order)?.lsn);
            // Without this member, neither the new group nor the old one could be formed.
            if let Some(away) = expected(view).into_iter().find(|m| !view.fresh(m)) {
                why_not.delays(
                    Kind::Restore,
                    format!("{away} is unreachable, and may still be in the group"),
                );
                return None;
            }
            Some(take_over(view, order, format!("{member} is restored in place up to {end}")))
        }
        (Phase::Fencing { cause: Cause::RestoredInPlace, .. }, Stage::Beside) if is_late => {
            Some(give_up(order, format!("it could not take over within {TAKE_OVER_MS} ms")))
        }
        _ => None,
    }
}

/// Lets the restored member form a group, once no member of the old group can accept writes.
pub(super) fn promote(view: &LeaderView, order: &InPlace, why_not: &mut Reasons) -> Option<Change> {
    let to = order.member.clone();
    if !order.has_begun() || restored(view, order).is_none() {
        why_not.push(format!("{to} is being restored in place"));
        return None;
    }
    let generation = view.record.generation;
    let has_stopped = |m: &MemberId| {
        is_stopped(view, m) && view.observation(m).is_some_and(|o| o.generation >= generation)
    };
    if let Some(member) = expected(view).into_iter().find(|m| !has_stopped(m)) {
        why_not.delays(Kind::Restore, format!(
            "waiting for {member} to stop its database; if it is lost for good, run `sempre remove {member}`"
        ));
        return None;
    }
    let evidence = vec![format!("{to} {RESTORED}, and the old group has stopped")];
    Some(Change::Promote { generation, to, fenced: Vec::new(), sync: SyncSet::default(), evidence })
}

fn is_stopped(view: &LeaderView, member: &MemberId) -> bool {
    view.database(member).is_some_and(|database| ended(database) && database.pid.is_none())
}

/// Whether this member is to leave the group for a restore now. While the group still counts a
/// failed member, the others could lose their majority.
pub(super) fn must_leave(local: &Local) -> bool {
    let view = &local.view;
    let is_changing = local.database.group.as_ref().is_some_and(|g| g.lasts_ms < REMERGE_MS);
    order_of(view, view.me).is_some()
        && !is_changing
        && !has_unobserved_members(view)
        && expected(view).into_iter().all(|m| view.fresh(m))
}

/// Whether a member has left the group for a restore, and will not join it again.
pub(super) fn has_left(view: &LeaderView, member: &MemberId) -> bool {
    let knows = |order: &InPlace| {
        view.observation(member).is_some_and(|o| o.record_version >= order.version)
    };
    order_of(view, member).is_some_and(knows) && is_stopped(view, member)
}

/// The restore that a member is to perform, in any stage after its trial.
pub(super) fn order_of<'a>(view: &LeaderView<'a>, member: &MemberId) -> Option<&'a InPlace> {
    view.record
        .backups
        .in_place
        .as_ref()
        .filter(|order| order.member == *member && !order.needs_trial)
}

/// Whether a member has restored data with which it never served. The restore was cancelled or
/// failed, so these data lack acknowledged commits, even if the member began a group with them.
pub(super) fn is_abandoned(view: &LeaderView, fenced: &Fenced) -> bool {
    let Some(restored) = view.observation(&fenced.member).and_then(|o| o.restored) else {
        return false;
    };
    // In a group, the timeline of restored data is the generation in which they were restored.
    let last = view.record.last_restore();
    !last.is_some_and(|last| last.primary == fenced.member && last.timeline >= restored.timeline)
}

/// The oldest group whose data have no commits that a restore discarded.
pub(super) fn oldest_valid_group(view: &LeaderView) -> Timeline {
    view.record.last_restore().map_or(Timeline(1), |restore| restore.timeline)
}

/// The rule of the restoring member, until it may form the group. No other rule applies to it.
pub(super) fn restore(local: &Local, order: &InPlace) -> Option<Step> {
    if local.running {
        return Some(Step::Group(GroupStep::Leave { cut: false }));
    }
    let is_due = local.restored.is_none_or(|restored| restored.version != order.version);
    (is_due && local.view.now >= local.retry_at).then(|| Step::RestoreInPlace(order.clone()))
}
