//! `cargo xtask fuzz`: runs each protocol fuzz target with libFuzzer for a bounded time.
//!
//! The targets are built with coverage instrumentation but without a sanitizer, so a stable
//! toolchain is sufficient and cargo-fuzz is not needed.

use crate::project;
use anyhow::{Context, Result, ensure};
use sempre_lab::shell;
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Makes the compiler emit the coverage counters and comparison hooks that guide libFuzzer.
const COVERAGE_FLAGS: [&str; 5] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];
/// An input that takes longer counts as a hang. The limit is generous because `make test-full`
/// runs the targets at the lowest priority.
const INPUT_TIMEOUT_S: u32 = 60;

#[derive(clap::Args)]
pub struct Arguments {
    /// Seconds for each target
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Run only this target; may be repeated
    #[arg(long, value_name = "TARGET")]
    only: Vec<String>,
}

/// The workspace of the fuzz targets.
fn directory() -> PathBuf {
    project::root().join("crates/wire/fuzz")
}

/// Whether a C++ compiler is installed. libFuzzer is written in C++.
fn has_compiler() -> bool {
    let compiler = env::var_os("CXX").unwrap_or_else(|| "c++".into());
    project::succeeds(Command::new(compiler).arg("--version"))
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    let targets = select(&arguments.only)?;
    let binaries = build()?;
    let mut failed = 0;
    for target in &targets {
        failed += usize::from(!run(&binaries.join(target), target, arguments.seconds)?);
    }
    println!("{} passed, {failed} failed, 0 skipped", targets.len() - failed);
    Ok(failed == 0)
}

/// The targets that `only` names, or all targets if it is empty.
pub fn select(only: &[String]) -> Result<Vec<String>> {
    let mut targets = project::file_stems(&directory().join("fuzz_targets"), "rs")?;
    for name in only {
        ensure!(
            targets.contains(name),
            "fuzz target \"{name}\" does not exist; use one of: {}",
            targets.join(", ")
        );
    }
    targets.retain(|target| only.is_empty() || only.contains(target));
    Ok(targets)
}

/// Builds all targets and returns the directory of their binaries.
fn build() -> Result<PathBuf> {
    ensure!(has_compiler(), "libFuzzer needs a C++ compiler; run `scripts/setup.sh --full`");
    let host = shell::run(Command::new("rustc").args(["--print", "host-tuple"]))?;
    let host = host.trim();
    // With an explicit --target, the flags do not apply to build scripts and macros.
    let status = project::cargo()
        .current_dir(directory())
        .env("CARGO_ENCODED_RUSTFLAGS", COVERAGE_FLAGS.join("\x1f"))
        .args(["build", "--bins", "--profile", "fuzz", "--target", host])
        .status()
        .context("could not start cargo")?;
    ensure!(status.success(), "could not build the fuzz targets; see cargo's output above");
    Ok(project::target_dir().join(host).join("fuzz"))
}

/// Runs one target and returns whether it passed.
fn run(binary: &Path, target: &str, seconds: u32) -> Result<bool> {
    let [corpus, artifacts] =
        ["corpus", "artifacts"].map(|kind| directory().join(kind).join(target));
    for path in [&corpus, &artifacts] {
        fs::create_dir_all(path).with_context(|| format!("could not create {}", path.display()))?;
    }
    let output = Command::new(binary)
        .args([format!("-max_total_time={seconds}"), format!("-timeout={INPUT_TIMEOUT_S}")])
        .arg(format!("-artifact_prefix={}/", artifacts.display()))
        .arg(corpus)
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("could not start {}", binary.display()))?;
    let log = String::from_utf8_lossy(&output.stderr);
    if let Some(inputs) = input_count(&log).filter(|_| output.status.success()) {
        println!("{target}: ok, {inputs} inputs");
        return Ok(true);
    }
    println!("{target}: FAILED ({})", output.status);
    // Progress lines begin with '#'.
    log.lines().filter(|line| !line.starts_with('#')).for_each(|line| println!("    {line}"));
    println!("    replay: {} {}/FILE", binary.display(), artifacts.display());
    Ok(false)
}

/// The number of inputs tried, from the line that libFuzzer prints after a complete run.
fn input_count(log: &str) -> Option<u64> {
    log.lines().find_map(|line| line.strip_prefix("Done ")?.split_once(" runs")?.0.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_count_requires_a_complete_run() {
        assert_eq!(input_count("#9\tDONE cov: 3\nDone 9 runs in 11 second(s)\n"), Some(9));
        assert_eq!(input_count("#2\tINITED cov: 3\n"), None);
    }

    #[test]
    fn every_target_in_the_manifest_is_selected() {
        let manifest = fs::read_to_string(directory().join("Cargo.toml")).unwrap();
        assert_eq!(select(&[]).unwrap().len(), manifest.matches("[[bin]]").count());
    }

    #[test]
    fn unknown_target_is_rejected() {
        let error = select(&["absent".into()]).unwrap_err().to_string();
        assert!(error.contains("\"absent\" does not exist"), "{error}");
    }
}
