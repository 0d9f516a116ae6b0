//! The WAL archiver: streams WAL like a standby, and acknowledges it only once it is durable in the
//! repository.

mod continuity;

use crate::{
    Error, PostgresServer, Result,
    coverage::{Coverage, attached, is_on},
};
use sempre_backup::{Repository, SegmentName, WalWriter};
use sempre_backup_jobs::{ArchiveTask, unix_ms};
use sempre_model::{Lsn, Timeline, backup::ArchiveView};
use sempre_postgres::{History, Replication, Streamed};
use std::time::Duration;
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};

/// The longest interval between status reports to the server.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// A server that sends nothing for this long, despite the status reports, counts as lost.
const SILENCE: Duration = Duration::from_secs(15);
/// The most WAL that is batched into one flush while more is available, because commits wait for
/// the flush.
const BATCH_BYTES: u64 = 4 << 20;
/// The suffix for the name of an archiver that no commit may wait for.
const GAP_SUFFIX: &str = "-with-a-gap";
/// PostgreSQL's SQLSTATE for requested WAL that has been removed.
const WAL_REMOVED: &str = "58P01";

/// A WAL archiver.
pub struct Archive<'a> {
    /// The task. A synchronous archiver acknowledges WAL only after checking that no newer
    /// generation has fenced the repository.
    pub task: &'a ArchiveTask,
    /// The local server. WAL is streamed from its primary, if that is another member.
    pub server: PostgresServer,
    /// The repository.
    pub repository: Repository,
    /// Whether commits wait for this archiver now.
    pub commits_wait: watch::Receiver<bool>,
}

/// What the last fence check covered.
#[derive(Default)]
struct Checked {
    partial: Option<SegmentName>,
    at: Option<Instant>,
}

