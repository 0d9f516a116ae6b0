//! Reads single entries of snapshots. It fetches the index, and only the trees along the path.

use crate::{
    Error, Files, Result, Snapshot,
    error::LOST,
    findings::printable,
    format::{BlobType, Entry, Id, Index, Kind},
    source::mode_from_go,
};
use sempre_model::backup::browse::{EntryKind, SnapshotEntry};
use std::{
    io::Write,
    path::{Component, Path, PathBuf},
};

fn refused(path: &Path, why: &str) -> Error {
    Error::Refused(printable(&format!("{} {why}", path.display())))
}

fn entries(index: &Index, tree: Id, path: &Path) -> Result<Vec<Entry>> {
    Ok(index
        .tree(tree)?
        .ok_or_else(|| refused(path, &format!("needs a list of files that is {LOST}")))?
        .nodes)
}

fn find(index: &Index, snapshot: &Snapshot, path: &Path) -> Result<Option<Entry>> {
    if !path.is_absolute() || path.components().any(|it| it == Component::ParentDir) {
        return Err(refused(path, "must be an absolute path without `..`"));
    }
    let (mut tree, mut found) = (Some(snapshot.tree), None);
    for name in path.iter().skip(1) {
        let Some(id) = tree else { return Ok(None) };
        // Releases before 0.3.0 stored a link and a directory under one name.
        found = entries(index, id, path)?
            .into_iter()
            .filter(|it| it.name() == name)
            .max_by_key(|it| it.is_dir());
        tree = found.as_ref().and_then(|entry| entry.subtree);
    }
    Ok(found)
}

/// The entry at a path other than the root.
pub(crate) fn expect(index: &Index, snapshot: &Snapshot, path: &Path) -> Result<Entry> {
    let advice = "`sempre backup files versions SET PATH` shows which have it";
    let missing = || refused(path, &format!("is not in snapshot {}; {advice}", &snapshot.id[..8]));
    find(index, snapshot, path)?.ok_or_else(missing)
}

fn describe(path: PathBuf, entry: &Entry) -> SnapshotEntry {
    SnapshotEntry {
        path: path.into(),
        kind: match entry.kind {
            Kind::File => EntryKind::File,
            Kind::Dir => EntryKind::Directory,
            Kind::Symlink(_) => EntryKind::Link,
            _ => EntryKind::Special,
        },
        bytes: entry.meta.size,
        mode: entry.meta.mode.map_or(0, mode_from_go),
        owner: (entry.meta.uid.unwrap_or(0), entry.meta.gid.unwrap_or(0)),
        modified_unix_ms: entry
            .meta
            .mtime
            .and_then(|it| it.0.as_millisecond().try_into().ok())
            .unwrap_or(0),
    }
}

impl Files {
    /// The entries of a directory, or the one entry of any other path.
    pub async fn list(&self, snapshot: Snapshot, path: PathBuf) -> Result<Vec<SnapshotEntry>> {
        self.run("list the files", move |files, objects| {
            let (index, mut tree) = (Index::load(objects, &files.damaged)?, snapshot.tree);
            if path != Path::new("/") {
                let entry = expect(&index, &snapshot, &path)?;
                let Some(subtree) = entry.subtree else {
                    return Ok(vec![describe(path, &entry)]);
                };
                tree = subtree;
            }
            Ok(entries(&index, tree, &path)?
                .iter()
                .map(|it| describe(path.join(it.name()), it))
                .collect())
        })
        .await
    }

    /// The snapshots in which a path differs from the one before. It has no entry where it was removed.
    pub async fn versions(
        &self,
        snapshots: Vec<Snapshot>,
        path: PathBuf,
    ) -> Result<Vec<(Snapshot, Option<SnapshotEntry>)>> {
        self.run("list the versions", move |files, objects| {
            let (index, mut all, mut previous) =
                (Index::load(objects, &files.damaged)?, Vec::new(), None);
            for snapshot in snapshots {
                let found = find(&index, &snapshot, &path)?
                    .map(|it| (describe(path.clone(), &it), it.subtree, it.content, it.kind));
                if found != previous {
                    all.push((snapshot, found.as_ref().map(|it| it.0.clone())));
                }
                previous = found;
            }
            if all.is_empty() {
                Err(refused(&path, "is in no snapshot of the file set"))
            } else {
                Ok(all)
            }
        })
        .await
    }

    /// Writes the content of a file to the output that `open` returns for its entry.
    pub async fn read<W: Write>(
        &self,
        snapshot: Snapshot,
        path: PathBuf,
        open: impl FnOnce(SnapshotEntry) -> W + Send + 'static,
    ) -> Result<()> {
        self.run("read the file", move |files, objects| {
            let index = Index::load(objects, &files.damaged)?;
            let entry = expect(&index, &snapshot, &path)?;
            if !entry.is_file() {
                return Err(refused(&path, "is not a regular file"));
            }
            let mut output = open(describe(path.clone(), &entry));
            for id in entry.chunks() {
                let chunk = index
                    .read((BlobType::Data, id))?
                    .ok_or_else(|| refused(&path, &format!("has content that is {LOST}")))?;
                output
                    .write_all(&chunk)
                    .and_then(|()| output.flush())
                    .map_err(Error::io("send", &path))?;
            }
            Ok(())
        })
        .await
    }
}
