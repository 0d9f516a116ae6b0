//! Keeps data that went backwards from serving (ADR 83).
//!
//! The other rules assume that a disk keeps what was flushed to it. A return to a snapshot breaks
//! that assumption, so a copy is compared with the `evidence` before a rule relies on it. A primary
//! is compared while it is stopped. Its log is then still a prefix of the real one.

mod evidence;
pub mod watermark;

use crate::{
    LeaderView,
    member::{DataDir, Local, Step},
    replica_set::{self, Verdict},
};
pub(crate) use evidence::reports;
use evidence::{Seen, position_of, watermarks};
use sempre_model::{
    ClusterState, Generation, Lsn, MemberId, Phase, Timeline, Topology,
    cluster_state::{Cause, Fenced},
    codes,
    command::Change,
    engine::Positions,
    legacy::stored::Evidence,
    observation::ProcessState,
    rollback::{AcceptedRollback, HistoryReport, LogSample},
    site::LogPosition,
};
use std::{collections::BTreeSet, ops::ControlFlow};

/// A server starts only if the end of its log was read within this time, ms.
const END_CURRENT_MS: u64 = 5_000;
/// A member that waits reads the end again at this interval, ms. The volume may be exchanged.
const END_RECHECK_MS: u64 = 15_000;
/// A stopped member of a group lowers its position by up to this much to break ties.
const TIE_BREAK: u64 = 4_095;

fn report<'a>(view: &'a LeaderView, member: &MemberId) -> Option<&'a HistoryReport> {
    let heard = view.heard.get(member).filter(|_| member == view.me || view.fresh(member))?;
    heard.observation.history.as_deref()
}

fn stopped_end(view: &LeaderView, member: &MemberId) -> Option<LogPosition> {
    report(view, member)?.end?.position
}

fn fence_of<'a>(view: &'a LeaderView, member: &MemberId) -> Option<&'a Fenced> {
    view.observation(member)?.fenced.as_ref().filter(|f| f.generation == view.record.generation)
}

/// Whether a member that has just started is about to report more evidence.
pub(crate) fn is_gathering(view: &LeaderView) -> bool {
    view.record.members.keys().any(|m| report(view, m).is_some_and(|report| report.is_gathering))
}

/// Whether an operator is replacing the history on purpose.
fn is_deliberate(view: &LeaderView) -> bool {
    let record = view.record;
    record.pending_rollback().is_some()
        || record.decisive_restore().is_some()
        || record.is_replica_set() && record.backups.in_place.is_some()
        || record.generation < record.replica_set.restores.term
        || record.replica_set.reform.is_some()
        || record.is_standby_site()
        || record.pair().is_some_and(|pair| pair.takeover.is_some())
}

/// Whether the failover in progress began because the primary went backwards.
fn replaces_rolled_back(view: &LeaderView) -> bool {
    matches!(&view.record.phase, Phase::Fencing { cause: Cause::DataLost, evidence, .. }
        if Evidence::of(evidence).went_back)
}

/// The highest timeline that the data of `member` can have got from the cluster, if it was the last
/// primary and no other has been chosen since.
pub fn last_known_timeline(state: &ClusterState, member: &MemberId) -> Option<Timeline> {
    let served = state.history.last().filter(|served| served.primary == *member)?;
    let is_replaced = matches!(state.phase, Phase::Fencing { cause: Cause::DataLost, .. });
    let is_last = state.generation == served.generation
        || is_replaced && state.generation == served.generation.next();
    (is_last && state.backups.in_place.is_none()).then_some(served.timeline)
}

/// Describes the best of `seen`, if the data of `member` end before it.
fn lacks(
    view: &LeaderView,
    member: &MemberId,
    end: LogPosition,
    seen: Vec<Seen>,
) -> Option<String> {
    let best = seen.into_iter().max_by_key(|seen| seen.position)?;
    let show = |at: LogPosition| match view.record.topology() {
        Topology::Standbys => view.record.position_text(at.timeline, at.lsn),
        _ => view.record.engine().position_text(at.lsn),
    };
    let is_physical = view.record.capabilities().positions == Positions::Bytes;
    let found = match end.lsn {
        Lsn(0) if is_physical => "has another history".into(),
        _ => format!("ends at {}", show(end)),
    };
    (end < best.position)
        .then(|| format!("the log of {member} {found}, but {} {}", best.by, show(best.position)))
}

/// The newest sample that this member's log must match before it starts as the primary again.
pub fn sample_to_match(view: &LeaderView) -> Option<LogSample> {
    let marks = watermarks(view).filter(|_| is_compared(view) && !is_deliberate(view));
    marks.filter_map(|(_, mark)| mark.sample).max()
}

