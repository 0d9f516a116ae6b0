//! The file names of WAL in PostgreSQL, and its keys in a repository.

use sempre_model::{Lsn, Timeline};

pub(crate) const WAL: &str = "wal/";
pub(crate) const OPEN_WAL: &str = "open-wal/";
pub(crate) const HISTORIES: &str = "history/";
const AHEAD: &str = ".ahead";
const TRIMMED: &str = ".trimmed";

/// A segment of WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentName {
    /// Its timeline.
    pub timeline: Timeline,
    /// Its number: its first position, divided by the size of a segment.
    pub number: u64,
}

/// The file name PostgreSQL gives a segment.
pub fn segment_name(name: SegmentName, segment_bytes: u64) -> String {
    let per_id = 0x1_0000_0000 / segment_bytes;
    format!("{:08X}{:08X}{:08X}", name.timeline.0, name.number / per_id, name.number % per_id)
}

impl SegmentName {
    /// The segment that a position is in.
    pub fn at(timeline: Timeline, lsn: Lsn, segment_bytes: u64) -> Self {
        Self { timeline, number: lsn.0 / segment_bytes }
    }

    /// Its first position.
    pub fn start(self, segment_bytes: u64) -> Lsn {
        Lsn(self.number * segment_bytes)
    }

    /// Reads PostgreSQL's file name.
    pub fn parse(file: &str, segment_bytes: u64) -> Option<Self> {
        if file.len() != 24 || !file.bytes().all(|b| b.is_ascii_hexdigit()) {
            return None;
        }
        let part = |at: usize| u64::from_str_radix(&file[at..at + 8], 16).ok();
        let per_id = 0x1_0000_0000 / segment_bytes;
        let timeline = Timeline(u32::try_from(part(0)?).ok()?);
        (part(16)? < per_id).then_some(())?;
        Some(Self { timeline, number: part(8)? * per_id + part(16)? })
    }
}

/// The key of a complete segment.
pub(crate) fn whole(name: SegmentName) -> String {
    format!("{WAL}{:08X}/{:016X}", name.timeline.0, name.number)
}

/// The key of a complete segment whose upload began before that of an earlier one had ended.
pub(crate) fn ahead(name: SegmentName) -> String {
    whole(name) + AHEAD
}

pub(crate) fn is_ahead(key: &str) -> bool {
    key.ends_with(AHEAD)
}

/// The prefix of a timeline's segments below [`WAL`] or [`OPEN_WAL`].
pub(crate) fn directory(root: &str, timeline: Timeline) -> String {
    format!("{root}{:08X}/", timeline.0)
}

/// The prefix of a segment's partial objects.
pub(crate) fn partials(name: SegmentName) -> String {
    format!("{}{:016X}/", directory(OPEN_WAL, name.timeline), name.number)
}

/// The partial object of a listed key. A store may keep an appendable object as parts under its key.
pub(crate) fn partial_object(key: &str) -> String {
    Vec::from_iter(key.split('/').take(4)).join("/")
}

/// The key of a partial segment. `writer` distinguishes those of different archivers.
pub(crate) fn partial(name: SegmentName, start: Lsn, writer: u32) -> String {
    format!("{}{:016X}-{writer:08x}", partials(name), start.0)
}

/// The key of a timeline's history.
pub(crate) fn history(timeline: Timeline) -> String {
    format!("{HISTORIES}{:08X}", timeline.0)
}

/// The key of the marker that a generation resumed an older timeline.
pub(crate) fn resumed(generation: u64, timeline: Timeline) -> String {
    format!("{HISTORIES}{generation:08X}-{:08X}", timeline.0)
}

/// Parses the key of such a marker.
pub(crate) fn resumed_of(key: &str) -> Option<(u64, Timeline)> {
    let (generation, timeline) = key.strip_prefix(HISTORIES)?.split_once('-')?;
    let timeline = u32::from_str_radix(timeline, 16).ok().map(Timeline)?;
    Some((u64::from_str_radix(generation, 16).ok()?, timeline))
}

