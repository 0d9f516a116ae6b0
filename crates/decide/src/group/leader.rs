//! The rule table of the Raft leader for the group topology.

use super::{REMERGE_MS, able, in_place, is_out, part};
use crate::{
    LeaderView, Reasons, detect,
    leader::{self, Rule},
    restart,
};
use sempre_model::{
    Lsn, Member, MemberId, Phase, SyncSet, Timeline,
    backup::Stage,
    cluster_state::{Cause, Fenced},
    command::Change,
    observation::{Database, DiskState, ProcessState},
};
use std::collections::BTreeSet;

/// An agent that is silent for longer is not expected back soon, ms. Until then its database may
/// serve, if the group reports it as a member.
const AGENT_BACK_MS: u64 = 5_000;
/// How long the member that bootstraps the group may be silent, ms. A longer start is a recovery,
/// which the member reports.
const FORM_MS: u64 = 60_000;

/// The rule table. The first rule that fires determines the proposal.
pub const RULES: [(&str, Rule); 11] = [
    ("choose-member", choose),
    ("confirm-group", confirm),
    ("form-again", form_again),
    ("complete-hand-over", complete_hand_over),
    ("replace-lost-primary", replace_primary),
    ("group-is-gone", gone),
    ("abort-hand-over", leader::abort_hand_over),
    ("restore-in-place", in_place::advance),
    ("begin-hand-over", leader::begin_hand_over),
    ("restart-on-schedule", restart::on_schedule),
    ("keep-group", keep_group),
];

/// Chooses a primary among the members of the group. Without a group, chooses the member that
/// bootstraps one.
fn choose(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    let Phase::Fencing { target, allow_data_loss, .. } = &view.record.phase else { return None };
    if let Some(order) = view.record.decisive_restore() {
        return in_place::promote(view, order, why_not);
    }
    if matches!(view.record.phase, Phase::Fencing { cause: Cause::RestoredInPlace, .. }) {
        // The restore was cancelled. The next primary must not be recorded as its result.
        let why = "the in-place restore was cancelled".into();
        return Some(replace(view, Cause::Manual, None, why));
    }
    let generation = view.record.generation;
    let able = able(view);
    let best = target.as_ref().filter(|to| able.contains(to)).or(able.first().copied());
    if let Some(to) = best {
        let lsn = view.database(to).map_or(Lsn(0), |d| d.lsn);
        let evidence = vec![format!("{to} is in the group and has every commit")];
        let (to, sync) = (to.clone(), view.record.sync.clone());
        let timeline = view.record.history.last()?.timeline;
        return Some(Change::Together(vec![
            Change::Promote { generation, to, fenced: Vec::new(), sync, evidence },
            Change::ConfirmServing { generation, timeline, lsn },
        ]));
    }
    let fenced: Vec<&Fenced> = view
        .record
        .data_members()
        .filter_map(|m| view.observation(&m.name)?.fenced.as_ref())
        .filter(|fenced| fenced.generation == generation)
        .collect();
    let stands = |m: &MemberId| fenced.iter().any(|f| f.member == *m);
    let late: Vec<&str> =
        expected(view).into_iter().filter(|m| !stands(m)).map(|m| m.as_str()).collect();
    let has_data = |f: &&&Fenced| f.timeline > Timeline(0) && !in_place::is_abandoned(view, f);
    let is_valid = |f: &&&Fenced| f.timeline >= in_place::oldest_valid_group(view);
    let newest = fenced.iter().filter(has_data).filter(is_valid);
    let newest = newest.max_by_key(|f| {
        let requested = target.as_ref() == Some(&f.member);
        let is_equal = !view.record.comparisons.differs(&f.member);
        let ready = std::cmp::Reverse(crate::readiness::rank(view, &f.member));
        let stays = !view.record.reinits.contains_key(&f.member);
        let priority = view.record.member(&f.member).map_or(0, |m| m.tags.priority);
        let data = (f.timeline, f.lsn, !f.apply_failed);
        // If the member cannot be primary, another takes over as soon as it has joined.
        (data, may_lead(view, &f.member), requested, stays, ready, is_equal, priority)
    });
    // Only a member that has applied what the others have received is known to have every commit.
    let failed = newest.filter(|f| f.apply_failed).map(|f| f.member.as_str());
    let newest = newest.filter(|f| !f.apply_failed);
    // Wait for the positions of reachable members, even if a loss is accepted. A member whose server
    // fails may never report one.
    let fails = |d: &Database| matches!(d.process, ProcessState::Failing(_));
    let may_answer = |m: MemberId| view.fresh(&m) && !view.database(&m).is_some_and(fails);
    let answering = late.iter().any(|m| MemberId::new(*m).is_ok_and(may_answer));
    let by_hand = target.as_ref().filter(|_| *allow_data_loss && !answering);
    let by_hand = fenced.iter().find(|f| Some(&f.member) == by_hand && f.timeline > Timeline(0));
    let to = if late.is_empty() { newest.or(by_hand) } else { by_hand };
    let Some(to) = to.map(|f| f.member.clone()) else {
        why_not.push(match (late.is_empty(), failed) {
            (true, Some(member)) => format!(
                "no group: {member} may have the newest commits, but cannot apply them, and no \
                 other member has them; to continue without them, run `sempre failover --to MEMBER \
                 --allow-data-loss`"
            ),
            (true, None) if fenced.iter().any(|f| has_data(&f)) => {
                "no group: the reachable members have only the data from before the in-place \
                 restore; run `sempre restore --in-place` again with a recovery target, or \
                 continue with these data: `sempre failover --to MEMBER --allow-data-loss`"
                    .into()
            }
            (true, None) => "no group: no reachable member has data".into(),
            (false, _) => format!(
                "no group: the member with the newest commits must form it, and the position of {} \
                 is not known yet; to continue without waiting, run `sempre failover --to MEMBER \
                 --allow-data-loss`",
                late.join(", ")
            ),
        });
        return None;
    };
    let shortfall = crate::rollback::group_shortfall(view);
    if shortfall.is_some() || crate::rollback::is_gathering(view) {
        why_not.extend(shortfall);
        return None;
    }
    let evidence = vec![format!("{to} forms the group: no reachable member has newer commits")];
    let fenced = fenced.into_iter().cloned().collect();
    Some(Change::Promote { generation, to, fenced, sync: SyncSet::default(), evidence })
}

