//! Persistent restore state, which lets a restore resume after a crash or power failure.
//!
//! The directory [`STATE_DIR`] in the target contains:
//!
//! | file     | content                                                                   |
//! |----------|---------------------------------------------------------------------------|
//! | `lock`   | locked while a process serves the directory                               |
//! | `header` | [`Header`] as JSON; written last, so without it nothing was ever served   |
//! | `files`  | [`files::RECORD_BYTES`] bytes per file: its position in the backup's list |
//! | `local`  | one bit per block: the block is durable in the local file                 |
//! | `complete`  | empty marker: all blocks are local, and only cleanup remains              |
//!
//! An incomplete file has its number in the extended attribute [`MARK`]. Its state therefore
//! follows it atomically through a rename or link, and disappears when the file is removed.

pub(crate) mod bits;
pub(crate) mod files;

use crate::{Error, Result};
use bits::Bitmap;
use files::Files;
use rustix::fs::{FlockOperation, XattrFlags, fgetxattr, flock, fremovexattr, fsetxattr};
use sempre_fs_util::if_found;
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::fd::AsFd,
    path::{Path, PathBuf},
};

/// The state directory in the target.
pub const STATE_DIR: &str = ".sempre-instant";
/// The name of the state directory while it is being removed.
const REMOVED_DIR: &str = ".sempre-instant.removed";
/// The extended attribute of incomplete files.
pub(crate) const MARK: &str = "user.sempre.instant";
const MARK_BYTES: usize = 12;
const FORMAT: u16 = 1;

/// Describes the restore of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) format: u16,
    /// Backup ID.
    pub(crate) backup: String,
    /// Random value in every mark, so that a mark copied from another restore is ignored.
    pub(crate) token: u64,
    /// The locations that file records refer to by index. The first is the target itself.
    pub(crate) places: Vec<LocationRecord>,
    /// Total size of the backup's files.
    pub(crate) total_bytes: u64,
}

/// A directory with files of the backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocationRecord {
    /// Prefix of its paths in the backup, such as `base`.
    pub(crate) prefix: String,
    /// Path of the directory.
    pub(crate) at: PathBuf,
    /// Whether it is mounted. Other directories are fetched before the database starts.
    pub(crate) mounted: bool,
}

impl Header {
    pub(crate) fn new(backup: &str) -> Self {
        let (backup, token) = (backup.to_owned(), rand::random());
        Self { format: FORMAT, backup, token, places: Vec::new(), total_bytes: 0 }
    }
}

/// The state of a directory that is being restored.
#[derive(Debug)]
pub(crate) struct State {
    dir: PathBuf,
    pub(crate) header: Header,
    pub(crate) files: Files,
    pub(crate) bits: Bitmap,
    _lock: File,
}

/// The state found in a target directory.
pub(crate) enum Found {
    /// No state, or the remains of a restore that never served a file.
    Fresh(File),
    /// A restore in progress.
    InProgress(Box<State>),
    /// All blocks are local.
    Complete(Box<State>),
}

impl State {
    /// Locks the state directory and reads the state.
    pub(crate) fn find(target: &Path) -> Result<Found> {
        let dir = target.join(STATE_DIR);
        match fs::create_dir(&dir) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            made => made.map_err(Error::io("create", &dir))?,
        }
        let lock = lock(&dir.join("lock"))?;
        let path = dir.join("header");
        let Some(json) = if_found(fs::read(&path)).map_err(Error::io("read", &path))? else {
            return Ok(Found::Fresh(lock));
        };
        let damaged = |why: String| Error::Damaged { path: path.clone(), why };
        let header: Header = serde_json::from_slice(&json).map_err(|e| damaged(e.to_string()))?;
        if header.format > FORMAT {
            let why = format!(
                "format version {} is newer than the supported version {FORMAT}",
                header.format
            );
            return Err(damaged(why));
        }
        let files = Files::open(&dir.join("files"))?;
        let bits = Bitmap::open(&dir.join("local"), files.words())?;
        let complete = dir.join("whole").exists();
        let state = Box::new(Self { dir, header, files, bits, _lock: lock });
        Ok(if complete { Found::Complete(state) } else { Found::InProgress(state) })
    }

    /// Durably creates the state for a new skeleton, whose files must already be durable.
    pub(crate) fn create(target: &Path, header: Header, files: Files, lock: File) -> Result<Self> {
        let dir = target.join(STATE_DIR);
        let bits = Bitmap::create(&dir.join("local"), files.words())?;
        let json = serde_json::to_vec(&header).expect("the header is serializable");
        write_file(&dir, "header", &json)?;
        Ok(Self { dir, header, files, bits, _lock: lock })
    }

    /// Records that the repository is no longer needed.
    pub(crate) fn set_complete(&self) -> Result<()> {
        write_file(&self.dir, "whole", b"")
    }

    /// The number of a file that may be incomplete.
    pub(crate) fn number(&self, file: impl AsFd) -> io::Result<Option<u32>> {
        let mut mark = [0; MARK_BYTES];
        match fgetxattr(file, MARK, &mut mark[..]) {
            Err(rustix::io::Errno::NODATA) => Ok(None),
            Err(error) => Err(error.into()),
            Ok(MARK_BYTES) if mark[..8] == self.header.token.to_le_bytes() => {
                let number = u32::from_le_bytes([mark[8], mark[9], mark[10], mark[11]]);
                Ok(Some(number).filter(|number| *number < self.files.count()))
            }
            Ok(_) => Ok(None),
        }
    }
}

/// Stores a file's number in its extended attribute.
pub(crate) fn set_mark(file: impl AsFd, token: u64, number: u32) -> io::Result<()> {
    let mut mark = [0; MARK_BYTES];
    mark[..8].copy_from_slice(&token.to_le_bytes());
    mark[8..].copy_from_slice(&number.to_le_bytes());
    Ok(fsetxattr(file, MARK, &mark, XattrFlags::empty())?)
}

/// Removes that attribute.
pub(crate) fn remove_mark(file: impl AsFd) -> io::Result<()> {
    match fremovexattr(file, MARK) {
        Err(rustix::io::Errno::NODATA) => Ok(()),
        removed => Ok(removed?),
    }
}

/// Removes the state directory from a completely restored target. The directory is first renamed
/// atomically: a state directory without its header would mean that nothing was ever served, and
/// that the data files may be deleted.
pub(crate) fn remove(target: &Path) -> Result<()> {
    let (dir, removed) = (target.join(STATE_DIR), target.join(REMOVED_DIR));
    fs::rename(&dir, &removed)
        .and_then(|()| File::open(target)?.sync_all())
        .and_then(|()| fs::remove_dir_all(&removed))
        .map_err(Error::io("remove", &dir))
}

fn lock(path: &Path) -> Result<File> {
    let file = File::create(path).map_err(Error::io("create", path))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => Err(Error::Refused(format!(
            "{} is locked: another process serves this directory",
            path.display()
        ))),
        locked => locked.map(|()| file).map_err(Error::io("lock", path)),
    }
}

fn write_file(dir: &Path, name: &str, content: &[u8]) -> Result<()> {
    let path = dir.join(name);
    sempre_fs_util::write_durably(&path, content, 0o666).map_err(Error::io("write", &path))
}
