//! Reads the catalogs from the files of a base backup, without a server.

use super::{
    catalog::{Catalog, PG_CLASS, PG_DATABASE, PG_INHERITS, PG_NAMESPACE},
    wal::{PAGE_BYTES, RelationFile},
};
use crate::Result;
use sempre_backup::{Backup, Block, EntryContent, Fetcher, Repository};
use std::collections::{BTreeMap, BTreeSet};
use tokio::runtime::Handle;

const MAP_FILE: &str = "pg_filenode.map";
/// The transactions in one file of `pg_xact`: 32 pages, with two bits for each.
const TRANSACTIONS_PER_FILE: u32 = 32 * 4 * PAGE_BYTES as u32;
const COMMITTED: u8 = 1;
/// Lower transaction IDs are always committed.
const FIRST_NORMAL_XID: u32 = 3;

/// The catalogs at the start of a backup. It blocks.
pub(super) fn read_catalog(repository: &Repository, backup: &Backup) -> Result<Catalog> {
    let mut files =
        Files { repository, backup, fetcher: Fetcher::new(repository.clone(), Handle::current()) };
    let (mut catalog, mut databases) = (Catalog::new(backup.version_num / 10_000), Vec::new());
    files.read(
        |path| database_file(path).filter(|(_, name)| *name == MAP_FILE).map(|(oid, _)| oid),
        |database, _, content| {
            databases.extend(catalog.set_map(database, content).map(|()| database))
        },
    )?;
    let mut known = BTreeSet::new();
    // The files of the second group are named in `pg_class`.
    for group in [[PG_DATABASE, PG_CLASS], [PG_NAMESPACE, PG_INHERITS]] {
        let all = || databases.iter().flat_map(|database| group.map(|oid| (*database, oid)));
        let mut wanted = BTreeSet::new();
        for (database, oid) in all() {
            if let Some(file) = catalog.file_of(database, oid) {
                catalog.track(file, oid);
                wanted.insert((database, file.number));
            }
        }
        let select = |path: &str| {
            let (database, name) = database_file(path)?;
            let number = name.parse().ok()?;
            wanted.contains(&(database, number)).then_some(RelationFile { database, number })
        };
        files.read(select, |file, offset, content| {
            for (number, page) in ((offset / PAGE_BYTES) as u32..).zip(content.chunks(PAGE_BYTES)) {
                catalog.load(file, number, page);
            }
        })?;
        let versions = all().flat_map(|(database, oid)| catalog.versions(database, oid));
        let xids = versions.flat_map(|version| [Some(version.xmin), version.xmax]).flatten();
        let new: BTreeSet<u32> =
            xids.filter(|xid| *xid >= FIRST_NORMAL_XID && known.insert(*xid)).collect();
        catalog.uncommitted.extend(files.uncommitted(new)?);
    }
    Ok(catalog)
}

/// The database of a file, or 0 for a shared one, and the file's name.
fn database_file(path: &str) -> Option<(u32, &str)> {
    match path.split('/').collect::<Vec<_>>()[..] {
        ["global", name] => Some((0, name)),
        ["base", oid, name] | ["pg_tblspc", _, _, oid, name] => Some((oid.parse().ok()?, name)),
        _ => None,
    }
}

struct Files<'a> {
    repository: &'a Repository,
    backup: &'a Backup,
    fetcher: Fetcher,
}

impl Files<'_> {
    /// Passes the stored blocks of the selected files to `take`, each with its offset.
    fn read<K: Copy>(
        &mut self,
        select: impl Fn(&str) -> Option<K>,
        mut take: impl FnMut(K, usize, &[u8]),
    ) -> Result<()> {
        for number in 0..self.backup.sorted_segments + self.backup.late_segments {
            let segment =
                Handle::current().block_on(self.repository.segment(&self.backup.id, number))?;
            for entry in &segment.entries {
                let (EntryContent::File { blocks, .. }, Some(key)) =
                    (&entry.what, select(&entry.path))
                else {
                    continue;
                };
                for at in (0..blocks.len()).filter(|at| blocks[*at] != Block::Zero) {
                    take(
                        key,
                        at * self.backup.block_bytes as usize,
                        self.fetcher.block(blocks, at)?,
                    );
                }
            }
        }
        Ok(())
    }

    /// Those of `xids` that `pg_xact` does not show as committed.
    fn uncommitted(&mut self, mut xids: BTreeSet<u32>) -> Result<BTreeSet<u32>> {
        let first = |xid: &u32| xid - xid % TRANSACTIONS_PER_FILE;
        let name = |first: u32| format!("pg_xact/{:04X}", first / TRANSACTIONS_PER_FILE);
        let wanted: BTreeMap<String, u32> =
            xids.iter().map(first).map(|xid| (name(xid), xid)).collect();
        self.read(
            |path| wanted.get(path).copied(),
            |first, offset, content| {
                xids.retain(|xid| {
                    let at = (xid.wrapping_sub(first) as usize / 4).checked_sub(offset);
                    at.and_then(|at| content.get(at))
                        .is_none_or(|byte| byte >> (xid % 4 * 2) & 3 != COMMITTED)
                });
            },
        )?;
        Ok(xids)
    }
}
