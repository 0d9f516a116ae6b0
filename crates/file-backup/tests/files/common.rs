//! Test fixture: a directory tree with every kind of entry.

use rustix::fs::{
    AtFlags, CWD, Timespec, Timestamps, XattrFlags, lgetxattr, llistxattr, lsetxattr, utimensat,
};
use sempre_backup::{DirStore, Progress, Secret};
use sempre_file_backup::{Files, RestoreSettings, Restored, Set, Snapshot, SnapshotSettings};
use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File, Permissions},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt, symlink},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

/// Size of the sparse file.
const SPARSE: u64 = 64 << 20;

pub fn files(root: &Path, key: &Secret) -> Files {
    Files::new(Arc::new(DirStore::new(root.join("store"))), key.clone())
}

pub const DAY_MS: u64 = 86_400_000;

/// Restores the snapshot `wanted` of a set, or else the latest.
pub async fn restore(
    files: &Files,
    set: &str,
    wanted: Option<&str>,
    target: &Path,
) -> sempre_file_backup::Result<Restored> {
    let how = RestoreSettings { threads: 3, contents_only: false };
    let snapshots = files.snapshots().await?;
    files.restore_paths(snapshots.select(set, wanted)?, Vec::new(), target, how, progress()).await
}

/// The place at which a restore to `target` puts `path`.
pub fn below(target: &Path, path: &Path) -> PathBuf {
    target.join(path.strip_prefix("/").unwrap())
}

pub fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

pub fn progress() -> Arc<Progress> {
    Arc::new(Progress::default())
}

pub fn set(name: &str, path: &Path) -> Set {
    Set {
        name: name.to_owned(),
        member: "m1".into(),
        paths: vec![path.to_owned()],
        excludes: Vec::new(),
    }
}

/// All files under a directory.
pub fn objects(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { found.extend(objects(&path)) } else { found.push(path) }
    }
    found.sort();
    found
}

/// The compared properties of an entry: permissions, owner, time, and link target or contents.
#[derive(Debug, PartialEq, Eq)]
struct Seen {
    mode: u32,
    owner: (u32, u32),
    modified: (i64, i64),
    what: What,
    attributes: BTreeMap<String, Vec<u8>>,
}

#[derive(Debug, PartialEq, Eq)]
enum What {
    Dir,
    Link(PathBuf),
    File { bytes: u64, hash: blake3::Hash, links: u64 },
    Other,
}

/// The expected state of a tree.
pub struct Tree(BTreeMap<PathBuf, Seen>);

impl Tree {
    /// The present state of a tree.
    pub fn of(root: &Path) -> Self {
        Self(snapshot_tree(root))
    }

    /// Creates the tree.
    pub fn make(root: &Path) -> Self {
        fs::create_dir_all(root.join("deep/er")).unwrap();
        fs::create_dir(root.join("empty folder")).unwrap();
        fs::write(root.join("plain"), "a text").unwrap();
        fs::write(root.join("empty"), "").unwrap();
        fs::write(root.join("deep/er/big"), random_bytes(1, 9_000_000)).unwrap();
        for n in 0..200 {
            fs::write(root.join(format!("deep/{n}.bin")), random_bytes(n, n as usize * 97))
                .unwrap();
        }
        let sparse = File::create(root.join("sparse")).unwrap();
        sparse.set_len(SPARSE).unwrap();
        sparse.write_all_at(b"an island", SPARSE / 2).unwrap();
        for name in
            [&b"no utf-8 \xff\xfe"[..], b"quote \" and \\ and \n line", "käse 🧀".as_bytes(), b" "]
        {
            fs::write(root.join(OsStr::from_bytes(name)), name).unwrap();
        }
        let non_utf8_dir = root.join(OsStr::from_bytes(b"folder \xc3\x28"));
        fs::create_dir(&non_utf8_dir).unwrap();
        fs::write(non_utf8_dir.join("inside"), "x").unwrap();
        symlink("plain", root.join("link")).unwrap();
        symlink("/does/not/exist", root.join("dangling")).unwrap();
        symlink(OsStr::from_bytes(b"to \xff"), root.join("link to bytes")).unwrap();
        fs::hard_link(root.join("plain"), root.join("deep/plain too")).unwrap();
        nix::unistd::mkfifo(&root.join("fifo"), nix::sys::stat::Mode::from_bits_truncate(0o620))
            .unwrap();
        let mode = |name: &str, mode| {
            fs::set_permissions(root.join(name), Permissions::from_mode(mode)).unwrap();
        };
        mode("deep/7.bin", 0o4751);
        mode("deep/8.bin", 0o400);
        mode("deep/er", 0o2775);
        mode("empty folder", 0o1777);
        let name = "user.sempre.test";
        let set = lsetxattr(root.join("deep/9.bin"), name, b"of\0value", XattrFlags::empty());
        if let Err(error) = set {
            assert_eq!(error, rustix::io::Errno::NOTSUP);
        }
        let made = Self(BTreeMap::new());
        made.restore_times(root);
        Self(snapshot_tree(root))
    }

