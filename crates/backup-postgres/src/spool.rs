//! The WAL spool of a server in recovery. Its `restore_command` requests files through a directory,
//! and a task of the restore fetches them and prefetches the following segments.
//!
//! The command creates `NAME.wanted` and waits for `NAME` or `NAME.absent`. This needs no sockets
//! and no parsing, and a crash of either side leaves only files.

use crate::{Error, Result, segment, tablespaces::Tablespaces};
use sempre_backup::{Repository, SegmentName, segment_name, unless_damaged};
use sempre_model::Timeline;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// The number of segments that are prefetched.
const AHEAD: u64 = 4;
/// A standby has replayed all archived WAL when it has requested the same segment this often.
const ASKS_AT_END: u32 = 5;
/// The file that names the serving process.
const OWNER: &str = "answered-by";
/// The polling interval of both sides.
const POLL: Duration = Duration::from_millis(3);
/// The command gives up after this time, and assumes that the restore has ended.
const ANSWER_WITHIN: Duration = Duration::from_secs(300);

/// Serves WAL to a server in recovery through a directory.
pub(crate) struct Spool {
    dir: PathBuf,
    repository: Repository,
    segment_bytes: u64,
    /// The running fetches. Each returns the file's name and whether it exists.
    fetching: JoinSet<(String, Result<bool>)>,
    in_flight: BTreeSet<String>,
    /// The files that the server waits for. It is told if one does not exist.
    asked: BTreeSet<String>,
    /// Files that were requested again during their fetch. The earlier request may have taken the
    /// result.
    again: BTreeSet<String>,
    /// Requests for this segment and later ones are counted.
    last: Option<u64>,
    asks: BTreeMap<String, u32>,
    /// Where new tablespaces go. Without it, they go where the WAL says.
    pub tablespaces: Option<Arc<Tablespaces>>,
}

impl Spool {
    pub(crate) fn new(dir: &Path, repository: Repository, segment_bytes: u64) -> Result<Self> {
        fs::create_dir_all(dir).map_err(Error::io("create", dir))?;
        put(dir, OWNER, std::process::id().to_string().as_bytes())?;
        Ok(Self {
            dir: dir.to_owned(),
            repository,
            segment_bytes,
            fetching: JoinSet::new(),
            in_flight: BTreeSet::new(),
            asked: BTreeSet::new(),
            again: BTreeSet::new(),
            last: None,
            asks: BTreeMap::new(),
            tablespaces: None,
        })
    }

    /// Serves until `work` ends. A repository error ends it earlier, because reporting the file as
    /// absent would end recovery early without an error.
    pub(crate) async fn serve_during<T>(&mut self, work: impl Future<Output = T>) -> Result<T> {
        tokio::select! {
            biased;
            failed = self.serve() => match failed? {},
            done = work => Ok(done),
        }
    }

    async fn serve(&mut self) -> Result<std::convert::Infallible> {
        loop {
            self.round()?;
            tokio::time::sleep(POLL).await;
        }
    }

