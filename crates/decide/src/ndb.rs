//! The rule tables of the NDB topology ([`sempre_model::ndb`]).
//!
//! The data nodes agree on commits, and ask their arbitrator when they lose each other. Every SQL
//! node sees all commits, so a change of primary only moves the clients, and needs no fence.
//!
//! | module | decides |
//! |---|---|
//! | `leader` | the primary, the excluded nodes, and the restarts that add a node group |
//! | `member` | the steps of a member's SQL node, and its restart |
//! | `node` | when a data node or the management node starts, or is killed |
//! | `release` | whether the installed programs allow a planned restart |
//! | `rollback` | whether the files of a node group went backwards |
//! | `stop` | what a planned stop waits for, and whether it ends the writes |

pub(crate) mod leader;
pub mod member;
pub mod node;
pub mod release;
pub mod rollback;
pub mod stop;

use crate::LeaderView;
use sempre_model::{
    MemberId,
    ndb::{DataMemory, DataNodeId, NdbChange, NdbReport, NodesView, group_of, partner},
    observation::ProcessState,
};
use std::collections::BTreeSet;

/// The current report of a member.
pub fn report<'a>(view: &'a LeaderView, member: &MemberId) -> Option<&'a NdbReport> {
    view.record.member(member)?;
    view.observation(member)?.ndb.as_deref()
}

/// The current report of the member that runs a data node.
pub fn node_report<'a>(view: &'a LeaderView, id: DataNodeId) -> Option<&'a NdbReport> {
    report(view, view.record.ndb.member_of(id)?)
}

/// The report of the witness, if its management node answers.
pub fn manager<'a>(view: &'a LeaderView) -> Option<&'a NdbReport> {
    report(view, &view.record.ndb.manager.as_ref()?.member).filter(|it| it.view.is_some())
}

fn views<'a>(view: &'a LeaderView) -> impl Iterator<Item = &'a NodesView> {
    view.record.members.keys().filter_map(|member| report(view, member)?.view.as_ref())
}

/// Whether a data node serves. Its own agent is the first to know that it has exited.
pub fn is_started(view: &LeaderView, id: DataNodeId) -> bool {
    node_report(view, id).is_none_or(|own| own.pid.is_some())
        && views(view).any(|it| it.started.contains(&id))
}

/// Whether any node is in contact with a data node.
pub fn is_connected(view: &LeaderView, id: DataNodeId) -> bool {
    views(view).any(|it| it.connected.contains(&id))
}

/// Whether each node group has a node that serves.
pub fn is_up(view: &LeaderView) -> bool {
    let ndb = &view.record.ndb;
    ndb.groups > 0 && ndb.grouped().all(|id| is_started(view, id) || is_started(view, partner(id)))
}

/// Whether the data nodes could ask their arbitrator now.
pub fn has_arbitrator(view: &LeaderView) -> bool {
    // A view from before the start of a node says nothing about that node.
    let covers_all = |nodes: &NodesView| unreached(view).all(|id| nodes.started.contains(&id));
    manager(view).is_some() && views(view).any(|it| it.has_arbitrator && covers_all(it))
}

/// The data nodes that serve, and that a running management node does not see.
fn unreached<'a>(view: &'a LeaderView) -> impl Iterator<Item = DataNodeId> + 'a {
    let nodes = manager(view).and_then(|it| it.view.as_ref());
    let ids = view.record.ndb.nodes().map(|(id, _)| id);
    ids.filter(move |id| {
        is_started(view, *id) && nodes.is_some_and(|it| !it.connected.contains(id))
    })
}

/// The data memory of a node that serves.
pub fn memory(view: &LeaderView, id: DataNodeId) -> Option<DataMemory> {
    views(view).flat_map(|it| &it.memory).find(|(node, _)| *node == id).map(|(_, memory)| *memory)
}

/// Whether clients could write through a member's SQL node.
pub fn can_write(view: &LeaderView, member: &MemberId) -> bool {
    report(view, member).is_some_and(|it| it.can_write)
        && view.database(member).is_some_and(|it| it.process == ProcessState::Running)
}

/// Whether the writes of a member's SQL node wait for a client's lock.
pub(crate) fn is_locked(view: &LeaderView, member: &MemberId) -> bool {
    report(view, member).is_some_and(|it| it.is_locked)
}

/// Why the clients should not leave the primary now. A lock holds on one SQL node only, so its
/// session would see the writes of the next primary.
pub(crate) fn lock_objection(view: &LeaderView) -> Option<String> {
    let primary = view.record.primary.as_ref().filter(|it| is_locked(view, it))?;
    Some(format!(
        "a session has locked {primary} against writes, and the next primary would write despite that lock"
    ))
}

/// Why the clients should not move to this member now.
pub(crate) fn catalog_objection(view: &LeaderView, to: &MemberId) -> Option<String> {
    report(view, to).filter(|it| it.lacks_objects).map(|_| {
        format!(
            "{to} is not ready to take over: it lacks accounts, stored programs or tables of the primary"
        )
    })
}

