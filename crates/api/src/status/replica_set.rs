//! States and warnings of a replica set.

use super::Status;
use crate::{snapshot::Snapshot, status::MemberState};
use sempre_model::{
    Condition, Member, Warning,
    observation::{Database, ProcessState},
    replica_set::{ReplicaSetView, ServerState},
};
use std::collections::BTreeSet;

/// The state of a running server that is neither the primary nor a secondary.
pub(super) fn state(database: &Database) -> Option<MemberState> {
    match database.replica_set.as_ref()?.state {
        ServerState::Outside => Some(MemberState::NotInTheSet),
        ServerState::Cloning => Some(MemberState::Cloning),
        ServerState::Recovering => Some(MemberState::Recovering),
        ServerState::RollingBack => Some(MemberState::RollingBack),
        ServerState::Primary
        | ServerState::Secondary
        | ServerState::Arbiter
        | ServerState::Down => None,
    }
}

fn view<'a>(snapshot: &'a Snapshot, member: &Member) -> Option<&'a ReplicaSetView> {
    snapshot.current_database(&member.name)?.replica_set.as_ref()
}

/// Whether a majority write needs a secondary that applies nothing.
pub(super) fn waits_for_locked_member(snapshot: &Snapshot) -> bool {
    let record = &snapshot.record;
    let primary = record.primary.as_ref().and_then(|name| view(snapshot, record.member(name)?));
    let is_locked = |host: &str| {
        let database = record.member_at(host).and_then(|it| snapshot.current_database(&it.name));
        database.is_some_and(|database| database.not_writable.is_some())
    };
    primary.is_some_and(|set| {
        set.data_voters().filter(|voter| !is_locked(&voter.host)).count() < set.write_majority()
    })
}

pub(super) fn warnings(snapshot: &Snapshot, status: &Status, found: &mut Vec<Warning>) {
    let record = &snapshot.record;
    let primary = record.primary.as_ref().and_then(|name| view(snapshot, record.member(name)?));
    if let Some(set) = primary.filter(|set| set.state == ServerState::Primary) {
        durability(snapshot, status, set, found);
    }
    let sets = record.members.values().filter_map(|member| view(snapshot, member));
    let newest = primary.or(sets.max_by_key(|set| (set.term, set.config_version)));
    let hosts = newest.into_iter().flat_map(|set| &set.members).map(|entry| entry.host.as_str());
    let unmanaged: BTreeSet<_> = hosts.filter(|host| record.member_at(host).is_none()).collect();
    for host in unmanaged {
        found.push(match record.replica_set.retired.contains(host) {
            true => Condition::RetiredServerInSet.of(host).warning(
                format!("{host} is still in the replica set"),
                "its member was removed or has moved",
                "wait; the primary removes it once a majority is available",
            ),
            false => Condition::UnmanagedServerInSet.of(host).warning(
                format!("{host} is in the replica set, but is not a member of the cluster"),
                "sempre does not supervise it, and routes no clients to it even if it is the primary",
                "adopt it with `sempre join TOKEN`, or remove it with rs.remove()",
            ),
        });
    }
    let has_arbiter = newest.is_some_and(|set| set.members.iter().any(|entry| entry.arbiter));
    let has_candidate = record.members.values().any(|member| {
        let entry = newest.and_then(|set| set.entry(member));
        entry.is_some_and(|entry| entry.priority > 0) && !snapshot.is_silent(&member.name)
    });
    for member in record.members.values() {
        let entry = newest.and_then(|set| set.entry(member));
        let database =
            snapshot.database(&member.name).filter(|_| !snapshot.is_silent(&member.name));
        let Some(database) = database else { continue };
        // MongoDB allows one arbiter.
        if member.database_less() && has_arbiter && entry.is_none() {
            continue;
        }
        let name = &member.name;
        if let Some(state) = state(database).filter(|_| database.process == ProcessState::Running) {
            let usual = "it serves no clients until it has caught up";
            found.push(Condition::SecondaryNotReady.of(name).warning(
                format!("the database of {name} is {state}"),
                database.replication_error.as_deref().unwrap_or(usual),
                match state {
                    // In the other states, the cause can be the network or the primary.
                    MemberState::Recovering | MemberState::RollingBack if status.writable => {
                        format!("wait; if this persists, read its log or run `sempre reinit {name}`")
                    }
                    _ => "wait; if this persists, read its log, and check its connection to the primary".into(),
                },
            ));
        } else if entry.is_some_and(|e| e.priority == 0 && !e.hidden) && member.can_sync() {
            found.push(Condition::NotElectable.of(name).warning(
                format!("{name} cannot be elected yet"),
                "a member gets its vote and its priority after it has caught up; 7 members can vote",
                match has_candidate {
                    true => format!("wait, or check the replication of {name}"),
                    false => format!(
                        "bring back the last primary; if it is permanently lost, `sempre recover` gives up the commits that {name} lacks"
                    ),
                },
            ));
        }
        let is_empty = !database.has_data && database.process == ProcessState::Stopped;
        if is_empty && !member.database_less() && primary.is_none() {
            found.push(Condition::NoCloneSource.of(name).warning(
                format!("{name} has no data, and there is no primary to clone"),
                "an empty member never founds a replica set, and must not vote",
                "bring back the members that have data, or the data directory",
            ));
        }
    }
}

fn durability(
    snapshot: &Snapshot,
    status: &Status,
    set: &ReplicaSetView,
    found: &mut Vec<Warning>,
) {
    let policy = &snapshot.record.policy;
    let absent = set.data_voters().filter(|voter| !voter.replicates(policy.lease_ttl_ms));
    let absent: Vec<_> = absent.map(|voter| voter.host.as_str()).collect();
    if set.data_voters().count() - absent.len() < set.write_majority() {
        let advice = match (set.term_committed, policy.strict) {
            (false, _) => {
                "bring it back; MongoDB cannot remove its vote before the new primary has \
                 replicated a write. If it is permanently lost, run `sempre recover`"
            }
            (true, true) => "bring it back, or run `sempre config set strict=false`",
            (true, false) => {
                "check its first network; its vote is removed if a majority remains and MongoDB \
                 accepts that. If this persists, bring it back, or run `sempre recover`"
            }
        };
        let why = format!("the primary does not replicate to {}", absent.join(", "));
        found.push(Condition::MajorityWritesBlocked.warning(
            "majority writes are blocked",
            why,
            advice,
        ));
    } else if set.write_majority() < 2 {
        found.push(Condition::NoSynchronousStandby.warning(
            "commits wait for 0 standbys instead of 1",
            "the primary is the only member with data and a vote",
            "restore or add standbys; until then, the loss of the primary's disk can lose acknowledged commits",
        ));
    } else if !absent.is_empty() && status.writable {
        found.push(Condition::VoterNotReplicating.warning(
            format!("the primary does not replicate to {}", absent.join(", ")),
            "the server is down or catching up, or its first network has failed",
            "check it; another failure can stop writes",
        ));
    }
}
