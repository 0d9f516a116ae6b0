//! The archiver: streams the transactions of a primary into a repository.

use crate::{
    Commit, Coverage,
    history::{History, Point, Span},
    log::{Log, highest_timeline},
    record::Encoder,
};
use async_trait::async_trait;
use bytes::Bytes;
use sempre_backup::{Repository, WalList, WalWriter, unless_damaged};
use sempre_backup_jobs::{ArchiveTask, Error, LogCoverage, Result};
use sempre_model::{Lsn, Timeline, backup::ArchiveView};
use std::{
    collections::VecDeque,
    convert::Infallible,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// The size of the segments of a new log.
const SEGMENT_BYTES: u64 = 16 << 20;
/// The minimum time between two flushes. No commit waits for this archiver.
const FLUSH_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// The interval between checks that no other cluster or archiver has taken over.
const OWNER_INTERVAL: Duration = Duration::from_secs(5);
/// The same on S3, where a takeover also makes the next append fail.
const OWNER_INTERVAL_ON_S3: Duration = Duration::from_secs(600);
/// Another archiver has stopped if it has written nothing for this long beyond its flush interval.
const OTHER_QUIET: Duration = Duration::from_secs(2);
/// The number of events that may wait for the repository.
const QUEUED_MAX: usize = 16;

/// A connection to the primary, through which its log is read.
#[async_trait]
pub trait LogSource: Send {
    /// The primary's last committed transaction. Its `id` may be empty, and its time may be the
    /// current time.
    async fn position(&mut self) -> Result<Commit>;

    /// Whether the primary's data includes an archived transaction. A transaction that a failover
    /// or a restore discarded is not included. If that is unknown because the primary's log begins
    /// later, the result is true, and [`Self::follow`] reports the gap.
    async fn has(&mut self, commit: &Commit) -> Result<bool>;

    /// Whether the primary has begun a new log since this transaction. It may then have the data
    /// of a transaction that it does not know.
    async fn has_renumbered(&mut self, _commit: &Commit) -> Result<bool> {
        Ok(false)
    }

    /// Begins to read after a transaction. Returns false if the primary no longer has all later
    /// transactions; it is then called again with [`Self::position`].
    async fn follow(&mut self, after: &Commit) -> Result<bool>;

    /// The next event. It must return at least once a second while the primary answers, and must
    /// fail once the server is no longer the primary. The bodies and commits must depend only on
    /// the primary's log, because two archivers may briefly write the same timeline.
    async fn next(&mut self) -> Result<Event>;
}

/// An event of a [`LogSource`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The next part of the current transaction's body. Parts of up to 1 MiB bound the memory.
    Data(Bytes),
    /// The end of the current transaction.
    Commit(Commit),
    /// The primary's current position, from which the lag is computed. A source sends it about once
    /// a second, also while it is behind.
    Primary(Lsn),
}

/// The parameters of an archiver.
#[derive(Clone, Debug)]
pub struct Archiver {
    /// The repository.
    pub repository: Repository,
    /// The ID of the cluster.
    pub cluster_id: String,
    /// The generation whose primary is read.
    pub generation: u64,
    /// See [`ArchiveTask::intact_since`].
    pub intact_since: Option<u64>,
    /// The minimum time between two flushes.
    pub flush_interval: Duration,
    /// The size of a segment, if the repository has no log yet.
    pub segment_bytes: u64,
    /// The number of segments that may be stored concurrently.
    pub uploads: usize,
}

/// Where an archiver begins to write.
struct Start {
    history: History,
    offset: Lsn,
    /// The bytes of the segment before `offset`.
    prefix: Bytes,
    after: Commit,
}

impl Archiver {
    /// The archiver that a task describes.
    pub fn of(task: &ArchiveTask, repository: Repository) -> Self {
        Self {
            repository,
            cluster_id: task.location.cluster_id.clone().unwrap_or_default(),
            generation: task.generation,
            intact_since: task.intact_since,
            flush_interval: Duration::from_millis(task.flush_interval_ms),
            segment_bytes: SEGMENT_BYTES,
            uploads: task.uploads,
        }
    }

    /// Archives until an error occurs. Calls `report` after each flush, and while the primary is
    /// idle.
    pub async fn run(
        &self,
        source: &mut dyn LogSource,
        report: &mut (dyn FnMut(ArchiveView) + Send),
    ) -> Result<Infallible> {
        self.repository.expect_owner().await?;
        let start = self.start(source).await?;
        let (timeline, backups) = (start.history.last().timeline, self.repository.backups().await?);
        let gap =
            Coverage::of_newest(&self.repository, &backups).await?.current_gap(&backups, timeline);
        let (flushed, server) = (start.after.lsn, start.after.lsn);
        let view = ArchiveView { timeline, flushed, server, gap, behind_ms: 0, unprotected: 0 };
        let (sender, events) = mpsc::channel(QUEUED_MAX);
        let read = async move {
            loop {
                let event = source.next().await;
                let failed = event.is_err();
                if sender.send(event).await.is_err() || failed {
                    break;
                }
            }
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            never = read => match never {},
            failed = self.write(start, view, events, report) => failed,
        }
    }

