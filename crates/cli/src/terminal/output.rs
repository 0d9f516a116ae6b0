//! Writes the results of commands to standard output.

use serde::Serialize;
use serde_json::json;
use std::{io::Write, path::Path};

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
