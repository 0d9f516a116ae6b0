//! Background fetch: several threads fetch the blocks that the database has not requested yet, in
//! repository order. Foreground reads have priority.

use crate::{Error, Options, Result, file::PartialFile, shared::Shared, source::blocks_of};
use sempre_backup::Throttle;
use sempre_fs_util::{if_found, locked};
use std::{
    fs::{self, File},
    ops::Range,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{Arc, Mutex, PoisonError, atomic::Ordering},
    thread,
    time::{Duration, Instant},
};

/// Blocks that one thread fetches at a time (2 MiB). A foreground read waits for at most this much.
const RUN_BLOCKS: u32 = 16;
/// Interval at which the bitmap is saved. Blocks fetched since the last save are fetched again
/// after a crash.
const SAVE_EVERY: Duration = Duration::from_secs(2);
/// Delay before a retry after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Interval at which the threads check whether to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of files that one scan collects. Each holds a descriptor.
const SCAN_FILES_MAX: usize = 256;
/// The threads run at a lower priority than the database.
const NICENESS: i32 = 10;

/// The files to fetch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Files outside the mounted directories. They are fetched before the database starts.
    Unmounted,
    /// All files.
    All,
}

/// A run of blocks that one thread fetches.
struct Job {
    file: Arc<PartialFile>,
    blocks: Range<u32>,
}

/// Fetches all files. Returns when all blocks are local and the bitmap is durable, or when stopped.
pub(crate) fn run(shared: &Arc<Shared>, options: &Options) -> Result<()> {
    let began = Instant::now();
    while !shared.is_stopped() {
        match fetch(shared, options, Scope::All).and_then(|()| fetch_renamed(shared)) {
            Ok(()) => {
                shared.note(None);
                break;
            }
            Err(error) => {
                tracing::warn!("background fetch failed and will be retried: {error}");
                shared.note(Some(&error));
                let until = Instant::now() + RETRY_AFTER;
                while !shared.is_stopped() && Instant::now() < until {
                    thread::sleep(POLL_INTERVAL);
                }
            }
        }
    }
    if shared.is_stopped() {
        return shared.save();
    }
    shared.save()?;
    shared.left_bytes.store(0, Ordering::Relaxed);
    tracing::info!("all files are local after {:?}", began.elapsed());
    Ok(())
}

/// Saves the bitmap periodically.
pub(crate) fn save_regularly(shared: &Arc<Shared>) {
    let mut saved = Instant::now();
    while !shared.is_stopped() {
        thread::sleep(POLL_INTERVAL);
        if saved.elapsed() >= SAVE_EVERY || shared.should_save_early() {
            if let Err(error) = shared.save() {
                tracing::error!("{error}");
                shared.note(Some(&error));
            }
            saved = Instant::now();
        }
    }
}

/// Fetches the files that still have the path recorded in the backup.
pub(crate) fn fetch(shared: &Arc<Shared>, options: &Options, selection: Scope) -> Result<()> {
    let throttle = Throttle::new(options.max_bytes_per_s.filter(|_| selection == Scope::All));
    let jobs = Mutex::new(Jobs { shared, selection, next: 0, current: None });
    let failure = Mutex::new(None);
    thread::scope(|scope| {
        for _ in 0..options.threads.max(1) {
            scope.spawn(|| {
                if selection == Scope::All {
                    // This affects only the calling thread. A failure is harmless.
                    let _ = rustix::process::setpriority_process(None, NICENESS);
                }
                let failed = |error| {
                    locked(&failure).get_or_insert(error);
                };
                while !shared.is_stopped() {
                    let job = locked(&jobs).next();
                    let job = match job {
                        Ok(None) => return,
                        Err(error) => return failed(error),
                        Ok(Some(job)) => job,
                    };
                    let length = u64::from(job.blocks.end - job.blocks.start);
                    throttle.wait(length * shared.source.block_bytes(), || shared.is_stopped());
                    // One corrupt object must not keep other blocks from being fetched.
                    if let Err(error) = job.file.fetch_in_background(shared, job.blocks) {
                        failed(error);
                    }
                }
            });
        }
    });
    failure.into_inner().unwrap_or_else(PoisonError::into_inner).map_or(Ok(()), Err)
}

