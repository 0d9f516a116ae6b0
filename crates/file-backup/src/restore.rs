//! File restore: writes a snapshot into a directory, each file under its original path.
//!
//! There are three passes. The first creates directories, links and empty files of the right
//! length. The second writes the contents in parallel. The third sets owners, permissions,
//! attributes and times, directories last. Paths are validated before use, so nothing is written
//! outside the target.

use crate::{
    Error, Files, Result, Snapshot,
    repository::{blocking, list, snapshot, tag},
    source::mode_from_go,
    target::Target,
};
use nix::{
    sys::stat::{Mode, SFlag, makedev, mknod},
    unistd::Uid,
};
use rustic_core::{
    BlobId, IndexedFullStatus, LsOptions, Repository,
    repofile::{BlobType, Node, NodeType},
};
use rustix::{
    fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags, lsetxattr, syncfs, utimensat},
    io::Errno,
};
use sempre_backup::Progress;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt, lchown, symlink},
    path::{Component, Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
};
use tokio::runtime::Handle;

/// Number of consecutive chunks in one work item.
const CHUNKS_PER_ITEM: usize = 16;
/// Maximum number of metadata errors that are reported individually.
const REPORTED_MAX: usize = 10;

type Repo = Repository<IndexedFullStatus>;

/// Summary of a completed restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// The restored snapshot.
    pub snapshot: Snapshot,
    /// Number of files, directories and links.
    pub entries: usize,
    /// Total size of the files.
    pub bytes: u64,
}

/// Consecutive chunks of one file, restored by one thread.
struct WorkItem {
    /// Index of the entry.
    entry: usize,
    /// File offset of the first chunk.
    offset: u64,
    /// ID and length of each chunk, in file order.
    chunks: Vec<(BlobId, u64)>,
}

impl Files {
    /// Restores a snapshot of a set into an empty directory: the latest one, or the one with the
    /// given ID prefix. Ownership is restored only when running as root.
    pub async fn restore(
        &self,
        set: &str,
        wanted: Option<&str>,
        target: &Path,
        threads: usize,
        progress: Arc<Progress>,
    ) -> Result<Restored> {
        if !self.exist().await? {
            let (wanted, there) = (wanted.unwrap_or("latest").to_owned(), Vec::new());
            return Err(Error::NoSnapshot { wanted, there });
        }
        self.store.begin_transfer(&progress);
        let (files, runtime) = (self.clone(), Handle::current());
        let (set, wanted) = (set.to_owned(), wanted.map(str::to_owned));
        let target = std::path::absolute(target).map_err(Error::io("resolve", target))?;
        blocking(&self.location(), "restore the files", move || {
            let location = files.location();
            let opened = files.open(runtime, None, None)?;
            let tag = tag(&set);
            let mut known = list(&opened, &location)?;
            known.retain(|snapshot| snapshot.tags.contains(&tag));
            let matches = |id: &str| match wanted.as_deref() {
                None | Some("latest") => true,
                Some(wanted) => id.starts_with(wanted),
            };
            let matching: Vec<_> = known.iter().filter(|s| matches(&s.id.to_hex())).collect();
            let is_one =
                wanted.is_none() || wanted.as_deref() == Some("latest") || matching.len() == 1;
            let Some(chosen) = matching.last().filter(|_| is_one) else {
                let there = known.iter().map(|s| s.id.to_hex()[..8].to_owned()).collect();
                return Err(Error::NoSnapshot { wanted: wanted.unwrap_or_default(), there });
            };
            let target = Target::take(&target)?;
            let failed = |error| Error::library("read the snapshot", &location)(error);
            let repo = opened.to_indexed().map_err(failed)?;
            let root = repo.node_from_snapshot_and_path(chosen, "").map_err(failed)?;
            let nodes = repo.ls(&root, &LsOptions::default()).map_err(failed)?;
            let entries = nodes.map(|node| {
                let (path, node) = node.map_err(failed)?;
                checked(&location, path, node)
            });
            let entries = entries.collect::<Result<Vec<_>>>()?;
            let task = Task { repo, location, target, entries, progress, threads: threads.max(1) };
            let bytes = task.run()?;
            Ok(Restored { snapshot: snapshot(chosen), entries: task.entries.len(), bytes })
        })
        .await
    }
}

