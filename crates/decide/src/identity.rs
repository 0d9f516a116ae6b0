//! Decides whether an agent is the member whose certificate it presents.
//!
//! A copy of a machine has all of its files, so no stored value can tell the two apart. The member
//! is the agent that answers at the addresses in the cluster state. Each agent process has a random
//! run ID, which it sends with every call, and returns when it is called.

use crate::LeaderView;
use sempre_model::{
    ClusterState, Member, MemberId, NodeId, Topology,
    claim::{Claim, Inquiry, Verdict},
    observation::Database,
};

/// The verdict that follows from the cluster state alone. With `None`, [`by_answer`] decides.
pub fn by_state(record: &ClusterState, name: &MemberId, claim: &Claim) -> Option<Verdict> {
    if record.cluster.is_none() {
        // A member that has just joined must accept the state from any other.
        return Some(Verdict::Current);
    }
    let Some(known) = record.member_of_any_site(name) else {
        let is_removed = record.was_removed(name, claim.node);
        return Some(if is_removed { Verdict::Removed } else { Verdict::Unknown });
    };
    if record.is_remote(name) {
        return (claim.node < known.node).then_some(Verdict::Unknown);
    }
    if record.was_removed(name, claim.node) {
        return Some(Verdict::Removed);
    }
    if claim.is_only_voter && claim.pairing < record.tie_breaker.number {
        // Its Raft log would replace this member's.
        return Some(Verdict::Wait(format!(
            "{name} went back to a time when it was the only voter"
        )));
    }
    // This member has yet to learn the caller's addresses, perhaps from the caller itself.
    let has_moved = claim.version > record.version && claim.addresses != known.peer_addresses();
    (claim.node > known.node || has_moved).then_some(Verdict::Current)
}

/// Whether the caller joined after this state was stored. If the state is the newest that its
/// majority knows, that majority has gone back to a snapshot.
pub fn joined_later(record: &ClusterState, name: &MemberId, node: NodeId) -> bool {
    record.cluster.is_some() && record.member_of_any_site(name).is_none() && node > record.last_node
}

/// The verdict after a call to the member's addresses. `answered` is the run ID found there.
pub fn by_answer(known: &Member, claim: &Claim, answered: Option<u64>) -> Verdict {
    let at = known.peer_addresses();
    match answered {
        Some(run) if run == claim.run => Verdict::Current,
        Some(_) => Verdict::Duplicate(at),
        None => Verdict::Wait(format!("{} does not answer at {at}", known.name)),
    }
}

/// Whether the member has moved to another machine since the inquiring one last had the state.
pub fn is_left_behind(record: &ClusterState, inquiry: &Inquiry) -> bool {
    let known = record.member(&inquiry.member.name);
    !inquiry.moves
        && inquiry.claim.version < record.version
        && known.is_some_and(|known| !known.shares_address_with(&inquiry.member))
}

/// Why a member whose agent does not answer may not move to other addresses yet.
pub fn obstacle_to_move(view: &LeaderView, known: &Member, inquiry: &Inquiry) -> Option<String> {
    if inquiry.runs_database {
        // Only the agent was restarted, so the machine is the same.
        return None;
    }
    let (record, name) = (view.record, &known.name);
    let may_have_lease = [record.primary.as_ref(), record.last_serving()].contains(&Some(name));
    if may_have_lease && record.hold.is_some() {
        return Some(format!("the lease of {name} is held, so its database may still run"));
    }
    let lease_ms = if may_have_lease { record.policy.lease_ttl_ms } else { 0 };
    let silent_ms = view.age(name).unwrap_or(view.now.saturating_sub(view.started));
    if silent_ms < lease_ms + record.policy.detect_ms {
        return Some(format!("{name} has been silent for only {silent_ms} ms"));
    }
    let mut databases = record.members.keys().filter_map(|member| view.database(member));
    let is_connected = databases.any(|database| is_connected_to(record, database, known));
    is_connected.then(|| format!("the database of {name} still runs at its old address"))
}

fn is_connected_to(record: &ClusterState, database: &Database, member: &Member) -> bool {
    match record.topology() {
        Topology::Standbys => {
            database.downstreams.contains_key(&member.name)
                || database.streaming_from.as_ref() == Some(&member.name)
        }
        // A server reports only the size of its group.
        Topology::Group => {
            let size = database.group.as_ref().map_or(0, |group| group.size as usize);
            !member.database_less() && size >= record.data_members().count()
        }
        Topology::Ndb => false,
        Topology::ReplicaSet => {
            let mut set = database.replica_set.iter().flat_map(|set| &set.members);
            set.any(|m| member.has_database_host(&m.host) && m.is_heard(SET_SILENCE_MS))
        }
    }
}

/// A server of a replica set that was heard within this time counts as running, ms.
const SET_SILENCE_MS: u64 = 5_000;

/// The number of other voters that must permit a move. The rest cannot form a majority with the
/// machine at the old addresses.
pub fn permits_needed(voters: usize) -> usize {
    voters.div_ceil(2).min(voters.saturating_sub(1))
}

/// The address of a replica that streams under this member's names while its own database does not.
/// The two reports differ briefly whenever a connection begins or ends.
pub fn replica_in_my_place(view: &LeaderView) -> Option<String> {
    let own = view.database(view.me)?;
    // A slot has one user at a time, so the other replica locks this one out.
    let is_locked_out = view.record.capabilities().sync_set_by_name
        && own.streaming_from.is_none()
        && own.replication_error.is_some();
    if own.pid.is_some() && !is_locked_out {
        return None;
    }
    let upstreams = view.record.members.keys().filter_map(|member| view.database(member));
    let mut replicas = upstreams.filter_map(|database| database.downstreams.get(view.me));
    let replica = replicas.find(|d| d.state == "streaming" && d.reply_age_ms < REPLY_MS)?;
    Some(replica.client_addr.clone().unwrap_or_else(|| "a local socket".into()))
}

/// A replica that is alive replies within this time, ms.
const REPLY_MS: u64 = 4_000;