impl Archive<'_> {
    /// Archives until an error occurs. Calls `report` with the position after each flush.
    pub async fn run(
        &self,
        mut report: impl FnMut(ArchiveView),
    ) -> Result<std::convert::Infallible> {
        let (me, slot) = (&self.server.instance.me, self.task.slot.as_str());
        let mut connection = self.connect(&self.task.connection_name).await?;
        let server = connection.identify().await?;
        self.repository.expect_cluster(me.as_str(), server.system_identifier)?;
        self.repository.expect_owner().await?;
        let segment_bytes = connection.wal_segment_bytes().await?;
        connection.ensure_slot(slot).await?;
        let backups = self.repository.backups().await?;
        let listed_from = backups.last().map_or(Lsn::MAX, |newest| newest.start);
        let mut coverage = Coverage::since(&self.repository, segment_bytes, listed_from).await?;
        // Another archiver may have stored more in the meantime.
        let server = connection.identify().await?;
        if self.task.intact_since.is_some() {
            let text = match server.timeline.0 {
                ..=1 => String::new(),
                _ => connection.history(server.timeline).await?,
            };
            let history = History::parse(server.timeline, &text)?;
            self.check_continuity(&mut coverage, &history, server.flushed).await?;
        }
        let history = self.archive_histories(&mut connection, server.timeline).await?;
        let began = history.ancestors.last().map(|(_, end)| *end);
        let history = attached(&coverage.list, history);
        // A promotion creates a timeline with the number of its generation, but a re-elected
        // primary creates none. Record that it resumes its timeline before more of its WAL is
        // archived, so that a timeline promoted in between is not taken for the current one.
        if u64::from(server.timeline.0) < self.task.generation && connection.is_primary().await? {
            self.repository.put_resumed(self.task.generation, server.timeline).await?;
        }

        let newest = backups.iter().rfind(|backup| is_on(backup, &history));
        if let Some(newest) = newest.filter(|newest| newest.start < listed_from) {
            coverage = Coverage::since(&self.repository, segment_bytes, newest.start).await?;
        }
        let mut gap = coverage.newest_gap(&backups, &history);
        if gap.is_some() {
            connection = self.reconnect_after_gap(connection).await?;
        }
        let (mut timeline, mut at) = match coverage.end_along(&history) {
            Some((timeline, end)) => {
                if timeline == server.timeline && end > server.flushed {
                    let (archived, server) = (end, server.flushed);
                    return Err(Error::ServerBehind { timeline, archived, server });
                }
                (timeline, end)
            }
            // Start as early as possible, because a base backup may begin at the last checkpoint.
            None => {
                let kept = connection.slot_start(slot).await?;
                let kept = kept.max(began.filter(|_| history.ancestors.is_empty()));
                // Nothing is archived yet, so nothing after the start of the first segment may be
                // acknowledged.
                (server.timeline, segment_of(kept.unwrap_or(server.flushed), segment_bytes))
            }
        };
        // The existing WAL may have been stored by a fenced archiver.
        self.check_fence().await?;
        let complete =
            self.repository.complete_segments(&coverage.list, timeline, at, segment_bytes);
        complete.await?;
        let (mut server_end, mut up_to_date) = (server.flushed, Instant::now());
        loop {
            let start = segment_of(at, segment_bytes);
            let streamed = match connection.start(Some(slot), start, timeline).await {
                Err(error) => Err(error.into()),
                Ok(Some(ended)) => Ok(ended),
                Ok(None) => {
                    let mut writer =
                        WalWriter::new(self.repository.clone(), timeline, start, segment_bytes)?
                            .with_uploads(self.task.uploads);
                    let mut report = |writer: &WalWriter, server: Lsn| {
                        let flushed = writer.flushed();
                        if flushed >= server {
                            up_to_date = Instant::now();
                        }
                        let behind_ms = up_to_date.elapsed().as_millis();
                        let behind_ms = match flushed >= server {
                            true => 0,
                            false => u64::try_from(behind_ms).unwrap_or(u64::MAX),
                        };
                        let server = server.max(flushed);
                        report(ArchiveView {
                            timeline,
                            flushed,
                            server,
                            gap,
                            behind_ms,
                            unprotected: 0,
                        });
                    };
                    // What an earlier connection acknowledged remains valid meanwhile.
                    self.stream(&mut connection, &mut writer, at, &mut server_end, &mut report)
                        .await
                }
            };
            let now = (server.timeline, segment_of(server.flushed, segment_bytes));
            let (next, switched) = match streamed {
                // The server reports this when it reads the WAL to send, and would report it for
                // every retry.
                Err(Error::Postgres(sempre_postgres::Error::Query {
                    code: Some(code), ..
                })) if code == WAL_REMOVED && now > (timeline, start) => {
                    // The WAL is lost, so archiving resumes at the current position. Recovery
                    // across the gap is impossible, and the recovery windows show that.
                    tracing::error!(
                        "WAL from {start} to {} was removed before it was archived",
                        now.1
                    );
                    gap = Some((start, now.1));
                    (timeline, at) = now;
                    connection = self.reconnect_after_gap(connection).await?;
                    continue;
                }
                streamed => streamed?,
            };
            self.archive_histories(&mut connection, next).await?;
            (timeline, at) = (next, switched);
        }
    }

    async fn connect(&self, name: &str) -> Result<Replication> {
        let PostgresServer { instance, admin_password, primary } = &self.server;
        Ok(match primary {
            None => instance.replication(admin_password, name).await?,
            Some(upstream) => instance.remote_replication(upstream, name).await?,
        })
    }

    /// Reconnects after a gap, under a name that no commit waits for. Otherwise a position after
    /// the gap would acknowledge a commit whose WAL is in the gap.
    async fn reconnect_after_gap(&self, connection: Replication) -> Result<Replication> {
        drop(connection);
        match self.task.synchronous {
            true => self.connect(&format!("{}{GAP_SUFFIX}", self.task.connection_name)).await,
            false => self.connect(&self.task.connection_name).await,
        }
    }

    /// Streams to the end of the timeline.
    async fn stream(
        &self,
        connection: &mut Replication,
        writer: &mut WalWriter,
        known: Lsn,
        server_end: &mut Lsn,
        report: &mut impl FnMut(&WalWriter, Lsn),
    ) -> Result<(Timeline, Lsn)> {
        let mut ticks = interval(REPORT_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_received = Instant::now();
        // The position that may be acknowledged: it was durable before the last fence check.
        let mut safe = known;
        let (mut checked, mut next_flush) = (Checked::default(), Instant::now());
        let mut commits_wait = self.commits_wait.clone();
        let flush_interval = Duration::from_millis(self.task.flush_interval_ms);
        loop {
            let is_pending = move |w: &WalWriter| w.end() > w.flushed() || w.flushed() > safe;
            let is_urgent = *commits_wait.borrow_and_update() || flush_interval.is_zero();
            writer.create_ahead = is_urgent && self.task.partials_are_sealed;
            let is_batched = is_pending(writer) && !connection.has_more();
            let streamed = tokio::select! {
                biased;
                _ = ticks.tick() => {
                    if last_received.elapsed() > SILENCE {
                        return Err(sempre_postgres::Error::TimedOut {
                            what: "the server's WAL".to_owned(),
                            after: SILENCE,
                        }.into());
                    }
                    connection.report(safe, unix_ms(), true).await?;
                    report(writer, *server_end);
                    continue;
                }
                streamed = connection.next() => Some(streamed?),
                () = sleep_until(next_flush), if is_batched => None,
                Ok(()) = commits_wait.changed() => None,
            };
            let was_message = streamed.is_some();
            if was_message {
                last_received = Instant::now();
            }
            let mut asked = false;
            match streamed {
                None => {}
                Some(Streamed::Wal { start, bytes }) => {
                    writer.write(start, &bytes).await?;
                    last_received = Instant::now();
                    *server_end = (*server_end).max(writer.end());
                }
                Some(Streamed::Alive { end, reply }) => {
                    *server_end = (*server_end).max(end);
                    asked = reply;
                }
                Some(Streamed::Ended) => {
                    writer.flush().await?;
                    writer.finish_segment().await?;
                    self.check_fence().await?;
                    return Ok(connection.ended().await?);
                }
            }
            // A server that shuts down asks for a reply until everything is confirmed.
            let is_due = asked || *commits_wait.borrow() || Instant::now() >= next_flush;
            // Flush after any kind of message. The next one may take long, while a commit waits for
            // earlier WAL.
            let waiting = writer.end().bytes_since(writer.flushed());
            // At the end of a segment, the rest of a commit has usually arrived already.
            let is_due = is_due && (waiting > 0 || asked || !was_message);
            if is_pending(writer) && is_due && !(connection.has_more() && waiting < BATCH_BYTES) {
                self.flush(writer, &mut checked).await?;
                // The time that a slow repository takes is neither a pause nor the server's silence.
                last_received = Instant::now();
                next_flush = last_received + flush_interval;
                safe = safe.max(writer.flushed());
                connection.report(safe, unix_ms(), false).await?;
                report(writer, *server_end);
            } else if asked {
                connection.report(safe, unix_ms(), false).await?;
            }
        }
    }

    /// Makes the WAL durable, and checks that it may be reported.
    async fn flush(&self, writer: &mut WalWriter, checked: &mut Checked) -> Result<()> {
        if self.task.partials_are_sealed {
            // Every failover seals the partial segments, so one fence check covers a whole one.
            let partial = Some(writer.create_partial().await?);
            let is_new = std::mem::replace(&mut checked.partial, partial) != partial;
            let check = async { if is_new { self.check_fence().await } else { Ok(()) } };
            tokio::try_join!(async { Ok(writer.flush().await?) }, check)?;
            return Ok(());
        }
        writer.flush().await?;
        if self.task.synchronous || checked.at.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
            checked.at = Some(Instant::now());
            self.check_fence().await?;
        }
        Ok(())
    }

    /// Checks for a fence, after WAL is durable and before it is acknowledged.
    async fn check_fence(&self) -> Result<()> {
        match self.task.synchronous {
            true => Ok(self.repository.expect_unfenced(self.task.generation).await?),
            false => Ok(self.repository.expect_owner().await?),
        }
    }

    /// Archives the history files of a timeline and of its ancestors.
    async fn archive_histories(
        &self,
        connection: &mut Replication,
        timeline: Timeline,
    ) -> Result<History> {
        if timeline.0 <= 1 {
            return Ok(History::first());
        }
        let text = connection.history(timeline).await?;
        self.repository.put_history(timeline, &text).await?;
        let history = History::parse(timeline, &text)?;
        let have = self.repository.list_histories().await?.histories;
        for (ancestor, _) in &history.ancestors {
            if ancestor.0 > 1 && !have.contains(ancestor) {
                let text = connection.history(*ancestor).await?;
                self.repository.put_history(*ancestor, &text).await?;
            }
        }
        Ok(history)
    }
}

/// The start of the segment that contains a position.
fn segment_of(lsn: Lsn, segment_bytes: u64) -> Lsn {
    Lsn(lsn.0 - lsn.0 % segment_bytes)
}
