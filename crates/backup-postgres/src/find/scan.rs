//! Follows the transactions in a stream of WAL records. Pure.

use super::{
    catalog::{Catalog, PG_CLASS, PG_DATABASE, is_invalid_database},
    classify::{Commit, Report, Work},
    heap::{self, DELETE, HOT_UPDATE, IN_PLACE, INSERT, UPDATE},
    wal::{Record, RelationFile, TransactionEnd, u32_at},
};
use sempre_backup_jobs::undo::Operation;
use sempre_model::Lsn;
use std::collections::HashMap;

/// Resource managers.
pub(super) const TRANSACTION: u8 = 1;
pub(super) const DATABASE: u8 = 4;
pub(super) const TABLESPACE: u8 = 5;
const RELATION_MAP: u8 = 7;
const STANDBY: u8 = 8;
pub(super) const HEAP: u8 = 10;
/// The limit on open transactions and subtransactions, which need about 150 bytes each.
const OPEN_MAX: usize = 400_000;

pub(super) struct Scan<'a> {
    pub report: Report<'a>,
    catalog: Catalog,
    major: u32,
    /// Earlier commits cannot be undone with this backup.
    from: Lsn,
    open: HashMap<u32, Work>,
    /// For each database that DROP DATABASE has marked as invalid, the record before the mark.
    invalidated: HashMap<u32, Lsn>,
}

impl<'a> Scan<'a> {
    pub fn new(report: Report<'a>, catalog: Catalog, major: u32, from: Lsn) -> Self {
        let mut open = HashMap::<u32, Work>::new();
        // A transaction may have dropped or truncated a table before the backup began.
        for database in catalog.rows(0, PG_DATABASE).map(heap::Version::oid) {
            let deleters = catalog.tables(database).filter_map(|table| table.version.xmax);
            deleters
                .for_each(|xid| open.entry(xid).or_default().changes_tables_of = Some(database));
        }
        Self { report, catalog, major, from, open, invalidated: HashMap::new() }
    }

    /// Processes the next record.
    pub fn record(&mut self, at: Lsn, bytes: &[u8]) {
        if Record::decode(bytes, self.major)
            .and_then(|record| self.decoded(at, &record, bytes.len()))
            .is_none()
        {
            self.report.unreadable(at);
        }
    }

    fn decoded(&mut self, at: Lsn, record: &Record<'_>, bytes: usize) -> Option<()> {
        for block in record.blocks.iter().filter(|block| block.image.is_some()) {
            if self.catalog.catalog_in(block.file).is_some() {
                self.catalog.load(block.file, block.number, &block.image?.page()?);
            }
        }
        if let Some(work) = self.work(record) {
            work.bytes += bytes as u64;
        }
        let field = |at| u32_at(record.data, at);
        match (record.manager, record.info & 0x70) {
            (HEAP, operation @ (INSERT | DELETE | UPDATE | HOT_UPDATE | IN_PLACE)) => {
                self.heap(record, record.block(0)?.file, operation);
            }
            // COMMIT and COMMIT PREPARED.
            (TRANSACTION, 0x00 | 0x30) => {
                self.commit(at, TransactionEnd::decode(record, self.major)?)
            }
            // ABORT, also of a subtransaction, and ABORT PREPARED.
            (TRANSACTION, 0x20 | 0x40) => {
                TransactionEnd::decode(record, self.major)?
                    .xids
                    .iter()
                    .for_each(|xid| drop(self.open.remove(xid)));
            }
            (DATABASE, 0x00) => self.catalog.copy_database(field(8)?, field(0)?),
            (DATABASE, 0x10) if self.major >= 15 => self.catalog.expect_database(field(0)?),
            (RELATION_MAP, _) => self.catalog.set_map(field(0)?, record.data.get(12..)?)?,
            // The list of running transactions. Those that a crash ended have no abort record.
            (STANDBY, 0x10) => {
                let oldest = field(16)?;
                self.open.retain(|xid, _| xid.wrapping_sub(oldest).cast_signed() >= 0);
            }
            _ => {}
        }
        Some(())
    }

    fn work(&mut self, record: &Record<'_>) -> Option<&mut Work> {
        if record.xid == 0 {
            return None;
        }
        if self.open.len() >= OPEN_MAX && !self.open.contains_key(&record.xid) {
            self.report.note(format!(
                "more than {OPEN_MAX} transactions and subtransactions were open together; the \
                 operations of the others are missing"
            ));
            return None;
        }
        Some(self.open.entry(record.xid).or_default())
    }

    fn heap(&mut self, record: &Record<'_>, file: RelationFile, operation: u8) -> Option<()> {
        let Some(catalog) = self.catalog.catalog_in(file) else {
            let flags = record.data.get(7).copied().unwrap_or(0);
            let operation = match operation {
                // INSERT ... ON CONFLICT took back its own row.
                DELETE if flags & 0x08 != 0 => return None,
                // REPACK (CONCURRENTLY) repeated a deletion in its copy of the table.
                DELETE if self.major >= 19 && flags & 0x20 != 0 => return None,
                // An UPDATE moved the row to another partition.
                DELETE if flags & 0x10 != 0 => Operation::Update,
                DELETE => Operation::Delete,
                UPDATE | HOT_UPDATE => Operation::Update,
                _ => return None,
            };
            self.work(record).filter(|_| file.database != 0)?.count(file, operation, 1);
            return Some(());
        };
        let row = self.catalog.apply(file, record)?;
        match (catalog, operation) {
            (PG_CLASS, DELETE | UPDATE | HOT_UPDATE) => {
                self.work(record)?.changes_tables_of = Some(file.database);
            }
            (PG_DATABASE, IN_PLACE) if is_invalid_database(&row.data, self.major) => {
                self.invalidated.entry(row.oid()).or_insert(record.previous);
            }
            (PG_DATABASE, DELETE) => {
                let before = self.invalidated.get(&row.oid()).copied().unwrap_or(record.previous);
                self.work(record)?.drops_database = Some((row.oid(), before));
            }
            _ => {}
        }
        Some(())
    }

    fn commit(&mut self, at: Lsn, end: TransactionEnd) {
        let mut work = Work::default();
        end.xids.iter().filter_map(|xid| self.open.remove(xid)).for_each(|part| work.add(part));
        if at >= self.from {
            self.report.commit(&Commit { end: &end, work: &work, catalog: &self.catalog });
        }
        for xid in &end.xids {
            self.catalog.uncommitted.remove(xid);
        }
        if let Some((database, _)) = work.drops_database {
            self.catalog.remove_database(database);
            self.invalidated.remove(&database);
        }
    }
}