/// What the last primary lacks of its own log.
fn primary_shortfall(view: &LeaderView) -> Option<String> {
    let last = view.record.last_serving().filter(|_| !is_deliberate(view))?;
    // A snapshot from before its promotion starts as a standby.
    let end = fence_of(view, last).map(position_of).or(stopped_end(view, last));
    let by_position = end.and_then(|end| lacks(view, last, end, evidence::of_primary(view)));
    by_position.or_else(|| evidence::later_generation(view))
}

/// What this member's stopped server lacks, for its [`HistoryReport`].
pub fn own_shortfall(view: &LeaderView) -> Option<String> {
    report(view, view.me)?.end?;
    match view.record.topology() {
        Topology::Standbys => primary_shortfall(view).filter(|_| is_compared(view)),
        // A secondary that merely lags waits for another member, which is no fault.
        Topology::ReplicaSet => set_shortfall(view).filter(|_| {
            let may_have_all = |m: &MemberId| match stopped_end(view, m) {
                Some(end) => oplog_shortfall(view, m, end.lsn).is_none(),
                None => view.database(m).is_some_and(|d| match d.process {
                    ProcessState::Failing(_) => false,
                    ProcessState::Running => d.lsn == Lsn(0),
                    _ => d.has_data,
                }),
            };
            !view.record.data_members().any(|m| may_have_all(&m.name))
        }),
        Topology::Group | Topology::Ndb => None,
    }
}

/// Whether this member would serve because it was the last primary, and not because of its fence.
fn is_compared(view: &LeaderView) -> bool {
    let was_chosen = matches!(&view.record.phase, Phase::Promoting { fenced, .. }
        if fenced.iter().any(|f| f.member == *view.me));
    view.record.last_serving() == Some(view.me) && !was_chosen
}

/// Lets a start continue, or gives the step to take instead.
fn gate(view: &LeaderView, must_wait: bool) -> ControlFlow<Option<Step>> {
    let Some(own) = report(view, view.me) else { return ControlFlow::Continue(()) };
    let limit_ms = if must_wait { END_RECHECK_MS } else { END_CURRENT_MS };
    match own.end {
        Some(end) if end.age_ms < limit_ms && must_wait => ControlFlow::Break(None),
        Some(end) if end.age_ms < limit_ms => ControlFlow::Continue(()),
        _ => ControlFlow::Break(Some(Step::ReadLogEnd)),
    }
}

/// Holds the start of the last primary until its log has been compared.
pub(crate) fn before_primary_start(view: &LeaderView) -> ControlFlow<Option<Step>> {
    if !is_compared(view) {
        return ControlFlow::Continue(());
    }
    gate(view, is_gathering(view) || !view.hears_majority() || primary_shortfall(view).is_some())
}

/// Reads a standby's WAL after a cold start, so that the primary need not wait for its recovery.
pub(crate) fn before_standby_start(view: &LeaderView) -> Option<Step> {
    report(view, view.me).filter(|own| own.is_gathering && own.end.is_none())?;
    let primary = view.database(view.record.primary.as_ref()?);
    let is_awaited = primary.is_none_or(|database| database.process != ProcessState::Running);
    let is_physical = view.record.capabilities().positions == Positions::Bytes;
    (is_awaited && is_physical).then_some(Step::ReadLogEnd)
}

/// Reads the log of a primary that went backwards, while the cluster waits.
pub(crate) fn read_again(local: &Local) -> Option<Step> {
    let view = &local.view;
    let is_stopped = !local.running && matches!(local.data, DataDir::Present { .. });
    let is_due = is_stopped && replaces_rolled_back(view) && is_compared(view);
    is_due.then(|| gate(view, true).break_value())??
}

/// The failure that a primary reports instead of starting.
pub(crate) fn reported_shortfall(view: &LeaderView, primary: &MemberId) -> Option<String> {
    view.observation(primary).filter(|o| o.generation == view.record.generation)?;
    let why = report(view, primary)?.shortfall.as_ref()?;
    Some(format!("the data went backwards: {why} ({})", codes::DATA_WENT_BACK))
}

/// Why the last primary must not be chosen again.
pub(crate) fn last_primary_refusal(view: &LeaderView, last: &MemberId) -> Option<String> {
    let is_unread = stopped_end(view, last).is_none() && fence_of(view, last).is_none();
    let is_open = replaces_rolled_back(view) && (is_unread || is_gathering(view));
    primary_shortfall(view).or_else(|| is_open.then(|| format!("{last} went backwards")))
}

