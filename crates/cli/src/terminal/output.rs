//! Writes the results of commands to standard output, and their advice to standard error.

use serde::Serialize;
use serde_json::json;
use std::{io::Write, path::Path};

/// The variable that `sempre setup` sets for its commands, because it takes the next steps itself.
pub const IN_SETUP_VARIABLE: &str = "SEMPRE_IN_SETUP";

/// Prints a line that names the next command, unless `sempre setup` runs this one.
pub fn advise(line: &str) {
    if std::env::var_os(IN_SETUP_VARIABLE).is_none() {
        eprintln!("{line}");
    }
}

/// Prints to standard output. If the reader has closed it, the program exits successfully.
pub fn print(text: &str) {
    let mut out = std::io::stdout().lock();
    if out.write_all(text.as_bytes()).and_then(|()| out.flush()).is_err() {
        std::process::exit(0);
    }
}

/// Prints as JSON, on one line.
pub fn print_json(value: &impl Serialize) {
    match serde_json::to_string(value) {
        Ok(text) => print(&(text + "\n")),
        Err(error) => print(&format!("{}\n", json!({"error": error.to_string()}))),
    }
}

/// A path as one word of a shell command.
pub fn shell_word(path: &Path) -> String {
    // Only a NUL byte cannot be quoted, and no path has one.
    shlex::try_quote(&path.to_string_lossy()).unwrap_or_default().into_owned()
}
