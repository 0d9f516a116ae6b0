//! Runs sempre's own commands as child processes.

use crate::{connect::GlobalOptions, terminal::fail::Fail};
use sempre_plan::{Attempt, Failure, Source, process, say};
use serde_json::Value;
use std::{
    path::Path,
    process::{ExitStatus, Stdio},
};
use tokio::process::Command;

impl From<Fail> for Failure {
    fn from(fail: Fail) -> Self {
        Self(fail.summary())
    }
}

/// The options for talking to the cluster of this config file.
pub fn options(config: &Path) -> GlobalOptions {
    GlobalOptions { config: config.to_owned(), json: true }
}

/// `sempre --json --config CONFIG WORDS`.
pub fn sempre(config: &Path, words: &[&str]) -> Result<Command, Failure> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--json", "--config"]).arg(config).args(words);
    Ok(command)
}

/// Adds the options that name a repository.
pub fn name_repository(command: &mut Command, source: &Source) {
    command.args(source.repository.iter().map(|name| format!("--repository={name}")));
    if let Some(file) = &source.repository_file {
        command.arg("--repository-file").arg(file);
    }
}

/// Runs the command of a step, shows its progress, and returns its result.
pub async fn run(command: Command, attempt: &Attempt<'_>) -> Result<Value, Failure> {
    let exited = process::run(command, true, attempt).await?;
    if exited.status.success() {
        return Ok(serde_json::from_slice(&exited.stdout)?);
    }
    let next = exited.error.as_ref().and_then(|error| error["next"].as_str());
    next.into_iter().flat_map(str::lines).for_each(|line| say(&format!("      | {line}")));
    Err(failure(exited.error, exited.status))
}

/// Runs a command that only reads, and returns its result.
pub async fn ask(mut command: Command) -> Result<Value, Failure> {
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
    if output.status.success() {
        return Ok(serde_json::from_slice(&output.stdout)?);
    }
    let printed = serde_json::from_slice::<Value>(&output.stderr).ok();
    Err(failure(printed.and_then(|printed| printed.get("error").cloned()), output.status))
}

/// The failure of a child, from the error that it has printed.
pub fn failure(error: Option<Value>, status: ExitStatus) -> Failure {
    let Some(error) = error else { return Failure(format!("sempre ended with {status}")) };
    let [what, why] = ["what", "why"].map(|key| error[key].as_str().unwrap_or_default());
    let code = error["code"].as_str().map(|code| format!(" ({code})")).unwrap_or_default();
    Failure(format!("{what}: {}{code}", why.replace('\n', "; ")))
}
