//! The header of a WAL page, whose layout is the same in PostgreSQL 14 to 19. Pure.

/// The size of a header. The first page of a segment has the long header.
pub(crate) const SHORT_HEADER: u64 = 24;
pub(crate) const LONG_HEADER: u64 = 40;
/// Page flags: the page continues a record, or has the long header.
const FIRST_IS_CONTINUATION: u16 = 1;
pub(crate) const LONG: u16 = 2;
pub(crate) const DEFAULT_PAGE_BYTES: u64 = 8192;

/// The header of a WAL page.
#[derive(Clone, Copy, Debug)]
pub struct WalPageHeader {
    pub(crate) magic: u16,
    flags: u16,
    remaining: u32,
}

impl WalPageHeader {
    /// Parses the page at this position of the WAL. Returns `None` if the page was not written: it
    /// is empty, or left from the earlier use of a recycled segment.
    pub fn parse(page: &[u8], position: u64) -> Option<Self> {
        (u64::from_le_bytes(field(page, 8)?) == position).then_some(Self {
            magic: u16::from_le_bytes(field(page, 0)?),
            flags: u16::from_le_bytes(field(page, 2)?),
            remaining: u32::from_le_bytes(field(page, 16)?),
        })
    }

    /// The page size that the first header of a segment states, or else the default.
    pub fn page_bytes(segment: &[u8]) -> u64 {
        let stated = field(segment, 36).map(|bytes| u64::from(u32::from_le_bytes(bytes)));
        let valid = stated.filter(|n| n.is_power_of_two() && (1024..=65_536).contains(n));
        valid.unwrap_or(DEFAULT_PAGE_BYTES)
    }

    /// The size of the header that the page at this position must have.
    pub fn bytes_at(position: u64, segment_bytes: u64) -> u64 {
        if position.is_multiple_of(segment_bytes) { LONG_HEADER } else { SHORT_HEADER }
    }

    /// The size of this header.
    pub fn bytes(self) -> u64 {
        if self.flags & LONG != 0 { LONG_HEADER } else { SHORT_HEADER }
    }

    /// The bytes that remain of a record from earlier pages, if the page continues one.
    pub fn continued(self) -> Option<u64> {
        (self.flags & FIRST_IS_CONTINUATION != 0).then_some(self.remaining.into())
    }

    /// Whether the page overwrites the rest of an incomplete record.
    pub(crate) fn overwrites(self) -> bool {
        overwrite_flag(self.magic).is_some_and(|flag| self.flags & flag != 0)
    }
}

fn field<const N: usize>(page: &[u8], at: usize) -> Option<[u8; N]> {
    page.get(at..)?.first_chunk().copied()
}

/// The flag of [`WalPageHeader::overwrites`]. `None` if the magic number is not that of PostgreSQL
/// 14 to 19.
pub(crate) fn overwrite_flag(magic: u16) -> Option<u16> {
    match magic {
        0xD10D | 0xD110 | 0xD113 | 0xD116 | 0xD118 => Some(8),
        0xD122 => Some(4),
        _ => None,
    }
}
