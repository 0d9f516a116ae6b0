//! Reads archived WAL.

use super::{
    WalList,
    names::{self, OPEN_WAL, SegmentName},
    partial,
};
use crate::{
    Error, Repository, Result,
    seal::{self, HEADER_BYTES, Kind, Opener},
    unless_missing,
};
use sempre_model::{Lsn, Timeline};

/// A contiguous range of an incomplete segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialSegment {
    /// Its first position.
    pub start: Lsn,
    /// Its WAL.
    pub bytes: Vec<u8>,
}

/// A segment in the form that a server reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// A full segment's length, with zeros after `end`.
    pub content: Vec<u8>,
    /// The end of the archived WAL in it.
    pub end: Lsn,
}

impl Repository {
    /// The segment size, from the newest complete segment of this timeline or else from partial
    /// objects. None if there is neither.
    pub async fn segment_bytes(&self, list: &WalList, timeline: Timeline) -> Result<Option<u64>> {
        let newest = list.whole.get(&timeline).and_then(|whole| whole.keys().next_back());
        let Some(number) = newest else { return Ok(list.segment_bytes) };
        let read = self.read_whole(SegmentName { timeline, number: *number }).await?;
        Ok(Some(read.1.len() as u64))
    }

    /// The key and the content of a complete segment.
    async fn read_whole(&self, segment: SegmentName) -> Result<(String, Vec<u8>)> {
        let mut name = names::whole(segment);
        let object = match self.store.get(&name).await {
            // A copy of a bucket has such names in any store.
            Err(missing @ Error::Missing { .. }) => {
                name = names::ahead(segment);
                unless_missing(self.store.get(&name).await)?.ok_or(missing)?
            }
            object => object?,
        };
        let content = seal::open(&self.keys, Kind::Wal, &name, &object)?;
        Ok((name, content))
    }

    /// Reads a segment: the complete one, or as much as its partial objects have from its start.
    /// None if nothing of it is archived.
    pub async fn fetch_segment(
        &self,
        segment: SegmentName,
        segment_bytes: u64,
    ) -> Result<Option<Fetched>> {
        if let Some(whole) = self.fetch_whole(segment, segment_bytes).await? {
            return Ok(Some(whole));
        }
        let partial = self.fetch_pieces(segment, segment_bytes).await;
        // Partial objects are deleted once the segment is complete, which may have happened
        // meanwhile.
        match self.fetch_whole(segment, segment_bytes).await? {
            None => partial,
            whole => Ok(whole),
        }
    }

    /// The end that [`Repository::fetch_segment`] would find. On S3 it reads two parts of each
    /// partial object.
    pub async fn segment_end(
        &self,
        segment: SegmentName,
        segment_bytes: u64,
    ) -> Result<Option<Lsn>> {
        let Some(s3) = self.store.as_s3() else {
            return Ok(self
                .fetch_segment(segment, segment_bytes)
                .await?
                .map(|fetched| fetched.end));
        };
        let partial = async {
            let (start, mut end) = (segment.start(segment_bytes), None);
            // Their keys sort by start position.
            for name in self.partials_of(segment).await? {
                let begin = names::parse_key(&name, OPEN_WAL).and_then(|(.., begin)| begin);
                if begin.is_none_or(|begin| begin > end.unwrap_or(start)) {
                    continue;
                }
                let ends = match s3.ends(&name).await {
                    Ok(Some(ends)) => ends,
                    Ok(None) | Err(Error::Missing { .. }) => continue,
                    Err(error) => return Err(error),
                };
                let opener = Opener::new(&self.keys, Kind::OpenWal, &name, &ends.first)?;
                let header = if ends.last_offset == 0 { HEADER_BYTES } else { 0 };
                let frame = opener.open(ends.last_offset + header as u64, &ends.last[header..])?;
                let (frame, _) =
                    frame.ok_or_else(|| Error::damaged(&name, "a part is truncated"))?;
                let last = partial::decode(&name, &frame)?;
                end = end.max(Some(Lsn(last.start.0 + last.bytes.len() as u64)));
            }
            Ok(end)
        };
        let partial = partial.await;
        match self.fetch_whole(segment, segment_bytes).await? {
            None => partial,
            Some(whole) => Ok(Some(whole.end)),
        }
    }

    pub(super) async fn fetch_whole(
        &self,
        segment: SegmentName,
        segment_bytes: u64,
    ) -> Result<Option<Fetched>> {
        let Some((name, content)) = unless_missing(self.read_whole(segment).await)? else {
            return Ok(None);
        };
        if content.len() as u64 != segment_bytes {
            return Err(Error::damaged(&name, "it does not have the length of a segment"));
        }
        Ok(Some(Fetched { content, end: Lsn(segment.start(segment_bytes).0 + segment_bytes) }))
    }

    async fn fetch_pieces(
        &self,
        segment: SegmentName,
        segment_bytes: u64,
    ) -> Result<Option<Fetched>> {
        let start = segment.start(segment_bytes);
        let mut content = Vec::new();
        let mut partials = Vec::new();
        for name in self.partials_of(segment).await? {
            partials.extend(self.read_partial(&name).await?);
        }
        // Of two overlapping ranges the longer one is used. They agree where they overlap, because
        // they are of the same timeline.
        partials.sort_by_key(|partial| (partial.start, std::cmp::Reverse(partial.bytes.len())));
        for partial in partials {
            let known = start.0 + content.len() as u64;
            let skip = usize::try_from(known.saturating_sub(partial.start.0)).unwrap_or(usize::MAX);
            if partial.start.0 <= known && skip < partial.bytes.len() {
                content.extend_from_slice(&partial.bytes[skip..]);
            }
        }
        if content.is_empty() {
            return Ok(None);
        }
        let end = Lsn(start.0 + content.len() as u64);
        content.resize(usize::try_from(segment_bytes).unwrap_or(0), 0);
        Ok(Some(Fetched { content, end }))
    }

    /// The history file of a timeline, if it is archived.
    pub async fn fetch_history(&self, timeline: Timeline) -> Result<Option<String>> {
        unless_missing(self.get(Kind::History, &names::history(timeline)).await)
    }

    pub(super) async fn partials_of(&self, segment: SegmentName) -> Result<Vec<String>> {
        let listed = self.store.list(&names::partials(segment)).await?;
        let mut names = Vec::from_iter(listed.iter().map(|l| names::partial_object(&l.key)));
        names.dedup();
        Ok(names)
    }

    /// Reads the frames of a partial object. A last frame that was truncated by a crash was never
    /// acknowledged.
    pub(super) async fn read_partial(&self, name: &str) -> Result<Vec<PartialSegment>> {
        let object = match self.store.get_appended(name).await {
            Err(Error::Missing { .. }) => return Ok(Vec::new()),
            object => object?,
        };
        if object.len() < HEADER_BYTES {
            return Ok(Vec::new());
        }
        // The first write did not reach the disk. The header is written with the first frame.
        if object[..HEADER_BYTES].iter().all(|byte| *byte == 0) {
            return Ok(Vec::new());
        }
        let opener = Opener::new(&self.keys, Kind::OpenWal, name, &object)?;
        partial::frames(&opener, name, &object)
    }
}