/// Whether a standby that has the end of the last primary's clean shutdown has all its commits.
/// Outside a switchover, that shutdown may be the one before a snapshot.
pub(crate) fn trusts_clean_end(view: &LeaderView, standby: &Fenced) -> bool {
    let has = |seen: &Seen| standby.contains(seen.position.timeline, seen.position.lsn);
    matches!(view.record.phase, Phase::Fencing { cause: Cause::Switchover, .. })
        || !replaces_rolled_back(view) && evidence::written(view).iter().all(has)
}

/// What a fenced standby lacks of the log that it had flushed. Its fence then says nothing about
/// the commits that it acknowledged.
pub(crate) fn standby_shortfall(view: &LeaderView, member: &MemberId) -> Option<String> {
    let fenced = fence_of(view, member)?;
    let flushed = watermarks(view).filter_map(|(by, mark)| {
        let position = LogPosition { timeline: mark.timeline, lsn: *mark.flushed.get(member)? };
        Some(Seen { position, by: format!("{by} has seen it at") })
    });
    lacks(view, member, position_of(fenced), flushed.collect())
}

/// What a standby lacks to replace a primary that went backwards. It may have gone back together
/// with the primary, which only a repository or the other site shows.
pub(crate) fn successor_shortfall(view: &LeaderView, member: &MemberId) -> Option<String> {
    let end = position_of(fence_of(view, member).filter(|_| replaces_rolled_back(view))?);
    lacks(view, member, end, evidence::outside(view)).or_else(|| evidence::later_generation(view))
}

/// Why a standby must not replace the primary now.
pub(crate) fn successor_refusal(view: &LeaderView, member: &MemberId) -> Option<String> {
    let waits = replaces_rolled_back(view) && is_gathering(view);
    successor_shortfall(view, member)
        .or_else(|| waits.then(|| "waiting for the positions of the other copies".into()))
}

/// What the best member of a stopped group lacks, once all have reported their positions.
pub(crate) fn group_shortfall(view: &LeaderView) -> Option<String> {
    let record = view.record;
    let Phase::Fencing { allow_data_loss: false, .. } = record.phase else { return None };
    let mut expected = record.sync.members.iter().chain(record.last_serving());
    if is_deliberate(view)
        || expected.any(|m| record.member(m).is_some() && fence_of(view, m).is_none())
    {
        return None;
    }
    let fences = record.data_members().filter_map(|m| fence_of(view, &m.name));
    let best = fences.max_by_key(|f| position_of(f))?;
    let end = LogPosition { timeline: best.timeline, lsn: Lsn(best.lsn.0 + TIE_BREAK) };
    lacks(view, &best.member, end, evidence::written(view))
        .or_else(|| evidence::later_generation(view))
}

fn oplog_shortfall(view: &LeaderView, member: &MemberId, lsn: Lsn) -> Option<String> {
    lacks(view, member, evidence::timestamp(lsn), evidence::of_set(view))
}

/// Whether a running server of the replica set has every known commit. The others then catch up.
fn set_has_all(view: &LeaderView) -> bool {
    let has_all = |m: &MemberId| {
        let running = view.database(m).filter(|d| d.process == ProcessState::Running);
        m != view.me && running.is_some_and(|d| oplog_shortfall(view, m, d.lsn).is_none())
    };
    matches!(replica_set::judge(view), Verdict::Serving(primary, _) if primary != view.me)
        || view.record.data_members().any(|m| has_all(&m.name))
}

fn set_shortfall(view: &LeaderView) -> Option<String> {
    let end = stopped_end(view, view.me).filter(|_| !is_deliberate(view) && !set_has_all(view))?;
    oplog_shortfall(view, view.me, end.lsn)
}

/// Holds the start of a server that could be elected without known commits, or could vote for such
/// a server.
pub(crate) fn before_set_start(local: &Local) -> ControlFlow<Option<Step>> {
    let view = &local.view;
    let is_new = !local.database.has_data || view.record.history.is_empty();
    if is_new || is_deliberate(view) || set_has_all(view) {
        return ControlFlow::Continue(());
    }
    if evidence::of_set(view).is_empty() {
        return if is_gathering(view) {
            ControlFlow::Break(None)
        } else {
            ControlFlow::Continue(())
        };
    }
    gate(view, is_gathering(view) || set_shortfall(view).is_some())
}