/// Rejects a path that leads outside the target. sempre never writes such a path.
fn checked(location: &str, path: PathBuf, node: Node) -> Result<(PathBuf, Node)> {
    let is_below = path.components().all(|part| matches!(part, Component::Normal(_)));
    let is_named = path.file_name() == Some(&*node.name());
    match is_below && is_named {
        true => Ok((path, node)),
        false => {
            let why = format!("the snapshot contains the invalid path {}", path.display());
            Err(Error::Damaged { repository: location.to_owned(), why })
        }
    }
}

struct Task {
    repo: Repo,
    location: String,
    target: Target,
    entries: Vec<(PathBuf, Node)>,
    progress: Arc<Progress>,
    threads: usize,
}

impl Task {
    fn run(&self) -> Result<u64> {
        let work = self.create_entries()?;
        let bytes = work.iter().flat_map(|work| &work.chunks).map(|(_, length)| length).sum();
        self.progress.expect(bytes);
        self.fill(&work)?;
        let failures = self.set_metadata();
        let name = self.target.name();
        let directory = File::open(self.target.path()).map_err(Error::io("open", name))?;
        syncfs(&directory).map_err(|error| Error::io("sync", name)(error.into()))?;
        match failures.len() {
            0 => Ok(bytes),
            count => {
                let first = failures.into_iter().take(REPORTED_MAX).collect();
                Err(Error::Incomplete { count, first })
            }
        }
    }

    /// The path through which to access an entry, and its path for messages.
    fn at(&self, entry: &Path) -> (PathBuf, PathBuf) {
        (self.target.path().join(entry), self.target.name().join(entry))
    }

    /// Creates all entries without contents. Returns the work items that fill them.
    fn create_entries(&self) -> Result<Vec<WorkItem>> {
        let mut work = Vec::new();
        let mut linked: BTreeMap<(u64, u64), PathBuf> = BTreeMap::new();
        for (index, (path, node)) in self.entries.iter().enumerate() {
            let (at, path) = self.at(path);
            let made = match &node.node_type {
                NodeType::Dir => DirBuilder::new().mode(0o700).create(&at),
                NodeType::Symlink { .. } => symlink(node.node_type.to_link(), &at),
                NodeType::File => {
                    let key = (node.meta.device_id, node.meta.inode);
                    let is_linked = node.meta.links > 1 && key.0 != 0;
                    match linked.get(&key).filter(|_| is_linked) {
                        Some(first) => fs::hard_link(first, &at),
                        None => {
                            if is_linked {
                                linked.insert(key, at.clone());
                            }
                            self.contents(index, &path, node, &mut work)?;
                            create(&at, node.meta.size)
                        }
                    }
                }
                NodeType::Fifo => special(&at, SFlag::S_IFIFO, 0),
                NodeType::Socket => special(&at, SFlag::S_IFSOCK, 0),
                NodeType::Chardev { device } => special(&at, SFlag::S_IFCHR, *device),
                NodeType::Dev { device } => special(&at, SFlag::S_IFBLK, *device),
            };
            made.map_err(Error::io("create", &path))?;
        }
        Ok(work)
    }

    fn contents(
        &self,
        entry: usize,
        path: &Path,
        node: &Node,
        work: &mut Vec<WorkItem>,
    ) -> Result<()> {
        let damaged = |why: String| Error::Damaged { repository: self.location.clone(), why };
        let mut chunks = Vec::new();
        let (mut offset, mut end) = (0, 0);
        for id in node.content.iter().flatten() {
            let found = self
                .repo
                .get_index_entry(id)
                .map_err(|_| damaged(format!("the contents of {} are missing", path.display())))?;
            let length = u64::from(found.location.data_length());
            chunks.push((BlobId::from(*id), length));
            end += length;
            if chunks.len() == CHUNKS_PER_ITEM {
                work.push(WorkItem { entry, offset, chunks: std::mem::take(&mut chunks) });
                offset = end;
            }
        }
        if !chunks.is_empty() {
            work.push(WorkItem { entry, offset, chunks });
        }
        match end == node.meta.size {
            true => Ok(()),
            false => Err(damaged(format!(
                "{} should have {} bytes, but its chunks total {end}",
                path.display(),
                node.meta.size
            ))),
        }
    }

