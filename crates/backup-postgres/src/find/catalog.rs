//! The names of databases and tables at the current position of a search. Pure.
//!
//! At `wal_level = replica`, a record names only a file. So four system catalogs are read from a
//! base backup, and their changes are replayed. A row version is visible if its creator has
//! committed and its deleter has not.

use super::{
    heap::{self, Heap, Key, Version},
    wal::{Fields, Record, RelationFile, u32_at},
};
use std::collections::{HashMap, HashSet};

pub(super) const PG_CLASS: u32 = 1259;
pub(super) const PG_DATABASE: u32 = 1262;
pub(super) const PG_INHERITS: u32 = 2611;
pub(super) const PG_NAMESPACE: u32 = 2615;
/// Lower OIDs belong to system objects.
const FIRST_USER_OID: u32 = 16_384;
/// The ID of the encoding LATIN1.
const LATIN1: u32 = 8;
/// The limit on the depth of partitioning, which stops a loop in damaged data.
const DEPTH_MAX: usize = 32;

/// A version of a row of `pg_class`.
#[derive(Clone, Copy)]
pub(super) struct Relation<'a> {
    pub version: &'a Version,
    pub oid: u32,
    pub file: u32,
    pub tablespace: u32,
    /// The table whose rewrite this transient table receives, or 0.
    pub rewrites: u32,
    kind: u8,
}

/// The offset of `relpersistence`. PostgreSQL 18 added a column before it.
fn persistence_at(major: u32) -> usize {
    if major >= 18 { 118 } else { 114 }
}

impl<'a> Relation<'a> {
    fn of(version: &'a Version, major: u32) -> Option<Self> {
        let (data, at) = (&*version.data, persistence_at(major));
        Some(Self {
            version,
            oid: u32_at(data, 0)?,
            file: u32_at(data, heap::FILE_AT)?,
            tablespace: u32_at(data, 92)?,
            rewrites: u32_at(data, at + 14)?,
            kind: data[at + 1],
        })
    }

    /// Whether it is an ordinary or partitioned table of a user.
    pub fn is_user_table(&self) -> bool {
        matches!(self.kind, b'r' | b'p') && self.oid >= FIRST_USER_OID && self.rewrites == 0
    }
}

/// The catalogs of one database, or the shared one.
#[derive(Clone, Default)]
struct Database {
    /// The catalog and the content of each file. A rewrite adds a file, which is used once the
    /// rewrite has committed.
    files: HashMap<u32, (u32, Heap)>,
    /// The files of the catalogs that have no file number in `pg_class`, by OID.
    mapped: HashMap<u32, u32>,
}

pub(super) struct Catalog {
    major: u32,
    databases: HashMap<u32, Database>,
    /// The transactions that changed a catalog, and are in progress or have aborted.
    pub uncommitted: HashSet<u32>,
}

/// Keeps the rows of `pg_class` whose files can have heap records, and partitioned tables.
fn filter(catalog: u32, major: u32) -> impl Fn(&[u8]) -> bool {
    let at = persistence_at(major);
    move |data| {
        catalog != PG_CLASS
            || matches!(data.get(at..at + 2), Some([b'p' | b'u', b'r' | b'p' | b't' | b'm']))
    }
}

impl Catalog {
    pub fn new(major: u32) -> Self {
        Self { major, databases: HashMap::new(), uncommitted: HashSet::new() }
    }

    /// Follows the changes of a file from now on.
    pub fn track(&mut self, file: RelationFile, catalog: u32) {
        let files = &mut self.databases.entry(file.database).or_default().files;
        files.entry(file.number).or_insert_with(|| (catalog, Heap::default()));
    }

    /// Takes the content of a `pg_filenode.map`.
    pub fn set_map(&mut self, database: u32, content: &[u8]) -> Option<()> {
        let pairs = Fields(content.get(4..)?).array(8)?.chunks(8);
        let mapped: HashMap<u32, u32> =
            pairs.filter_map(|p| u32_at(p, 0).zip(u32_at(p, 4))).collect();
        let catalog = if database == 0 { PG_DATABASE } else { PG_CLASS };
        self.track(RelationFile { database, number: *mapped.get(&catalog)? }, catalog);
        self.databases.get_mut(&database)?.mapped = mapped;
        Some(())
    }

    /// Copies the catalogs of a template.
    pub fn copy_database(&mut self, from: u32, to: u32) {
        if let Some(template) = self.databases.get(&from).cloned() {
            self.databases.insert(to, template);
        }
    }

    /// Prepares for a database that is copied page by page. The WAL does not name the template, so
    /// the file numbers of all databases are followed.
    pub fn expect_database(&mut self, database: u32) {
        let all = self.databases.values().flat_map(|known| &known.files);
        let files: Vec<_> = all.map(|(number, (catalog, _))| (*number, *catalog)).collect();
        self.databases.remove(&database);
        for (number, catalog) in
            files.into_iter().filter(|(_, c)| matches!(*c, PG_NAMESPACE | PG_INHERITS))
        {
            self.track(RelationFile { database, number }, catalog);
        }
    }

    pub fn remove_database(&mut self, database: u32) {
        self.databases.remove(&database);
    }

    /// The catalog that is stored in a file, if it is followed.
    pub fn catalog_in(&self, file: RelationFile) -> Option<u32> {
        Some(self.databases.get(&file.database)?.files.get(&file.number)?.0)
    }

    /// Replaces a page of a followed file.
    pub fn load(&mut self, file: RelationFile, number: u32, page: &[u8]) -> Option<()> {
        let (catalog, heap) =
            self.databases.get_mut(&file.database)?.files.get_mut(&file.number)?;
        heap.load(number, page, &filter(*catalog, self.major));
        Some(())
    }

