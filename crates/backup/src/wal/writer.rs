//! Writes streamed WAL into a repository.

use super::{
    WalList,
    cleaner::{Cleaner, Obsolete},
    names::{self, SegmentName},
};
use crate::{
    Error, Repository, Result,
    seal::{self, Compressor, Kind, Sealer},
    store::Append,
    unless_damaged, unless_exists,
};
use bytes::Bytes;
use futures_util::future::try_join;
use sempre_model::{Lsn, Timeline};
use std::collections::VecDeque;
use tokio::{
    runtime::Handle,
    task::{JoinHandle, spawn_blocking},
};

/// The zstd level of complete segments.
const LEVEL: i32 = 1;
/// If more than this is unflushed when a segment is complete, single commits are not waiting, so it
/// is stored only as a complete object.
const FLUSH_FIRST_MAX_BYTES: usize = 1 << 20;
/// The most segments that are stored concurrently. Readers rely on it, so it must never grow.
pub(super) const UPLOADS_MAX: usize = 8;
/// The most WAL that concurrent uploads hold in memory.
const UPLOAD_BYTES_MAX: u64 = 128 << 20;

/// Writes the WAL of one timeline, starting at a segment boundary.
///
/// A complete segment is stored in the background while the next one is being written, because that
/// takes long enough to delay commits. Until then, its partial objects contain all of it.
///
/// During a bulk load, several segments can be stored at once, and a crash can leave some of them
/// after a missing one. Their keys say so, and a listing omits them until a later object exists.
/// The writer creates that object after the uploads have ended and before it reports them durable.
pub struct WalWriter {
    repository: Repository,
    timeline: Timeline,
    segment_bytes: u64,
    /// The current segment.
    segment: SegmentName,
    /// Its content so far.
    content: Vec<u8>,
    /// How much of that is durable.
    flushed: usize,
    partial: Option<OpenPartial>,
    /// Distinguishes this writer's partial objects from those of others.
    writer: u32,
    compressor: Compressor,
    /// The previous segments that are being stored, oldest first.
    uploads: VecDeque<Upload>,
    uploads_max: usize,
    /// Whether a segment was stored ahead of another since the last partial object was created.
    is_unconfirmed: bool,
    cleaner: Option<Cleaner>,
    /// The first segment, of which an earlier writer may have left partial objects.
    first: SegmentName,
    /// Whether to create the next segment's partial object while the last bytes of a segment are
    /// flushed. That saves a commit one request, and may leave an empty object.
    pub create_ahead: bool,
}

struct Upload {
    task: JoinHandle<Result<()>>,
    /// The end of the durable WAL until the task ends, unless partial objects have the segment.
    durable_until: Option<Lsn>,
}

struct OpenPartial {
    name: String,
    is_empty: bool,
    sealer: Sealer,
    object: Box<dyn Append>,
}

impl WalWriter {
    /// Writes from `start` on, which is the first position of a segment.
    pub fn new(
        repository: Repository,
        timeline: Timeline,
        start: Lsn,
        segment_bytes: u64,
    ) -> Result<Self> {
        if !start.0.is_multiple_of(segment_bytes) {
            return Err(Error::Refused(format!("{start} is not where a WAL segment begins")));
        }
        Ok(Self {
            repository,
            timeline,
            segment_bytes,
            segment: SegmentName::at(timeline, start, segment_bytes),
            content: Vec::new(),
            flushed: 0,
            partial: None,
            writer: rand::random(),
            compressor: Compressor::new(LEVEL),
            uploads: VecDeque::new(),
            uploads_max: 1,
            is_unconfirmed: false,
            cleaner: None,
            first: SegmentName::at(timeline, start, segment_bytes),
            create_ahead: false,
        })
    }

    /// Stores up to this many segments at once on S3.
    pub fn with_uploads(mut self, count: usize) -> Self {
        if self.repository.store.as_s3().is_some() {
            let fitting = (UPLOAD_BYTES_MAX / self.segment_bytes) as usize;
            self.uploads_max = count.min(fitting).clamp(1, UPLOADS_MAX);
        }
        self
    }

    /// The end of the received WAL.
    pub fn end(&self) -> Lsn {
        Lsn(self.segment.start(self.segment_bytes).0 + self.content.len() as u64)
    }

    /// The end of the durable WAL.
    pub fn flushed(&self) -> Lsn {
        let waiting = self.uploads.iter().find_map(|upload| upload.durable_until);
        waiting.unwrap_or(self.flushed_in_segment())
    }

    fn flushed_in_segment(&self) -> Lsn {
        Lsn(self.segment.start(self.segment_bytes).0 + self.flushed as u64)
    }

