//! Keeps data nodes whose files went backwards from starting, as after a return to a snapshot.
//!
//! NDB compares the nodes only with each other, so it accepts two old copies. The watermark of an NDB
//! Cluster is therefore its newest global checkpoint. No node starts without the witness, so the
//! witness's copy of the watermark is always compared.

use super::{can_recover, is_started, node_report};
use crate::LeaderView;
use sempre_model::{
    Lsn, MemberId, Phase, Timeline,
    ndb::{Checkpoint, DataNodeId, NdbReport, partner},
    rollback::Watermark,
};

/// A power failure can take this many checkpoints that an agent has read and a disk has not stored.
const UNFLUSHED_CHECKPOINTS: u64 = 3;

fn checkpoint_of(mark: &Watermark) -> Checkpoint {
    Checkpoint { history: mark.timeline, number: mark.written.0 }
}

/// The end of a node's files.
pub(super) fn checkpoint(view: &LeaderView, id: DataNodeId) -> Option<Checkpoint> {
    node_report(view, id)?.checkpoint
}

/// The member's next watermark, or `None` if it keeps `own`.
pub(crate) fn watermark(view: &LeaderView, own: Option<&Watermark>) -> Option<Watermark> {
    let serving = view.record.ndb.grouped().filter(|id| is_started(view, *id));
    let newest = serving.filter_map(|id| checkpoint(view, id)).max()?;
    let is_newer = own.map(checkpoint_of) < Some(newest);
    (is_newer && view.record.phase != Phase::Forming).then(|| Watermark {
        timeline: newest.history,
        written: Lsn(newest.number),
        ..Watermark::default()
    })
}

/// The newest checkpoint that a member has seen, unless an operator has since given it up.
fn newest_seen<'a>(view: &'a LeaderView) -> Option<(Checkpoint, &'a MemberId)> {
    let marks = crate::rollback::reports(view)
        .filter_map(|(member, report)| Some((checkpoint_of(report.watermark.as_ref()?), member)));
    marks.max().filter(|(seen, _)| seen.history >= view.record.ndb.history)
}

/// The number for a history that an operator begins. No member has seen it.
pub(super) fn next_history(view: &LeaderView) -> Timeline {
    let ndb = &view.record.ndb;
    let known = ndb.grouped().filter_map(|id| checkpoint(view, id));
    let known = known.chain(newest_seen(view).map(|(seen, _)| seen));
    Timeline(known.map(|it| it.history).fold(ndb.history, Timeline::max).0 + 1)
}

/// Whether the files of a node end before the watermark.
fn is_behind(view: &LeaderView, id: DataNodeId) -> bool {
    checkpoint(view, id).zip(newest_seen(view)).is_some_and(|(end, (seen, _))| {
        Checkpoint { number: end.number + UNFLUSHED_CHECKPOINTS, ..end } < seen
    })
}

/// Whether another history has replaced that of a node's files. NDB would prefer them if their
/// checkpoint has the higher number.
pub fn is_given_up(view: &LeaderView, id: DataNodeId) -> bool {
    let both = checkpoint(view, id).zip(newest_seen(view));
    both.is_some_and(|(end, (seen, _))| end.history < seen.history)
}

/// Whether a node may take part in a start of all nodes. If the end of its partner's files is not
/// known, NDB compares the two.
pub(super) fn may_start(view: &LeaderView, id: DataNodeId) -> bool {
    let is_unknown = |it: &NdbReport| it.has_data && it.checkpoint.is_none();
    !is_behind(view, id)
        || !view.record.ndb.excluded.contains(&partner(id))
            && node_report(view, partner(id)).is_some_and(is_unknown)
}

/// Whether a stopped node lacks checkpoints that its stopped partner has. The partner must then start
/// alone, because a start of both fails if the node went backwards.
pub(super) fn is_outdated(view: &LeaderView, id: DataNodeId) -> bool {
    let other = partner(id);
    // An empty directory may be a volume that is not mounted, so only the partner's files can tell.
    let is_empty = node_report(view, id).is_some_and(|it| it.pid.is_none() && !it.has_data);
    let stored = node_report(view, other).and_then(|it| it.partner_checkpoint);
    let was_outlived = stored
        .zip(checkpoint(view, other))
        .is_some_and(|(stored, end)| stored + UNFLUSHED_CHECKPOINTS < end.number);
    (is_held(view, id) || is_empty && was_outlived)
        && view.record.phase != Phase::Forming
        && !is_started(view, other)
        && !view.record.ndb.excluded.contains(&other)
        && can_recover(view, other)
        && checkpoint(view, other).is_some()
        && !is_behind(view, other)
}

/// Whether a node lacks checkpoints that it has stored. It must then copy all data from its partner,
/// because NDB would send only the later changes.
pub(super) fn has_lost_checkpoints(view: &LeaderView, id: DataNodeId) -> bool {
    let stored = node_report(view, partner(id)).and_then(|it| it.partner_checkpoint);
    checkpoint(view, id).is_some_and(|end| Some(end.number + UNFLUSHED_CHECKPOINTS) < stored)
}

/// Whether the comparison keeps a node from starting.
fn is_held(view: &LeaderView, id: DataNodeId) -> bool {
    let is_stopped = node_report(view, id).is_some_and(|it| it.pid.is_none());
    is_stopped && !view.record.ndb.excluded.contains(&id) && is_behind(view, id)
}

/// Describes each node that does not start because its whole node group went backwards.
pub fn shortfalls(view: &LeaderView) -> Vec<String> {
    let ndb = &view.record.ndb;
    let is_lost = |id| !is_started(view, id) && (ndb.excluded.contains(&id) || is_behind(view, id));
    let describe = |id| {
        let ((seen, by), end) = (newest_seen(view)?, checkpoint(view, id)?);
        let files = format!("the files of the data node of {}", ndb.member_of(id)?);
        Some(match is_given_up(view, id) {
            true => {
                format!("{files} have a history that was given up, as the agent of {by} has seen")
            }
            false => format!(
                "{files} end at global checkpoint {}, but the agent of {by} has seen {}",
                end.number, seen.number
            ),
        })
    };
    ndb.grouped()
        .filter(|id| is_held(view, *id) && is_lost(partner(*id)))
        .filter_map(describe)
        .collect()
}

/// Whether one node group went backwards and the other did not. NDB cannot start from such files.
pub fn is_partial(view: &LeaderView) -> bool {
    let ndb = &view.record.ndb;
    let is_current =
        |id| !ndb.excluded.contains(&id) && checkpoint(view, id).is_some() && !is_behind(view, id);
    !shortfalls(view).is_empty() && ndb.grouped().any(is_current)
}

/// The member with the newest files among those that may become primary.
pub(crate) fn best_copy<'a>(view: &LeaderView<'a>) -> Option<&'a MemberId> {
    let state = view.record;
    let ends = state
        .data_members()
        .filter(|it| it.can_lead())
        .filter_map(|it| Some((checkpoint(view, state.ndb.id_of(&it.name)?)?, &it.name)));
    ends.max().map(|(_, member)| member)
}
