//! The directory of the demo and the system user that owns it.

use crate::{privileges, terminal::fail::Fail};
use nix::unistd::{Uid, User};
use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// The system user the members run as when the demo is started as root.
const USER: &str = "postgres";

/// The symbolic link from the requested directory to the one that is used instead.
const LINK: &str = "cluster";

/// The directory of a demo.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    /// Whether the demo chose the directory and therefore removes it.
    temporary: bool,
}

impl Directory {
    /// Creates the directory and switches to the members' user. Call it while the process has one
    /// thread.
    pub fn prepare(requested: Option<&Path>) -> Result<Self, Fail> {
        let user = if Uid::effective().is_root() { Some(privileges::find(USER)?) } else { None };
        let directory = match requested {
            Some(dir) => Self { path: Self::named(dir, user.as_ref())?, temporary: false },
            None => Self { path: Self::temporary(user.as_ref())?, temporary: true },
        };
        if let Some(user) = &user {
            privileges::raise_priority();
            privileges::become_user(user)?;
        }
        directory.check(user.as_ref())?;
        Ok(directory)
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Removes the directory if it is temporary.
    pub fn remove(self) -> Result<(), Fail> {
        if !self.temporary {
            return Ok(());
        }
        fs::remove_dir_all(&self.path)
            .map_err(|error| Fail::caused(format!("cannot remove {}", self.path.display()), error))
    }

    /// Keeps the directory, and prints its path if it is temporary.
    pub fn keep(self) {
        if self.temporary {
            eprintln!("the demo's files are kept in {}", self.path.display());
        }
    }

    fn named(dir: &Path, user: Option<&User>) -> Result<PathBuf, Fail> {
        let failed =
            |error: std::io::Error| Fail::caused(format!("cannot use {}", dir.display()), error);
        let path = std::path::absolute(dir).map_err(failed)?;
        match user {
            Some(user) => privileges::make(&path, user)?,
            None => fs::create_dir_all(&path).map_err(failed)?,
        }
        let mut entries = fs::read_dir(&path).map_err(failed)?;
        if entries.next().is_some() {
            return Err(Fail::usage(
                format!("{} is not empty", path.display()),
                "the demo creates a new cluster and does not modify existing files",
                "Remove the directory, or choose another one with --dir.",
            ));
        }
        match user {
            Some(user) if !can_access(user, &path) => Self::elsewhere(&path, user),
            _ => Ok(path),
        }
    }

    /// Creates a directory that the members' user can access, and links to it from the requested
    /// one. Scripts that run as root often work below directories that only root can enter.
    fn elsewhere(named: &Path, user: &User) -> Result<PathBuf, Fail> {
        let path = Self::temporary(Some(user))?;
        let link = named.join(LINK);
        std::os::unix::fs::symlink(&path, &link)
            .map_err(|error| Fail::caused(format!("cannot create {}", link.display()), error))?;
        eprintln!(
            "the system user `{}` cannot access {}: the cluster is in {}, and {} links to it",
            user.name,
            named.display(),
            path.display(),
            link.display()
        );
        Ok(path)
    }

    fn temporary(user: Option<&User>) -> Result<PathBuf, Fail> {
        // Ignore TMPDIR: the members' user may have no access to it, and Unix socket paths must be
        // short.
        let path = tempfile::Builder::new()
            .prefix("sempre-demo-")
            .tempdir_in("/tmp")
            .map_err(|error| Fail::caused("cannot create a directory in /tmp", error))?
            .keep();
        if let Some(user) = user {
            privileges::make(&path, user)?;
        }
        Ok(path)
    }

    fn check(&self, user: Option<&User>) -> Result<(), Fail> {
        let probe = self.path.join(".probe");
        fs::write(&probe, b"").and_then(|()| fs::remove_file(&probe)).map_err(|error| {
            let who =
                user.map_or("this user".into(), |user| format!("the system user `{}`", user.name));
            Fail::new(
                format!("{who} cannot write to {}", self.path.display()),
                error.to_string(),
                "Choose a directory that this user can access, such as one below /var/tmp.",
            )
        })
    }
}

/// Whether the user may traverse all ancestors of `path`.
fn can_access(user: &User, path: &Path) -> bool {
    path.ancestors().skip(1).filter_map(|above| fs::metadata(above).ok()).all(|above| {
        let passes = match () {
            () if above.uid() == user.uid.as_raw() => 0o100,
            () if above.gid() == user.gid.as_raw() => 0o010,
            () => 0o001,
        };
        above.mode() & passes != 0
    })
}
