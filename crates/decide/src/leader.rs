//! The rule table of the Raft leader. The first rule that fires determines the proposal.
//!
//! Every proposal carries the generation that it is based on, and a change of the sync set also
//! carries the old set. A late proposal is therefore rejected when it is applied.

mod sync_set;
mod target;

use crate::{
    LeaderView, Reasons, archive, detect, group, hold, in_place, major_upgrade,
    promote::{self, Choice, Grounds},
    readiness, replica_set, restart, site, unreplicated, upgrade, zones,
};
use sempre_model::{
    Lsn, Member, MemberId, SyncSet, Topology,
    cluster_state::{Cause, Fenced, Phase},
    command::Change,
    observation::{Database, DiskState, ProcessState, Role},
    operation::Kind,
};
use std::collections::BTreeSet;
use sync_set::{keep_sync_set, trim};

pub(crate) use sync_set::show;
pub use sync_set::{FIRST_STREAM_MS, desired_sync};
pub use target::{TARGET_DELAY_MAX_MS, replay_objection, target};

/// How long a switchover waits for the other standbys of the sync set to be fenced, ms. Those that
/// are fenced by then form the initial sync set of the new primary.
const FENCED_TOGETHER_MS: u64 = 100;
/// A switchover is aborted if the primary has not stopped within this time, ms.
const HAND_OVER_MS: u64 = 15_000;

/// The rule name that `sempre-model` gives to pause and resume events.
const PAUSE_EVENT: &str = "pause";
/// The rule name of the event for a primary that failed during a pause.
const LOST_IN_PAUSE: &str = "lost-in-pause";

/// A proposed change, with the rule that produced it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The rule that fired.
    pub rule: &'static str,
    /// The change.
    pub change: Change,
}

/// The outcome of one decision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The proposal, if any.
    pub proposal: Option<Proposal>,
    /// The reasons why rules did not fire, for `sempre status`.
    pub why_not: Reasons,
}

/// A rule. It may add reasons why it did not fire.
pub type Rule = fn(&LeaderView, &mut Reasons) -> Option<Change>;

/// The rule table. The order matters: safety of the current phase, then requests, then maintenance.
pub const RULES: [(&str, Rule); 11] = [
    ("fill-vacancy", elect_primary),
    ("confirm-serving", confirm_serving),
    ("shrink-while-promoting", shrink_while_promoting),
    ("complete-hand-over", complete_hand_over),
    ("replace-lost-primary", replace_lost_primary),
    ("abort-hand-over", abort_hand_over),
    ("leave-full-disk", leave_full_disk),
    ("restore-in-place", in_place::advance),
    ("begin-hand-over", begin_hand_over),
    ("restart-on-schedule", restart::on_schedule),
    ("keep-sync-set", keep_sync_set),
];

/// Rules of every topology. They apply when no rule of the topology's table fires.
const COMMON_RULES: [(&str, Rule); 8] = [
    ("keep-pairing", crate::tie_breaker::pairing::keep_pairing),
    ("fail-restart", crate::operations::fail_restart_of_spare),
    ("refuse-restart", crate::drain::refuse_restart),
    ("end-expired-hold", hold::end_expired),
    (upgrade::RULE, upgrade::raise_level),
    ("abort-upgrade", major_upgrade::abort),
    ("leave-unready-primary", readiness::leave_unready_primary),
    ("fail-back", zones::fail_back),
];

/// Decides what to propose now.
pub fn decide(view: &LeaderView) -> Decision {
    let between_sites = first_proposal(view, &site::leader::RULES);
    if between_sites.proposal.is_some() {
        return between_sites;
    }
    let mut decision = match view.record.topology() {
        Topology::Group => first_proposal(view, &group::leader::RULES),
        Topology::ReplicaSet => first_proposal(view, &replica_set::leader::RULES),
        Topology::Ndb => first_proposal(view, &crate::ndb::leader::RULES),
        Topology::Standbys => first_proposal(view, &RULES),
    };
    if let Some(Err(why)) = decision.proposal.as_ref().map(|p| view.record.check_barrier(&p.change))
    {
        decision.proposal = None;
        decision.why_not.push(format!("the primary is not replaced: {why}"));
    }
    decision.why_not.merge(between_sites.why_not);
    decision.proposal = decision.proposal.or_else(|| first_proposal(view, &COMMON_RULES).proposal);
    if decision.proposal.is_none() {
        let repair = first_proposal(view, &crate::damage::RULES);
        decision.proposal = repair.proposal;
        decision.why_not.merge(repair.why_not);
    }
    decision
}