/// The key of the marker that the archived ancestors of a timeline do not lead to it.
pub(crate) fn detached(timeline: Timeline) -> String {
    format!("{}.detached", history(timeline))
}

/// The timeline in the key of such a marker.
pub(crate) fn detached_of(key: &str) -> Option<Timeline> {
    Some(parse_key(key.strip_suffix(".detached")?, HISTORIES)?.0)
}

/// The key of the marker that retention has removed the WAL between the backups before a position.
pub(crate) fn trimmed(at: Lsn) -> String {
    format!("{HISTORIES}{:016X}{TRIMMED}", at.0)
}

/// The position in the key of such a marker.
pub(crate) fn trimmed_of(key: &str) -> Option<Lsn> {
    u64::from_str_radix(key.strip_prefix(HISTORIES)?.strip_suffix(TRIMMED)?, 16).ok().map(Lsn)
}

/// The key of the marker that a copy has a timeline's complete segments before `next`, and the log
/// that its source had at `unix_ms`.
pub(crate) fn copied(timeline: Timeline, (next, unix_ms): (u64, u64)) -> String {
    format!("{HISTORIES}copied.{}.{next}.{unix_ms}", timeline.0)
}

/// Parses the key of such a marker.
pub(crate) fn copied_of(key: &str) -> Option<(Timeline, (u64, u64))> {
    let mut words = key.strip_prefix(HISTORIES)?.strip_prefix("copied.")?.split('.');
    Some((
        Timeline(words.next()?.parse().ok()?),
        (words.next()?.parse().ok()?, words.next()?.parse().ok()?),
    ))
}

/// Parses the timeline, segment number and start position after `prefix` in a key.
pub(crate) fn parse_key(key: &str, prefix: &str) -> Option<(Timeline, u64, Option<Lsn>)> {
    let mut words = key.strip_prefix(prefix)?.trim_end_matches(AHEAD).split('/');
    let timeline = Timeline(u32::from_str_radix(words.next()?, 16).ok()?);
    let number = words.next().map_or(Some(0), |word| u64::from_str_radix(word, 16).ok())?;
    let start = words.next().and_then(|word| word.split('-').next());
    let start = start.and_then(|word| u64::from_str_radix(word, 16).ok()).map(Lsn);
    Some((timeline, number, start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_back() {
        let name = SegmentName::at(Timeline(3), "12/ABFFFFFF".parse().unwrap(), 16 << 20);
        let file = segment_name(name, 16 << 20);
        assert_eq!(file, "0000000300000012000000AB");
        assert_eq!(SegmentName::parse(&file, 16 << 20), Some(name));
        assert_eq!(name.start(16 << 20), "12/AB000000".parse().unwrap());
        for bad in ["", "0000000300000012000001AB", "00000003.history", "x000000300000012000000AB"]
        {
            assert_eq!(SegmentName::parse(bad, 16 << 20), None, "{bad}");
        }
        let key = partial(name, Lsn(5), 7);
        assert_eq!(parse_key(&key, OPEN_WAL), Some((Timeline(3), name.number, Some(Lsn(5)))));
        assert_eq!(parse_key(&history(Timeline(9)), HISTORIES), Some((Timeline(9), 0, None)));
        assert_eq!(resumed_of(&history(Timeline(9))), None);
        assert_eq!(parse_key(&ahead(name), WAL), Some((Timeline(3), name.number, None)));
        let key = trimmed(Lsn(7));
        assert_eq!((trimmed_of(&key), parse_key(&key, HISTORIES)), (Some(Lsn(7)), None));
        let key = resumed(10, Timeline(9));
        assert_eq!((resumed_of(&key), parse_key(&key, HISTORIES)), (Some((10, Timeline(9))), None));
    }
}