    /// Gives each entry a distinct time with nanoseconds, some of them before 1970.
    pub fn restore_times(&self, root: &Path) {
        let mut all: Vec<PathBuf> = snapshot_tree(root).into_keys().collect();
        all.reverse();
        for path in all {
            let seed = path.as_os_str().len() as i64;
            let time = Timespec { tv_sec: 1_000_000 * seed - 5_000_000, tv_nsec: 987_654_321 };
            let times = Timestamps { last_access: time, last_modification: time };
            utimensat(CWD, root.join(path), &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
        }
    }

    /// Asserts that the tree at `root` is identical.
    pub fn expect_at(&self, root: &Path) {
        self.expect_at_but(root, "");
    }

    /// Like `expect_at`, but `other` only needs to exist.
    pub fn expect_at_but(&self, root: &Path, other: &str) {
        let found = snapshot_tree(root);
        let names = |seen: &BTreeMap<PathBuf, Seen>| seen.keys().cloned().collect::<Vec<_>>();
        assert_eq!(names(&found), names(&self.0));
        for (path, seen) in
            self.0.iter().filter(|(path, _)| *path != Path::new(other) || other.is_empty())
        {
            assert_eq!(found[path], *seen, "{}", path.display());
        }
    }

    pub fn is_sparse(&self, root: &Path) -> bool {
        let metadata = root.join("sparse").metadata().unwrap();
        metadata.blocks() * 512 < metadata.len() / 2
    }
}

fn snapshot_tree(root: &Path) -> BTreeMap<PathBuf, Seen> {
    let mut found = BTreeMap::new();
    let mut left = vec![root.to_owned()];
    while let Some(path) = left.pop() {
        let metadata = fs::symlink_metadata(&path).unwrap();
        let kind = metadata.file_type();
        let what = if kind.is_dir() {
            left.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            What::Dir
        } else if kind.is_symlink() {
            What::Link(fs::read_link(&path).unwrap())
        } else if kind.is_file() {
            let hash = blake3::hash(&fs::read(&path).unwrap());
            What::File { bytes: metadata.len(), hash, links: metadata.nlink() }
        } else {
            What::Other
        };
        let mut buffer = [0; 4096];
        let length = llistxattr(&path, &mut buffer[..]).unwrap_or(0);
        let names = String::from_utf8_lossy(&buffer[..length]).into_owned();
        let attributes = BTreeMap::from_iter(names.split_terminator('\0').map(|name| {
            let length = lgetxattr(&path, name, &mut buffer[..]).unwrap();
            (name.to_owned(), buffer[..length].to_vec())
        }));
        let seen = Seen {
            mode: metadata.mode(),
            owner: (metadata.uid(), metadata.gid()),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            what,
            attributes,
        };
        found.insert(path.strip_prefix(root).unwrap().to_owned(), seen);
    }
    found
}

/// A repository and the file set `data`, in a temporary directory.
pub struct Fixture {
    pub root: tempfile::TempDir,
    pub key: Secret,
    pub files: Files,
    pub set: Set,
    pub source: PathBuf,
}

impl Fixture {
    pub fn new() -> Self {
        let (root, key) = (tempfile::tempdir().unwrap(), Secret::random());
        let source = root.path().join("data");
        fs::create_dir(&source).unwrap();
        Self { files: files(root.path(), &key), set: set("data", &source), root, key, source }
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.source.join(name).parent().unwrap()).unwrap();
        fs::write(self.source.join(name), content).unwrap();
    }

    pub async fn back_up(&self, full: bool) -> Snapshot {
        let how = SnapshotSettings { full, ..SnapshotSettings::default() };
        self.files.back_up(&self.set, how, progress()).await.unwrap()
    }

    /// Restores a snapshot to a new directory. Returns the copy of the source, and the result.
    pub async fn restore(&self, id: &str) -> (PathBuf, sempre_file_backup::Result<Restored>) {
        let target = tempfile::tempdir_in(&self.root).unwrap().keep();
        (below(&target, &self.source), restore(&self.files, "data", Some(id), &target).await)
    }

    /// Asserts that a snapshot has the present state of the source.
    pub async fn expect_current(&self, id: &str) {
        let (copy, restored) = self.restore(id).await;
        restored.unwrap();
        Tree::of(&self.source).expect_at(&copy);
    }

    pub fn objects(&self, kind: &str) -> Vec<PathBuf> {
        objects(&self.root.path().join("store/files").join(kind))
    }

    /// Asserts that neither sempre nor `restic` finds damage.
    pub async fn expect_intact(&self) {
        assert_eq!(self.files.check(progress()).await.unwrap().damages, Vec::<String>::new());
        crate::restic::Restic::of(self.root.path(), &self.key).expect(&["check", "--read-data"]);
    }
}
