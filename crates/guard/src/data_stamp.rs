//! Recognizes the data on which the guard started a server. Another database may be put at the same
//! path later, and its server must not be killed.

use sempre_model::Engine;
use serde::{Deserialize, Serialize};
use std::{fs, os::unix::fs::MetadataExt, path::Path, time::SystemTime};

/// The only file in the directory of a MongoDB server before its first start.
const MARKER_FILE: &str = "sempre.json";

/// The identity of a file that lasts as long as the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DataStamp {
    file: String,
    inode: u64,
    /// Inode numbers are reused. Not every file system records this time.
    created: Option<SystemTime>,
}

fn data_files() -> impl Iterator<Item = &'static str> {
    Engine::ALL.into_iter().map(|engine| engine.capabilities().data_file)
}

impl DataStamp {
    /// The stamp of the data that the directory holds now.
    pub fn of(data_dir: &Path) -> Option<Self> {
        data_files().chain([MARKER_FILE]).find_map(|file| Self::of_file(data_dir, file))
    }

    fn of_file(data_dir: &Path, file: &str) -> Option<Self> {
        let metadata = fs::metadata(data_dir.join(file)).ok()?;
        Some(Self { file: file.into(), inode: metadata.ino(), created: metadata.created().ok() })
    }

    /// Whether the directory holds other data now.
    pub fn is_replaced(&self, data_dir: &Path) -> bool {
        Self::of_file(data_dir, &self.file).as_ref() != Some(self)
            && data_files().any(|file| data_dir.join(file).exists())
    }
}
