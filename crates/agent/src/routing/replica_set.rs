//! The routing table of a replica set. It follows the members' observations instead of the cluster
//! state, so clients reach a new primary without waiting for Raft.

use sempre_decide::{
    LeaderView,
    replica_set::{self, Verdict},
};
use sempre_model::{
    Member, Phase,
    observation::{ProcessState, Role},
};
use sempre_route::{Standby, Table, Target};

/// Fills in the generation, the primary and the standbys.
pub fn fill(table: &mut Table, view: &LeaderView, target: impl Fn(&Member) -> Target) {
    let record = view.record;
    table.generation = replica_set::generation(view);
    table.cut_below = table.generation;
    // A server keeps running without its agent, and refuses writes itself once it has stepped down.
    table.held = true;
    match replica_set::judge(view) {
        Verdict::Serving(_, generation)
            if generation == record.generation
                && matches!(record.phase, Phase::HandingOver { .. }) =>
        {
            table.draining = true;
            table.why_no_primary = "a switchover is in progress".into();
        }
        Verdict::Serving(primary, _) if replica_set::awaits_snapshot(view, primary) => {
            table.why_no_primary = format!("{primary} waits for its first majority commit");
        }
        Verdict::Serving(primary, _) => table.primary = record.member(primary).map(&target),
        Verdict::Vacant(_, failure) => {
            // A standby can report a write of the next primary before that primary's agent reports.
            table.primary_stopped =
                replica_set::last_elected(view).is_none_or(|(_, last)| last == table.generation);
            table.why_no_primary = failure.evidence.join("; ");
        }
        Verdict::Unmanaged(host) => {
            table.primary_stopped = true;
            table.why_no_primary = format!("the primary {host} is not a member of the cluster");
        }
        Verdict::Unknown => table.why_no_primary = "the state of the primary is not known".into(),
    }
    let has_primary = table.primary.is_some() || table.draining;
    for member in record.data_members() {
        match view.database(&member.name) {
            Some(database) if database.process == ProcessState::Starting => {}
            Some(database)
                if database.process != ProcessState::Running
                    || !replica_set::restore::is_current(record, database) =>
            {
                table.lost.push(member.name.clone());
            }
            Some(database) if database.role == Role::Standby => {
                let set = database.replica_set.as_ref();
                let is_fresh = match has_primary {
                    true => !database.replay.is_stale() && set.is_none_or(|it| !it.lacks_snapshot),
                    false => record.policy.route_stale_reads,
                };
                let own = set.and_then(|set| set.own());
                let is_offered = !member.tags.no_route
                    && !record.comparisons.differs(&member.name)
                    && own.is_some_and(|own| !own.hidden);
                if is_fresh && is_offered && database.control_error.is_none() {
                    let follows = database.streaming_from.is_some();
                    table.standbys.push(Standby { target: target(member), lag_bytes: 0, follows });
                }
            }
            None if is_unreachable(view, member) => table.lost.push(member.name.clone()),
            Some(_) | None => {}
        }
    }
}

/// Whether other servers report, and none of them hears the server of this silent member.
fn is_unreachable(view: &LeaderView, member: &Member) -> bool {
    let sets = view.record.members.keys().filter_map(|m| view.database(m)?.replica_set.as_ref());
    let mut entries = sets.filter_map(|set| set.entry(member)).peekable();
    entries.peek().is_some()
        && entries.all(|entry| !entry.is_heard(view.record.policy.lease_ttl_ms))
}