    /// Appends WAL, and stores each segment that it completes.
    pub async fn write(&mut self, start: Lsn, mut bytes: &[u8]) -> Result<()> {
        if start != self.end() {
            return Err(Error::Refused(format!(
                "the WAL continues at {start}, but {} was expected",
                self.end()
            )));
        }
        while !bytes.is_empty() {
            let room =
                usize::try_from(self.segment_bytes).unwrap_or(usize::MAX) - self.content.len();
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.content.extend_from_slice(now);
            bytes = later;
            if self.content.len() as u64 == self.segment_bytes {
                self.close().await?;
            }
        }
        Ok(())
    }

    /// Makes all received WAL durable. The writer must not be used after an error.
    pub async fn flush(&mut self) -> Result<Lsn> {
        self.wait_until_durable().await?;
        if self.is_unconfirmed {
            self.create_partial().await?;
        }
        if self.flushed < self.content.len() {
            self.create_partial().await?;
            let Some(partial) = &mut self.partial else { unreachable!("it was just made") };
            let mut frame = Vec::with_capacity(8 + self.content.len() - self.flushed);
            let start = self.segment.start(self.segment_bytes).0 + self.flushed as u64;
            frame.extend_from_slice(&start.to_le_bytes());
            frame.extend_from_slice(&self.content[self.flushed..]);
            partial.sealer.push(&frame, &mut self.compressor);
            let appended = partial.object.append(partial.sealer.take()).await;
            if partial.is_empty && appended.as_ref().is_err_and(Error::is_out_of_space) {
                // Each new attempt would leave another empty file.
                let _ = self.repository.store.delete_appended(&partial.name).await;
            }
            appended?;
            partial.is_empty = false;
            self.flushed = self.content.len();
        }
        Ok(self.flushed())
    }

    /// Creates the partial object that the next flush appends to, unless it exists. Returns its
    /// segment.
    pub async fn create_partial(&mut self) -> Result<SegmentName> {
        self.wait_until_durable().await?;
        if self.partial.is_none() {
            let name = names::partial(self.segment, self.flushed(), self.writer);
            self.partial = Some(OpenPartial::create(self.repository.clone(), name).await?);
        }
        self.is_unconfirmed = false;
        Ok(self.segment)
    }

    /// Waits until every complete segment is stored as one object.
    pub async fn finish_segment(&mut self) -> Result<()> {
        self.wait_for_uploads(0).await
    }

    /// Waits until all previous segments are durable, as complete or as partial objects.
    async fn wait_until_durable(&mut self) -> Result<()> {
        let are_durable = self.uploads.iter().all(|upload| upload.durable_until.is_none());
        self.wait_for_uploads(if are_durable { UPLOADS_MAX } else { 0 }).await
    }

    /// Waits until at most this many uploads remain, and collects those that have ended.
    async fn wait_for_uploads(&mut self, remaining: usize) -> Result<()> {
        loop {
            let must_wait = self.uploads.len() > remaining;
            let oldest = self.uploads.front_mut();
            let Some(upload) = oldest.filter(|upload| must_wait || upload.task.is_finished())
            else {
                return Ok(());
            };
            let stored = (&mut upload.task).await.unwrap_or_else(crate::resume_panic);
            self.uploads.pop_front();
            stored?;
        }
    }

    /// Waits until every complete segment is stored, and its partial objects are deleted.
    pub async fn settle(&mut self) -> Result<()> {
        self.finish_segment().await?;
        if let Some(cleaner) = self.cleaner.take() {
            cleaner.finish().await;
        }
        Ok(())
    }

