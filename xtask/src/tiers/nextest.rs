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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workspace {
    Main,
    Simulator,
}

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

impl Workspace {
    pub fn cargo(self, words: &str) -> Command {
        let mut command = match self {
            Workspace::Main => project::cargo(),
            Workspace::Simulator => project::sim_cargo(),
        };
        command.args(words.split_whitespace());
        command
    }

    /// Other flags than in `scripts/test.sh` would build the dependencies again.
    fn targets(self) -> &'static str {
        match self {
            Workspace::Main => "--workspace --lib --bins --tests",
            Workspace::Simulator => "--release --test simulation",
        }
    }

    /// The list of its built test programs. With it, nextest does not wait for the lock on the
    /// target directory, which the lints hold for minutes.
    fn binaries(self) -> PathBuf {
        project::target_dir().join(format!("nextest-{self:?}.json").to_lowercase())
    }
}

fn output(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.stderr(Stdio::inherit()).output().context("could not start cargo")?;
    ensure!(
        output.status.success(),
        "could not build or list the tests; see above. `scripts/setup.sh --test` installs nextest"
    );
    Ok(output.stdout)
}

/// Builds the test programs of a workspace, and lists their tests.
pub fn list(workspace: Workspace) -> Result<Vec<Program>> {
    let list = "nextest list --message-format json";
    let build = format!("{list} --cargo-quiet --list-type binaries-only {}", workspace.targets());
    fs::create_dir_all(project::target_dir())?;
    // A concurrent run may be reading the file.
    let mut file = tempfile::NamedTempFile::new_in(project::target_dir())?;
    file.write_all(&output(&mut workspace.cargo(&build))?)?;
    file.persist(workspace.binaries())?;
    let json = output(workspace.cargo(list).arg("--binaries-metadata").arg(workspace.binaries()))?;
    let listing: Listing =
        serde_json::from_slice(&json).context("could not parse nextest's list")?;
    Ok(listing.rust_suites.into_values().collect())
}

/// The command that runs listed tests. The caller adds the filters.
pub fn run(workspace: Workspace, server: Option<&Need>) -> Command {
    // Flags override both the environment and the configuration files.
    let mut command = workspace.cargo(
        "nextest run --retries 0 --no-fail-fast --run-ignored all --color never \
         --status-level pass --final-status-level none",
    );
    command.arg("--binaries-metadata").arg(workspace.binaries());
    command.envs(needs::environment()).envs(server.and_then(|server| server.selects));
    if server.is_some() {
        // For members, this variable would override the server that `SEMPRE_MYSQLD` selects.
        command.env_remove("SEMPRE_MYSQL_BIN");
    }
    let threads = match workspace {
        // Most tests spend most of their time waiting for a server.
        Workspace::Main => thread::available_parallelism().map_or(1, |cores| cores.get()) + 1,
        // Each of these tests has several threads.
        Workspace::Simulator => 1,
    };
    // Property tests take the same cases in each run.
    for (variable, default) in [("PROPTEST_RNG_SEED", 1), ("NEXTEST_TEST_THREADS", threads)] {
        if env::var_os(variable).is_none() {
            command.env(variable, default.to_string());
        }
    }
    command
}
