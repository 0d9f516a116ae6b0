//! Keeps data nodes whose files went backwards from starting, as after a return to a snapshot.
//!
//! NDB compares the nodes only with each other, so it accepts two old copies. The watermark of an NDB
//! Cluster is therefore its newest global checkpoint. No node starts without the witness, so the
//! witness's copy of the watermark is always compared.

use super::{can_recover, is_started, node_report};
use crate::LeaderView;
use sempre_model::{
    Lsn, MemberId, Phase, Timeline,
    ndb::{DataNodeId, checkpoint_interval_ms, partner},
    rollback::Watermark,
};

/// A power failure can take this many checkpoints that an agent has read and a disk has not stored.
const UNFLUSHED_CHECKPOINTS: u64 = 3;

/// The number of a history, and that of a global checkpoint in it.
type Position = (Timeline, u64);

fn position_of(mark: &Watermark) -> Position {
    (mark.timeline, mark.written.0)
}

fn checkpoint(view: &LeaderView, id: DataNodeId) -> Option<u64> {
    node_report(view, id)?.checkpoint
}

/// The member's next watermark, or `None` if it keeps `own`.
pub(crate) fn watermark(view: &LeaderView, own: Option<&Watermark>) -> Option<Watermark> {
    let ndb = &view.record.ndb;
    let serving = ndb.grouped().filter(|id| is_started(view, *id));
    let newest = serving.filter_map(|id| checkpoint(view, id)).max()?;
    let mark = Watermark { timeline: ndb.history, written: Lsn(newest), ..Watermark::default() };
    let is_newer = own.map(position_of) < Some(position_of(&mark));
    (is_newer && view.record.phase != Phase::Forming).then_some(mark)
}

/// The newest position that a member has seen.
fn newest_seen<'a>(view: &'a LeaderView) -> Option<(Position, &'a MemberId)> {
    let marks = crate::rollback::reports(view)
        .filter_map(|(member, report)| Some((position_of(report.watermark.as_ref()?), member)));
    marks.max()
}

/// The number for a history that an operator begins. No member has seen it.
pub(super) fn next_history(view: &LeaderView) -> Timeline {
    let seen = newest_seen(view).map(|((history, _), _)| history).unwrap_or_default();
    Timeline(seen.max(view.record.ndb.history).0 + 1)
}

/// Whether the files of a node end before the watermark.
fn is_behind(view: &LeaderView, id: DataNodeId) -> bool {
    let end = checkpoint(view, id).map(|it| (view.record.ndb.history, it + UNFLUSHED_CHECKPOINTS));
    end.zip(newest_seen(view)).is_some_and(|(end, (seen, _))| end < seen)
}

/// Whether a node may take part in a start of all nodes. An old copy catches up from its partner.
pub(super) fn may_start(view: &LeaderView, id: DataNodeId) -> bool {
    let other = partner(id);
    !is_behind(view, id)
        || !view.record.ndb.excluded.contains(&other)
            && can_recover(view, other)
            && !is_behind(view, other)
}

/// Describes each node that does not start because its whole node group went backwards.
pub(crate) fn shortfalls(view: &LeaderView) -> Vec<String> {
    let ndb = &view.record.ndb;
    let is_held =
        |id| node_report(view, id).is_some_and(|it| it.pid.is_none()) && is_behind(view, id);
    let is_lost = |id| ndb.excluded.contains(&id) && !is_started(view, id) || is_held(id);
    let describe = |id| {
        let (((history, seen), by), end) = (newest_seen(view)?, checkpoint(view, id)?);
        let files = format!("the files of the data node of {}", ndb.member_of(id)?);
        if history > ndb.history {
            return Some(format!("{files} are of a history that was given up, as {by} has seen"));
        }
        let seconds = (seen - end) * checkpoint_interval_ms(&view.record.parameters) / 1000;
        Some(format!(
            "{files} end at global checkpoint {end}, but the agent of {by} has seen {seen}, at least {seconds} s later"
        ))
    };
    let held = ndb.grouped().filter(|id| !ndb.excluded.contains(id) && is_held(*id));
    held.filter(|id| is_lost(partner(*id))).filter_map(describe).collect()
}

/// The member whose data node has the newest files.
pub(crate) fn best_copy<'a>(view: &LeaderView<'a>) -> Option<&'a MemberId> {
    let ndb = &view.record.ndb;
    let usable = ndb.grouped().filter(|id| can_recover(view, *id));
    ndb.member_of(usable.max_by_key(|id| checkpoint(view, *id))?)
}
