//! Verifies the checksums of PostgreSQL's pages while they are copied (`storage/checksum_impl.h`).
//!
//! A page that is being written may be read half new and half old. So a page with a checksum
//! failure is read again shortly after its file is done. Remaining failures are judged when the
//! backup has ended. A page whose LSN shows that it was written during the backup is restored from
//! the WAL, so its copy does not matter. An LSN after the end of the backup is impossible, and
//! excuses nothing.

use sempre_fs_util::locked;
use sempre_model::Lsn;
use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

/// The page size. Pages of other sizes are not verified.
pub(crate) const PAGE_BYTES: usize = 8192;
/// A concurrent write of a page has finished after this time.
pub(crate) const REREAD_AFTER: Duration = Duration::from_millis(50);
/// The limit on recorded checksum failures.
const BAD_PAGES_MAX: usize = 100_000;
/// The number of failed pages that a message names.
const NAMED_MAX: usize = 8;

const LANES: usize = 32;
const PRIME: u32 = 16_777_619;
const OFFSETS: [u32; LANES] = [
    0x5B1F_36E9,
    0xB852_5960,
    0x02AB_50AA,
    0x1DE6_6D2A,
    0x79FF_467A,
    0x9BB9_F8A3,
    0x217E_7CD2,
    0x83E1_3D2C,
    0xF8D4_474F,
    0xE39E_B970,
    0x42C6_AE16,
    0x9932_16FA,
    0x7B09_3B5D,
    0x98DA_FF3C,
    0xF718_902A,
    0x0B1C_9CDB,
    0xE58F_764B,
    0x1876_36BC,
    0x5D7B_3BB1,
    0xE73D_E7DE,
    0x92BE_C979,
    0xCCA6_C0B2,
    0x304A_0979,
    0x85AA_43D4,
    0x7831_25BB,
    0x6CA8_EAA2,
    0xE407_EAC6,
    0x4B5C_FC3E,
    0x9FBF_8C76,
    0x15CA_20BE,
    0xF2CA_9FD3,
    0x959B_D756,
];

fn mixed(sum: u32, value: u32) -> u32 {
    let mixed = sum ^ value;
    mixed.wrapping_mul(PRIME) ^ (mixed >> 17)
}

/// The checksum of the page with this block number in its relation.
fn checksum(page: &[u8], number: u32) -> u16 {
    let mut sums = OFFSETS;
    for (row, words) in page.as_chunks::<{ 4 * LANES }>().0.iter().enumerate() {
        let mut values = [0; LANES];
        for (value, word) in values.iter_mut().zip(words.as_chunks().0) {
            *value = u32::from_le_bytes(*word);
        }
        if row == 0 {
            // Exclude the stored checksum, in the lower half of the third word.
            values[2] &= 0xFFFF_0000;
        }
        for (sum, value) in sums.iter_mut().zip(values) {
            *sum = mixed(*sum, value);
        }
    }
    for sum in &mut sums {
        *sum = mixed(mixed(*sum, 0), 0);
    }
    let all = sums.iter().fold(0, |all, sum| all ^ sum) ^ number;
    u16::try_from(all % 65_535).expect("it is less") + 1
}

fn short(page: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([page[at], page[at + 1]])
}

/// Whether the checksum is correct. Pages that were never initialized have none.
fn is_valid(page: &[u8], number: u32) -> bool {
    short(page, 14) == 0 || short(page, 8) == checksum(page, number)
}

/// Whether the server would accept the page as block `number` of a relation. A page that was never
/// initialized must be all zeros.
pub fn is_intact_page(page: &[u8], number: u32, has_checksums: bool) -> bool {
    const ZEROS: [u8; 1024] = [0; 1024];
    const VALID_FLAGS: u16 = 0x0007;
    let [flags, lower, upper, special] = [10, 12, 14, 16].map(|at| short(page, at));
    if upper == 0 {
        return page.chunks(ZEROS.len()).all(|part| *part == ZEROS[..part.len()]);
    }
    flags & !VALID_FLAGS == 0
        && lower <= upper
        && upper <= special
        && usize::from(special) <= page.len()
        && special.is_multiple_of(8)
        && (!has_checksums || is_valid(page, number))
}

/// Stores the checksum for block `number`, unless the page was never initialized.
pub fn set_page_checksum(page: &mut [u8], number: u32) {
    if short(page, 14) != 0 {
        let sum = checksum(page, number);
        page[8..10].copy_from_slice(&sum.to_le_bytes());
    }
}

/// The page's LSN.
pub fn page_lsn(page: &[u8]) -> Lsn {
    let half = |at: usize| u64::from(short(page, at)) | u64::from(short(page, at + 2)) << 16;
    Lsn(half(0) << 32 | half(4))
}

/// The block number of the first page that has a checksum failure, and was last written before
/// `start`. `content` begins with block `first` of a relation.
pub(crate) fn first_wrong_page(content: &[u8], first: u32, start: Lsn) -> Option<u32> {
    let mut pages = content.as_chunks::<PAGE_BYTES>().0.iter().zip(first..);
    pages
        .find(|&(page, number)| page_lsn(page) < start && !is_valid(page, number))
        .map(|(_, number)| number)
}

/// The segment number of a relation file. None for other files, which have no pages.
pub(crate) fn segment_of(path: &str) -> Option<u32> {
    let is_in_database = ["base/", "global/", "pg_tblspc/"].iter().any(|b| path.starts_with(b));
    let name = path.rsplit('/').next()?;
    let (name, segment) = match name.split_once('.') {
        Some((name, segment)) => (name, segment.parse().ok()?),
        None => (name, 0),
    };
    let (digits, fork) = name.split_once('_').unwrap_or((name, "main"));
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let is_fork = ["main", "fsm", "vm", "init"].contains(&fork);
    (is_in_database && is_number && is_fork).then_some(segment)
}

