//! Holds a restore by replacing objects of a repository with named pipes.

use nix::{sys::stat::Mode, unistd::mkfifo};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

/// The files below a directory, sorted by name.
pub fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap().flatten() {
        match entry.path().is_dir() {
            true => found.extend(files(&entry.path())),
            false => found.push(entry.path()),
        }
    }
    found.sort();
    found
}

/// Blocks the readers of an object. Dropping it restores the object for later readers.
pub struct Held {
    object: PathBuf,
    away: PathBuf,
}

impl Held {
    pub fn new(object: PathBuf) -> Self {
        let away = object.with_extension("away");
        fs::rename(&object, &away).unwrap();
        mkfifo(&object, Mode::from_bits_truncate(0o666)).unwrap();
        fs::set_permissions(&object, fs::Permissions::from_mode(0o666)).unwrap();
        Self { object, away }
    }

    /// Holds all packs of a repository, so that a restore waits at its first file.
    pub fn packs(repository: &Path) -> Vec<Self> {
        files(&repository.join("packs")).into_iter().map(Self::new).collect()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let _ = fs::rename(&self.away, &self.object);
    }
}