fn first_proposal(view: &LeaderView, rules: &[(&'static str, Rule)]) -> Decision {
    let mut why_not = Reasons::default();
    for (rule, fires) in rules {
        if let Some(change) = fires(view, &mut why_not) {
            return Decision { proposal: Some(Proposal { rule, change }), why_not };
        }
    }
    Decision { proposal: None, why_not }
}

fn elect_primary(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    if !matches!(view.record.phase, Phase::Fencing { .. }) {
        return None;
    }
    let choice = promote::choose(view);
    if let Choice::Promote { to, .. } = &choice
        && let Some(change) = crate::major_upgrade::next_generation(view, to)
    {
        return Some(change);
    }
    match choice {
        Choice::Wait(why) => {
            why_not.merge(why);
            None
        }
        // The other members have diverged. They follow after they are rewound.
        Choice::Promote { to, grounds: Grounds::Restored, fenced, evidence } => {
            let sync = trim(view, &to, BTreeSet::new());
            Some(Change::Promote { generation: view.record.generation, to, fenced, sync, evidence })
        }
        Choice::Promote { to, grounds, fenced, evidence } => {
            if grounds == Grounds::CleanHandOver
                && let Some(late) = not_fenced_yet(view, &to, &fenced)
            {
                why_not.push(format!(
                    "{to} can take over; waiting briefly for {late} to be fenced too"
                ));
                return None;
            }
            let mut standbys: BTreeSet<MemberId> = fenced
                .iter()
                // A standby that is ahead must be rewound first.
                .filter(|f| promote::is_prefix_of_promoted(view.record, &fenced, &to, f))
                .map(|f| f.member.clone())
                .filter(|m| *m != to && view.record.member(m).is_some_and(Member::can_sync))
                .collect();
            if view.record.policy.archive_in_sync_set {
                standbys.extend(promote::fenced_archives(view).into_iter().map(|f| f.member));
            }
            let sync = trim(view, &to, standbys);
            Some(Change::Promote { generation: view.record.generation, to, fenced, sync, evidence })
        }
    }
}

/// A running standby of the sync set that is about to be fenced, like the switchover target.
/// Without it, commits would have only one copy until it rejoins the set.
fn not_fenced_yet<'a>(
    view: &LeaderView<'a>,
    to: &MemberId,
    fenced: &[Fenced],
) -> Option<&'a MemberId> {
    let waited = view.now.saturating_sub(view.since);
    let is_late = |m: &&MemberId| {
        *m != to
            && view.record.member(m).is_some_and(Member::can_sync)
            && alive(view, m)
            && !fenced.iter().any(|f| f.member == **m)
    };
    view.record.sync.members.iter().find(is_late).filter(|_| waited < FENCED_TOGETHER_MS)
}

/// The promoted member, if it reports that it runs as primary of this generation.
fn promoted<'a>(view: &'a LeaderView) -> Option<(&'a MemberId, &'a Database, &'a SyncSet)> {
    let Phase::Promoting { sync, .. } = &view.record.phase else { return None };
    let primary = view.record.primary.as_ref()?;
    let database = view.database(primary)?;
    let is = database.process == ProcessState::Running
        && database.role == Role::Primary
        && database.generation == view.record.generation;
    is.then_some((primary, database, sync))
}

