//! Inspects a data directory without changing it.

use crate::{ControlData, Instance};
use sempre_fs_util::if_found;
use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
};

/// The state of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataDir {
    /// The directory does not exist.
    Missing,
    /// The directory has no usable content.
    Empty,
    /// The directory has content that cannot be used.
    Foreign(Foreign),
    /// A PostgreSQL database cluster.
    Present(Box<ControlData>),
}

/// Why a data directory cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Foreign {
    /// It is not a readable directory, with the reason.
    #[error("it cannot be read: {0}")]
    Unreadable(String),
    /// It belongs to another user.
    #[error("it belongs to user id {uid}, but sempre runs as user id {me}")]
    Owner {
        /// The owner.
        uid: u32,
        /// The user of this process.
        me: u32,
    },
    /// Its permissions are wider than PostgreSQL accepts.
    #[error("its permissions are {mode:o}, but PostgreSQL requires 0700 or 0750 (chmod 0700)")]
    Permissions {
        /// Its mode.
        mode: u32,
    },
    /// It is not empty and not a PostgreSQL data directory.
    #[error("it is not empty and is not a PostgreSQL data directory")]
    NotData,
    /// It belongs to another major version.
    #[error("it belongs to PostgreSQL {found}, but the installation in use is PostgreSQL {wanted}")]
    Version {
        /// The content of `PG_VERSION`.
        found: String,
        /// The major version of the installation.
        wanted: u32,
    },
    /// A rewind or seeding was interrupted. The member must be cloned again.
    #[error("a rewind, clone or restore was interrupted; the member must be cloned again")]
    Unfinished,
    /// Its control file or its version cannot be read, with the reason.
    #[error("it is damaged: {0}")]
    Damaged(String),
}

impl Instance {
    /// Inspects the data directory. An interrupted clone or `initdb` does not show here, because
    /// both work in a staging directory.
    pub fn inspect(&self) -> DataDir {
        self.inspect_files().unwrap_or_else(DataDir::Foreign)
    }

    fn inspect_files(&self) -> Result<DataDir, Foreign> {
        let dir = &self.layout.data_dir;
        let unreadable = |e: std::io::Error| Foreign::Unreadable(e.to_string());
        let meta = if_found(fs::metadata(dir)).map_err(unreadable)?;
        let Some(meta) = meta else { return Ok(DataDir::Missing) };
        if !meta.is_dir() {
            return Err(Foreign::Unreadable("it is not a directory".into()));
        }
        let me = nix::unistd::geteuid().as_raw();
        if meta.uid() != me {
            return Err(Foreign::Owner { uid: meta.uid(), me });
        }
        if sempre_fs_util::is_vacant(dir).map_err(unreadable)? {
            return Ok(DataDir::Empty);
        }
        let Ok(version) = fs::read_to_string(dir.join("PG_VERSION")) else {
            // Seeding restores files in any order, so `PG_VERSION` may still be missing.
            let is_ours = self.rewind_marker().exists();
            return Err(if is_ours { Foreign::Unfinished } else { Foreign::NotData });
        };
        let (found, wanted) = (version.trim(), self.installation.major);
        if !found.starts_with(|first: char| first.is_ascii_digit()) {
            return Err(Foreign::Damaged("its file PG_VERSION has no version number".into()));
        }
        if found != wanted.to_string() {
            return Err(Foreign::Version { found: found.to_owned(), wanted });
        }
        let mode = meta.permissions().mode() & 0o777;
        if mode & 0o027 != 0 {
            return Err(Foreign::Permissions { mode });
        }
        if self.rewind_marker().exists() {
            return Err(Foreign::Unfinished);
        }
        let control = self.control_data().map_err(|e| Foreign::Damaged(e.to_string()))?;
        Ok(DataDir::Present(Box::new(control)))
    }
}
