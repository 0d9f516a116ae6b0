//! Test fixture: a repository on any store, a directory to back up, and the expected restores.
#![allow(dead_code)] // each test uses a part

pub mod member;
pub use sempre_test_support::store_contract as promises;
pub mod proxy;

pub use sempre_test_support::{s3, wrapped};

use anyhow::{Result, ensure};
use sempre_backup::{
    Backup, DirStore, Identity, Options, Progress, Repository, RestoreOptions, S3, Secret,
    SegmentName, Stats, Store, Writer, Writing, list,
};
use sempre_model::{Lsn, MemberId, Timeline};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

/// What was appended to an object, without the zeros that a file may have behind it.
pub fn without_room(object: bytes::Bytes) -> bytes::Bytes {
    object.slice(..object.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1))
}

/// The files and directories under a directory.
pub type Tree = BTreeMap<PathBuf, Option<Vec<u8>>>;

pub struct Fixture {
    pub dir: tempfile::TempDir,
    pub repository: Repository,
    pub key: Secret,
    pub now: u64,
    /// The expected content of each backup.
    pub expected: BTreeMap<String, Tree>,
}

impl Fixture {
    /// A repository in a directory.
    pub async fn new() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let store = Arc::new(DirStore::new(dir.path().join("repository")));
        Self::on(dir, store).await
    }

    /// A repository in a memory file system if there is one, where syncing is free.
    pub async fn quick() -> Result<Self> {
        let dir = quick_dir()?;
        let store = Arc::new(DirStore::new(dir.path().join("repository")));
        Self::on(dir, store).await
    }

    /// Runs a test on every kind of store.
    pub async fn on_each(test: impl AsyncFn(Self) -> Result<()>) -> Result<()> {
        test(Self::new().await?).await?;
        let dir = tempfile::tempdir()?;
        let server = s3::Server::start(&dir.path().join("s3")).await?;
        let store = Arc::new(S3::new(&server.config(), s3::HASTE)?);
        test(Self::on(dir, store).await?).await?;
        let dir = tempfile::tempdir()?;
        let member = member::Serving::start(&dir.path().join("repository")).await?;
        test(Self::on(dir, member.store()).await?).await
    }

    pub async fn on(dir: tempfile::TempDir, store: Arc<dyn Store>) -> Result<Self> {
        let key = Secret::random();
        let identity = Identity::new("id", "main", 7, 1);
        let repository = Repository::create(store, &key, identity).await?;
        Self::of(dir, repository, key)
    }

    /// A fixture for an existing repository.
    pub fn of(dir: tempfile::TempDir, repository: Repository, key: Secret) -> Result<Self> {
        fs::create_dir_all(dir.path().join("data/base/5"))?;
        let (now, expected) = (1_700_000_000_000, BTreeMap::new());
        Ok(Self { dir, repository, key, now, expected })
    }

    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The directory with the store's files.
    pub fn stored(&self) -> PathBuf {
        let folder = self.dir.path().join("repository");
        if folder.exists() { folder } else { self.dir.path().join("s3") }
    }

    pub fn put(&self, path: &str, content: &[u8]) {
        fs::write(self.data().join(path), content).unwrap();
    }

    /// The same repository through another store.
    pub async fn through(&self, store: Arc<dyn Store>) -> Result<Repository> {
        Ok(Repository::open(store, &self.key).await?)
    }

    pub async fn announce(&mut self) -> Result<Writer> {
        self.now += 3_600_000;
        Ok(Writer::announce_of(&self.repository, self.now, true, None).await?)
    }

    /// Copies and publishes.
    pub async fn finish(&mut self, writer: Writer) -> sempre_backup::Result<Backup> {
        let backup = write(writer, &self.data(), self.now).await?;
        self.expected.insert(backup.id.clone(), tree(&self.data()));
        Ok(backup)
    }

    pub async fn back_up(&mut self) -> Result<Backup> {
        let writer = self.announce().await?;
        Ok(self.finish(writer).await?)
    }

    pub async fn restore(&self, backup: &Backup, to: &str, delta: bool) -> Result<(PathBuf, u64)> {
        let target = self.dir.path().join(to);
        let options = RestoreOptions { delta, ..RestoreOptions::default() };
        let done =
            self.repository.restore_files(backup, &target, options, Arc::<Progress>::default());
        Ok((target.clone(), done.await?.fetched_bytes))
    }

    /// Restores a backup and compares it with its source.
    pub async fn check(&self, backup: &Backup) -> Result<()> {
        let to = tempfile::tempdir_in(self.dir.path())?;
        let options = RestoreOptions::default();
        self.repository.restore_files(backup, to.path(), options, Arc::default()).await?;
        let wanted = self.expected.get(&backup.id);
        ensure!(wanted == Some(&tree(to.path())), "{} came back as something else", backup.id);
        Ok(())
    }

    /// Checks that every listed backup restores correctly, and returns their IDs.
    pub async fn check_all(&self) -> Result<Vec<String>> {
        let backups = self.repository.backups().await?;
        for backup in &backups {
            self.check(backup).await?;
        }
        Ok(backups.into_iter().map(|backup| backup.id).collect())
    }

    /// All keys of the repository with this prefix.
    pub async fn keys(&self, prefix: &str) -> Result<Vec<String>> {
        let listed = self.repository.store.list(prefix).await?;
        Ok(listed.into_iter().map(|listed| listed.key).collect())
    }
}

