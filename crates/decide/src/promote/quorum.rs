//! Chooses the new primary when enough of the sync set is fenced.

use super::{
    TARGET_WAIT_MS, fenced_archives, fit, has_errant_transactions, has_left, is_replay_current,
    list, served,
};
use crate::{
    LeaderView, Reasons, last_copy::is_damaged, readiness, rollback, sync::fences_needed, zones,
};
use sempre_model::{
    MemberId,
    cluster_state::Fenced,
    observation::{ProcessState, Role},
};

pub(super) fn by_quorum(
    view: &LeaderView,
    fenced: &[Fenced],
    target: Option<&MemberId>,
    why_not: &mut Reasons,
) -> Option<MemberId> {
    let sync = &view.record.sync;
    let archives = fenced_archives(view);
    let mut of_set: Vec<&Fenced> =
        fenced.iter().filter(|f| sync.members.contains(&f.member)).collect();
    of_set.retain(|f| {
        rollback::standby_shortfall(view, &f.member).map(|why| why_not.push(why)).is_none()
    });
    let Some(needed) = fences_needed(sync) else {
        why_not.push(format!(
            "no standby is known to have every commit: commits waited for {} of {}",
            sync.k,
            list(sync)
        ));
        return None;
    };
    if of_set.len() + archives.len() < needed {
        let fenced = |m: &MemberId| of_set.iter().copied().chain(&archives).any(|f| f.member == *m);
        let missing: Vec<_> =
            sync.members.iter().filter(|m| !fenced(m)).map(|m| m.as_str()).collect();
        why_not.push(format!(
            "{} of {} must be fenced ({} so far); waiting for {}",
            needed,
            list(sync),
            of_set.len() + archives.len(),
            missing.join(", ")
        ));
        return None;
    }
    // A standby with errant transactions counts only if the others are too few. It may have
    // received unacknowledged commits, and would then block their promotion.
    let others = of_set.iter().copied().filter(|f| !has_errant_transactions(view, &f.member));
    let others: Vec<&Fenced> = others.collect();
    if others.len() + archives.len() >= needed {
        of_set = others;
    }
    // If the history does not say which timeline served, use the newest.
    let end = |f: &Fenced| served(view, f).unwrap_or((f.timeline, f.lsn));
    let best = of_set.first().map(|f| end(f));
    // Neither a repository nor a standby with errant transactions can be promoted. Any member that
    // has their log can be, even outside the set, if it also has the log of the rest of the set.
    let stood_in_for =
        !archives.is_empty() || of_set.iter().any(|f| has_errant_transactions(view, &f.member));
    let counts = |f: &&Fenced| match sync.members.contains(&f.member) {
        true => Some(end(f)) == best,
        false => stood_in_for && best.is_none_or(|(at, lsn)| f.contains(at, lsn)),
    };
    let has_archived = |f: &&Fenced| archives.iter().all(|a| f.contains(a.timeline, a.lsn));
    let able: Vec<&Fenced> = fenced
        .iter()
        .filter(counts)
        .filter(has_archived)
        .filter(|f| view.record.member(&f.member).is_some_and(|m| fit(view, m)))
        .collect();
    if let Some(target) = target {
        if able.iter().any(|f| f.member == *target) {
            return Some(target.clone());
        }
        if view.now.saturating_sub(view.since) < TARGET_WAIT_MS {
            why_not.push(format!("waiting for {target}, the chosen target"));
            return None;
        }
    }
    if able.is_empty() {
        let ahead = archives.iter().find(|a| !of_set.iter().any(|f| f.contains(a.timeline, a.lsn)));
        why_not.push(match (ahead, of_set.first()) {
            (Some(ahead), _)
                if !fenced.is_empty() && fenced.iter().all(|f| has_left(view.record, f, ahead)) =>
            {
                format!(
                    "{} has WAL up to {} that no fenced member can continue with: start the last \
                 primary, or run `sempre restore --in-place --to-latest`",
                    ahead.member, ahead.lsn
                )
            }
            (Some(ahead), _) => format!(
                "{} has WAL up to {} that no fenced member has: waiting for a member to fetch it",
                ahead.member, ahead.lsn
            ),
            (None, Some(first)) if has_errant_transactions(view, &first.member) => format!(
                "{} is the most advanced, but it has errant transactions that a promotion would \
                 replicate; to promote another member and lose the commits that only this one has, \
                 run `sempre failover --to MEMBER --allow-data-loss`",
                first.member
            ),
            (None, Some(first)) => {
                format!("{} is the most advanced, but cannot be promoted now", first.member)
            }
            (None, None) => "no member with the data is fenced".to_owned(),
        });
    }
    let chosen = in_better_zone(view, fenced, able.first()?, why_not)?;
    // Any `needed` members are a quorum, even the least advanced. The first of those therefore has
    // every acknowledged commit.
    let enough = of_set.iter().rev().nth(needed - 1).filter(|_| is_damaged(view, &chosen));
    let intact = fenced.iter().filter(has_archived).find(|f| {
        enough.is_some_and(|enough| f.timeline == enough.timeline && f.lsn >= enough.lsn)
            && !is_damaged(view, &f.member)
            && view.record.member(&f.member).is_some_and(|m| m.can_sync() && fit(view, m))
            && rollback::successor_refusal(view, &f.member).is_none()
    });
    Some(intact.map_or(chosen, |f| f.member.clone()))
}

/// The standby that is promoted in place of `safe`, which has every acknowledged commit. A standby
/// with fewer obstacles or in a better zone qualifies if it has the whole log of `safe`, even
/// outside the sync set. Its fence is awaited for `detect_ms` at most.
fn in_better_zone(
    view: &LeaderView,
    fenced: &[Fenced],
    safe: &Fenced,
    why_not: &mut Reasons,
) -> Option<MemberId> {
    let record = view.record;
    let rank = |member: &MemberId| (readiness::rank(view, member), zones::rank(record, member));
    let has_log = |f: &&Fenced| f.timeline == safe.timeline && f.lsn >= safe.lsn;
    let is_fit = |f: &&Fenced| {
        record.member(&f.member).is_some_and(|m| m.can_sync() && fit(view, m))
            && (is_replay_current(view, &f.member) || rank(&f.member).0 < rank(&safe.member).0)
    };
    // Among equals the first one is chosen.
    let others = fenced.iter().filter(has_log).filter(is_fit);
    let best = [safe].into_iter().chain(others).min_by_key(|f| rank(&f.member))?;
    let late = record.data_members().find(|m| {
        let database = view.database(&m.name).filter(|d| d.process == ProcessState::Running);
        rank(&m.name) < rank(&best.member)
            && m.can_sync()
            && record.last_serving() != Some(&m.name)
            && database.is_some_and(|d| d.role == Role::Standby)
            && !fenced.iter().any(|f| f.member == m.name)
    });
    match late.filter(|_| view.now.saturating_sub(view.since) < record.policy.detect_ms) {
        Some(late) => {
            why_not.push(format!("waiting briefly for {}, which is preferred", late.name));
            None
        }
        None => Some(best.member.clone()),
    }
}
