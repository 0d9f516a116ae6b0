//! The file of `--dump`. It is created with the caller's privileges, before the command switches
//! to the database's system user.

use super::extract::refused;
use crate::terminal::fail::Fail;
use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    os::unix::{fs::OpenOptionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// Removes the file `$0`, unless a line arrives on standard input.
const REMOVE_UNLESS_COMPLETE: &str = "trap '' HUP INT TERM; read -r complete || rm -f -- \"$0\"";

/// A new file that is removed unless it is filled.
pub struct DumpFile {
    path: PathBuf,
    file: File,
    /// Keeps the caller's privileges, and outlives a command that is killed.
    remover: Child,
}

impl DumpFile {
    /// Creates the file, readable by its owner only.
    pub fn create(path: &Path) -> Result<Self, Fail> {
        let failed = |error: io::Error| {
            let why = match error.kind() {
                ErrorKind::AlreadyExists => format!("{} already exists", path.display()),
                _ => format!("could not create {}: {error}", path.display()),
            };
            refused(why, "Name a new file in an existing directory with --dump.")
        };
        let file = File::options().write(true).create_new(true).mode(0o600).open(path);
        let file = file.map_err(failed)?;
        let mut remover = Command::new("/bin/sh");
        remover.args(["-c", REMOVE_UNLESS_COMPLETE]).arg(path.file_name().unwrap_or_default());
        remover.current_dir(path.parent().unwrap_or(path)).process_group(0);
        let remover = remover.stdin(Stdio::piped()).stdout(Stdio::null()).spawn();
        let remover = remover.inspect_err(|_| drop(fs::remove_file(path))).map_err(failed)?;
        Ok(Self { path: path.to_owned(), file, remover })
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Copies the finished dump into the file, and keeps the file.
    pub fn fill(mut self, dump: &Path) -> Result<(), Fail> {
        let mut copy = || {
            io::copy(&mut File::open(dump)?, &mut self.file)?;
            self.file.sync_all()?;
            self.remover.stdin.as_mut().map_or(Ok(()), |input| input.write_all(b"\n"))
        };
        copy().map_err(|e| refused(format!("could not write {}: {e}", self.path.display()), ""))
    }
}

impl Drop for DumpFile {
    fn drop(&mut self) {
        // Waiting closes the standard input first.
        let _ = self.remover.wait();
    }
}
