//! The public interface of an instant restore: mount, progress, switch and stop.

use crate::{
    Error, Result, background, interlock, mounts::Mount, shared::Shared, source::Source, startup,
    state,
};
use sempre_backup::{Backup, Repository, blocking};
use sempre_fs_util::locked;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::runtime::Handle;

/// Polling interval of the waiting methods.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Options of an instant restore.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of background fetch threads.
    pub threads: usize,
    /// Limit on the background fetch rate, in bytes per second.
    pub max_bytes_per_s: Option<u64>,
    /// New tablespace locations by OID. Other tablespaces keep their original location.
    pub tablespaces: BTreeMap<String, PathBuf>,
    /// User and group ID of the files. The default is the owner of the target directory.
    pub owner: Option<(u32, u32)>,
    /// Larger directories are mounted. The others are fetched before the database starts.
    pub mount_above_bytes: u64,
    /// Mount the target itself, so that nothing is fetched in advance and the database can rename
    /// and remove its directories. It suits a temporary server, which never needs the switch.
    pub mount_target: bool,
    /// Start the background fetch immediately, instead of at [`Serving::start_background_fetch`].
    pub background_fetch: bool,
    /// Puts the backup into this directory of the target. Only directories are mounted, so a
    /// database with large files at the top of its data directory needs one.
    pub subdirectory: Option<String>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            threads: 2,
            max_bytes_per_s: None,
            tablespaces: BTreeMap::new(),
            owner: None,
            mount_above_bytes: 8 << 20,
            mount_target: false,
            background_fetch: true,
            subdirectory: None,
        }
    }
}

/// The phase of an instant restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Blocks are being fetched.
    Fetching,
    /// All blocks are local, and the mounts are still attached.
    Local,
    /// The mounts are detached, and paths resolve to the local files.
    Switched,
}

/// Progress of an instant restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The current phase.
    pub phase: Phase,
    /// Total size of the backup's files.
    pub total_bytes: u64,
    /// Bytes that are not yet local.
    pub left_bytes: u64,
    /// Bytes that the database waited for.
    pub waited_for_bytes: u64,
    /// Number of files open through the mounts.
    pub open_handles: u64,
    /// The error that currently prevents fetching, if any.
    pub error: Option<String>,
}

/// The entry point of an instant restore.
pub struct Instant;

/// A running instant restore.
///
/// If it is dropped, files are served until the process exits. The mounts then remain, and access
/// to them fails until [`Instant::mount`] resumes the restore. Only [`Serving::switch`] and
/// [`Serving::stop`] detach them.
pub struct Serving {
    pub(crate) shared: Arc<Shared>,
    pub(crate) options: Options,
    /// The mount of the start-up interlock is last.
    pub(crate) mounts: Vec<Mount>,
    pub(crate) local: Arc<AtomicBool>,
    pub(crate) switched: bool,
}

impl Instant {
    /// Serves `backup` in `target`, which must be absent, empty, or left by an earlier call for the
    /// same backup. The database can start when this returns.
    ///
    /// # Errors
    /// The repository cannot be read, the target has other contents, or mounting is not permitted.
    pub async fn mount(
        repository: Repository,
        backup: Backup,
        target: &Path,
        options: Options,
    ) -> Result<Serving> {
        let source = Source::new(repository, backup, Handle::current());
        let target = target.to_owned();
        blocking(move || startup::mount(source, &target, options)).await
    }
}

impl Serving {
    /// Why a block could not be fetched, and whether the backup is damaged.
    pub fn failure(&self) -> Option<(String, bool)> {
        locked(&self.shared.last_error).clone()
    }

    /// The current progress.
    pub fn progress(&self) -> Progress {
        Progress {
            phase: match (self.switched, self.local.load(Ordering::Acquire)) {
                (true, _) => Phase::Switched,
                (false, true) => Phase::Local,
                (false, false) => Phase::Fetching,
            },
            total_bytes: self.shared.state.header.total_bytes,
            left_bytes: self.shared.left_bytes.load(Ordering::Relaxed),
            waited_for_bytes: self.shared.source.waited_for_bytes.load(Ordering::Relaxed),
            open_handles: self.open_handles(),
            error: self.failure().map(|(why, _)| why),
        }
    }

