//! Assembles and decodes WAL records. Pure.
//!
//! The repository authenticates its contents, so checksums are not verified here.

use sempre_model::Lsn;
use sempre_postgres::WalPageHeader;

/// The size of a page of WAL or of a relation.
pub(super) const PAGE_BYTES: usize = 8192;
const RECORD_HEADER: usize = 24;
/// Larger records are skipped. Only a commit with millions of subtransactions is both that large
/// and relevant.
const RECORD_MAX_BYTES: usize = 32 << 20;

/// Reads little-endian fields.
pub(super) struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    pub fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    pub fn u8(&mut self) -> Option<u8> {
        Some(self.take(1)?[0])
    }

    pub fn u16(&mut self) -> Option<u16> {
        Some(u16::from_le_bytes(self.take(2)?.try_into().ok()?))
    }

    pub fn u32(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.take(4)?.try_into().ok()?))
    }

    pub fn u64(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.take(8)?.try_into().ok()?))
    }

    /// An array that begins with its length.
    pub fn array(&mut self, item_bytes: usize) -> Option<&'a [u8]> {
        let count = self.u32()? as usize;
        self.take(count * item_bytes)
    }
}

pub(super) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Fields(bytes.get(at..)?).u16()
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Fields(bytes.get(at..)?).u32()
}

/// Joins the parts of records from consecutive segments.
#[derive(Default)]
pub(super) struct Reader {
    start: Lsn,
    bytes: Vec<u8>,
    /// The bytes of the current record that later pages have.
    missing: usize,
    is_skipped: bool,
}

impl Reader {
    /// Passes each record that ends in `segment` to `visit`. The segment may be incomplete. A record
    /// that is too large is passed without content.
    pub fn read(&mut self, start: Lsn, segment: &[u8], visit: &mut impl FnMut(Lsn, &[u8])) {
        let page_bytes = WalPageHeader::page_bytes(segment) as usize;
        for (number, page) in segment.chunks(page_bytes).enumerate() {
            let address = start.0 + (number * page_bytes) as u64;
            if self.page(address, page, visit).is_none() {
                self.missing = 0;
            }
        }
    }

    /// The start and the length of a record whose end has not been read yet.
    pub fn incomplete(&self) -> Option<(Lsn, usize)> {
        (self.missing > 0).then_some((self.start, self.bytes.len() + self.missing))
    }

    /// Reads one page. `None` if it was not written, or if the WAL ends in it.
    pub fn page(
        &mut self,
        address: u64,
        page: &[u8],
        visit: &mut impl FnMut(Lsn, &[u8]),
    ) -> Option<()> {
        let header = WalPageHeader::parse(page, address)?;
        let (mut at, continued) =
            (header.bytes() as usize, header.continued().unwrap_or(0) as usize);
        if continued != self.missing {
            // The record began before the search, or a crash left the previous one incomplete.
            self.missing = 0;
            at += continued.next_multiple_of(8);
        }
        while at < page.len() {
            if self.missing == 0 {
                self.missing = u32_at(page, at).filter(|n| *n as usize >= RECORD_HEADER)? as usize;
                (self.start, self.is_skipped) =
                    (Lsn(address + at as u64), self.missing > RECORD_MAX_BYTES);
                self.bytes.clear();
            }
            let part = &page[at..page.len().min(at + self.missing)];
            if !self.is_skipped {
                self.bytes.extend_from_slice(part);
            }
            self.missing -= part.len();
            at = (at + part.len()).next_multiple_of(8);
            if self.missing == 0 {
                visit(self.start, &self.bytes);
            }
        }
        Some(())
    }
}

/// The file of a relation. File numbers are unique only within a tablespace, but a collision needs
/// a wraparound of OIDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RelationFile {
    /// The OID of the database, or 0 for a shared catalog.
    pub database: u32,
    pub number: u32,
}

/// A record's reference to a page of a main fork.
#[derive(Default)]
pub(super) struct Block<'a> {
    pub id: u8,
    pub tablespace: u32,
    pub file: RelationFile,
    pub number: u32,
    /// The page after the change.
    pub image: Option<Image<'a>>,
    pub data: &'a [u8],
}

/// A full-page image.
#[derive(Clone, Copy, Default)]
pub(super) struct Image<'a> {
    pub bytes: &'a [u8],
    pub hole_at: usize,
    pub hole_bytes: usize,
    pub compression: Compression,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Compression {
    #[default]
    None,
    Pglz,
    Lz4,
    Zstd,
}

/// A decoded record.
pub(super) struct Record<'a> {
    pub xid: u32,
    /// The start of the previous record.
    pub previous: Lsn,
    pub info: u8,
    /// The resource manager.
    pub manager: u8,
    pub blocks: Vec<Block<'a>>,
    pub data: &'a [u8],
}

