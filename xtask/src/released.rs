//! Provides the binary of the previous release for the upgrade tests.

use crate::project::{self, cargo};
use anyhow::{Context, Result, ensure};
use sempre_lab::shell;
use std::{env, fs, path::PathBuf, process::Command};

/// The commit of the previous release.
const COMMIT: &str = "55e73b8";
/// Names a binary that was built from that commit.
pub const VARIABLE: &str = "SEMPRE_RELEASED";

/// The binary that the environment names, if any.
pub fn named() -> Result<Option<PathBuf>> {
    let Some(path) = env::var_os(VARIABLE) else { return Ok(None) };
    let found = fs::canonicalize(&path);
    found.map(Some).with_context(|| format!("{VARIABLE} names {}", path.display()))
}

/// Builds the binary from the repository's history, unless an earlier run did.
pub fn build() -> Result<PathBuf> {
    let directory = project::target_dir().join(format!("released-{COMMIT}"));
    let binary = directory.join("sempre");
    if binary.is_file() {
        return Ok(binary);
    }
    let (source, archive) = (directory.join("source"), directory.join("source.tar"));
    fs::create_dir_all(&source)?;
    let mut git = Command::new("git");
    git.current_dir(project::root()).args(["archive", COMMIT, "--output"]).arg(&archive);
    shell::run(&mut git).with_context(|| {
        format!("could not export commit {COMMIT}; run `git fetch --unshallow`, or set {VARIABLE}")
    })?;
    shell::run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&source))?;
    // A target directory of its own keeps it from replacing the current binary.
    let status = cargo()
        .current_dir(&source)
        .env("CARGO_TARGET_DIR", source.join("target"))
        .envs([("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_DEBUG", "false")])
        .args(["build", "--locked", "--package", "sempre"])
        .status()
        .context("could not start cargo")?;
    ensure!(status.success(), "commit {COMMIT} did not build");
    fs::rename(source.join("target/debug/sempre"), &binary)?;
    fs::remove_dir_all(&source)?;
    fs::remove_file(&archive)?;
    Ok(binary)
}
