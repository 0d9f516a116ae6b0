//! The rule tables of the replica set topology ([`Topology::ReplicaSet`](sempre_model::Topology)).
//!
//! The databases' own votes decide which of them is the primary, and they keep every majority
//! write. So there are no leases and no fences, and a wrong decision here costs only an election.
//!
//! * [`judge`] tells each agent from its own observations whether a primary serves. Routing follows
//!   this verdict, so it needs no Raft quorum.
//! * [`member`]: the most advanced secondary calls an election as soon as the primary has failed.
//! * [`config`]: the primary brings the set's configuration in line with the cluster's members.
//! * [`leader`]: the Raft leader stores the elected primary in the cluster state.
//! * [`restore`]: an in-place restore replaces the set, and is the only case that needs a fence.

pub mod config;
pub mod leader;
pub mod member;
pub mod restore;

use crate::{
    LeaderView, Millis,
    detect::{self, Failure},
    zones,
};
use sempre_model::{
    Generation, Member, MemberId, Phase,
    cluster_state::Cause,
    observation::{Database, DiskState, ProcessState, Role},
    replica_set::{ReplicaSetView, ServerState, SetMember},
};
use std::cmp::Reverse;

/// Whether a primary serves, as far as one agent can tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// This member is the primary of this generation.
    Serving(&'a MemberId, Generation),
    /// The set needs an election. The member is the previous primary, if there was one.
    Vacant(Option<&'a MemberId>, Failure),
    /// The primary is this host, which is not a member of the cluster.
    Unmanaged(&'a str),
    /// The observations show neither a primary nor its failure.
    Unknown,
}

/// The member's database with its view of the set, if both are current.
fn running<'a>(
    view: &'a LeaderView,
    member: &MemberId,
) -> Option<(&'a Database, &'a ReplicaSetView)> {
    let database = view.database(member).filter(|d| d.process == ProcessState::Running)?;
    Some((database, set_view(view, database)?))
}

/// A database's view of the set, unless an in-place restore has replaced that set.
fn set_view<'a>(view: &LeaderView, database: &'a Database) -> Option<&'a ReplicaSetView> {
    database.replica_set.as_ref().filter(|_| restore::is_current(view.record, database))
}

/// The current views of all members.
fn reports<'a>(view: &'a LeaderView) -> impl Iterator<Item = &'a ReplicaSetView> {
    view.record.members.keys().filter_map(|member| Some(running(view, member)?.1))
}

/// Whether the member's agent has had no answer from its database for `detect_ms`.
fn is_unanswered(view: &LeaderView, member: &MemberId) -> bool {
    let age_ms = view.age(member).unwrap_or(0);
    running(view, member)
        .is_some_and(|(_, set)| set.age_ms + age_ms >= view.record.policy.detect_ms)
}

/// The primaries that other servers hear. The newest entry of a primary has the term of its
/// election, so the two terms differ only during an election.
fn heard_primaries<'a>(view: &'a LeaderView) -> impl Iterator<Item = &'a SetMember> {
    let within_ms = view.record.policy.detect_ms;
    reports(view).flat_map(move |set| {
        set.members.iter().filter(move |entry| {
            entry.state == ServerState::Primary
                && !entry.is_self
                && entry.is_heard(within_ms)
                && entry.last_term == set.term
        })
    })
}

/// Whether no other server has heard from the member's server for `detect_ms`.
fn is_missed(view: &LeaderView, member: &Member) -> bool {
    let mut entries = reports(view).filter_map(|set| set.entry(member));
    entries.all(|entry| entry.is_self || entry.silent_ms >= view.record.policy.detect_ms)
}

/// How long a primary's first majority commit is awaited while a secondary can still acknowledge it,
/// ms. After competing elections, the secondaries roll back first, which takes several seconds.
pub const SNAPSHOT_WAIT_MS: u64 = 15_000;