/// A page with a checksum failure.
#[derive(Clone, Debug)]
struct BadPage {
    path: Arc<str>,
    number: u32,
    position: Lsn,
}

/// The checksum failures that all threads have found.
#[derive(Debug, Default)]
pub(crate) struct BadPages(Mutex<Vec<BadPage>>);

/// The checksum failures that concurrent writes do not explain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WrongPages {
    /// Their number.
    pub pages: u64,
    /// Descriptions of the first ones.
    pub named: Vec<String>,
}

impl std::fmt::Display for WrongPages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (pages, named) = (self.pages, self.named.join(", "));
        let more = if self.named.len() as u64 == pages { "" } else { ", ..." };
        write!(f, "checksum failures in {pages} pages: {named}{more}")
    }
}

impl BadPages {
    /// The failed pages that were not written between `start` and `stop`.
    pub(crate) fn not_restored_by_wal(&self, start: Lsn, stop: Lsn) -> WrongPages {
        let bad_pages = locked(&self.0);
        let mut wrong: Vec<_> = bad_pages
            .iter()
            .filter(|bad_page| !(start..=stop).contains(&bad_page.position))
            .collect();
        wrong.sort_by_key(|bad_page| (bad_page.path.clone(), bad_page.number));
        let word = |bad_page: &&BadPage| format!("{} in {}", bad_page.number, bad_page.path);
        let named = wrong.iter().take(NAMED_MAX).map(word).collect();
        WrongPages { pages: wrong.len() as u64, named }
    }
}

/// Verifies the pages of one file.
pub(crate) struct PageVerifier {
    path: Arc<str>,
    first: u32,
    /// The offsets of pages that failed the first check.
    suspects: Vec<u64>,
    pub(crate) checked: u64,
}

impl PageVerifier {
    /// None if the file has no pages.
    pub(crate) fn of(path: &str, segment_pages: u32) -> Option<Self> {
        let first = segment_of(path)?.checked_mul(segment_pages)?;
        Some(Self { path: path.into(), first, suspects: Vec::new(), checked: 0 })
    }

    fn number(&self, offset: u64) -> u32 {
        let number = u32::try_from(offset / PAGE_BYTES as u64).unwrap_or(u32::MAX);
        self.first.saturating_add(number)
    }

    /// Verifies a part of the file. `offset` is a multiple of the page size.
    pub(crate) fn verify(&mut self, offset: u64, part: &[u8]) {
        for (index, page) in part.as_chunks::<PAGE_BYTES>().0.iter().enumerate() {
            let offset = offset + (index * PAGE_BYTES) as u64;
            if !is_valid(page, self.number(offset)) {
                self.suspects.push(offset);
            }
            self.checked += 1;
        }
    }

    /// Reads the failed pages again, and records those that still fail.
    pub(crate) fn finish(self, file: &File, bad_pages: &BadPages) -> io::Result<()> {
        if self.suspects.is_empty() {
            return Ok(());
        }
        thread::sleep(REREAD_AFTER);
        let mut page = [0; PAGE_BYTES];
        for offset in &self.suspects {
            match file.read_exact_at(&mut page, *offset) {
                // The file was truncated meanwhile.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => continue,
                read => read?,
            }
            let number = self.number(*offset);
            if is_valid(&page, number) {
                continue;
            }
            let bad_page = BadPage { path: self.path.clone(), number, position: page_lsn(&page) };
            let mut bad_pages = locked(&bad_pages.0);
            if bad_pages.len() < BAD_PAGES_MAX {
                bad_pages.push(bad_page);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_with_pages_are_known_by_their_names() {
        for (path, segment) in [
            ("base/5/16384", Some(0)),
            ("base/5/16384.7", Some(7)),
            ("global/1262_fsm", Some(0)),
            ("pg_tblspc/16399/PG_15_202209061/5/16400_vm.1", Some(1)),
            ("base/5/16384_init", Some(0)),
            ("base/5/PG_VERSION", None),
            ("base/5/pg_filenode.map", None),
            ("global/pg_control", None),
            ("pg_xact/0000", None),
            ("base/5/16384_other", None),
        ] {
            assert_eq!(segment_of(path), segment, "{path}");
        }
    }

    #[test]
    fn page_is_intact_with_a_sane_header_and_its_checksum_or_all_zeros() {
        for bytes in [1024, PAGE_BYTES, 32_768] {
            let mut page = vec![0; bytes];
            assert!(is_intact_page(&page, 7, true));
            page[600] = 1;
            assert!(!is_intact_page(&page, 7, false), "data without a header");
            for (at, value) in [(12, 24), (14, 512), (16, bytes as u16)] {
                page[at..at + 2].copy_from_slice(&value.to_le_bytes());
            }
            assert!(is_intact_page(&page, 7, false) && !is_intact_page(&page, 7, true));
            set_page_checksum(&mut page, 7);
            assert!(is_intact_page(&page, 7, true) && !is_intact_page(&page, 8, true));
            page[13] = 0xFF;
            assert!(!is_intact_page(&page, 7, false), "the free space ends before it begins");
        }
    }

    #[test]
    fn only_pages_written_during_the_backup_are_excused() {
        let bad_pages = BadPages::default();
        let bad_page = |number: u32| BadPage {
            path: "base/5/1".into(),
            number,
            position: Lsn(u64::from(number)),
        };
        bad_pages.0.lock().unwrap().extend([20, 3, 10, 15, 21].map(bad_page));
        let wrong = bad_pages.not_restored_by_wal(Lsn(10), Lsn(20));
        let said = "checksum failures in 2 pages: 3 in base/5/1, 21 in base/5/1";
        assert_eq!(wrong.to_string(), said);
    }
}