/// Why all data nodes would stop without these members. It follows NDB's rules of arbitration.
pub fn why_fatal(view: &LeaderView, is_lost: impl Fn(&MemberId) -> bool) -> Option<String> {
    let ndb = &view.record.ndb;
    let before = BTreeSet::from_iter(ndb.grouped().filter(|id| is_started(view, *id)));
    let is_left = |id| before.contains(&id) && !ndb.member_of(id).is_some_and(&is_lost);
    if let Some(id) = ndb.grouped().find(|id| !is_left(*id) && !is_left(partner(*id))) {
        return Some(format!(
            "node group {} would have no copy, and the newest commits would be lost",
            group_of(id)
        ));
    }
    let splits = |fails: &dyn Fn(DataNodeId) -> bool| {
        ndb.grouped().all(|id| fails(id) || fails(partner(id)))
    };
    let fails = |id| before.contains(&id) && !is_left(id);
    // A node that starts or shuts down does not serve, but its exit needs an arbitration too.
    let exits = |id| {
        let runs = node_report(view, id).is_some_and(|it| it.pid.is_some());
        fails(id) || runs && ndb.member_of(id).is_some_and(&is_lost)
    };
    // The election after that exit may be reported first, so only the connections count for it.
    let keeps_manager = manager(view).is_some()
        && ndb.manager.iter().all(|it| !is_lost(&it.member))
        && !unreached(view).any(is_left);
    (splits(&fails) && !has_arbitrator(view) || splits(&exits) && !keeps_manager).then(|| {
        "half of the data nodes would stop without the arbitrator, and the newest commits would be lost".into()
    })
}

/// Why the nodes of a member must not be stopped on purpose now.
pub fn stop_refusal(view: &LeaderView, member: &MemberId) -> Option<String> {
    let id = view.record.ndb.id_of(member)?;
    if manager(view).is_none() {
        return Some(
            "the management node is not available, and no node can start without it".into(),
        );
    }
    why_fatal(view, |it| it == member || stop::is_stopping(view, it))
        .filter(|_| is_started(view, id))
}

/// Why a request to restart a member is refused. The management node restarts after each change of
/// its configuration, so a request is accepted meanwhile. The member waits for [`stop_refusal`].
pub fn restart_refusal(view: &LeaderView, member: &MemberId) -> Option<String> {
    let ndb = &view.record.ndb;
    let witness = ndb.manager.as_ref().and_then(|it| report(view, &it.member));
    let will_be_safe = witness.is_some_and(|it| it.failure.is_none())
        && ndb.grouped().all(|id| is_started(view, id));
    stop_refusal(view, member).filter(|_| !will_be_safe)
}

/// Whether a data node can take part in a start of all nodes.
pub fn can_recover(view: &LeaderView, id: DataNodeId) -> bool {
    node_report(view, id).is_some_and(|it| it.has_data && it.failure.is_none())
        && !rollback::is_given_up(view, id)
        && view.record.ndb.member_of(id).is_some_and(|it| !view.record.reinits.contains_key(it))
}

/// The change by which an operator starts a stopped cluster with the data of `to`, and without the
/// nodes that cannot start.
pub fn continue_with(view: &LeaderView, to: &MemberId) -> Result<NdbChange, String> {
    let ndb = &view.record.ndb;
    if manager(view).is_none() {
        return Err("the management node is not available, so a data node may still be serving; start the witness".into());
    }
    if rollback::is_partial(view) {
        return Err(
            "only one node group went backwards, and NDB cannot start with both; put a newer \
             volume back, or rebuild the cluster from a backup"
                .into(),
        );
    }
    let has_data = |id| node_report(view, id).is_some_and(|it| it.has_data);
    let is_usable = |id| {
        can_recover(view, id)
            || has_data(id) && (ndb.id_of(to) == Some(id) || !has_data(partner(id)))
    };
    if !ndb.id_of(to).is_some_and(is_usable) {
        return Err(format!("{to} is unreachable or has no data"));
    }
    // Two snapshots are of different times, so only one copy of each node group starts.
    let went_back = !rollback::shortfalls(view).is_empty();
    let rank = |id| (is_usable(id), ndb.id_of(to) == Some(id), rollback::checkpoint(view, id), id);
    let nodes = BTreeSet::from_iter(ndb.grouped().filter(|id| {
        // A copy that was given up must not start beside the one that replaced it.
        let has_diverged =
            ndb.id_of(to) == Some(partner(*id)) && view.record.reinits.contains_key(to);
        has_diverged || !is_usable(*id) || went_back && rank(*id) < rank(partner(*id))
    }));
    if let Some(id) = nodes.iter().find(|id| nodes.contains(&partner(**id))) {
        return Err(format!(
            "node group {} has no usable copy; restore one of its members, or rebuild the cluster from a backup",
            group_of(*id)
        ));
    }
    if nodes.is_empty() || ndb.grouped().any(|id| is_started(view, id)) {
        return Err("the data nodes need no operator to start".into());
    }
    let new_history = Some(rollback::next_history(view));
    Ok(NdbChange::Exclude { expect_version: view.record.version, nodes, new_history })
}
