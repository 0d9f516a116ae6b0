//! Start-up of an instant restore: everything that must happen before the database can start.

use crate::{
    Error, Options, Result, Serving,
    background::{self, Scope},
    interlock,
    location::TABLESPACES,
    mounts::{self, Mount},
    shared::Shared,
    skeleton,
    source::Source,
    state::{Found, STATE_DIR, State},
};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::{
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// See [`crate::Instant::mount`].
pub(crate) fn mount(source: Source, target: &Path, options: Options) -> Result<Serving> {
    allow_descriptors();
    fs::create_dir_all(target).map_err(Error::io("create", target))?;
    let target = fs::canonicalize(target).map_err(Error::io("resolve", target))?;
    let (state, complete, fresh) = prepare(&source, &target, &options)?;
    mounts::clear(&target.join(interlock::FILE))?;
    for location in &state.header.places {
        mounts::clear(&location.at)?;
    }
    let places = skeleton::open_locations(&state.header)?;
    let shared = Arc::new(Shared::new(target, state, source, places));
    shared.count_left()?;
    let local = Arc::new(AtomicBool::new(complete));
    if !complete {
        background::fetch(&shared, &options, Scope::Unmounted)?;
        if fresh {
            shared.save()?;
        }
    }
    let mut serving = Serving { shared, options, mounts: Vec::new(), local, switched: complete };
    if complete {
        // The previous process may have died during the switch, and the database starts next.
        interlock::open(&serving.shared.target)?;
        serving.shared.left_bytes.store(0, Ordering::Relaxed);
        return Ok(serving);
    }
    for location in serving.shared.places.iter().filter(|location| location.mounted) {
        serving.mounts.push(Mount::new(&serving.shared, location.clone(), mounts::THREADS)?);
    }
    if let Some(interlock) = interlock::location(&serving.shared.target)? {
        serving.mounts.push(Mount::new(&serving.shared, Arc::new(interlock), 1)?);
    }
    let shared = serving.shared.clone();
    serving.spawn("sempre-save", move || background::save_regularly(&shared))?;
    if serving.options.background_fetch {
        serving.start_background_fetch()?;
    }
    Ok(serving)
}

/// Returns the state of the target, whether the restore is complete, and whether the state was just
/// created.
fn prepare(source: &Source, target: &Path, options: &Options) -> Result<(State, bool, bool)> {
    let begun = target.join(STATE_DIR).exists();
    let mut there = fs::read_dir(target).map_err(Error::io("list", target))?;
    if let (false, Some(first)) = (begun, there.next()) {
        let first = first.map_err(Error::io("list", target))?.file_name();
        return Err(Error::Refused(format!(
            "{} is not empty (it contains {}): choose another directory",
            target.display(),
            first.display()
        )));
    }
    match State::find(target)? {
        Found::Fresh(lock) => {
            remove_unfinished(target)?;
            Ok((skeleton::build(source, target, options, lock)?, false, true))
        }
        Found::InProgress(state) | Found::Complete(state)
            if state.header.backup != source.backup.id =>
        {
            Err(Error::Refused(format!(
                "{} is being restored from backup {}, not {}",
                target.display(),
                state.header.backup,
                source.backup.id
            )))
        }
        Found::InProgress(state) => Ok((*state, false, false)),
        Found::Complete(state) => Ok((*state, true, false)),
    }
}

/// Removes the files of an unfinished skeleton. None of them was ever served.
fn remove_unfinished(target: &Path) -> Result<()> {
    if interlock::is_open(target)? {
        return Err(Error::Refused(format!(
            "{} contains a complete database, not an unfinished restore; nothing was removed. To \
             restore into this directory, empty it first",
            target.display()
        )));
    }
    for entry in fs::read_dir(target).map_err(Error::io("list", target))? {
        let entry = entry.map_err(Error::io("list", target))?;
        let path = entry.path();
        if entry.file_name() == STATE_DIR {
            let left = path.join(interlock::FILE);
            if left.exists() {
                fs::remove_file(&left).map_err(Error::io("remove", &left))?;
            }
            continue;
        }
        if entry.file_name() == TABLESPACES {
            for link in fs::read_dir(&path).map_err(Error::io("list", &path))?.flatten() {
                // The link was created only after the tablespace directory was found empty.
                empty(&link.path())?;
            }
        }
        remove(&entry)?;
    }
    Ok(())
}

/// Raises the open file limit: each inode that the kernel caches needs a descriptor here.
fn allow_descriptors() {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        limit.current = limit.maximum;
        if let Err(error) = setrlimit(Resource::Nofile, limit) {
            tracing::warn!("could not raise the open file limit: {error}");
        }
    }
}

fn empty(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir).map_err(Error::io("list", dir))?.flatten() {
        remove(&entry)?;
    }
    Ok(())
}

fn remove(entry: &fs::DirEntry) -> Result<()> {
    let dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
    let path = entry.path();
    let removed = if dir { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
    removed.map_err(Error::io("remove", &path))
}