    /// Finds the last archived transaction that the primary has, and makes the source follow it.
    async fn start(&self, source: &mut dyn LogSource) -> Result<Start> {
        let list = self.repository.list_wal_ends().await?;
        let log = Log::salvage(&self.repository, &list).await?;
        let own = log.as_ref().filter(|log| log.history.cluster_id == self.cluster_id);
        let (common, lost) = match &log {
            Some(log) => last_common(log, source).await?,
            None => (None, None),
        };
        if let (Some(log), Some(lost), Some(since)) = (own, lost, self.intact_since)
            && log.history.generation >= since
            && !source.has_renumbered(&lost).await?
        {
            let at = sempre_backup_jobs::show_time(lost.unix_ms);
            return Err(Error::OtherHistory(format!("the primary lacks the commit of {at}")));
        }
        if let Some(log) = own.filter(|log| log.history.generation > self.generation) {
            let (generation, below) = (self.generation, log.history.generation);
            let repository = self.repository.store.name().to_owned();
            return Err(sempre_backup::Error::Fenced { repository, generation, below }.into());
        }
        let common = log.as_ref().zip(common);
        let mut spans = common.as_ref().map_or_else(Vec::new, |(log, at)| log.history.until(at));
        let (after, continues) = match common {
            Some((log, point)) if source.follow(&point.commit).await? => {
                let is_same = own.is_some() && log.history.generation == self.generation;
                if is_same && let Some(start) = self.resume(log, &point).await? {
                    return Ok(start);
                }
                (point.commit, true)
            }
            _ => {
                let position = source.position().await?;
                if !source.follow(&position).await? {
                    let why = "the primary has no log after its current position";
                    return Err(Error::Refused(why.into()));
                }
                (position, false)
            }
        };
        let segment_bytes =
            log.as_ref().map_or(self.segment_bytes, |log| log.history.segment_bytes);
        let used = log.as_ref().map_or(0, |log| log.number_at(log.history.last().begin));
        let begin = Lsn((highest_segment(&list).max(used) + 1) * segment_bytes);
        let timeline = Timeline(highest_timeline(&list).map_or(1, |highest| highest.0 + 1));
        spans.push(Span { timeline, begin, end: None, after: after.clone(), continues });
        let (cluster_id, generation) = (self.cluster_id.clone(), self.generation);
        let history = History { cluster_id, generation, segment_bytes, spans };
        self.repository.put_history(timeline, &serde_json::to_string(&history)?).await?;
        // On S3, this makes an archiver that still writes an earlier timeline notice the new one.
        self.repository.seal_partials().await?;
        Ok(Start { history, offset: begin, prefix: Bytes::new(), after })
    }

    /// Continues the newest timeline, if nothing follows `point` on it.
    async fn resume(&self, log: &Log, point: &Point) -> Result<Option<Start>> {
        let (span, number) = (log.history.last(), log.number_at(point.offset));
        let is_newest = Some(point.timeline) == highest_timeline(&log.list);
        let is_unconfirmed = log.list.unconfirmed.contains(&span.timeline);
        if !is_newest
            || is_unconfirmed
            || log.segments(span).last().is_some_and(|last| *last > number)
        {
            return Ok(None);
        }
        let (history, offset) = (log.history.clone(), point.offset);
        let prefix = unless_damaged(log.fetch(span, number).await)?;
        let length = offset.bytes_since(log.start_of(number));
        let Some(prefix) = prefix.filter(|prefix| prefix.len() as u64 == length) else {
            return Ok(None);
        };
        let repository = &self.repository;
        repository
            .complete_segments(&log.list, span.timeline, offset, history.segment_bytes)
            .await?;
        Ok(Some(Start { history, offset, prefix, after: point.commit.clone() }))
    }