impl<'a> Record<'a> {
    /// Decodes a record of a server of this major version.
    pub fn decode(bytes: &'a [u8], major: u32) -> Option<Self> {
        let mut fields = Fields(bytes.get(4..)?);
        let (xid, previous) = (fields.u32()?, Lsn(fields.u64()?));
        let (info, manager) = (fields.u8()?, fields.u8()?);
        fields.take(6)?;
        let (mut headers, mut file, mut payload) = (Vec::new(), RelationFile::default(), 0);
        let mut tablespace = 0;
        while fields.0.len() > payload {
            match fields.u8()? {
                255 => payload += usize::from(fields.u8()?),
                254 => payload += fields.u32()? as usize,
                // The replication origin, and the top-level transaction.
                253 => drop(fields.u16()?),
                252 => drop(fields.u32()?),
                id => {
                    let (flags, data_bytes) = (fields.u8()?, usize::from(fields.u16()?));
                    let (image_bytes, image) = match flags & 0x10 {
                        0 => (0, None),
                        _ => image_header(&mut fields, major).map(|(n, image)| (n, Some(image)))?,
                    };
                    if flags & 0x80 == 0 {
                        tablespace = fields.u32()?;
                        file = RelationFile { database: fields.u32()?, number: fields.u32()? };
                    }
                    let number = fields.u32()?;
                    let block = Block { id, tablespace, file, number, image, data: &[] };
                    headers.push((block, flags & 0x0F == 0, image_bytes, data_bytes));
                    payload += image_bytes + data_bytes;
                }
            }
        }
        let mut blocks = Vec::with_capacity(headers.len());
        for (block, is_main_fork, image_bytes, data_bytes) in headers {
            let (bytes, data) = (fields.take(image_bytes)?, fields.take(data_bytes)?);
            if is_main_fork {
                blocks.push(Block {
                    image: block.image.map(|i| Image { bytes, ..i }),
                    data,
                    ..block
                });
            }
        }
        Some(Self { xid, previous, info, manager, blocks, data: fields.0 })
    }

    pub fn block(&self, id: u8) -> Option<&Block<'a>> {
        self.blocks.iter().find(|block| block.id == id)
    }
}

/// The stored size of an image, and its description.
fn image_header(fields: &mut Fields<'_>, major: u32) -> Option<(usize, Image<'static>)> {
    let (length, hole_at) = (usize::from(fields.u16()?), usize::from(fields.u16()?));
    let flags = fields.u8()?;
    let compression = match (major, flags) {
        (..=14, _) if flags & 0x02 != 0 => Compression::Pglz,
        (..=14, _) => Compression::None,
        _ if flags & 0x04 != 0 => Compression::Pglz,
        _ if flags & 0x08 != 0 => Compression::Lz4,
        _ if flags & 0x10 != 0 => Compression::Zstd,
        _ => Compression::None,
    };
    let hole_bytes = match compression {
        _ if flags & 0x01 == 0 => 0,
        Compression::None => PAGE_BYTES.checked_sub(length)?,
        _ => usize::from(fields.u16()?),
    };
    Some((length, Image { bytes: &[], hole_at, hole_bytes, compression }))
}

/// The content of a commit or abort record.
pub(super) struct TransactionEnd {
    pub unix_ms: u64,
    /// The top-level transaction.
    pub xid: u32,
    /// The transaction and its subtransactions, sorted.
    pub xids: Vec<u32>,
}

impl TransactionEnd {
    pub fn decode(record: &Record<'_>, major: u32) -> Option<Self> {
        /// PostgreSQL's epoch, 2000-01-01, in ms since 1970.
        const EPOCH_MS: u64 = 946_684_800_000;
        let mut fields = Fields(record.data);
        let unix_ms = fields.u64()? / 1000 + EPOCH_MS;
        let parts = if record.info & 0x80 != 0 { fields.u32()? } else { 0 };
        if parts & 0x01 != 0 {
            let _database = fields.take(8)?;
        }
        let children = if parts & 0x02 != 0 { fields.array(4)? } else { &[] };
        // Dropped files, dropped statistics and cache invalidations.
        for (part, item_bytes) in
            [(0x04, 12), (0x100, if major >= 18 { 16 } else { 12 }), (0x08, 16)]
        {
            if parts & part != 0 {
                fields.array(item_bytes)?;
            }
        }
        let xid = if parts & 0x10 != 0 { fields.u32()? } else { record.xid };
        let mut xids: Vec<u32> =
            children.chunks(4).filter_map(|x| u32_at(x, 0)).chain([xid]).collect();
        xids.sort_unstable();
        Some(Self { unix_ms, xid, xids })
    }
}
