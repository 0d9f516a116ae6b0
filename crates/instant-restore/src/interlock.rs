//! Start-up interlock: keeps PostgreSQL from starting on files that are not being served.
//!
//! Without the mounts, for example after a reboot, the local files have holes that PostgreSQL would
//! read as empty pages. The local `PG_VERSION`, which PostgreSQL reads first, therefore holds a
//! notice instead of a version. The real content is mounted over it last, and becomes unavailable
//! when the serving process exits.

use crate::{Error, Result, location::Location, state::STATE_DIR};
use rustix::fs::{CWD, Mode, OFlags, openat};
use sempre_fs_util::if_found;
use std::{
    fs::{self, File},
    io::Write,
    path::Path,
};

/// PostgreSQL reads this file first, and only at start-up.
pub(crate) const FILE: &str = "PG_VERSION";
/// Replaces the version number. `is_open` compares the file with this text, so it must not change.
pub(crate) const NOTICE: &str = "This database is being restored by `sempre restore --instant`, and parts of \
its files are not here yet. Run the same command again; the database can be started then.\n";

/// The mount that covers the file, or `None` if the backup has no such file.
pub(crate) fn location(target: &Path) -> Result<Option<Location>> {
    let file = target.join(STATE_DIR).join(FILE);
    let dir = match openat(CWD, &file, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()) {
        Err(rustix::io::Errno::NOENT) => return Ok(None),
        opened => opened.map_err(Error::io("open", &file))?,
    };
    Ok(Some(Location { prefix: FILE.to_owned(), at: target.join(FILE), mounted: true, dir }))
}

/// Saves the real content in the state directory and writes the notice to the file.
pub(crate) fn close(mut file: File, target: &Path, content: &[u8]) -> Result<()> {
    let kept = target.join(STATE_DIR).join(FILE);
    let mut write = || {
        file.write_all(NOTICE.as_bytes())?;
        let mut kept = File::create_new(&kept)?;
        kept.write_all(content)?;
        kept.set_permissions(file.metadata()?.permissions())
    };
    write().map_err(Error::io("write", &kept))
}

/// Whether the database can start without the mounts. If so, it was completely restored and may be
/// running.
pub(crate) fn is_open(target: &Path) -> Result<bool> {
    let file = target.join(FILE);
    let Some(content) = if_found(fs::read(&file)).map_err(Error::io("read", &file))? else {
        return Ok(false);
    };
    // A process that died while writing the notice has left a prefix of it.
    Ok(!NOTICE.as_bytes().starts_with(&content))
}

/// Allows the database to start without the mounts. The mount over the file must be detached.
pub(crate) fn open(target: &Path) -> Result<()> {
    let (kept, file) = (target.join(STATE_DIR).join(FILE), target.join(FILE));
    let moved = fs::rename(&kept, &file).and_then(|()| File::open(target)?.sync_all());
    if_found(moved).map(drop).map_err(Error::io("replace", &file))
}