    /// Stores the current segment, which is complete.
    async fn close(&mut self) -> Result<()> {
        let (repository, segment) = (self.repository.clone(), self.segment);
        let next = SegmentName { number: segment.number + 1, timeline: self.timeline };
        let at_once = self.content.len() - self.flushed > FLUSH_FIRST_MAX_BYTES;
        // A segment of which a part may have been acknowledged is never stored ahead of another.
        let may_overtake = at_once && self.partial.is_none();
        self.wait_for_uploads(if may_overtake { self.uploads_max - 1 } else { 0 }).await?;
        let is_ahead = !self.uploads.is_empty();
        self.is_unconfirmed = is_ahead;
        let key = if is_ahead { names::ahead(segment) } else { names::whole(segment) };
        let mut next_piece = None;
        if !at_once && self.create_ahead {
            let name = names::partial(next, next.start(self.segment_bytes), self.writer);
            let creating = OpenPartial::create(repository.clone(), name);
            next_piece = Some(try_join(self.flush(), creating).await?.1);
        } else if !at_once {
            self.flush().await?;
        }
        let content = Bytes::from(std::mem::take(&mut self.content));
        let own = std::mem::replace(&mut self.partial, next_piece).map(|partial| partial.name);
        let obsolete = Obsolete { segment, own, others: segment == self.first };
        let cleaner = self
            .cleaner
            .get_or_insert_with(|| Cleaner::start(repository.clone(), self.segment_bytes));
        let queue = cleaner.queue();
        // It runs on its own thread, because compression needs CPU time and a directory store may
        // block.
        let runtime = Handle::current();
        let complete = async move {
            repository.put_segment(segment, key, &content).await?;
            // If the queue is full, retention deletes the partial objects.
            let _ = queue.try_send(obsolete);
            Ok(())
        };
        let task = spawn_blocking(move || runtime.block_on(complete));
        let durable_until = at_once.then_some(self.flushed_in_segment());
        self.uploads.push_back(Upload { task, durable_until });
        if at_once {
            // This slows a server that writes faster than the repository.
            self.wait_for_uploads(self.uploads_max - 1).await?;
        }
        self.segment = next;
        self.flushed = 0;
        self.content.reserve(usize::try_from(self.segment_bytes).unwrap_or(0));
        Ok(())
    }
}

impl OpenPartial {
    async fn create(repository: Repository, name: String) -> Result<Self> {
        let sealer = Sealer::new(&repository.keys, Kind::OpenWal, &name);
        let object = repository.store.append_new(&name).await?;
        Ok(Self { name, is_empty: true, sealer, object })
    }
}

impl Repository {
    /// Completes the segments of `timeline` before `end` whose partial objects contain all of them,
    /// because their archiver crashed.
    pub async fn complete_segments(
        &self,
        list: &WalList,
        timeline: Timeline,
        end: Lsn,
        segment_bytes: u64,
    ) -> Result<()> {
        let left = list.open.iter().filter(|name| {
            name.timeline == timeline && name.start(segment_bytes).0 + segment_bytes <= end.0
        });
        for name in left {
            let fetched = unless_damaged(self.fetch_segment(*name, segment_bytes).await)?;
            if let Some(fetched) = fetched.flatten()
                && fetched.end.0 == name.start(segment_bytes).0 + segment_bytes
            {
                self.put_segment(*name, names::whole(*name), &fetched.content).await?;
                self.drop_partials(*name, &fetched.content, None).await?;
            }
        }
        Ok(())
    }

    /// Stores a complete segment durably. An existing one with the same content is not an error.
    async fn put_segment(&self, segment: SegmentName, name: String, content: &[u8]) -> Result<()> {
        let object = seal::seal(&self.keys, Kind::Wal, &name, content, LEVEL);
        match self.store.put_new(&name, object).await {
            Err(Error::Exists { .. }) => {
                let there = self.store.get(&name).await?;
                if seal::open(&self.keys, Kind::Wal, &name, &there)? != content {
                    return Err(Error::Refused(format!(
                        "the repository {} has a WAL segment {} of timeline {} that differs from \
                         this server's: two clusters have the same data and different WAL. Give \
                         each a repository of its own",
                        self.store.name(),
                        segment.number,
                        segment.timeline
                    )));
                }
            }
            put => put?,
        }
        self.store.barrier().await
    }

    /// Stores a timeline's history. An identical existing one is not an error.
    pub async fn put_history(&self, timeline: Timeline, text: &str) -> Result<()> {
        let name = names::history(timeline);
        match self.put(Kind::History, &name, &text).await {
            Err(Error::Exists { .. }) => {
                let there = unless_damaged(self.get::<String>(Kind::History, &name).await)?;
                if there.is_some_and(|there| there.trim() != text.trim()) {
                    return Err(Error::Refused(format!(
                        "the repository {} has a history of timeline {timeline} that differs from \
                         this server's: two clusters continued from the same data. Give each a \
                         repository of its own",
                        self.store.name()
                    )));
                }
            }
            put => put?,
        }
        self.store.barrier().await
    }

    /// Records that the primary of a generation resumed an older timeline, so any timeline that
    /// began in between is not the current one. An existing marker is not an error.
    pub async fn put_resumed(&self, generation: u64, timeline: Timeline) -> Result<()> {
        self.put_marker(&names::resumed(generation, timeline)).await
    }

    /// Records that the archived WAL of a timeline's ancestors belongs to another history.
    pub async fn put_detached(&self, timeline: Timeline) -> Result<()> {
        self.put_marker(&names::detached(timeline)).await
    }

    async fn put_marker(&self, key: &str) -> Result<()> {
        // The key holds all the information.
        unless_exists(self.put(Kind::History, key, &"").await)?;
        self.store.barrier().await
    }
}