    fn fill(&self, work: &[WorkItem]) -> Result<()> {
        let (next, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
        let failed: Mutex<Option<Error>> = Mutex::default();
        let restore_chunks = || {
            while !stop.load(Ordering::Relaxed)
                && let Some(work) = work.get(next.fetch_add(1, Ordering::Relaxed))
            {
                if let Err(error) = self.restore_chunks(work) {
                    stop.store(true, Ordering::Relaxed);
                    failed.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
                }
            }
        };
        thread::scope(|scope| {
            (0..self.threads.min(work.len())).for_each(|_| drop(scope.spawn(restore_chunks)));
        });
        failed.into_inner().unwrap_or_else(PoisonError::into_inner).map_or(Ok(()), Err)
    }

    fn restore_chunks(&self, work: &WorkItem) -> Result<()> {
        let (at, path) = self.at(&self.entries[work.entry].0);
        let mut options = OpenOptions::new();
        let file = options.write(true).custom_flags(nix::libc::O_NOFOLLOW).open(&at);
        let file = file.map_err(Error::io("open", &path))?;
        let mut offset = work.offset;
        for (id, length) in &work.chunks {
            let read = self.repo.get_blob_cached(id, BlobType::Data);
            let bytes = read.map_err(Error::library("read file contents", &self.location))?;
            if bytes.len() as u64 != *length {
                let why = format!("a chunk of {} has the wrong length", path.display());
                return Err(Error::Damaged { repository: self.location.clone(), why });
            }
            // Keep sparse files sparse.
            if bytes.iter().any(|byte| *byte != 0) {
                file.write_all_at(&bytes, offset).map_err(Error::io("write", &path))?;
            }
            offset += length;
            self.progress.advance(*length);
        }
        Ok(())
    }

    /// Sets metadata and returns the failures. Directories come last, innermost first, because each
    /// change inside a directory updates its times.
    fn set_metadata(&self) -> Vec<String> {
        let is_dir = |(_, node): &&(PathBuf, Node)| node.is_dir();
        let others = self.entries.iter().filter(|entry| !is_dir(entry));
        let ordered = others.chain(self.entries.iter().rev().filter(is_dir));
        let mut failures = Vec::new();
        for (path, node) in ordered {
            let (at, path) = self.at(path);
            if let Err((what, error)) = set(&at, node) {
                failures.push(format!("could not set {what} of {}: {error}", path.display()));
            }
        }
        failures
    }
}

fn create(path: &Path, bytes: u64) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600).open(path)?.set_len(bytes)
}

fn special(path: &Path, kind: SFlag, device: u64) -> io::Result<()> {
    // The snapshot holds the device number in the system's native encoding.
    let device = makedev(nix::sys::stat::major(device), nix::sys::stat::minor(device));
    match mknod(path, kind, Mode::S_IRUSR | Mode::S_IWUSR, device) {
        // Devices are root's to make.
        Err(nix::Error::EPERM) if !Uid::effective().is_root() => {
            Err(io::Error::new(ErrorKind::PermissionDenied, "only root can create device files"))
        }
        made => Ok(made?),
    }
}

type MetadataError = (&'static str, io::Error);

fn set(path: &Path, node: &Node) -> std::result::Result<(), MetadataError> {
    let is_root = Uid::effective().is_root();
    let meta = &node.meta;
    if is_root {
        lchown(path, meta.uid, meta.gid).map_err(|error| ("the owner", error))?;
    }
    for attribute in &meta.extended_attributes {
        // Most other attributes are managed by the system.
        let is_ours = attribute.name.starts_with("user.") || attribute.name.contains("posix_acl");
        if !is_root && !is_ours {
            continue;
        }
        let value = attribute.value.as_deref().unwrap_or_default();
        match lsetxattr(path, attribute.name.as_str(), value, XattrFlags::empty()) {
            // System attributes are not expected on a file system that does not support them.
            Err(Errno::NOTSUP) if !is_ours => {}
            set => set.map_err(|error| ("an extended attribute", error.into()))?,
        }
    }
    if !node.is_symlink()
        && let Some(mode) = meta.mode
    {
        let permissions = Permissions::from_mode(mode_from_go(mode));
        fs::set_permissions(path, permissions).map_err(|error| ("the permissions", error))?;
    }
    if let Some(mtime) = meta.mtime {
        let time = |at: rustic_core::jiff::Timestamp| {
            // Before 1970, both parts of a `Timestamp` are negative. In a `Timespec`, only the
            // seconds are.
            let nanoseconds = i64::from(at.subsec_nanosecond());
            let borrow = i64::from(nanoseconds < 0);
            let tv_nsec = nanoseconds + borrow * 1_000_000_000;
            Timespec { tv_sec: at.as_second() - borrow, tv_nsec }
        };
        let atime = meta.atime.unwrap_or(mtime);
        let times = Timestamps { last_access: time(atime), last_modification: time(mtime) };
        utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|error| ("the times", error.into()))?;
    }
    Ok(())
}
