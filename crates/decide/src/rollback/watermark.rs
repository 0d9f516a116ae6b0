//! Maintains a member's copy of the [`Watermark`].

use crate::LeaderView;
use sempre_model::{
    ClusterState, Lsn, Phase, Topology,
    engine::Positions,
    observation::{Database, DiskState, Downstream, ProcessState, Role},
    rollback::{LogSample, Start, Watermark},
    site::LogPosition,
};

/// The smallest page size of WAL.
const PAGE_BYTES: u64 = 1_024;

/// The position, unless it may lie within a record. WAL is flushed and sent up to the end of a
/// record or of a page, and recovery discards an incomplete record.
pub(super) fn record_end(record: &ClusterState, lsn: Lsn) -> Option<Lsn> {
    let is_paged = record.capabilities().positions == Positions::Bytes;
    (lsn > Lsn(0) && !(is_paged && lsn.0.is_multiple_of(PAGE_BYTES))).then_some(lsn)
}

/// The member's next watermark, or `None` if it keeps `own`. `start` is that of its running server.
pub fn next(view: &LeaderView, own: Option<&Watermark>, start: Option<Start>) -> Option<Watermark> {
    let record = view.record;
    if record.is_ndb() {
        return crate::ndb::rollback::watermark(view, own);
    }
    let has_data = view.database(view.me).is_some_and(|database| database.has_data);
    let keeps_data = has_data && !record.reinits.contains_key(view.me);
    if own.is_some_and(|own| own.is_abandoned) {
        return (!keeps_data).then(Watermark::default);
    }
    let primary = record.primary.as_ref().filter(|_| record.phase == Phase::Serving)?;
    let observation = view.observation(primary)?;
    let database = observation.database.as_ref().filter(|d| {
        d.process == ProcessState::Running
            && d.role == Role::Primary
            && d.generation == record.generation
            && d.admitted
    })?;
    let own = own.filter(|own| own.generation == record.generation);
    if primary == view.me {
        let mut mark = sample(record, database, own)?;
        mark.start = start.or(mark.start);
        if observation.disk != DiskState::Healthy {
            // MariaDB shows a transaction before the disk has it.
            mark.written = Lsn(0);
        }
        return Some(mark);
    }
    let theirs = observation.history.as_ref()?.watermark.as_ref()?;
    let theirs = Some(theirs).filter(|theirs| theirs.generation == record.generation)?;
    let is_ahead = |own: &&Watermark| {
        let restart = theirs.start.filter(|_| theirs.start != own.start);
        keeps_data && restart.is_some_and(|start| own.flushed.get(view.me) > Some(&start.lsn))
    };
    Some(match own.filter(is_ahead) {
        Some(own) => Watermark { is_abandoned: true, ..own.clone() },
        None => theirs.clone(),
    })
}

/// The watermark of a stopped standby whose log ends at `end`, if both are of the current primary.
pub fn raised(state: &ClusterState, own: &Watermark, end: LogPosition) -> Option<Watermark> {
    let is_current = own.generation == state.generation && own.timeline == end.timeline;
    is_current.then(|| Watermark { written: own.written.max(end.lsn), ..own.clone() })
}

fn sample(record: &ClusterState, primary: &Database, old: Option<&Watermark>) -> Option<Watermark> {
    let served = record.history.last().filter(|served| served.timeline == primary.timeline)?;
    let is_physical = record.capabilities().positions == Positions::Bytes;
    let written = if is_physical { record_end(record, primary.lsn) } else { primary.durable_lsn };
    let mut mark = old.cloned().unwrap_or_default();
    (mark.generation, mark.timeline) = (record.generation, primary.timeline);
    mark.written = written.or(old.map(|old| old.written))?;
    let is_durable = |sample: &LogSample| {
        sample.end.timeline == primary.timeline && record_end(record, sample.end.lsn).is_some()
    };
    mark.sample = mark.sample.max(primary.log_sample.filter(is_durable));
    if record.topology() != Topology::Standbys {
        return Some(mark);
    }
    // A relay log may end within a transaction.
    let durable = |standby: &Downstream| {
        record_end(record, standby.flush_lsn).filter(|_| is_physical).unwrap_or(standby.replay_lsn)
    };
    // A synchronous standby that comes back with less keeps its mark until it has caught up.
    mark.flushed.retain(|member, _| record.sync.members.contains(member));
    for (member, standby) in &primary.downstreams {
        let lsn = durable(standby).min(primary.lsn);
        // Up to the promotion, the standby may still be on the previous timeline.
        if lsn > served.lsn && record.member(member).is_some() {
            let known = mark.flushed.entry(member.clone()).or_default();
            *known = lsn.max(*known);
        }
    }
    Some(mark)
}