/// Whether the primary has continued from an earlier position than this member has. The member
/// keeps its data, and neither follows nor takes part in a failover.
pub fn is_ahead(view: &LeaderView, member: &MemberId) -> bool {
    report(view, member).and_then(|r| r.watermark.as_ref()).is_some_and(|mark| mark.is_abandoned)
}

/// The only rule of a member that [`is_ahead`]: it runs without an upstream.
pub(crate) fn keep_apart(local: &Local) -> Option<Step> {
    if local.running {
        return local.upstream.is_some().then_some(Step::Follow { upstream: None });
    }
    let may = matches!(local.data, DataDir::Present { .. }) && local.view.now >= local.retry_at;
    may.then_some(Step::StartStandby { upstream: None })
}

/// The findings for which the cluster has no primary. Empty if no data went backwards.
pub fn shortfalls(view: &LeaderView) -> Vec<String> {
    let record = view.record;
    let names = || record.data_members().map(|m| &m.name);
    let is_fencing = matches!(record.phase, Phase::Fencing { .. });
    match record.topology() {
        _ if is_deliberate(view) => Vec::new(),
        Topology::Ndb => crate::ndb::rollback::shortfalls(view),
        Topology::Group => Vec::from_iter(group_shortfall(view)),
        Topology::Standbys if is_fencing => {
            let standbys = names().filter(|m| record.sync.members.contains(*m));
            let standbys = standbys.filter_map(|m| {
                standby_shortfall(view, m).or_else(|| successor_shortfall(view, m))
            });
            let primary = record.last_serving().and_then(|last| last_primary_refusal(view, last));
            let mut all: Vec<String> = primary.into_iter().chain(standbys).collect();
            all.dedup();
            all
        }
        _ => names().filter_map(|m| report(view, m)?.shortfall.clone()).collect(),
    }
}

/// The reachable member with the longest log among those that may become primary.
pub fn best_copy<'a>(view: &LeaderView<'a>) -> Option<&'a MemberId> {
    if view.record.is_ndb() {
        return crate::ndb::rollback::best_copy(view);
    }
    let ends = view.record.data_members().filter(|m| m.can_lead()).filter_map(|m| {
        let running = view.database(&m.name).filter(|d| d.process == ProcessState::Running);
        let running = running.map(|d| LogPosition { timeline: d.timeline, lsn: d.lsn });
        let fenced = fence_of(view, &m.name).map(position_of);
        let end = fenced.or(stopped_end(view, &m.name)).or(running)?;
        Some((
            if view.record.is_replica_set() { evidence::timestamp(end.lsn) } else { end },
            &m.name,
        ))
    });
    ends.max().map(|(_, member)| member)
}

/// The repositories that have another history than the database.
pub fn forked_repositories(view: &LeaderView) -> BTreeSet<String> {
    let current = view.record.members.keys().filter_map(|m| view.observation(m));
    let current = current.filter(|o| o.generation == view.record.generation);
    current.filter_map(|o| o.history.as_ref()).flat_map(|report| report.forked.clone()).collect()
}

fn highest_used(view: &LeaderView) -> Generation {
    let archived = reports(view).flat_map(|(_, report)| report.archives.values());
    archived.map(|end| end.highest).fold(view.record.generation, Generation::max)
}

/// The last generation to skip, if a repository has some that the members have forgotten. It would
/// refuse the archiver of an earlier one.
pub(crate) fn last_forgotten(view: &LeaderView) -> Option<Generation> {
    evidence::later_generation(view).map(|_| highest_used(view))
}

/// The command that begins a new history with the data of `member`. `None` if no data went
/// backwards.
pub fn accept(view: &LeaderView, member: &MemberId) -> Option<Change> {
    let record = view.record;
    let is_repeated = record.pending_rollback().is_some();
    if shortfalls(view).is_empty() && forked_repositories(view).is_empty() && !is_repeated {
        return None;
    }
    let highest = highest_used(view);
    let distance = if record.is_replica_set() { replica_set::restore::TERM_DISTANCE } else { 1 };
    let generation = Generation(highest.0 + distance);
    let accepted = AcceptedRollback { member: member.clone(), generation };
    let accept = Change::AcceptRollback { expect: record.generation, accepted };
    if record.is_replica_set() {
        return Some(accept);
    }
    let failover = Change::BeginFailover {
        expect: highest,
        cause: Cause::Manual,
        target: Some(member.clone()),
        allow_data_loss: true,
        served_until_unix_ms: crate::detect::served_until_unix_ms(view),
        evidence: vec!["an operator accepted that the data went backwards".into()],
    };
    Some(Change::Together(vec![accept, failover]))
}