fn may_lead(view: &LeaderView, member: &MemberId) -> bool {
    view.record.member(member).is_some_and(Member::can_lead)
}

/// The members that may have commits that are on no other member's disk.
pub(super) fn expected<'a>(view: &LeaderView<'a>) -> BTreeSet<&'a MemberId> {
    let record = view.record;
    let last = match &record.phase {
        Phase::Fencing { from, .. } | Phase::Promoting { from, .. } => from.as_ref(),
        _ => None,
    };
    let all = record.sync.members.iter().chain(last).chain(&record.primary);
    all.filter(|m| record.member(m).is_some_and(|m| !m.database_less())).collect()
}

fn confirm(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    if !matches!(view.record.phase, Phase::Promoting { .. }) {
        return None;
    }
    let (generation, primary) = (view.record.generation, view.record.primary.as_ref()?);
    let Some(database) = view.database(primary).filter(|d| part(view, d).is_some()) else {
        why_not.push(format!("{primary} is forming the group"));
        return None;
    };
    let timeline = database.timeline;
    Some(Change::ConfirmServing { generation, timeline, lsn: database.lsn })
}

/// Starts over after a failed bootstrap. The permission is used up, and all members report their
/// positions again.
fn form_again(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    if !matches!(view.record.phase, Phase::Promoting { .. }) {
        return None;
    }
    let primary = view.record.primary.as_ref()?;
    let waited = view.now.saturating_sub(view.since);
    let why = match view.database(primary) {
        Some(d) if ended(d) && u64::from(d.timeline.0) == view.record.generation.0 => {
            format!("{primary} stopped while forming the group")
        }
        None if waited >= FORM_MS => format!("{primary} is unreachable"),
        _ => return None,
    };
    // Without the old data to return to, the restored member tries again.
    let order = view.record.backups.in_place.as_ref();
    let is_restored = order.is_some_and(|order| order.stage == Stage::Alone);
    let cause = if is_restored { Cause::RestoredInPlace } else { Cause::DatabaseCrashed };
    Some(replace(view, cause, None, why))
}

