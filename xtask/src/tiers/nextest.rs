//! Lists and runs tests with cargo-nextest.

use super::needs::{self, Need};
use crate::project;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    env, fs,
    io::Write,
    path::PathBuf,
    process::{Command, Stdio},
    thread,
};

/// A test program.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Program {
    pub package_name: String,
    pub binary_id: String,
    /// The directory of its package.
    pub cwd: PathBuf,
    pub testcases: BTreeMap<String, Case>,
}

#[derive(Deserialize)]
pub struct Case {
    pub ignored: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Listing {
    rust_suites: BTreeMap<String, Program>,
}

/// Cargo with these arguments.
pub fn cargo(words: &str) -> Command {
    let mut command = project::cargo();
    command.args(words.split_whitespace());
    command
}

/// The list of the built test programs. With it, nextest does not wait for the lock on the target
/// directory, which the lints hold for minutes.
fn binaries() -> PathBuf {
    project::target_dir().join("nextest-binaries.json")
}

fn output(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.stderr(Stdio::inherit()).output().context("could not start cargo")?;
    ensure!(
        output.status.success(),
        "could not build or list the tests; see above. `scripts/setup.sh --test` installs nextest"
    );
    Ok(output.stdout)
}

/// Builds the test programs, and lists their tests.
pub fn list() -> Result<Vec<Program>> {
    let list = "nextest list --message-format json";
    // Other targets than in `scripts/test.sh` would build the dependencies again.
    let build =
        format!("{list} --cargo-quiet --list-type binaries-only --workspace --lib --bins --tests");
    fs::create_dir_all(project::target_dir())?;
    // A concurrent run may be reading the file.
    let mut file = tempfile::NamedTempFile::new_in(project::target_dir())?;
    file.write_all(&output(&mut cargo(&build))?)?;
    file.persist(binaries())?;
    let json = output(cargo(list).arg("--binaries-metadata").arg(binaries()))?;
    let listing: Listing =
        serde_json::from_slice(&json).context("could not parse nextest's list")?;
    Ok(listing.rust_suites.into_values().collect())
}

/// The command that runs listed tests. The caller adds the filters.
pub fn run(server: Option<&Need>) -> Command {
    // Flags override both the environment and the configuration files.
    let mut command = cargo(
        "nextest run --retries 0 --no-fail-fast --run-ignored all --color never \
         --status-level pass --final-status-level none",
    );
    command.arg("--binaries-metadata").arg(binaries());
    command.envs(needs::environment()).envs(server.and_then(|server| server.selects));
    if server.is_some() {
        // For members, this variable would override the server that `SEMPRE_MYSQLD` selects.
        command.env_remove("SEMPRE_MYSQL_BIN");
    }
    // Most tests spend most of their time waiting for a server.
    let threads = thread::available_parallelism().map_or(1, |cores| cores.get()) + 1;
    // Property tests take the same cases in each run.
    for (variable, default) in [("PROPTEST_RNG_SEED", 1), ("NEXTEST_TEST_THREADS", threads)] {
        if env::var_os(variable).is_none() {
            command.env(variable, default.to_string());
        }
    }
    command
}