/// Copies `data` and publishes it.
pub async fn write(writer: Writer, data: &Path, now: u64) -> sempre_backup::Result<Backup> {
    let (writing, backup) = copy(writer, data, now).await?;
    writing.publish(backup).await
}

/// Copies `data` without publishing it.
pub async fn copy(
    writer: Writer,
    data: &Path,
    now: u64,
) -> sempre_backup::Result<(Writing, Backup)> {
    let parent = writer.parent().map(|p| p.id.clone());
    let mut writing = Writing::begin(writer, Options::default(), Arc::default());
    let sorted_segments = writing.copy(list(data)?).await?;
    let (id, stats) = (writing.id().to_owned(), writing.stats());
    let backup = Backup { sorted_segments, ..described(id, parent, now, stats) };
    Ok((writing, backup))
}

/// A temporary directory, in memory if possible.
pub fn quick_dir() -> Result<tempfile::TempDir> {
    let memory = Path::new("/dev/shm");
    let made = if memory.is_dir() { tempfile::tempdir_in(memory).ok() } else { None };
    Ok(made.map_or_else(tempfile::tempdir, Ok)?)
}

/// The store's clock, by which objects are dated.
pub fn real_now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

pub fn described(id: String, parent: Option<String>, now: u64, stats: Stats) -> Backup {
    Backup {
        id,
        parent,
        member: MemberId::new("a").unwrap(),
        from_standby: false,
        version_num: 150_000,
        began_unix_ms: now,
        ended_unix_ms: now,
        timeline: Timeline(1),
        start: Lsn(1),
        stop: Lsn(2),
        wal_segment_bytes: 16 << 20,
        label: String::new(),
        tablespaces: Vec::new(),
        block_bytes: sempre_backup::BLOCK_BYTES,
        sorted_segments: 0,
        late_segments: 0,
        stats,
        alarms: Vec::new(),
        data_checksums: None,
        relied_on_summaries: 0,
        notes: Vec::new(),
        compared_because: None,
    }
}

/// Every file and directory under `dir`.
pub fn tree(dir: &Path) -> Tree {
    let mut found = BTreeMap::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(next) = dirs.pop() {
        for entry in fs::read_dir(next).unwrap().flatten() {
            let path = entry.path();
            let content = path.is_file().then(|| fs::read(&path).unwrap());
            if path.is_dir() {
                dirs.push(path.clone());
            }
            found.insert(path.strip_prefix(dir).unwrap().to_owned(), content);
        }
    }
    found
}

pub fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    // Tests are not optimized, but blake3 is, and megabytes are needed.
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut noise);
    noise
}

pub trait WalEnd {
    /// The position up to which a timeline's WAL is archived without a gap after `from`.
    async fn wal_end(&self, timeline: Timeline, from: Lsn, segment_bytes: u64) -> Result<Lsn>;
}

impl WalEnd for Repository {
    async fn wal_end(&self, timeline: Timeline, from: Lsn, segment_bytes: u64) -> Result<Lsn> {
        let mut number = from.0 / segment_bytes;
        let list = self.list_wal_from(number).await?;
        let whole = list.whole.get(&timeline);
        loop {
            let next = SegmentName { timeline, number };
            let start = next.start(segment_bytes);
            let end = if whole.is_some_and(|whole| whole.contains_key(&number)) {
                Lsn(start.0 + segment_bytes)
            } else if list.open.contains(&next) {
                // Its partial objects may contain all of it.
                self.segment_end(next, segment_bytes).await?.unwrap_or(start)
            } else {
                start
            };
            if end.0 < start.0 + segment_bytes {
                return Ok(end.max(from));
            }
            number += 1;
        }
    }
}