    /// The mount points.
    pub fn mounted(&self) -> Vec<&Path> {
        let mounted = self.shared.places.iter().filter(|location| location.mounted);
        mounted.map(|location| location.at.as_path()).collect()
    }

    /// Number of files open through the mounts.
    pub fn open_handles(&self) -> u64 {
        self.shared.open_handles.load(Ordering::Relaxed)
    }

    /// Starts the background fetch if [`Options::background_fetch`] was not set. Call it only once.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start_background_fetch(&self) -> Result<()> {
        let (shared, options, local) =
            (self.shared.clone(), self.options.clone(), self.local.clone());
        self.spawn("sempre-bring-in", move || match background::run(&shared, &options) {
            Ok(()) => local.store(!shared.is_stopped(), Ordering::Release),
            Err(error) => {
                tracing::error!("{error}");
                shared.note(Some(&error));
            }
        })
    }

    pub(crate) fn spawn(&self, name: &str, work: impl FnOnce() + Send + 'static) -> Result<()> {
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(work);
        thread.map(drop).map_err(Error::io("start a thread for", &self.shared.target))
    }

    /// Waits until all blocks are local. Alternatively, poll [`Serving::progress`].
    pub async fn local(&self) {
        while !self.local.load(Ordering::Acquire) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all blocks are local, then detaches the mounts and removes the state. Paths then
    /// resolve to the local files, and open files are still served.
    ///
    /// # Errors
    /// A mount cannot be detached. Files are then served as before.
    pub async fn switch(&mut self) -> Result<()> {
        self.local().await;
        let shared = self.shared.clone();
        let prepared = blocking(move || {
            shared.check_locations()?;
            // The marker says that the repository is no longer needed, so sync all data first.
            shared.sync_locations()?;
            shared.state.set_complete()
        });
        prepared.await?;
        // The interlock is detached last. Once it is open, the database can be restarted.
        for mount in &self.mounts {
            mount.detach()?;
        }
        interlock::open(&self.shared.target)?;
        self.switched = true;
        self.shared.stopped.store(true, Ordering::Release);
        let shared = self.shared.clone();
        blocking(move || clean_up(&shared)).await
    }

    /// Suspends an unfinished restore after the database was stopped: detaches the mounts and waits
    /// until their files are closed. Mounting again resumes the restore. Access through a copy of a
    /// mount in another mount namespace fails afterwards.
    ///
    /// # Errors
    /// The database is running, a mount cannot be detached, or the bitmap cannot be saved.
    pub async fn stop(self) -> Result<()> {
        if self.shared.target.join("postmaster.pid").exists() {
            return Err(Error::Refused(format!(
                "a database may be running in {} (postmaster.pid exists) and its files are not fully restored: stop it first",
                self.shared.target.display()
            )));
        }
        // The interlock was mounted last and is detached first.
        for mount in self.mounts.iter().rev() {
            mount.detach()?;
        }
        while self.open_handles() > 0 && !self.mounts.iter().all(Mount::is_over) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let mounts = self.mounts;
        blocking(move || mounts.iter().for_each(Mount::close)).await;
        self.shared.stopped.store(true, Ordering::Release);
        // The threads poll that flag. Dropping the last reference releases the lock.
        while Arc::strong_count(&self.shared) > 1 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        blocking(move || self.shared.save()).await
    }

    /// Waits, after the switch, until no file is open through the mounts. Only then may the process
    /// exit while the database runs.
    pub async fn unused(&self) {
        while !self.mounts.iter().all(Mount::is_over) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Removes the extended attributes and the state directory, which are no longer needed.
fn clean_up(shared: &Shared) -> Result<()> {
    for location in &shared.places {
        background::visit(&location.local_path(), &mut |file| {
            state::remove_mark(&file)
                .map_err(Error::io("remove an extended attribute under", &location.at))
        })?;
    }
    state::remove(&shared.target)
}
