//! Instant restore of an image: a FUSE mount shows the backup as one writable file.
//!
//! Blocks are fetched and verified when they are read. Writes go to an overlay, which is discarded
//! with the mount. The mount point is an empty file that this module creates and removes.

mod overlay;
mod serve;

use crate::{Error, ImageReader, Result, mounts};
use fuser::{Config, Session, SessionACL};
use overlay::Overlay;
use sempre_fs_util::{create_private, fuse};
use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
};

/// The source name of the mount in the mount table.
const SOURCE: &str = "sempre-image";
/// The number of concurrent requests. Each may wait for the repository.
const THREADS: usize = 8;

/// A mounted image. If the process exits without [`InstantImage::unmount`], access to the file fails
/// until it is unmounted.
pub struct InstantImage {
    path: PathBuf,
    overlay: Arc<Overlay>,
    serving: JoinHandle<io::Result<()>>,
}

impl InstantImage {
    /// Shows a backup at `target`, which must not exist, or be left by a process that was killed.
    pub fn mount(reader: ImageReader, target: &Path) -> Result<Self> {
        let absolute = std::path::absolute(target).map_err(Error::io("resolve", target))?;
        let (Some(dir), Some(name)) = (absolute.parent(), absolute.file_name()) else {
            return Err(Error::Refused(format!("{} is not a file name", target.display())));
        };
        let dir = fs::canonicalize(dir).map_err(Error::io("open the directory", dir))?;
        let (path, bytes) = (dir.join(name), reader.bytes());
        let base = Box::new(move |offset, buffer: &mut [u8]| reader.read_at(offset, buffer));
        let overlay = Arc::new(Overlay::new(base, bytes, &dir)?);
        create_mount_point(&path)?;

        let mut config = Config::default();
        config.n_threads = Some(THREADS);
        let acl = if fuse::allows_other_users() { SessionACL::All } else { SessionACL::Owner };
        let file = serve::ImageFile::new(overlay.clone());
        match fuse::mount(&path, SOURCE, |device| Session::from_fd(file, device, acl, config)) {
            Ok(session) => Ok(Self { path, overlay, serving: thread::spawn(|| session.run()) }),
            Err(error) => {
                remove_mount_point(&path)?;
                Err(Error::Refused(format!(
                    "could not mount {}: {error}; an instant restore needs /dev/fuse, and either root or fusermount3",
                    path.display()
                )))
            }
        }
    }

    /// The absolute path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The size of the overlay.
    pub fn written_bytes(&self) -> u64 {
        self.overlay.written_bytes()
    }

    /// Whether another program has unmounted the file, and nothing uses it.
    pub fn has_ended(&self) -> bool {
        self.serving.is_finished()
    }

    /// Unmounts and removes the file. Returns false if it is in use, unless `force` is set. The
    /// programs that use it then get I/O errors when this process exits.
    pub fn unmount(&self, force: bool) -> Result<bool> {
        if is_mounted(&self.path)? && !detach(&self.path, force)? {
            return Ok(false);
        }
        remove_mount_point(&self.path).map(|()| true)
    }
}

fn create_mount_point(path: &Path) -> Result<()> {
    let is_dead = || File::open(path).is_err_and(|e| e.kind() == ErrorKind::NotConnected);
    if is_mounted(path)? && is_dead() {
        detach(path, true)?;
        remove_mount_point(path)?;
    }
    match create_private(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(Error::Refused(format!(
            "{} exists; an instant restore creates a new file, so choose another path or remove it",
            path.display()
        ))),
        created => created.map(drop).map_err(Error::io("create", path)),
    }
}

/// Removes the mount point, unless something else has taken its place.
fn remove_mount_point(path: &Path) -> Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_file() && found.len() == 0 => {
            fs::remove_file(path).map_err(Error::io("remove", path))
        }
        _ => Ok(()),
    }
}

fn is_mounted(path: &Path) -> Result<bool> {
    Ok(mounts::table()?.iter().any(|m| m.point == path && m.source == Path::new(SOURCE)))
}

/// Unmounts a path. Returns false if it is in use and the unmount is not lazy.
fn detach(path: &Path, is_lazy: bool) -> Result<bool> {
    match fuse::unmount(path, is_lazy) {
        Err(error) if error.kind() == ErrorKind::ResourceBusy => Ok(false),
        done => done.map(|()| true).map_err(Error::io("unmount", path)),
    }
}