pub(super) fn ended(database: &Database) -> bool {
    use ProcessState::{Crashed, Failing, Stopped};
    matches!(database.process, Crashed | Stopped | Failing(_))
}

pub(crate) fn replace(
    view: &LeaderView,
    cause: Cause,
    target: Option<MemberId>,
    why: String,
) -> Change {
    Change::BeginFailover {
        expect: view.record.generation,
        cause,
        target,
        allow_data_loss: false,
        served_until_unix_ms: crate::detect::served_until_unix_ms(view),
        evidence: vec![why],
    }
}

/// Completes a switchover once the old primary refuses writes and has none in flight.
fn complete_hand_over(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let Phase::HandingOver { to, .. } = &view.record.phase else { return None };
    let primary = view.record.primary.as_ref()?;
    let observation = view.observation(primary)?;
    let closed = observation.record_version >= view.record.version
        && observation.database.as_ref().is_some_and(|d| !d.admitted);
    let why = format!("switchover from {primary} to {to}");
    (closed && able(view).contains(&to))
        .then(|| replace(view, Cause::Switchover, Some(to.clone()), why))
}

/// Replaces a failed primary if another member of the group can accept writes.
fn replace_primary(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    if !matches!(view.record.phase, Phase::Serving | Phase::HandingOver { .. }) {
        return None;
    }
    let primary = view.record.primary.as_ref()?;
    let others = able(view);
    if others.is_empty() || others.contains(&primary) || all_are_cut(view, primary, &others) {
        return None;
    }
    let (cause, why) = lost(view, primary)?;
    if view.record.paused {
        why_not.push(format!("{primary} has failed ({why}), but the cluster is paused"));
        return None;
    }
    Some(replace(view, cause, None, format!("{primary}: {why}")))
}

/// Whether the network of the whole group is down, not only the primary's. The others then reach no
/// more databases than the primary does, and will report it shortly. A new primary could not write
/// either.
fn all_are_cut(view: &LeaderView, primary: &MemberId, others: &[&MemberId]) -> bool {
    let Some(own) = view.database(primary).and_then(|d| d.group.as_ref()) else { return false };
    let mut theirs = others.iter().filter_map(|m| view.database(m)?.group.as_ref());
    own.cut && theirs.all(|group| group.size <= own.size)
}

fn lost(view: &LeaderView, primary: &MemberId) -> Option<(Cause, String)> {
    let Some(observation) = view.observation(primary) else {
        // The loss of only an agent is harmless. The group shows whether its database is running.
        let silent = view.age(primary).unwrap_or(view.now.saturating_sub(view.started));
        let is_out = !has_unobserved_members(view);
        // With packet loss, members disagree about which peer is unreachable.
        let is_gone = is_out && detect::missed(view, primary).is_some();
        return (is_gone || silent >= AGENT_BACK_MS).then(|| {
            let suffix = if is_out { ", and out of the group" } else { "" };
            (Cause::MemberLost, format!("no heartbeat for {silent} ms{suffix}"))
        });
    };
    let database = observation.database.as_ref()?;
    if !may_lead(view, primary) && part(view, database).is_some() {
        return Some((
            Cause::Switchover,
            "it formed the group, but has the tag never_primary".into(),
        ));
    }
    let is_up = matches!(database.process, ProcessState::Running | ProcessState::Hung);
    if is_up && crate::storage::has_no_better_peer(view, primary) {
        return None;
    }
    Some(match (&database.process, &observation.disk) {
        (ProcessState::Hung, _) => (Cause::DatabaseHung, "the database is not responding".into()),
        (_, DiskState::Full) => (Cause::DiskFailed, "the disk is full".into()),
        (_, DiskState::Stalled) => (Cause::DiskFailed, "the disk is not responding".into()),
        (_, DiskState::Failing(why)) => (Cause::DiskFailed, format!("disk error: {why}")),
        (ProcessState::Running, _) => {
            (Cause::MemberLost, "the database is out of the group".into())
        }
        // An agent that has just started has not queried its database yet.
        (ProcessState::Starting, _) if database.group.is_none() && has_unobserved_members(view) => {
            return None;
        }
        _ => (Cause::DatabaseCrashed, "the database is not running".into()),
    })
}