fn confirm_serving(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    let (primary, database, sync) = promoted(view)?;
    let in_force = database.sync_since_lsn.is_some() && !outdated(view, primary);
    if database.sync.as_ref() != Some(sync) || !in_force {
        why_not.push(format!("{primary} does not enforce its initial sync set yet"));
        return None;
    }
    let Some(lsn) = database.recovered_lsn else {
        why_not.push(format!("{primary} has not reported the end of its recovery yet"));
        return None;
    };
    let flushed = recovered_at(view, primary, database, sync);
    if flushed < sync.k {
        why_not.push(format!(
            "{flushed} of {} standbys have flushed {}, the end of {primary}'s recovery",
            sync.k,
            view.record.engine().position_text(lsn)
        ));
        return None;
    }
    Some(Change::ConfirmServing {
        generation: view.record.generation,
        timeline: database.timeline,
        lsn,
    })
}

/// Rule 3: the number of members of `sync` that have flushed the end of the new primary's recovery.
///
/// The evidence is the primary's replication status or the standby's fence. A fence reports what is
/// on disk, and all data that a promotion exposes was on the promoted member's disk before. This
/// holds only until the primary restarts. After that, writes of a session that was open during the
/// promotion are exposed too.
fn recovered_at(
    view: &LeaderView,
    primary: &MemberId,
    database: &Database,
    sync: &SyncSet,
) -> usize {
    let Phase::Promoting { fenced, .. } = &view.record.phase else { return 0 };
    let own = fenced.iter().find(|f| f.member == *primary).filter(|_| database.promoted);
    let by_fence = |m: &MemberId| {
        own.is_some_and(|own| {
            fenced.iter().any(|f| f.member == *m && f.contains(own.timeline, own.lsn))
        })
    };
    let lsn = database.recovered_lsn;
    sync.members.iter().filter(|m| by_fence(m) || has_flushed(database, m, lsn)).count()
}

/// Whether the member's newest observation predates the current cluster state. The set that it
/// reported may no longer be in effect, even if the desired set has changed back since.
fn outdated(view: &LeaderView, member: &MemberId) -> bool {
    view.observation(member).is_none_or(|o| o.record_version < view.record.version)
}

/// The number of members of `sync` that have flushed `lsn`, according to the primary.
pub(crate) fn flushed(database: &Database, sync: &SyncSet, lsn: Option<Lsn>) -> usize {
    sync.members.iter().filter(|standby| has_flushed(database, standby, lsn)).count()
}

/// No standby has flushed a position that is not known yet.
fn has_flushed(database: &Database, standby: &MemberId, lsn: Option<Lsn>) -> bool {
    database.downstreams.get(standby).zip(lsn).is_some_and(|(it, lsn)| it.flush_lsn >= lsn)
}

/// Removes a standby that failed before it confirmed the new primary. If k must not fall
/// (`strict`), other standbys replace it, because otherwise the promotion could never be confirmed.
fn shrink_while_promoting(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let (primary, database, sync) = promoted(view)?;
    // A standby that has diverged never streams, even if it is running.
    let limit = major_upgrade::first_stream_ms(view).unwrap_or(FIRST_STREAM_MS);
    let late = view.now.saturating_sub(view.since) >= limit;
    let attached = |m: &&MemberId| !late || database.downstreams.contains_key(*m);
    let members = sync.members.iter().filter(|m| may_be_alive(view, m)).filter(attached);
    let alive: BTreeSet<_> = members.cloned().collect();
    let first = if !view.record.policy.strict {
        SyncSet { k: sync.k.min(alive.len()), members: alive }
    } else if alive.len() < sync.k {
        desired_sync(view, primary, database)
    } else {
        return None;
    };
    (first != *sync).then(|| Change::SetSync {
        generation: view.record.generation,
        expect: view.record.sync.clone(),
        sync: view.record.sync.clone(),
        why: format!("initial sync set without the failed standbys: {}", show(&first)),
        wanted: first,
    })
}