    async fn write(
        &self,
        start: Start,
        mut view: ArchiveView,
        mut events: mpsc::Receiver<Result<Event>>,
        report: &mut (dyn FnMut(ArchiveView) + Send),
    ) -> Result<Infallible> {
        let (repository, segment_bytes) = (&self.repository, start.history.segment_bytes);
        let first = Lsn(start.offset.0 - start.prefix.len() as u64);
        let mut writer = WalWriter::new(repository.clone(), view.timeline, first, segment_bytes)?
            .with_uploads(self.uploads);
        writer.write(first, &start.prefix).await?;
        drop(start.prefix);
        let mut encoder = Encoder::new(segment_bytes, start.offset);
        let is_s3 = repository.store.as_s3().is_some();
        let owner_interval = if is_s3 { OWNER_INTERVAL_ON_S3 } else { OWNER_INTERVAL };
        let interval = self.flush_interval.max(FLUSH_INTERVAL_MIN);
        let (mut flush_at, mut checked) = (tokio::time::Instant::now(), Instant::now());
        let (mut lag, mut unflushed, mut checked_segment) = (Lag::default(), None, None);
        loop {
            let is_due = unflushed.is_some() && tokio::time::Instant::now() >= flush_at;
            let event = tokio::select! {
                event = events.recv(), if !is_due => event,
                () = tokio::time::sleep_until(flush_at), if unflushed.is_some() => None,
            };
            match event {
                Some(Ok(Event::Data(bytes))) => {
                    encoder.data(&bytes);
                    writer.write(writer.end(), &encoder.take()).await?;
                    continue;
                }
                Some(Ok(Event::Commit(commit))) => {
                    encoder.commit(&commit).map_err(Error::Refused)?;
                    writer.write(writer.end(), &encoder.take()).await?;
                    if unflushed.replace(commit.lsn).is_none() {
                        lag.saw(commit.lsn, Instant::now());
                    }
                    view.server = view.server.max(commit.lsn);
                    continue;
                }
                Some(Ok(Event::Primary(lsn))) => {
                    lag.saw(lsn, Instant::now());
                    view.server = view.server.max(lsn);
                }
                Some(Err(error)) => {
                    // The primary may be gone for good, so its last transactions are stored.
                    if unflushed.is_some() {
                        writer.flush().await?;
                    }
                    writer.finish_segment().await?;
                    return Err(error);
                }
                None => {
                    writer.flush().await?;
                    flush_at = tokio::time::Instant::now() + interval;
                    view.flushed = unflushed.take().unwrap_or(view.flushed);
                }
            }
            let is_due = checked.elapsed() >= owner_interval;
            if is_due {
                repository.expect_owner().await?;
                checked = Instant::now();
            }
            let segment = Some(writer.end().0 / segment_bytes);
            if std::mem::replace(&mut checked_segment, segment) != segment || is_due {
                self.expect_newest(view.timeline).await?;
            }
            view.behind_ms = lag.behind_ms(view.flushed, Instant::now());
            report(view);
        }
    }

    /// Fails if another archiver has begun a later timeline, because a restore follows only that.
    /// It first waits while the other one writes, so that the two do not begin timelines in turn.
    async fn expect_newest(&self, timeline: Timeline) -> Result<()> {
        let next = Timeline(timeline.0 + 1);
        if self.repository.fetch_history(next).await?.is_none() {
            return Ok(());
        }
        let mut known = None;
        while let Some(log) = Log::open_from(&self.repository, None, u64::MAX).await? {
            let end = log.last_where(Lsn::MAX, &|_| true).await?.map(|point| point.offset);
            let has_stopped = std::mem::replace(&mut known, end) == end;
            if has_stopped || log.history.generation != self.generation {
                break;
            }
            tokio::time::sleep(self.flush_interval + OTHER_QUIET).await;
        }
        Err(Error::Refused(format!("another archiver has begun timeline {next} of the archive")))
    }
}

/// The last archived transaction that the primary has. It has all earlier ones too. Also returns
/// the last transaction of the archive, if the primary lacks it.
async fn last_common(
    log: &Log,
    source: &mut dyn LogSource,
) -> Result<(Option<Point>, Option<Commit>)> {
    let mut lost = None;
    let mut backward = log.backward(Lsn::MAX);
    while let Some(mut points) = backward.next().await? {
        let (mut present, mut absent) = (0, points.len());
        while present < absent {
            // The primary usually has the last one.
            let tried = if absent == points.len() { absent - 1 } else { present.midpoint(absent) };
            match source.has(&points[tried].commit).await? {
                true => present = tried + 1,
                false => absent = tried,
            }
        }
        lost = lost.or_else(|| points[present..].last().map(|point| point.commit.clone()));
        if present > 0 {
            return Ok((Some(points.swap_remove(present - 1)), lost));
        }
    }
    Ok((None, lost))
}

fn highest_segment(list: &WalList) -> u64 {
    let whole = list.whole.values().filter_map(|numbers| numbers.keys().next_back().copied());
    whole.chain(list.open.iter().map(|name| name.number)).max().unwrap_or(0)
}

/// The positions of the primary that are not archived yet, each with the time when it was seen.
#[derive(Default)]
struct Lag(VecDeque<(Lsn, Instant)>);

impl Lag {
    fn saw(&mut self, lsn: Lsn, now: Instant) {
        if self.0.back().is_none_or(|(last, _)| lsn > *last) {
            self.0.push_back((lsn, now));
        }
    }

    /// The age of the oldest position after `flushed`.
    fn behind_ms(&mut self, flushed: Lsn, now: Instant) -> u64 {
        while self.0.front().is_some_and(|(lsn, _)| *lsn <= flushed) {
            self.0.pop_front();
        }
        self.0.front().map_or(0, |(_, seen)| (now - *seen).as_millis() as u64)
    }
}
