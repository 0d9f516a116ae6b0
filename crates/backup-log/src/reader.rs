//! Reads the archived log forward.

use crate::{
    Commit,
    history::Point,
    log::Log,
    record::{self, Record},
};
use bytes::Bytes;
use sempre_backup::Repository;
use sempre_backup_jobs::{Error, Result, show_time};
use sempre_model::Lsn;

/// A piece of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// The next part of the body, of at most 64 KiB. The parts are not divided as the source
    /// divided them.
    Data(Bytes),
    /// The end of the transaction.
    Commit(Commit),
}

/// An item of a [`Scan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scanned {
    /// A piece of a transaction. A body whose commit does not follow must be ignored.
    Piece(Piece),
    /// A part of the log cannot be read, for this reason. A whole transaction follows.
    Gap(String),
}

/// Reads to the end of the log, and continues after a gap.
pub struct Scan {
    log: Log,
    /// The index of the current span.
    span: usize,
    /// The offset of the next record.
    offset: Lsn,
    /// The current segment's number and content.
    segment: Option<(u64, Bytes)>,
    /// The hash of the current body. `None` if its start is missing.
    body: Option<blake3::Hasher>,
}

impl Scan {
    /// Reads every restorable transaction that committed at or after a time, and some before it.
    pub async fn since(repository: &Repository, unix_ms: Option<u64>) -> Result<Self> {
        let log = Log::open(repository, None).await?.ok_or_else(crate::plan::no_backup)?;
        let mut backups = repository.backups().await?;
        backups.retain(|backup| log.history.includes(backup));
        let before = backups.iter().rfind(|backup| Some(backup.ended_unix_ms) < unix_ms);
        let start = before.or(backups.first()).ok_or_else(crate::plan::no_backup)?.start;
        Ok(Self::new(log, start))
    }

    /// Reads from the end of a transaction.
    pub(crate) fn new(log: Log, offset: Lsn) -> Self {
        let span = log.history.index_at(offset);
        Self { log, span, offset, segment: None, body: Some(Default::default()) }
    }

    /// The point of the commit that [`Self::next`] has just returned.
    pub(crate) fn point(&self, commit: Commit) -> Point {
        Point { timeline: self.log.history.spans[self.span].timeline, offset: self.offset, commit }
    }

    /// The next item, or `None` at the end of the log.
    pub async fn next(&mut self) -> Result<Option<Scanned>> {
        loop {
            let span = &self.log.history.spans[self.span];
            if span.end.is_some_and(|end| self.offset >= end) {
                self.span += 1;
                let next = &self.log.history.spans[self.span];
                (self.offset, self.segment, self.body) =
                    (next.begin, None, Some(Default::default()));
                if next.continues {
                    continue;
                }
                return Ok(Some(Scanned::Gap(format!(
                    "the log until {} was not archived, because the primary no longer had it",
                    show_time(next.after.unix_ms)
                ))));
            }
            let number = self.log.number_at(self.offset);
            let content = match &self.segment {
                Some((loaded, content)) if *loaded == number => content,
                _ => match self.log.fetch(span, number).await {
                    Ok(content) => &self.segment.insert((number, content)).1,
                    Err(error) if error.is_damage() => return Ok(self.skip(error.to_string())),
                    Err(error) => return Err(error.into()),
                },
            };
            let start = self.log.start_of(number);
            let at = self.offset.bytes_since(start) as usize;
            let name = || format!("segment {number} of timeline {}", span.timeline);
            let (record, end) = match record::decode(content, at) {
                Ok(Some(decoded)) => decoded,
                Ok(None) if content.len() as u64 == self.log.history.segment_bytes => {
                    self.offset = self.log.start_of(number + 1);
                    continue;
                }
                Ok(None) => {
                    let is_last = self.log.segments(span).last().is_none_or(|last| *last <= number);
                    if span.end.is_none() && is_last && at <= content.len() {
                        return Ok(None);
                    }
                    let why = format!("{} is missing or incomplete", name());
                    return Ok(self.skip(why));
                }
                Err(why) => return Ok(self.skip(format!("{} is damaged: {why}", name()))),
            };
            self.offset = Lsn(start.0 + end as u64);
            match (record, &mut self.body) {
                (Record::Data(_), None) => {}
                (Record::Commit(..), None) => self.body = Some(Default::default()),
                (Record::Data(bytes), Some(body)) => {
                    body.update(&bytes);
                    return Ok(Some(Scanned::Piece(Piece::Data(bytes))));
                }
                (Record::Commit(commit, digest), Some(body)) => {
                    let is_intact = record::digest(body) == digest;
                    body.reset();
                    return Ok(Some(match is_intact {
                        true => Scanned::Piece(Piece::Commit(commit)),
                        false => Scanned::Gap(format!("transaction {} is damaged", commit.id)),
                    }));
                }
            }
        }
    }

    /// Continues with the next listed segment of the span, or else after the span.
    fn skip(&mut self, why: String) -> Option<Scanned> {
        let (span, next) =
            (&self.log.history.spans[self.span], self.log.number_at(self.offset) + 1);
        let listed = self.log.segments(span).range(next..).next().map(|n| self.log.start_of(*n));
        self.offset = listed.or(span.end).unwrap_or(self.log.start_of(next));
        self.body = None;
        Some(Scanned::Gap(why))
    }
}

/// Reads the transactions that a restore applies. A gap is an error.
pub struct Replay {
    pub(crate) scan: Scan,
    /// The end of the last transaction.
    pub(crate) end: Lsn,
}

impl Replay {
    /// The next piece, or `None` after the last transaction of the plan.
    pub async fn next(&mut self) -> Result<Option<Piece>> {
        if self.scan.offset >= self.end {
            return Ok(None);
        }
        let why = match self.scan.next().await? {
            Some(Scanned::Piece(piece)) => return Ok(Some(piece)),
            Some(Scanned::Gap(why)) => why,
            None => "its end is missing".to_owned(),
        };
        Err(Error::Refused(format!("the archived log changed during the restore: {why}")))
    }
}