/// Whether a member sent a heartbeat recently and has a running database. For a repository, whether
/// an archiver is active.
pub(crate) fn alive(view: &LeaderView, member: &MemberId) -> bool {
    if let Some(repository) = view.record.archive(member) {
        return archive::attended(view, repository);
    }
    let timeout = view.record.policy.sync_timeout_ms;
    view.age(member).is_some_and(|age| age < timeout)
        && view.heard.get(member).is_some_and(|h| {
            h.observation.busy.is_none()
                && h.observation
                    .database
                    .as_ref()
                    .is_some_and(|d| d.process == ProcessState::Running)
        })
}

/// Like [`alive`], for a standby that commits wait for. It also holds if this agent started too
/// recently to have received a heartbeat.
fn may_be_alive(view: &LeaderView, member: &MemberId) -> bool {
    let is_new = view.now.saturating_sub(view.started) < view.record.policy.sync_timeout_ms;
    // In maintenance mode, a standby streams without its agent.
    let by_plan = view.record.maintenance.is_some() && !view.fresh(member);
    alive(view, member) || by_plan || is_new && view.age(member).is_none()
}

fn complete_hand_over(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let Phase::HandingOver { to, .. } = &view.record.phase else { return None };
    let primary = view.record.primary.as_ref()?;
    let observation = view.observation(primary).filter(|_| !view.record.is_remote(to))?;
    let has_stopped = observation.attests_below > view.record.generation;
    (has_stopped && !crate::major_upgrade::waits_for_log(view)).then(|| Change::BeginFailover {
        expect: view.record.generation,
        cause: Cause::Switchover,
        target: Some(to.clone()),
        allow_data_loss: false,
        served_until_unix_ms: served_until_hand_over(view),
        evidence: match primary == to {
            true => vec![format!("{primary} shut down for a major upgrade")],
            false => unreplicated::added_to(
                view,
                vec![format!("{primary} shut down for a switchover to {to}")],
            ),
        },
    })
}

fn served_until_hand_over(view: &LeaderView) -> u64 {
    match &view.record.phase {
        Phase::HandingOver { began_unix_ms, .. } => *began_unix_ms,
        _ => view.now_unix_ms,
    }
}

fn replace_lost_primary(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    if matches!(view.record.phase, Phase::Forming | Phase::Fencing { .. }) {
        return None;
    }
    if view.record.hold.is_some() {
        // The primary's agent may have been stopped on purpose.
        return None;
    }
    let primary = view.record.primary.as_ref()?;
    let failure = match detect::judge(view, primary) {
        // A crash normally leads to a restart or a failover. During a pause, neither happens.
        None if view.record.paused => detect::crashed(view, primary)?,
        failure => failure?,
    };
    if view.record.paused {
        why_not.push(format!(
            "{primary} has failed ({}), but the cluster is paused, so there is no automatic failover",
            failure.evidence.join("; ")
        ));
        return note_loss_in_pause(view, primary, &failure);
    }
    let ago = view.now.saturating_sub(failure.served_until);
    let served_until_unix_ms = match &view.record.phase {
        Phase::Promoting { served_until_unix_ms, .. } => *served_until_unix_ms,
        // Clients have waited since a demotion began.
        _ => view.now_unix_ms.saturating_sub(ago).min(served_until_hand_over(view)),
    };
    Some(Change::BeginFailover {
        expect: view.record.generation,
        cause: failure.cause,
        target: None,
        allow_data_loss: false,
        served_until_unix_ms,
        evidence: unreplicated::added_to(view, failure.evidence),
    })
}

/// Records an event for a primary that fails during a pause, once per pause.
fn note_loss_in_pause(
    view: &LeaderView,
    primary: &MemberId,
    failure: &detect::Failure,
) -> Option<Change> {
    let since_pause = view.record.events.iter().rev().take_while(|e| e.rule != PAUSE_EVENT);
    if since_pause.into_iter().any(|e| e.rule == LOST_IN_PAUSE) {
        return None;
    }
    Some(Change::Note {
        rule: LOST_IN_PAUSE.into(),
        text: format!(
            "{primary} has failed ({}); the cluster is paused, so no action is taken until `sempre resume`",
            failure.evidence.join("; ")
        ),
    })
}