/// Whether a primary that has just started would reject its clients with `KeyNotFound`, which no
/// driver retries. If no secondary answers in time, the primary still serves new clients.
pub fn awaits_snapshot(view: &LeaderView, primary: &MemberId) -> bool {
    use ServerState::{Recovering, RollingBack, Secondary};
    let set = view.database(primary).and_then(|database| database.replica_set.as_ref());
    let Some(set) = set.filter(|set| set.lacks_snapshot) else { return false };
    let mut voters = set.members.iter().filter(|member| member.votes && !member.is_self);
    let has_secondary = voters.any(|it| matches!(it.state, Secondary | RollingBack | Recovering));
    set.primary_for_ms < view.record.policy.sync_timeout_ms
        || (has_secondary && set.primary_for_ms < SNAPSHOT_WAIT_MS)
}

/// The winner of the latest election that this agent knows of.
pub fn last_elected<'a>(view: &'a LeaderView) -> Option<(&'a MemberId, Generation)> {
    let record = view.record;
    let stored = record.last_serving().map(|member| (member, record.generation.0));
    let reported = record.members.keys().filter_map(|member| {
        let set = set_view(view, view.heard.get(member)?.observation.database.as_ref()?)?;
        (set.state == ServerState::Primary).then_some((member, set.term))
    });
    let heard = heard_primaries(view)
        .filter_map(|entry| Some((&record.member_at(&entry.host)?.name, entry.last_term)));
    let (member, term) = stored.into_iter().chain(reported).chain(heard).max_by_key(|e| e.1)?;
    Some((member, Generation(term)))
}

/// The newest generation that had a primary, as far as this agent knows.
pub fn generation(view: &LeaderView) -> Generation {
    let written = view.record.members.keys().filter_map(|member| running(view, member));
    let written = written.map(|(database, _)| Generation(database.timeline.0.into()));
    written.chain(last_elected(view).map(|(_, term)| term)).max().unwrap_or_default()
}

/// Decides whether a primary serves.
pub fn judge<'a>(view: &'a LeaderView) -> Verdict<'a> {
    let record = view.record;
    let elected = last_elected(view);
    let is_replaced = elected.is_none_or(|(_, term)| term < record.replica_set.restores.term)
        && record.replica_set.restores.current != 0;
    if record.fencing_restore().is_some() || is_replaced {
        let evidence = vec!["the cluster is being restored in place".into()];
        let failure = Failure { cause: Cause::RestoredInPlace, evidence, served_until: view.now };
        return Verdict::Vacant(None, failure);
    }
    let unmanaged = heard_primaries(view).find(|entry| {
        record.member_at(&entry.host).is_none()
            && !record.replica_set.retired.contains(&entry.host)
            && elected.is_none_or(|(_, term)| entry.last_term >= term.0)
    });
    if let Some(entry) = unmanaged {
        return Verdict::Unmanaged(&entry.host);
    }
    let Some((primary, term)) = elected else {
        let evidence = vec!["the replica set has no primary".into()];
        let failure = Failure { cause: Cause::Bootstrap, evidence, served_until: view.now };
        return Verdict::Vacant(None, failure);
    };
    let served_until = view.heard.get(primary).map_or(view.started, |heard| heard.at);
    let vacant =
        |cause, evidence| Verdict::Vacant(Some(primary), Failure { cause, evidence, served_until });
    let failed = |cause, text: &str| vacant(cause, vec![format!("{primary}: {text}")]);
    let Some(member) = record.member(primary) else {
        return failed(Cause::MemberLost, "it was removed from the cluster");
    };
    let is_heard = heard_primaries(view)
        .any(|entry| member.has_database_host(&entry.host) && entry.last_term == term.0);
    let serving = || match reports(view).any(|set| set.term > term.0) {
        true => failed(Cause::Election, "another member has called an election"),
        false => Verdict::Serving(primary, term),
    };
    let observed = view.observation(primary).and_then(|o| Some((o.database.as_ref()?, &o.disk)));
    let Some((database, disk)) = observed else {
        // The loss of only an agent is harmless.
        return match detect::missed(view, primary) {
            _ if is_heard => serving(),
            Some(evidence) if reports(view).next().is_some() => vacant(Cause::MemberLost, evidence),
            _ => Verdict::Unknown,
        };
    };
    let state = database.replica_set.as_ref().map(|set| (set.state, set.term));
    // A slow primary is better than none.
    let is_replaceable = || {
        !record.paused
            && !candidates(view, Some(primary)).is_empty()
            && !crate::storage::has_no_better_peer(view, primary)
    };
    match (&database.process, disk) {
        // An agent that has just started has not queried its database yet.
        (ProcessState::Starting, _) if is_heard => serving(),
        (ProcessState::Starting, _) if reports(view).next().is_none() => Verdict::Unknown,
        (ProcessState::Stopping, _) => failed(Cause::Election, "the database is shutting down"),
        (ProcessState::Hung, _) if is_replaceable() => {
            failed(Cause::DatabaseHung, "the database is not responding")
        }
        (ProcessState::Hung, _) => serving(),
        (ProcessState::Running, _) if state != Some((ServerState::Primary, term.0)) => {
            // The heartbeats of the databases can overtake those of the agents.
            match is_heard && u64::from(database.timeline.0) < term.0 {
                true => Verdict::Unknown,
                false => failed(Cause::Election, "the database has stepped down"),
            }
        }
        // Two independent signs justify a shorter wait than `hang_ms`.
        (ProcessState::Running, _)
            if is_unanswered(view, primary) && is_missed(view, member) && is_replaceable() =>
        {
            failed(Cause::DatabaseHung, "the database answers neither its agent nor other servers")
        }
        (ProcessState::Running, DiskState::Stalled) if is_replaceable() => {
            failed(Cause::DiskFailed, "the disk is not responding")
        }
        (ProcessState::Running, DiskState::Failing(why)) if is_replaceable() => {
            failed(Cause::DiskFailed, &format!("disk error: {why}"))
        }
        // A new primary applies its backlog before it accepts writes.
        (ProcessState::Running, _) if database.role != Role::Primary => Verdict::Unknown,
        (ProcessState::Running, _) => serving(),
        (_, DiskState::Full) => failed(Cause::DiskFailed, "the disk is full"),
        _ => failed(Cause::DatabaseCrashed, "the database is not running"),
    }
}