    /// Serves until a standby has replayed all archived WAL, which shows in repeated requests for
    /// the segment `last` or a later one. The standby also reads ahead, but it repeats a request
    /// only once everything before is replayed.
    pub(crate) async fn serve_to_end(&mut self, last: u64) -> Result<()> {
        self.last = Some(last);
        self.asks.clear();
        while self.asks.values().all(|asks| *asks < ASKS_AT_END) {
            self.round()?;
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Stops prefetching, and removes the spool's directory.
    pub(crate) async fn close(mut self) {
        self.fetching.shutdown().await;
        let _ = fs::remove_dir_all(&self.dir);
    }

    fn round(&mut self) -> Result<()> {
        for wanted in self.wanted()? {
            let asked = self.dir.join(format!("{wanted}.wanted"));
            fs::remove_file(&asked).map_err(Error::io("remove", &asked))?;
            let segment = SegmentName::parse(&wanted, self.segment_bytes);
            if segment.is_some_and(|s| self.last.is_some_and(|last| s.number >= last)) {
                *self.asks.entry(wanted.clone()).or_default() += 1;
            }
            self.answer(wanted);
        }
        while let Some(done) = self.fetching.try_join_next() {
            let (name, found) = done.unwrap_or_else(sempre_backup::resume_panic);
            self.in_flight.remove(&name);
            let again = self.again.remove(&name);
            let found = match found {
                // A prefetched segment may never be requested, because the next timeline may have
                // begun in it.
                Err(_) if !self.asked.contains(&name) => continue,
                found => found?,
            };
            if !found {
                if self.asked.remove(&name) {
                    put(&self.dir, &format!("{name}.absent"), b"")?;
                }
            } else if again {
                self.fetch(name);
            }
        }
        Ok(())
    }

    fn wanted(&self) -> Result<Vec<String>> {
        let entries = fs::read_dir(&self.dir).map_err(Error::io("list", &self.dir))?;
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        Ok(names.filter_map(|n| Some(n.strip_suffix(".wanted")?.to_owned())).collect())
    }

    fn answer(&mut self, wanted: String) {
        let segment = SegmentName::parse(&wanted, self.segment_bytes);
        self.asked.insert(wanted.clone());
        if self.in_flight.contains(&wanted) {
            self.again.insert(wanted.clone());
        }
        self.fetch(wanted);
        if let Some(segment) = segment {
            for number in segment.number + 1..=segment.number + AHEAD {
                self.fetch(segment_name(SegmentName { number, ..segment }, self.segment_bytes));
            }
        }
    }

    /// Fetches a file, unless it is present or being fetched.
    fn fetch(&mut self, name: String) {
        if self.dir.join(&name).exists() || !self.in_flight.insert(name.clone()) {
            return;
        }
        let (repository, dir) = (self.repository.clone(), self.dir.clone());
        let (segment_bytes, tablespaces) = (self.segment_bytes, self.tablespaces.clone());
        self.fetching.spawn(async move {
            let found =
                fetch(&repository, &dir, &name, segment_bytes, tablespaces.as_deref()).await;
            (name, found)
        });
    }
}

/// Fetches a segment or a history file. Any other file (`.partial`, `.backup`) is reported as
/// absent.
async fn fetch(
    repository: &Repository,
    dir: &Path,
    name: &str,
    segment_bytes: u64,
    tablespaces: Option<&Tablespaces>,
) -> Result<bool> {
    let history = name.strip_suffix(".history").and_then(|hex| u32::from_str_radix(hex, 16).ok());
    let content = if let Some(segment) = SegmentName::parse(name, segment_bytes) {
        match (segment::fetch(repository, segment, segment_bytes).await?, tablespaces) {
            (Some(fetched), Some(to)) => {
                Some(to.redirect(repository, segment, fetched.content).await?)
            }
            (fetched, _) => fetched.map(|fetched| fetched.content),
        }
    } else if let Some(timeline) = history {
        // A server requests the histories of all its timelines. It fails by itself if that of its
        // target is missing.
        let text = unless_damaged(repository.fetch_history(Timeline(timeline)).await)?;
        text.flatten().map(String::into_bytes)
    } else {
        None
    };
    match content {
        Some(content) => put(dir, name, &content).map(|()| true),
        None => Ok(false),
    }
}

fn put(dir: &Path, file: &str, content: &[u8]) -> Result<()> {
    let (unfinished, path) = (dir.join(format!("{file}.tmp")), dir.join(file));
    fs::write(&unfinished, content).map_err(Error::io("write", &unfinished))?;
    fs::rename(&unfinished, &path).map_err(Error::io("rename", &path))
}

fn is_answered(spool: &Path) -> bool {
    let owner = fs::read_to_string(spool.join(OWNER));
    owner.is_ok_and(|pid| Path::new("/proc").join(pid).exists())
}

/// The `restore_command`: moves `file` to `target`. Returns false if the repository lacks it.
pub fn serve_segment(spool: &Path, file: &str, target: &Path) -> io::Result<bool> {
    let (ready, absent) = (spool.join(file), spool.join(format!("{file}.absent")));
    let _ = fs::remove_file(&absent);
    fs::write(spool.join(format!("{file}.wanted")), b"")?;
    let began = Instant::now();
    loop {
        if ready.exists() {
            match fs::rename(&ready, target) {
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                    fs::copy(&ready, target)?;
                    fs::remove_file(&ready)?;
                }
                renamed => renamed?,
            }
            return Ok(true);
        }
        if fs::remove_file(&absent).is_ok() {
            return Ok(false);
        }
        // If the restore has ended, the server must not conclude that there is no more WAL.
        if began.elapsed() > ANSWER_WITHIN || !is_answered(spool) {
            return Err(io::Error::other("no response: the restore process has ended"));
        }
        std::thread::sleep(POLL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_backup::{DirStore, Identity, Secret, WalWriter};
    use sempre_model::Lsn;

    const SEGMENT: u64 = 1 << 20;

    /// A spool, and the name of a segment that is partly archived.
    async fn spool(dir: &Path) -> (Spool, String) {
        let store = Arc::new(DirStore::new(dir.join("repository")));
        let identity = Identity::new("id", "main", 7, 1);
        let repository = Repository::create(store, &Secret::random(), identity).await.unwrap();
        let timeline = Timeline(1);
        let mut writer =
            WalWriter::new(repository.clone(), timeline, Lsn(SEGMENT), SEGMENT).unwrap();
        writer.write(Lsn(SEGMENT), &[7; 1000]).await.unwrap();
        writer.flush().await.unwrap();
        let spool = Spool::new(&dir.join("spool"), repository, SEGMENT).unwrap();
        (spool, segment_name(SegmentName { timeline, number: 1 }, SEGMENT))
    }

    /// A server takes a segment and requests it again before the spool has noticed the first
    /// answer.
    #[tokio::test]
    async fn repeated_request_is_answered_again() {
        let dir = tempfile::tempdir().unwrap();
        let (mut spool, name) = spool(dir.path()).await;
        let (ready, wanted) = (spool.dir.join(&name), spool.dir.join(format!("{name}.wanted")));
        fs::write(&wanted, b"").unwrap();
        spool.round().unwrap();
        while !ready.exists() {
            tokio::time::sleep(POLL).await;
        }
        fs::remove_file(&ready).unwrap();
        fs::write(&wanted, b"").unwrap();
        let answered = async {
            while !ready.exists() {
                spool.round().unwrap();
                tokio::time::sleep(POLL).await;
            }
        };
        let answered = tokio::time::timeout(Duration::from_secs(60), answered).await;
        assert!(answered.is_ok(), "nobody answered");
    }

    /// The older timeline's copy of the fork segment is prefetched but never requested.
    #[tokio::test]
    async fn damaged_prefetch_fails_only_when_requested() {
        let dir = tempfile::tempdir().unwrap();
        let (mut spool, name) = spool(dir.path()).await;
        let next = dir.path().join("repository/wal/00000001/0000000000000002");
        fs::create_dir_all(next.parent().unwrap()).unwrap();
        fs::write(next, "rotten").unwrap();
        spool.answer(name.clone());
        while !spool.in_flight.is_empty() {
            tokio::time::sleep(POLL).await;
            spool.round().unwrap();
        }
        assert!(spool.dir.join(&name).exists());
        let next = SegmentName { timeline: Timeline(1), number: 2 };
        spool.answer(segment_name(next, SEGMENT));
        let error = loop {
            tokio::time::sleep(POLL).await;
            match spool.round() {
                Ok(()) => assert!(!spool.in_flight.is_empty(), "it was passed over"),
                Err(error) => break error.to_string(),
            }
        };
        assert!(error.contains("is damaged"), "{error}");
    }
}
