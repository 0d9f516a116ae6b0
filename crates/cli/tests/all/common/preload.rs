//! Test fixture: a script that runs sempre with a preloaded library. The guard, the workers and the
//! database inherit the library.

use super::{sempre, told};
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/common");
const LIBRARY_DIRS: [&str; 4] =
    ["/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/lib", "/usr/lib64"];

/// The directory of the script. It must outlive the members.
pub struct Preload(TempDir);

impl Preload {
    fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("sp").tempdir_in("/tmp").unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
        Self(dir)
    }

    /// Shifts the wall clock by `offset`, such as `-50min`. `variables` configure libfaketime.
    pub fn fake_clock(offset: &str, variables: &str) -> Self {
        let libraries = LIBRARY_DIRS.map(|dir| Path::new(dir).join("faketime/libfaketimeMT.so.1"));
        let library = libraries.iter().find(|path| path.exists());
        let this = Self::new();
        this.set_clock(offset);
        let file = this.0.path().join("offset");
        this.write_script(
            &[
                &this.compile("no_named_semaphores"),
                library.expect("libfaketime (Debian's package faketime)"),
            ],
            &format!("FAKETIME_TIMESTAMP_FILE={file:?} FAKETIME_DONT_FAKE_MONOTONIC=1 {variables}"),
        );
        this
    }

    /// Changes the offset of a fake clock, also for running processes.
    pub fn set_clock(&self, offset: &str) {
        let next = self.0.path().join("offset.next");
        fs::write(&next, offset).unwrap();
        fs::rename(next, self.0.path().join("offset")).unwrap();
    }

    /// Delays writes and flushes.
    pub fn slow_disk() -> Self {
        let this = Self::new();
        this.write_script(&[&this.compile("slow_disk")], "");
        this
    }

    /// The compiler is the one that links Rust programs.
    fn compile(&self, name: &str) -> PathBuf {
        let (source, library) =
            (format!("{SOURCES}/{name}.c"), self.0.path().join(format!("{name}.so")));
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).args([&source, "-ldl"]);
        let (code, _, errors) = told(compiler.output().unwrap());
        assert_eq!(code, 0, "{errors}");
        library
    }

    /// The script, which replaces the binary under test.
    pub fn binary(&self) -> PathBuf {
        self.0.path().join("sempre")
    }

    /// Whether a process has loaded the library of [`Preload::slow_disk`].
    pub fn slows(&self, pid: &str) -> bool {
        let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
        maps.contains(self.0.path().to_str().unwrap())
    }

    fn write_script(&self, libraries: &[&Path], variables: &str) {
        let libraries = std::env::join_paths(libraries).unwrap();
        let script = format!(
            "#!/bin/sh\nexport LD_PRELOAD={libraries:?} {variables}\nexec {:?} \"$@\"\n",
            sempre().get_program()
        );
        fs::write(self.binary(), script).unwrap();
        fs::set_permissions(self.binary(), Permissions::from_mode(0o755)).unwrap();
    }
}