/// Whether the group contains databases whose agents are unreachable.
pub(super) fn has_unobserved_members(view: &LeaderView) -> bool {
    unobserved_members(view) > 0
}

/// The number of databases in the group whose agents are unreachable.
fn unobserved_members(view: &LeaderView) -> usize {
    let heard: Vec<_> =
        view.record.data_members().filter_map(|m| part(view, view.database(&m.name)?)).collect();
    let size = heard.iter().map(|group| group.size as usize).max().unwrap_or(0);
    size.saturating_sub(heard.len())
}

/// Whether a database may have rejoined the group by itself while its agent is down. It is not
/// known which one.
fn may_be_back_unseen(view: &LeaderView) -> bool {
    let is_part = |m| view.database(m).is_some_and(|d| part(view, d).is_some());
    let data = view.record.data_members().map(|m| &m.name);
    // Members that were reachable recently may be in the group, and are already expected.
    let lately = data.filter(|m| !is_away(view, m) && !is_part(m)).count();
    unobserved_members(view) > lately
}

/// Begins a new bootstrap when the group no longer exists, after a power failure or the loss of its
/// majority.
fn gone(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    if !matches!(view.record.phase, Phase::Serving | Phase::HandingOver { .. })
        || view.record.paused
    {
        return None;
    }
    let mut away = Vec::new();
    for member in expected(view) {
        let Some(database) = view.database(member) else {
            away.push(member.as_str());
            continue;
        };
        // A joining database has no group to join, and Galera may keep trying forever.
        let is_away = ended(database)
            || database.starting_ms >= REMERGE_MS
            || database.process == ProcessState::Running
                && database.group.as_ref().is_some_and(|group| is_out(group, 0));
        if !is_away {
            return None;
        }
    }
    // Other reachable members may still be in the group.
    if view
        .record
        .data_members()
        .any(|m| view.database(&m.name).is_some_and(|d| part(view, d).is_some()))
    {
        return None;
    }
    if !away.is_empty() {
        why_not.push(format!(
            "no group: {} may have the newest commits and is unreachable; to continue without \
             waiting, run `sempre failover --to MEMBER --allow-data-loss`",
            away.join(", ")
        ));
        return None;
    }
    Some(replace(view, Cause::DatabaseCrashed, None, "no database is in a group".into()))
}

/// Maintains the list of possible group members, for which a later bootstrap waits. A member is
/// added before it joins. An absent member is removed once the others have applied everything.
fn keep_group(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    if view.record.phase != Phase::Serving {
        return None;
    }
    let old = &view.record.sync;
    let settled = !has_unobserved_members(view)
        && able(view).iter().any(|m| {
            let group = view.database(m).and_then(|d| d.group.as_ref());
            group.is_some_and(|g| g.queue == 0 && g.lasts_ms >= REMERGE_MS)
        });
    let data = view.record.data_members().map(|m| &m.name);
    let unseen = may_be_back_unseen(view);
    let members: BTreeSet<MemberId> = data
        .filter(|m| {
            let has_left = is_away(view, m) || in_place::has_left(view, m);
            let stays = old.members.contains(m) && !(settled && has_left);
            let may_join = in_place::order_of(view, m).is_none() && (view.fresh(m) || unseen);
            stays || may_join
        })
        .cloned()
        .collect();
    // When a transaction is acknowledged, all other members have received it.
    let sync = SyncSet { k: members.len().saturating_sub(1), members };
    (sync != *old).then(|| Change::SetSync {
        generation: view.record.generation,
        expect: old.clone(),
        why: format!("group membership: {}", leader::show(&sync)),
        wanted: sync.clone(),
        sync,
    })
}

fn is_away(view: &LeaderView, member: &MemberId) -> bool {
    let silent = view.age(member).unwrap_or(view.now.saturating_sub(view.started));
    silent >= AGENT_BACK_MS
}