/// Yields runs of missing blocks, file by file in record order.
struct Jobs<'a> {
    shared: &'a Shared,
    selection: Scope,
    next: u32,
    current: Option<(Arc<PartialFile>, u32)>,
}

impl Jobs<'_> {
    fn next(&mut self) -> Result<Option<Job>> {
        loop {
            if let Some((file, from)) = self.current.take() {
                let missing = |b: &u32| !self.shared.state.bits.is_local(&file.record, *b);
                if let Some(start) = (from..file.record.blocks).find(missing) {
                    let end = (start + RUN_BLOCKS).min(file.record.blocks);
                    self.current = Some((file.clone(), end));
                    return Ok(Some(Job { file, blocks: start..end }));
                }
            }
            if self.next == self.shared.state.files.count() {
                return Ok(None);
            }
            let number = self.next;
            self.next += 1;
            self.current = self.open(number)?.map(|file| (file, 0));
        }
    }

    /// Opens the file at its original path, if it is still the same file and has missing blocks.
    fn open(&self, number: u32) -> Result<Option<Arc<PartialFile>>> {
        let record = self.shared.state.files.get(number)?;
        let location = &self.shared.places[record.location as usize];
        let wanted = self.selection == Scope::All || !location.mounted;
        if !wanted || self.shared.state.bits.missing(&record) == 0 {
            return Ok(None);
        }
        let segment = self.shared.source.segment(record.segment)?;
        let (path, _) = blocks_of(&segment, &record)?;
        let Some(file) = self.shared.local(&record, path)? else { return Ok(None) };
        let pending = self.shared.pending(&Arc::new(file))?;
        Ok(pending.filter(|pending| pending.number == number))
    }
}

/// Fetches files that were renamed or unlinked, until none is left.
fn fetch_renamed(shared: &Arc<Shared>) -> Result<()> {
    while !shared.is_stopped() {
        let incomplete_files = incomplete_files(shared)?;
        if incomplete_files.is_empty() {
            break;
        }
        for file in incomplete_files {
            file.fetch_in_background(shared, 0..file.record.blocks)?;
        }
    }
    Ok(())
}

/// Finds incomplete files under any name. Renames are blocked during the scan, because it would
/// miss a file that moves into a directory that was already scanned.
fn incomplete_files(shared: &Arc<Shared>) -> Result<Vec<Arc<PartialFile>>> {
    let _naming = shared.naming.write().unwrap_or_else(PoisonError::into_inner);
    let mut found = shared.all_open();
    found.retain(|file| !file.is_local(shared));
    for location in &shared.places {
        visit(&location.local_path(), &mut |file| {
            if found.len() < SCAN_FILES_MAX
                && let Some(pending) = shared.pending(&Arc::new(file))?
                && !pending.is_local(shared)
            {
                found.push(pending);
            }
            Ok(())
        })?;
    }
    Ok(found)
}

/// Visits every file under `dir` that is not removed concurrently. Does not enter mounts.
pub(crate) fn visit(dir: &Path, each: &mut impl FnMut(File) -> Result<()>) -> Result<()> {
    let device = fs::metadata(dir).map_err(Error::io("stat", dir))?.dev();
    visit_on(device, dir, each)
}

fn visit_on(device: u64, dir: &Path, each: &mut impl FnMut(File) -> Result<()>) -> Result<()> {
    let entries = if_found(fs::read_dir(dir)).map_err(Error::io("list", dir))?;
    let Some(entries) = entries else { return Ok(()) };
    for entry in entries {
        let entry = entry.map_err(Error::io("list", dir))?;
        let path = entry.path();
        match entry.metadata() {
            // This is one of our mounts. Its files are visited through their local directory.
            Ok(found) if found.dev() != device => {}
            Ok(found) if found.is_dir() => visit_on(device, &path, each)?,
            Ok(found) if found.is_file() => {
                let file = if_found(File::options().read(true).write(true).open(&path));
                file.map_err(Error::io("open", &path))?.map_or(Ok(()), &mut *each)?;
            }
            _ => {}
        }
    }
    Ok(())
}
