//! Lists and reads archived WAL.

use super::{
    names::{self, HISTORIES, OPEN_WAL, SegmentName, WAL},
    partial,
};
use crate::{
    Error, Repository, Result, S3,
    seal::{self, HEADER_BYTES, Kind, Opener},
};
use sempre_model::{Lsn, Timeline};
use std::collections::{BTreeMap, BTreeSet};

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

/// The WAL that a repository has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalList {
    /// The complete segments of each timeline: their numbers, and when they were stored in ms since
    /// 1970.
    pub whole: BTreeMap<Timeline, BTreeMap<u64, u64>>,
    /// The incomplete segments that have partial objects.
    pub open: BTreeSet<SegmentName>,
    /// When a partial object of each timeline was last appended to, ms since 1970.
    pub appended_unix_ms: BTreeMap<Timeline, u64>,
    /// The timelines that have a history file.
    pub histories: BTreeSet<Timeline>,
    /// The newest generation that resumed an older timeline, and that timeline.
    pub resumed: Option<(u64, Timeline)>,
    /// The timelines to which the archived WAL of their ancestors does not lead.
    pub detached: BTreeSet<Timeline>,
    /// The segment size, if the keys of partial objects determine it.
    pub segment_bytes: Option<u64>,
}

impl Repository {
    /// Lists the archived WAL.
    pub async fn list_wal(&self) -> Result<WalList> {
        let mut list = WalList::default();
        // Partial objects are listed first, so that a segment which is completed meanwhile appears
        // in one of the listings.
        let (mut partials, mut prefixes) = (Vec::new(), Vec::new());
        match self.store.as_s3() {
            None => partials = self.store.list(OPEN_WAL).await?,
            // If the credentials may not delete, the parts of all past segments still exist.
            Some(s3) => prefixes = segment_prefixes(s3).await?,
        }
        for listed in self.store.list(WAL).await? {
            if let Some((timeline, number, _)) = names::parse_key(&listed.key, WAL) {
                list.whole.entry(timeline).or_default().insert(number, listed.written_unix_ms);
            }
        }
        // A store may still retain the partial objects of a complete segment. They need not be
        // read.
        let open = |key: &str| {
            let (timeline, number, start) = names::parse_key(key, OPEN_WAL)?;
            let is_whole = list.whole.get(&timeline).is_some_and(|w| w.contains_key(&number));
            (!is_whole).then_some((SegmentName { timeline, number }, start))
        };
        for prefix in prefixes {
            if let Some((segment, _)) = open(&prefix) {
                list.open.insert(segment);
                partials.extend(self.store.list(&prefix).await?);
            }
        }
        for listed in partials {
            let Some((segment, start)) = open(&listed.key) else { continue };
            list.open.insert(segment);
            list.segment_bytes =
                start.and_then(|at| segment_bytes(segment.number, at)).or(list.segment_bytes);
            let appended = list.appended_unix_ms.entry(segment.timeline).or_default();
            *appended = listed.written_unix_ms.max(*appended);
        }
        self.add_histories(list).await
    }

    /// Lists the timelines and their markers, but no segment.
    pub async fn list_histories(&self) -> Result<WalList> {
        self.add_histories(WalList::default()).await
    }

    async fn add_histories(&self, mut list: WalList) -> Result<WalList> {
        for listed in self.store.list(HISTORIES).await? {
            list.histories.extend(names::parse_key(&listed.key, HISTORIES).map(|(t, ..)| t));
            list.detached.extend(names::detached_of(&listed.key));
            list.resumed = list.resumed.max(names::resumed_of(&listed.key));
        }
        Ok(list)
    }

    /// The segment size, from the newest complete segment of this timeline or else from partial
    /// objects. None if there is neither.
    pub async fn segment_bytes(&self, list: &WalList, timeline: Timeline) -> Result<Option<u64>> {
        let newest = list.whole.get(&timeline).and_then(|whole| whole.keys().next_back());
        let Some(number) = newest else { return Ok(list.segment_bytes) };
        let name = names::whole(SegmentName { timeline, number: *number });
        let object = self.store.get(&name).await?;
        Ok(Some(seal::open(&self.keys, Kind::Wal, &name, &object)?.len() as u64))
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
        let name = names::whole(segment);
        let content = match self.store.get(&name).await {
            Err(Error::Missing { .. }) => return Ok(None),
            object => seal::open(&self.keys, Kind::Wal, &name, &object?)?,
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
        match self.get(Kind::History, &names::history(timeline)).await {
            Err(Error::Missing { .. }) => Ok(None),
            history => history.map(Some),
        }
    }

    /// The position up to which a timeline's WAL is archived without a gap after `from`.
    pub async fn wal_end(&self, timeline: Timeline, from: Lsn, segment_bytes: u64) -> Result<Lsn> {
        let list = self.list_wal().await?;
        let mut number = from.0 / segment_bytes;
        let whole = list.whole.get(&timeline);
        loop {
            let next = SegmentName { timeline, number };
            let start = next.start(segment_bytes);
            let end = if whole.is_some_and(|whole| whole.contains_key(&number)) {
                Lsn(start.0 + segment_bytes)
            } else if list.open.contains(&next) {
                // Its partial objects may contain all of it.
                self.segment_end(next, segment_bytes).await?.unwrap_or(start)
            } else {
                start
            };
            if end.0 < start.0 + segment_bytes {
                return Ok(end.max(from));
            }
            number += 1;
        }
    }

    pub(super) async fn partials_of(&self, segment: SegmentName) -> Result<Vec<String>> {
        let key = names::partial(segment, Lsn(0), 0);
        let folder = key.rfind('/').map_or("", |at| &key[..=at]);
        let mut names: Vec<String> =
            self.store.list(folder).await?.into_iter().map(|listed| listed.key).collect();
        // A store may keep an appendable object as parts under its key.
        for name in &mut names {
            let words: Vec<&str> = name.split('/').take(4).collect();
            *name = words.join("/");
        }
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

/// The prefix of each segment that has partial objects.
pub(super) async fn segment_prefixes(s3: &S3) -> Result<Vec<String>> {
    let mut prefixes = Vec::new();
    for timeline in s3.prefixes(OPEN_WAL).await? {
        prefixes.extend(s3.prefixes(&timeline).await?);
    }
    Ok(prefixes)
}

/// The segment size, among those that PostgreSQL supports, at which segment `number` contains this
/// position.
fn segment_bytes(number: u64, at: Lsn) -> Option<u64> {
    (20..=30).map(|power| 1 << power).find(|bytes| number > 0 && at.0 / bytes == number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_segment_key_determines_the_segment_size() {
        for bytes in [1 << 20, 4 << 20, 16 << 20, 1 << 30] {
            for at in [bytes, 3 * bytes + 4096, 1000 * bytes - 1] {
                assert_eq!(segment_bytes(at / bytes, Lsn(at)), Some(bytes));
            }
        }
        assert_eq!(segment_bytes(0, Lsn(5)), None);
    }
}
