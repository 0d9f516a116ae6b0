//! The `[hooks]` table of the config file.

use serde::Deserialize;
use std::{fs, path::Path};

/// The maximum of `timeout_ms` (10 minutes).
const TIMEOUT_MAX_MS: u64 = 600_000;

/// The `[hooks]` table. Only the local config file, not the cluster state, can name commands that
/// run on this machine.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Hooks {
    /// The program and its arguments, run after the database has started.
    pub on_start: Vec<String>,
    /// The program and its arguments, run after the database has stopped or crashed.
    pub on_stop: Vec<String>,
    /// The program and its arguments, run after the database has become the primary or a standby.
    pub on_role_change: Vec<String>,
    /// A hook that runs longer is killed. The maximum is 600000.
    pub timeout_ms: u64,
}

impl Default for Hooks {
    fn default() -> Self {
        Self { on_start: vec![], on_stop: vec![], on_role_change: vec![], timeout_ms: 30_000 }
    }
}

impl Hooks {
    /// The hooks that are set, by key.
    pub fn commands(&self) -> impl Iterator<Item = (&'static str, &[String])> {
        [
            ("on_start", &self.on_start[..]),
            ("on_stop", &self.on_stop),
            ("on_role_change", &self.on_role_change),
        ]
        .into_iter()
        .filter(|(_, command)| !command.is_empty())
    }

    /// Checks the values, without access to files.
    pub(super) fn check(&self) -> Result<(), String> {
        if !(1..=TIMEOUT_MAX_MS).contains(&self.timeout_ms) {
            return Err(format!("`[hooks]`: `timeout_ms` must be from 1 to {TIMEOUT_MAX_MS}"));
        }
        match self.commands().find(|(_, command)| !Path::new(&command[0]).is_absolute()) {
            Some((key, command)) => Err(format!(
                "`[hooks]`: the program of `{key}` ({}) must be an absolute path",
                command[0]
            )),
            None => Ok(()),
        }
    }

    /// Checks that the current user can execute each program.
    pub fn check_programs(&self) -> Result<(), String> {
        for (key, command) in self.commands() {
            let program = &command[0];
            let why = match fs::metadata(program) {
                Err(_) if program.contains(' ') => {
                    "it does not exist; write each argument as its own element of the array".into()
                }
                Err(error) => error.to_string(),
                Ok(found) if !found.is_file() => "it is not a file".into(),
                Ok(_) if rustix::fs::access(program, rustix::fs::Access::EXEC_OK).is_err() => {
                    "the member's system user has no execute permission".into()
                }
                Ok(_) => continue,
            };
            return Err(format!("`[hooks]`: the program of `{key}` ({program}) cannot run: {why}"));
        }
        Ok(())
    }
}
