//! Workspace paths and cargo invocations.

use anyhow::{Context, Result, ensure};
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The root of the workspace.
pub fn root() -> &'static Path {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here)
}

/// Cargo's target directory.
pub fn target_dir() -> PathBuf {
    match env::var_os("CARGO_TARGET_DIR") {
        Some(given) => root().join(given),
        None => root().join("target"),
    }
}

/// The cargo that started this process, in the workspace root.
pub fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root());
    command.env("CARGO_TARGET_DIR", target_dir());
    command
}

/// Whether a command can be started and exits with 0. Its output is discarded.
pub fn succeeds(command: &mut Command) -> bool {
    let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    quiet.status().is_ok_and(|status| status.success())
}

/// The sorted names, without the extension, of the files in `directory` that have `extension`.
pub fn file_stems(directory: &Path, extension: &str) -> Result<Vec<String>> {
    let unreadable = || format!("could not read {}", directory.display());
    let mut stems = Vec::new();
    for entry in fs::read_dir(directory).with_context(unreadable)? {
        let path = entry.with_context(unreadable)?.path();
        if path.extension().is_some_and(|found| found == extension) {
            stems.extend(path.file_stem().map(|stem| stem.to_string_lossy().into_owned()));
        }
    }
    stems.sort();
    Ok(stems)
}

/// Builds `sempre` in release mode, and returns its path.
pub fn build_sempre() -> Result<PathBuf> {
    let status = cargo()
        .args(["build", "--release", "--package", "sempre"])
        .status()
        .context("could not start cargo")?;
    ensure!(status.success(), "could not build sempre; see cargo's output above");
    Ok(sempre_lab::sempre::default_binary(&target_dir()))
}
