//! Scans the write-ahead log to find its exact end.
//!
//! The end is the position that a promotion would reach: the end of the last complete record with a
//! valid checksum and back link. Files are chosen as in PostgreSQL's recovery, where the newest
//! timeline's file of a segment wins. Page and record headers have the same layout in PostgreSQL 14
//! to 19. With any other format, `pg_waldump` must confirm the result.

use crate::{
    ControlData, DataDir, Error, Instance, Result,
    replication::{
        page_header::{SHORT_HEADER, WalPageHeader, overwrite_flag},
        timeline::{History, read_history},
        wal_end,
    },
};
use sempre_model::ids::{Lsn, Timeline};
use std::{
    fs::File,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

/// The size of a record header; `RECORD_CRC_AT` is the offset of its checksum.
pub(crate) const RECORD_HEADER: usize = 24;
pub(crate) const RECORD_CRC_AT: usize = 20;
/// PostgreSQL's maximum record size is slightly smaller.
const RECORD_MAX: u64 = 1 << 30;
/// The resource manager and type of the record that switches to a new segment.
const RMGR_XLOG: u8 = 0;
const XLOG_SWITCH: u8 = 0x40;
/// The resource manager of transactions, and its types ABORT, COMMIT and COMMIT PREPARED.
pub(crate) const RMGR_TRANSACTION: u8 = 1;
const ABORT: u8 = 0x20;
const COMMITS: [u8; 2] = [0x00, 0x30];
/// The most records that are searched for an abort. A shutdown writes few after it.
const SEARCHED_MAX: usize = 50_000;

/// The file name of a WAL segment.
pub(crate) fn segment_name(timeline: Timeline, segment: u64, segment_bytes: u64) -> String {
    let per_id = 0x1_0000_0000 / segment_bytes;
    format!("{:08X}{:08X}{:08X}", timeline.0, segment / per_id, segment % per_id)
}

/// Iterates over the records in a `pg_wal` directory.
pub(crate) struct WalReader {
    dir: PathBuf,
    segment_bytes: u64,
    block_bytes: u64,
    /// Each timeline with its first position, newest first.
    timelines: Vec<(Timeline, Lsn)>,
    open: Option<(u64, Timeline, File)>,
    page: Vec<u8>,
    page_at: u64,
    magic: Option<u16>,
}

enum Next {
    /// A complete record, and the start of the previous one.
    Record { start: u64, end: u64, back: u64, header: [u8; RECORD_HEADER] },
    /// An aborted record; reading continues at this page.
    Abandoned { page: u64 },
    /// The end of valid WAL.
    End,
}

impl WalReader {
    /// A reader for `dir` that follows `history`.
    pub(crate) fn new(dir: &Path, control: &ControlData, history: &History) -> Self {
        Self {
            dir: dir.to_owned(),
            segment_bytes: control.wal_segment_bytes,
            block_bytes: control.wal_block_bytes,
            timelines: history.begins(),
            open: None,
            page: vec![0; usize::try_from(control.wal_block_bytes).unwrap_or(0)],
            page_at: u64::MAX,
            magic: None,
        }
    }

    /// Whether no commit lies between the abort of this transaction and the record at `end`.
    pub(crate) fn is_aborted_last(&mut self, end: Lsn, transaction: u32) -> bool {
        let mut at = end.0;
        for _ in 0..SEARCHED_MAX {
            let Next::Record { back, header, .. } = self.next(at, None) else { break };
            let kind = (header[17] == RMGR_TRANSACTION).then_some(header[16] & 0x70);
            if kind.is_some_and(|kind| COMMITS.contains(&kind)) {
                break;
            }
            if kind == Some(ABORT) && header[4..8] == transaction.to_le_bytes() {
                return true;
            }
            at = back;
        }
        false
    }

    /// Scans from the record at `start`. Returns the timeline and the end of the last record.
    pub(crate) fn end_from(&mut self, start: Lsn) -> (Timeline, Lsn) {
        let mut at = start.0;
        let mut end = (self.timeline_of(at.saturating_sub(1)), start);
        let mut previous = None;
        loop {
            match self.next(at, previous) {
                Next::Record { start, end: next, .. } => {
                    end = (self.timeline_of(start), Lsn(next));
                    previous = Some(start);
                    at = next;
                }
                Next::Abandoned { page } => at = page,
                Next::End => return end,
            }
        }
    }

    /// The consecutive files from the one that contains `at`.
    fn files_from(&mut self, at: Lsn) -> Vec<PathBuf> {
        let bytes = self.segment_bytes;
        let file = |number| {
            let timeline = self.segment(number)?.1;
            Some(self.dir.join(segment_name(timeline, number, bytes)))
        };
        (at.0 / bytes..).map_while(file).collect()
    }

    /// The timeline of a position, given the existing files.
    fn timeline_of(&mut self, at: u64) -> Timeline {
        let newest = self.segment(at / self.segment_bytes).map(|(_, timeline, _)| *timeline);
        let newest = newest.unwrap_or(Timeline(u32::MAX));
        let fits = |(t, begin): &&(Timeline, Lsn)| *t <= newest && begin.0 <= at;
        self.timelines.iter().find(fits).map_or(Timeline(1), |(t, _)| *t)
    }

    /// The file of a segment on the newest timeline that has one.
    fn segment(&mut self, segment: u64) -> Option<&(u64, Timeline, File)> {
        if self.open.as_ref().is_none_or(|(open, _, _)| *open != segment) {
            self.open = None;
            for (timeline, begin) in &self.timelines {
                if segment < begin.0 / self.segment_bytes {
                    continue;
                }
                let name = segment_name(*timeline, segment, self.segment_bytes);
                if let Ok(file) = File::open(self.dir.join(name)) {
                    self.open = Some((segment, *timeline, file));
                    break;
                }
            }
        }
        self.open.as_ref()
    }

    /// Loads the page that starts at `at`, if its header is valid.
    fn load(&mut self, at: u64) -> Option<WalPageHeader> {
        if self.page_at != at {
            self.page_at = u64::MAX;
            let offset = at % self.segment_bytes;
            let mut page = std::mem::take(&mut self.page);
            let segment = at / self.segment_bytes;
            let read = self
                .segment(segment)
                .is_some_and(|(_, _, file)| file.read_exact_at(&mut page, offset).is_ok());
            self.page = page;
            if !read {
                return None;
            }
        }
        let page = WalPageHeader::parse(&self.page, at)?;
        let is_valid = page.magic >> 8 == 0xD1
            && self.magic.is_none_or(|magic| magic == page.magic)
            && page.bytes() == WalPageHeader::bytes_at(at, self.segment_bytes);
        if !is_valid {
            return None;
        }
        self.magic = Some(page.magic);
        self.page_at = at;
        Some(page)
    }

    /// The record that begins at `at` (or after the page header there).
    fn next(&mut self, at: u64, previous: Option<u64>) -> Next {
        let mut page_start = at - at % self.block_bytes;
        let Some(page) = self.load(page_start) else { return Next::End };
        let mut start = at;
        if at == page_start {
            if page.continued().is_some() {
                return Next::End;
            }
            start += page.bytes();
        }
        let mut offset = (start - page_start) as usize;
        let Some(length) = self.page.get(offset..).and_then(|rest| rest.first_chunk()) else {
            return Next::End;
        };
        let length = u64::from(u32::from_le_bytes(*length));
        if length < RECORD_HEADER as u64 || length > RECORD_MAX {
            return Next::End;
        }
        let mut header = [0u8; RECORD_HEADER];
        let mut crc = 0u32;
        let mut taken = 0u64;
        loop {
            let here = (length - taken).min((self.page.len() - offset) as u64) as usize;
            let bytes = &self.page[offset..offset + here];
            let of_header = RECORD_HEADER.saturating_sub(taken as usize).min(here);
            let from = taken as usize;
            header[from.min(RECORD_HEADER)..][..of_header].copy_from_slice(&bytes[..of_header]);
            crc = crc32c::crc32c_append(crc, &bytes[of_header..]);
            taken += here as u64;
            if taken == length {
                offset += here;
                break;
            }
            page_start += self.block_bytes;
            let Some(page) = self.load(page_start) else { return Next::End };
            if page.overwrites() {
                return Next::Abandoned { page: page_start };
            }
            if page.continued() != Some(length - taken) {
                return Next::End;
            }
            offset = page.bytes() as usize;
        }
        crc = crc32c::crc32c_append(crc, &header[..RECORD_CRC_AT]);
        let field = |from: usize| u32::from_le_bytes([0, 1, 2, 3].map(|i| header[from + i]));
        let back = u64::from(field(8)) | u64::from(field(12)) << 32;
        if field(RECORD_CRC_AT) != crc || previous.is_some_and(|p| p != back) || back >= start {
            return Next::End;
        }
        let mut end = page_start + (offset as u64).next_multiple_of(8);
        if header[17] == RMGR_XLOG && header[16] & 0xF0 == XLOG_SWITCH {
            end = end.next_multiple_of(self.segment_bytes);
        }
        Next::Record { start, end, back, header }
    }
}

/// The history that recovery would follow. This is the control file's timeline or, for a standby,
/// the newest known descendant that does not fork before `from`.
///
/// A standby's control file records a timeline switch only at the next restartpoint. Until then the
/// replay position can be past the fork, and the standby's file of the newer timeline shows that it
/// switched. A standby that replayed the older timeline past the fork has no such file, because
/// PostgreSQL streams it nothing of the newer one.
pub(crate) fn followed_history(
    wal_dir: &Path,
    control: &ControlData,
    standby: bool,
    from: Lsn,
) -> Result<History> {
    let known = control.timeline.max(control.min_recovery_timeline);
    let mut history = read_history(wal_dir, known)?;
    if standby {
        let mut newer = Timeline(known.0 + 1);
        // PostgreSQL also probes newer timelines in sequence.
        while let Ok(next) = read_history(wal_dir, newer) {
            let follows = |end: Lsn| end >= from || has_page(wal_dir, control, newer, from);
            if next.end_of(history.timeline).is_some_and(follows) {
                history = next;
            }
            newer = Timeline(newer.0 + 1);
        }
    }
    Ok(history)
}

/// Whether this timeline's file has the page with the last byte before `end`. A recycled segment
/// has the right name but old pages. At the end of a segment its first page counts, because the
/// pages after a switch to the next one are empty.
pub(crate) fn has_page(
    wal_dir: &Path,
    control: &ControlData,
    timeline: Timeline,
    end: Lsn,
) -> bool {
    let (bytes, block) = (control.wal_segment_bytes, control.wal_block_bytes);
    let last = end.0.saturating_sub(if end.0.is_multiple_of(bytes) { bytes } else { 1 });
    let file = wal_dir.join(segment_name(timeline, last / bytes, bytes));
    let page = last % bytes / block * block;
    let mut header = [0; SHORT_HEADER as usize];
    File::open(file).and_then(|file| file.read_exact_at(&mut header, page)).is_ok()
        && WalPageHeader::parse(&header, last - last % block).is_some()
}

impl Instance {
    /// The timeline and end of the last record in a stopped data directory.
    ///
    /// The scan starts at the latest checkpoint. It reads one record after a clean shutdown, and at
    /// most one checkpoint interval after a crash.
    pub async fn end_of_wal(&self) -> Result<(Timeline, Lsn)> {
        let control = match self.inspect() {
            DataDir::Present(control) => control,
            other => {
                let why = format!("it contains no usable database cluster ({other:?})");
                return Err(self.cannot("read the WAL of", why));
            }
        };
        let standby = control.state.is_standby() || self.is_standby_prepared();
        self.scan(*control, standby, None).await
    }

    /// Finds the end of the WAL, starting at the record at `from` or else at the latest checkpoint.
    pub(crate) async fn scan(
        &self,
        control: ControlData,
        standby: bool,
        from: Option<Lsn>,
    ) -> Result<(Timeline, Lsn)> {
        let (dir, installation) = (self.wal_dir(), self.installation.clone());
        let at = from.unwrap_or(control.checkpoint_lsn);
        let task = tokio::task::spawn_blocking(move || {
            let history = followed_history(&dir, &control, standby, at)?;
            let mut reader = WalReader::new(&dir, &control, &history);
            let (timeline, end) = reader.end_from(at);
            let is_unknown = reader.magic.is_some_and(|magic| overwrite_flag(magic).is_none());
            if is_unknown || !installation.is_tested() {
                // The choice of the timeline depends on the page headers.
                let checkpoint = control.checkpoint_lsn.0;
                if reader.load(checkpoint - checkpoint % control.wal_block_bytes).is_none() {
                    return Err(wal_end::unknown_format("its latest checkpoint cannot be read"));
                }
                let segments = reader.files_from(end);
                wal_end::confirm(&installation, &segments, control.wal_segment_bytes, end)?;
            }
            Ok::<_, Error>((timeline, end))
        });
        let (timeline, end) = task.await.map_err(|e| Error::format("the write-ahead log", e))??;
        if from.is_none() && end == at {
            let why = format!(
                "the latest checkpoint record at {at} is missing or damaged; clone the member again with `sempre reinit MEMBER`"
            );
            return Err(self.cannot("read the WAL of", why));
        }
        Ok((timeline, end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::page_header::{LONG, LONG_HEADER};
    use proptest::{collection::vec, prelude::*};

    #[test]
    fn segments_are_named_as_postgresql_names_them() {
        let bytes = 16 << 20;
        assert_eq!(segment_name(Timeline(1), 1, bytes), "000000010000000000000001");
        assert_eq!(segment_name(Timeline(0x1F), 0x1FF, bytes), "0000001F00000001000000FF");
    }

    /// A control file that records no timeline switch.
    fn old_control() -> ControlData {
        ControlData {
            system_identifier: 1,
            state: crate::ControlState::InArchiveRecovery,
            timeline: Timeline(1),
            checkpoint_lsn: Lsn(0x100_0028),
            redo_lsn: Lsn(0x100_0028),
            min_recovery_lsn: Lsn(0x100_0100),
            min_recovery_timeline: Timeline(1),
            data_checksums: true,
            page_bytes: 8192,
            segment_pages: 131_072,
            wal_log_hints: true,
            wal_segment_bytes: 16 << 20,
            wal_block_bytes: 8192,
            floors: Default::default(),
        }
    }

    #[test]
    fn timeline_switch_is_found_before_the_control_file_records_it() {
        let dir = tempfile::tempdir().unwrap();
        let control = old_control();
        let followed =
            |from: u64| followed_history(dir.path(), &control, true, Lsn(from)).unwrap().timeline;
        let fork = 0x200_4C28u64;
        std::fs::write(dir.path().join("00000002.history"), "1\t0/2004C28\tx\n").unwrap();
        // A newer timeline is known, and the position is at the fork.
        assert_eq!(followed(fork), Timeline(2));
        // The standby replayed the older timeline past the fork.
        assert_eq!(followed(fork + 0x38), Timeline(1));
        // The newer timeline's file first has only recycled pages, then the real page.
        let segment = |timeline| dir.path().join(segment_name(Timeline(timeline), 2, 16 << 20));
        let mut bytes = vec![0u8; 16 << 20];
        std::fs::write(segment(2), &bytes).unwrap();
        assert_eq!(followed(fork + 0x38), Timeline(1));
        let page = 0x4000;
        bytes[page + 8..page + 16].copy_from_slice(&0x200_4000u64.to_le_bytes());
        std::fs::write(segment(2), &bytes).unwrap();
        assert_eq!(followed(fork + 0x38), Timeline(2));
        // A third timeline, first without and then with its file.
        std::fs::write(dir.path().join("00000003.history"), "1\t0/2004C28\tx\n2\t0/2004D00\tx\n")
            .unwrap();
        assert_eq!(followed(0x200_4D00), Timeline(3));
        assert_eq!(followed(0x200_4D38), Timeline(2));
        std::fs::write(segment(3), &bytes).unwrap();
        assert_eq!(followed(0x200_4D38), Timeline(3));
    }

    #[test]
    fn timeline_switch_is_found_at_the_end_of_a_switched_segment() {
        let dir = tempfile::tempdir().unwrap();
        let (control, end) = (old_control(), Lsn(0x400_0000));
        std::fs::write(dir.path().join("00000002.history"), "1\t0/2004C28\tx\n").unwrap();
        // The first file is a recycled one.
        for (address, timeline) in [(0x100_0000_u64, 1), (0x300_0000, 2)] {
            let mut bytes = vec![0u8; 16 << 20];
            bytes[8..16].copy_from_slice(&address.to_le_bytes());
            std::fs::write(dir.path().join(segment_name(Timeline(2), 3, 16 << 20)), bytes).unwrap();
            let history = followed_history(dir.path(), &control, true, end).unwrap();
            let found = WalReader::new(dir.path(), &control, &history).end_from(end);
            assert_eq!(found, (Timeline(timeline), end));
        }
    }

    fn record(previous: u64, body: &[u8]) -> Vec<u8> {
        let mut record = vec![0; RECORD_HEADER];
        record[..4].copy_from_slice(&((RECORD_HEADER + body.len()) as u32).to_le_bytes());
        record[8..16].copy_from_slice(&previous.to_le_bytes());
        record[17] = RMGR_XLOG + 1;
        let crc = crc32c::crc32c_append(crc32c::crc32c(body), &record[..RECORD_CRC_AT]);
        record[RECORD_CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        record.extend_from_slice(body);
        record.resize(record.len().next_multiple_of(8), 0);
        record
    }

    #[test]
    fn scan_continues_after_an_overwritten_record_with_the_flag_of_each_version() {
        const BLOCK: usize = 2048;
        let (begin, first) = (2 * BLOCK as u64, record(0, &[1; 8]));
        let (start, second_page) = (LONG_HEADER as usize, BLOCK + SHORT_HEADER as usize);
        let before = (start + first.len()) as u64;
        let after = (second_page + first.len()) as u64;
        // Up to version 18, flag 4 has another meaning.
        for (magic, flag, end) in [
            (0xD10D_u16, 8_u16, after),
            (0xD118, 8, after),
            (0xD118, 4, before),
            (0xD122, 4, after),
            (0xD1FF, 4, before),
            (0xD1FF, 8, before),
        ] {
            let mut segment = vec![0; 2 * BLOCK];
            let mut put = |at: usize, bytes: &[u8]| {
                segment[at..at + bytes.len()].copy_from_slice(bytes);
            };
            for (page, flags) in [(0, LONG), (BLOCK, flag)] {
                put(page, &[magic.to_le_bytes(), flags.to_le_bytes()].concat());
                put(page + 8, &(begin + page as u64).to_le_bytes());
            }
            put(start, &first);
            put(start + first.len(), &record(begin + LONG_HEADER, &[2; BLOCK])[..100]);
            put(second_page, &record(begin + LONG_HEADER, &[3; 8]));
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join(segment_name(Timeline(1), 1, begin)), segment).unwrap();
            let control = ControlData {
                wal_segment_bytes: begin,
                wal_block_bytes: BLOCK as u64,
                ..old_control()
            };
            let mut reader = WalReader::new(dir.path(), &control, &History::first());
            assert_eq!(reader.end_from(Lsn(begin)).1, Lsn(begin + end), "{magic:X} with {flag}");
        }
    }

    proptest! {
        #[test]
        fn wal_ends_at_the_last_valid_record_despite_trailing_garbage(
            bodies in vec(vec(any::<u8>(), 0..60), 0..9),
            flags in vec(any::<u16>(), 8),
            noise in vec(any::<u8>(), 1..200),
        ) {
            const BLOCK: usize = 2048;
            let bytes = BLOCK * flags.len();
            let begin = bytes as u64;
            let mut segment: Vec<u8> = noise.into_iter().cycle().take(bytes).collect();
            for (page, flags) in segment.as_chunks_mut::<BLOCK>().0.iter_mut().zip(&flags) {
                page[..2].copy_from_slice(&0xD110_u16.to_le_bytes());
                page[2..4].copy_from_slice(&(flags & !LONG).to_le_bytes());
            }
            segment[2..4].copy_from_slice(&LONG.to_le_bytes());
            for at in (0..bytes).step_by(BLOCK) {
                segment[at + 8..at + 16].copy_from_slice(&(begin + at as u64).to_le_bytes());
            }
            let (mut at, mut previous, mut end) = (LONG_HEADER as usize, 0, begin);
            for body in &bodies {
                let record = record(previous, body);
                segment[at..at + record.len()].copy_from_slice(&record);
                previous = begin + at as u64;
                at += record.len();
                end = begin + at as u64;
            }
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join(segment_name(Timeline(1), 1, begin));
            std::fs::write(file, segment).unwrap();
            let control = ControlData {
                wal_segment_bytes: begin,
                wal_block_bytes: BLOCK as u64,
                ..old_control()
            };
            let mut reader = WalReader::new(dir.path(), &control, &History::first());
            let want = (Timeline(1), Lsn(end));
            prop_assert_eq!(reader.end_from(Lsn(begin)), want);
        }
    }
}