pub(crate) fn abort_hand_over(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let Phase::HandingOver { to, .. } = &view.record.phase else { return None };
    let waited = view.now.saturating_sub(view.since);
    let is_available = match view.record.is_remote(to) {
        // A new standby leader cannot get the end of the log from a primary that has stopped.
        true => site::current_report(view).is_some_and(|other| other.leader.as_ref() == Some(to)),
        false => alive(view, to) || view.record.primary.as_ref() == Some(to),
    };
    // A major upgrade has its own limit, which the operator can raise.
    let is_upgrade = view.record.upgrades.running().is_some();
    let why = if !is_available {
        format!("switchover aborted: {to} is not available")
    } else if waited > HAND_OVER_MS + view.record.pause_ms() && !is_upgrade {
        let missing = match view.record.is_remote(to) {
            true => "the other site did not receive the end of the log",
            false => "the primary did not stop",
        };
        format!("switchover aborted: {missing} within {waited} ms")
    } else {
        return None;
    };
    Some(Change::AbortHandOver { expect: view.record.generation, why })
}

/// Switches over from a primary whose disk is full, while it still responds.
pub(crate) fn leave_full_disk(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    if view.record.phase != Phase::Serving || view.record.paused {
        return None;
    }
    let primary = view.record.primary.as_ref()?;
    if view.observation(primary)?.disk != DiskState::Full {
        return None;
    }
    match crate::storage::target_with_room(view, primary) {
        Ok(to) => Some(Change::BeginHandOver { expect: view.record.generation, to, terms: None }),
        Err(why) => {
            why_not.push(format!("{primary}'s disk is full, but {why}"));
            None
        }
    }
}

pub(crate) fn begin_hand_over(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    let wish = view.record.switchover.as_ref()?;
    if view.record.phase != Phase::Serving
        || wish.at_unix_ms.is_some_and(|at| at > view.now_unix_ms)
    {
        return None;
    }
    let primary = view.record.primary.as_ref()?;
    // The API has compared the target of an immediate request, and a stopping primary has no
    // alternative.
    let is_unchecked = wish.at_unix_ms.is_some() && wish.to.is_none();
    // Replay can fall behind during the checkpoint.
    let waits_for_replay = wish.at_unix_ms.is_some()
        || !wish.accepts_replay_delay
            && view.observation(primary).is_some_and(|o| o.stopping.is_none());
    let chosen = target(view, primary, wish).and_then(|to| {
        let objection = crate::compare::switchover_objection(view.record, &to);
        let late = || replay_objection(view, &to).filter(|_| waits_for_replay);
        let unready = || wish.at_unix_ms.and_then(|_| readiness::switchover_objection(view, &to));
        let hides_data = || {
            let is_forced = wish.patience == sempre_model::drain::Patience::Force;
            wish.at_unix_ms.filter(|_| !is_forced)?;
            unreplicated::switchover_objection(view, &unreplicated::of_primary(view))
        };
        let objection = objection.filter(|_| is_unchecked).or_else(late).or_else(unready);
        objection.or_else(hides_data).map_or(Ok(to), Err)
    });
    match chosen {
        Err(why) => {
            why_not.delays(Kind::Switchover, why);
            None
        }
        Ok(_) if !warming(view).is_empty() => {
            let names: Vec<_> = warming(view).iter().map(|m| m.as_str()).collect();
            why_not.delays(
                Kind::Switchover,
                format!("waiting for the connection warm-up on {}", names.join(", ")),
            );
            None
        }
        Ok(_) if !view.observation(primary)?.hand_over_ready => {
            why_not.delays(Kind::Switchover, format!("{primary} is still running its checkpoint"));
            None
        }
        Ok(to) => crate::drain::begin_pause(view, to, why_not),
    }
}

/// The members whose routers are still warming up the switchover target. Each applies its own time
/// limit.
pub(crate) fn warming<'a>(view: &'a LeaderView) -> Vec<&'a MemberId> {
    let names = view.heard.keys();
    names.filter(|name| view.observation(name).is_some_and(|o| o.warming)).collect()
}
