//! The rules of an in-place restore (ADR 24).
//!
//! One member restores its data while the others keep serving. Then all are fenced, and the member
//! is promoted exactly as it was restored.
//!
//! The cluster relies on the old data until then. So the member may replace its data only when no
//! commit waits for it, or when there is no primary. In the second case no other member is
//! promoted, because this one may have had the only copy of the newest commits.

use crate::{
    LeaderView, Reasons,
    member::{DataDir, Local, Step},
    promote, rollback,
};
use sempre_model::{
    MemberId,
    backup::{BackupChange, InPlace, InPlaceChange, Restored, Stage},
    cluster_state::{Cause, Fenced, Phase},
    command::Change,
    operation::Kind,
};

/// The limit on the time without a primary, ms. A restored member that has not taken over by then
/// is abandoned, and the others continue with their data. A restore that waits for a failover
/// begins.
const TAKE_OVER_MS: u64 = 10_000;

/// The leader's rule, which advances the restore by one stage.
pub(crate) fn advance(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    let order = view.record.backups.in_place.as_ref().filter(|order| !order.needs_trial)?;
    match (&view.record.phase, order.stage) {
        (Phase::Serving, Stage::Ordered) => match view.record.primary.as_ref() {
            // The primary is the only candidate, so no member serves during the restore.
            Some(primary) if *primary == order.member => {
                Some(take_over(view, order, format!("{primary} is to be restored in place")))
            }
            _ if relied_on(view, &order.member) => {
                why_not.delays(Kind::Restore, format!(
                    "commits still wait for {}; the restore starts when it has left the sync set",
                    order.member
                ));
                None
            }
            _ => Some(begin(order, Stage::Beside)),
        },
        (Phase::Fencing { .. }, Stage::Ordered) if rollback::last_forgotten(view).is_some() => {
            Some(take_over(view, order, format!("{} is to be restored in place", order.member)))
        }
        (Phase::Fencing { cause, .. }, Stage::Ordered) => {
            // A failover in progress may still succeed.
            let waited = view.now.saturating_sub(view.since) >= TAKE_OVER_MS;
            (*cause == Cause::RestoredInPlace || waited).then(|| begin(order, Stage::Alone))
        }
        (Phase::Serving, Stage::Beside) => {
            let restored = restored(view, order)?;
            let end = view.record.position_text(restored.timeline, restored.lsn);
            let text = format!("{} is restored in place up to {end}", order.member);
            Some(take_over(view, order, text))
        }
        (Phase::Fencing { cause: Cause::RestoredInPlace, .. }, Stage::Beside) => {
            let waited = view.now.saturating_sub(view.since);
            let why = format!("it could not take over within {waited} ms");
            (waited >= TAKE_OVER_MS).then(|| give_up(order, why))
        }
        _ => None,
    }
}

/// Whether a commit may wait for this member, or exist only on it.
fn relied_on(view: &LeaderView, member: &MemberId) -> bool {
    let primary = view.record.primary.as_ref();
    let enforced = primary.and_then(|p| view.database(p)).and_then(|d| d.sync.as_ref());
    let sets = [Some(&view.record.sync), Some(&view.record.sync_wanted), enforced];
    sets.into_iter().flatten().any(|set| set.members.contains(member))
}

pub(crate) fn begin(order: &InPlace, stage: Stage) -> Change {
    let change = InPlaceChange::Begin { version: order.version, stage };
    Change::Backup(Box::new(BackupChange::InPlace(change)))
}

pub(crate) fn give_up(order: &InPlace, why: String) -> Change {
    let change = InPlaceChange::GiveUp { version: Some(order.version), why };
    Change::Backup(Box::new(BackupChange::InPlace(change)))
}

pub(crate) fn take_over(view: &LeaderView, order: &InPlace, text: String) -> Change {
    let (expect, forgotten) = (view.record.generation, rollback::last_forgotten(view));
    let failover = Change::BeginFailover {
        expect: forgotten.unwrap_or(expect),
        cause: Cause::RestoredInPlace,
        target: Some(order.member.clone()),
        allow_data_loss: false,
        served_until_unix_ms: crate::detect::served_until_unix_ms(view),
        evidence: vec![text],
    };
    match forgotten {
        Some(to) => Change::Together(vec![Change::SkipGenerations { expect, to }, failover]),
        None => failover,
    }
}

/// The position of the restored member, once the restore is complete and the member is healthy.
pub(crate) fn restored(view: &LeaderView, order: &InPlace) -> Option<Restored> {
    let member = view.record.member(&order.member)?;
    let restored = view.observation(&order.member)?.restored?;
    (restored.version == order.version && promote::fit(view, member)).then_some(restored)
}

/// The restored member, once it is fenced exactly at its restored position. `Err` describes the
/// condition that is not met yet.
pub(crate) fn restored_and_fenced(
    view: &LeaderView,
    fenced: &[Fenced],
) -> Result<MemberId, String> {
    let Some(order) = view.record.decisive_restore() else {
        return Err("no in-place restore is in progress".to_owned());
    };
    let member = &order.member;
    let Some(restored) = restored(view, order) else {
        return Err(format!("{member} is being restored in place"));
    };
    let Some(fenced) = fenced.iter().find(|f| f.member == *member) else {
        return Err(format!("{member} is restored in place, but not fenced yet"));
    };
    match fenced.end_of(restored.timeline) == Some(restored.lsn) {
        true => Ok(member.clone()),
        false => Err(format!(
            "{member} was restored up to {} on timeline {}, but is at {} on timeline {}: run \
             `sempre restore --in-place` again, with any recovery target",
            restored.lsn, restored.timeline, fenced.lsn, fenced.timeline
        )),
    }
}

/// The restore that this member is performing, until it is promoted. The other rules do not apply
/// during that time.
pub(crate) fn mine<'a>(local: &Local<'a>) -> Option<&'a InPlace> {
    let record = local.view.record;
    let order = record.backups.in_place.as_ref()?;
    let mine = order.member == *local.view.me && order.has_begun();
    (mine && !record.may_hold_lease(local.view.me)).then_some(order)
}

/// The member's rule: replace the data, then wait for the promotion.
pub(crate) fn restore(local: &Local) -> Option<Step> {
    let order = mine(local)?;
    if local.armed.is_some() || local.view.now < local.retry_at {
        return None;
    }
    if local.restored.is_none_or(|r| r.version != order.version) {
        return Some(Step::RestoreInPlace(order.clone()));
    }
    local.view.record.decisive_restore()?;
    if local.running {
        return local.upstream.is_some().then_some(Step::Follow { upstream: None });
    }
    matches!(local.data, DataDir::Present { .. }).then_some(Step::StartStandby { upstream: None })
}