    /// Applies a heap record to a followed file. Returns the version that it created or changed.
    pub fn apply(&mut self, file: RelationFile, record: &Record<'_>) -> Option<Version> {
        let (catalog, heap) =
            self.databases.get_mut(&file.database)?.files.get_mut(&file.number)?;
        let (catalog, operation) = (*catalog, record.info & heap::OPERATION);
        if operation != heap::IN_PLACE {
            self.uncommitted.insert(record.xid);
        }
        let position = heap.apply(record, &filter(catalog, self.major))?;
        let version = heap.get(position)?.clone();
        if catalog == PG_CLASS && operation == heap::INSERT {
            // The file of a new table has the table's OID as its number.
            let Relation { oid: number, rewrites, .. } = Relation::of(&version, self.major)?;
            let database = if rewrites == PG_DATABASE { 0 } else { file.database };
            if [PG_CLASS, PG_DATABASE, PG_INHERITS, PG_NAMESPACE].contains(&rewrites) {
                self.track(RelationFile { database, number }, rewrites);
            }
        }
        Some(version)
    }

    /// The current file of a catalog.
    pub fn file_of(&self, database: u32, catalog: u32) -> Option<RelationFile> {
        let number = match catalog {
            PG_CLASS | PG_DATABASE => *self.databases.get(&database)?.mapped.get(&catalog)?,
            _ => self.table(database, Key::Oid(catalog))?.file,
        };
        Some(RelationFile { database, number })
    }

    /// Whether a file belongs to a catalog that has no file number in `pg_class`.
    pub fn is_mapped(&self, file: RelationFile) -> bool {
        self.databases
            .get(&file.database)
            .is_some_and(|d| d.mapped.values().any(|n| *n == file.number))
    }

    fn heap(&self, database: u32, catalog: u32) -> Option<&Heap> {
        let file = self.file_of(database, catalog)?;
        Some(&self.databases.get(&database)?.files.get(&file.number)?.1)
    }

    /// All versions in a catalog.
    pub fn versions(&self, database: u32, catalog: u32) -> impl Iterator<Item = &Version> {
        self.heap(database, catalog).into_iter().flat_map(Heap::all)
    }

    pub fn is_visible(&self, version: &Version) -> bool {
        !self.uncommitted.contains(&version.xmin)
            && version.xmax.is_none_or(|xmax| self.uncommitted.contains(&xmax))
    }

    /// The visible rows of a catalog.
    pub fn rows(&self, database: u32, catalog: u32) -> impl Iterator<Item = &Version> {
        self.versions(database, catalog).filter(|version| self.is_visible(version))
    }

    /// The versions in `pg_class` that have this key.
    pub fn relations(&self, database: u32, key: Key) -> impl Iterator<Item = Relation<'_>> {
        let versions = self.heap(database, PG_CLASS).into_iter().flat_map(move |h| h.find(key));
        versions.filter_map(|version| Relation::of(version, self.major))
    }

    /// The visible row of `pg_class` that has this key.
    pub fn table(&self, database: u32, key: Key) -> Option<Relation<'_>> {
        self.relations(database, key).find(|relation| self.is_visible(relation.version))
    }

    /// The visible rows of `pg_class`.
    pub fn tables(&self, database: u32) -> impl Iterator<Item = Relation<'_>> {
        self.rows(database, PG_CLASS).filter_map(|version| Relation::of(version, self.major))
    }

    fn row(&self, database: u32, catalog: u32, oid: u32) -> Option<&Version> {
        self.heap(database, catalog)?.find(Key::Oid(oid)).find(|row| self.is_visible(row))
    }

    /// A table, followed by its ancestors. Of several parents, only one is followed.
    pub fn lineage<'a>(&'a self, database: u32, table: Relation<'a>) -> Vec<Relation<'a>> {
        let parent = |child: &Relation<'a>| {
            let link = self.row(database, PG_INHERITS, child.oid)?;
            let oid = u32_at(&link.data, 4)?;
            self.table(database, Key::Oid(oid))
        };
        std::iter::successors(Some(table), parent).take(DEPTH_MAX).collect()
    }

    pub fn database_name(&self, database: u32) -> Option<String> {
        Some(name(self.row(0, PG_DATABASE, database)?, false))
    }

    /// The schema and the name of a table.
    pub fn table_name(&self, database: u32, table: &Relation<'_>) -> Option<(String, String)> {
        let is_latin1 = u32_at(&self.row(0, PG_DATABASE, database)?.data, 72) == Some(LATIN1);
        let schema = self.row(database, PG_NAMESPACE, u32_at(&table.version.data, 68)?)?;
        Some((name(schema, is_latin1), name(table.version, is_latin1)))
    }
}

/// Whether DROP DATABASE has marked a row of `pg_database` as invalid: `datconnlimit` is -2.
pub(super) fn is_invalid_database(columns: &[u8], major: u32) -> bool {
    u32_at(columns, if major >= 15 { 80 } else { 208 }) == Some((-2_i32).cast_unsigned())
}

/// The name that follows the OID in a row.
fn name(row: &Version, is_latin1: bool) -> String {
    let field = row.data.get(4..68).unwrap_or_default();
    let bytes = field.split(|byte| *byte == 0).next().unwrap_or_default();
    match is_latin1 {
        true => bytes.iter().copied().map(char::from).collect(),
        false => String::from_utf8_lossy(bytes).into_owned(),
    }
}