/// When a vacancy began on this agent's clock, given the result of the previous call.
pub fn vacant_since(view: &LeaderView, earlier: Option<Millis>) -> Option<Millis> {
    matches!(judge(view), Verdict::Vacant(..)).then_some(earlier.unwrap_or(view.now))
}

/// Why `member` cannot win an election now.
pub(crate) fn rejection(view: &LeaderView, member: &MemberId) -> Option<String> {
    let Some((_, set)) = running(view, member) else {
        return Some(format!("{member} is not running"));
    };
    if is_unanswered(view, member) {
        Some(format!("the database of {member} is not responding"))
    } else if set.state != ServerState::Secondary {
        Some(format!("{member} is not a secondary"))
    } else if set.own().is_none_or(|own| own.priority == 0) {
        Some(format!("{member} has priority 0 in the replica set"))
    } else if view.observation(member).is_some_and(|o| o.disk != DiskState::Healthy) {
        Some(format!("the disk of {member} failed its health check"))
    } else {
        None
    }
}

/// The members that may call an election, in the order in which they try. The target of a
/// switchover is first. No member can win against the votes of more advanced ones, so the position
/// ranks before the obstacles, the zone and the priority.
fn candidates<'a>(view: &'a LeaderView, previous: Option<&MemberId>) -> Vec<&'a MemberId> {
    let target = match &view.record.phase {
        Phase::HandingOver { to, .. } => Some(to),
        _ => None,
    };
    let able = view.record.data_members().filter(|m| rejection(view, &m.name).is_none());
    let mut ranked: Vec<_> = able
        .filter_map(|member| {
            let (name, database) = (&member.name, view.database(&member.name)?);
            let position = Reverse((database.timeline, database.lsn));
            let zone = zones::rank(view.record, name);
            let preference = (previous == Some(name), zone, Reverse(member.tags.priority));
            let ready = crate::readiness::rank(view, name);
            Some((target != Some(name), position, ready, preference, name))
        })
        .collect();
    ranked.sort();
    ranked.into_iter().map(|(.., name)| name).collect()
}

/// The view of the primary, if it serves and its agent reports.
fn primary_view<'a>(view: &'a LeaderView) -> Option<(&'a MemberId, &'a ReplicaSetView)> {
    let Verdict::Serving(primary, _) = judge(view) else { return None };
    Some((primary, running(view, primary)?.1))
}
