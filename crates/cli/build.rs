//! Embeds the error pages and the version in the program.

use std::{env, fs, io, path::Path, process::Command};

/// The workspace, relative to the directory in which this script runs.
const ROOT: &str = "../..";

fn main() -> io::Result<()> {
    set_version();
    embed_error_pages()
}

/// Lists the pages of `docs/errors/`, so that `sempre explain` needs no file at run time.
fn embed_error_pages() -> io::Result<()> {
    println!("cargo::rerun-if-changed=../../docs/errors");
    let mut rows = Vec::new();
    for entry in fs::read_dir("../../docs/errors")? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if let Some(code) = name.strip_suffix(".md").filter(|code| code.starts_with("SEMPRE-")) {
            rows.push(format!("({code:?}, {:?})", fs::read_to_string(&path)?));
        }
    }
    rows.sort();
    let out = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(Path::new(&out).join("error_pages.rs"), format!("&[{}]", rows.join(",\n")))
}

/// Sets `SEMPRE_VERSION`: the release, and the commit if it is known. `SEMPRE_COMMIT` names the
/// commit instead of git. An empty value omits it.
fn set_version() {
    println!("cargo::rerun-if-env-changed=SEMPRE_COMMIT");
    let commit = env::var("SEMPRE_COMMIT").ok().or_else(checked_out_commit).unwrap_or_default();
    let release = env!("CARGO_PKG_VERSION");
    match commit.split_whitespace().next() {
        Some(commit) => println!("cargo::rustc-env=SEMPRE_VERSION={release} ({commit})"),
        None => println!("cargo::rustc-env=SEMPRE_VERSION={release}"),
    }
}

/// Reads the commit from git, and tells cargo to run this script again when it changes.
fn checked_out_commit() -> Option<String> {
    // A source archive may be unpacked inside another repository.
    git(&["rev-parse", "--show-prefix"]).filter(String::is_empty)?;
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    for name in ["HEAD", "reftable"].into_iter().chain(branch.as_deref()) {
        let path = Path::new(ROOT).join(git(&["rev-parse", "--git-path", name])?);
        // Cargo takes a missing file for a changed one. A packed branch has no file until its next
        // commit creates one, which changes a directory above it.
        let levels = name.split('/').count();
        if let Some(path) = path.ancestors().take(levels).find(|path| path.exists()) {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    git.current_dir(ROOT).env_remove("GIT_DIR").env_remove("GIT_WORK_TREE");
    let output = git.args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
