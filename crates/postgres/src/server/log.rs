//! Reads the end of the server log: its standard error, or the file of its logging collector.

mod formats;

use crate::{Instance, parameters::parse_boolean};
use rustix::fs::{Access, access};
use sempre_fs_util::log_tail;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// The maximum length of the log tail that is read.
const TAIL_BYTES: u64 = 64 << 10;

/// The log lines that are searched for the cause of a replication failure.
const SEARCHED_LINES: usize = 500;

/// The agent's own logins cause this message during each start. It would hide why a start fails.
const REFUSED_LOGIN: &str = "FATAL:  the database system is starting up";

/// The library that each new WAL receiver loads. That of another minor version may not fit the
/// running server.
pub const RECEIVER_LIBRARY: &str = "libpqwalreceiver.so";

/// Parts of the messages with which replication fails.
const REPLICATION_ERRORS: [&str; 12] = [
    RECEIVER_LIBRARY,
    "could not connect to the primary server",
    "could not start WAL streaming",
    "could not receive data from WAL stream",
    "could not send data to WAL stream",
    "from the primary server",
    "terminating walreceiver due to timeout",
    "database system identifier differs",
    "highest timeline",
    "forked off current database system timeline",
    "is not a child of",
    "could not write to",
];

/// The latest replication error since the server started.
fn replication_error(lines: &[String]) -> Option<String> {
    let messages = lines.iter().rev().filter_map(|line| {
        ["FATAL:  ", "LOG:  "].iter().find_map(|level| Some(line.split_once(level)?.1))
    });
    messages
        .take_while(|message| !message.starts_with("entering standby mode"))
        .filter(|message| !message.contains("statement: "))
        .find(|message| REPLICATION_ERRORS.iter().any(|error| message.contains(error)))
        .map(str::to_owned)
}

/// Parts of the messages with which the server rejects a WAL record or page.
const INVALID_WAL: [&str; 8] = [
    "incorrect resource manager data checksum",
    "invalid record length",
    "invalid resource manager ID",
    "record with incorrect prev-link",
    "invalid magic number",
    "invalid info bits",
    "unexpected pageaddr",
    "contrecord",
];
/// The lines in which such a message must be repeated.
const INVALID_WAL_LINES: usize = 30;

/// The latest message about invalid WAL, if it is repeated. The server reports the end of its own
/// WAL only once, but reports WAL that it has received at each attempt.
fn repeated_wal_error(lines: &[String]) -> Option<String> {
    let messages = lines.iter().rev().filter_map(|line| Some(line.split_once("LOG:  ")?.1));
    let mut errors = messages.filter(|it| INVALID_WAL.iter().any(|part| it.contains(part)));
    let latest = errors.next()?;
    errors.any(|earlier| earlier == latest).then(|| latest.to_owned())
}

/// The lines in which the error that ended a server is searched. Those of the shutdown follow it.
const SHUTDOWN_LINES: usize = 15;

/// The last `count` lines, after the server's last fatal error if that is not among them.
fn with_fatal_error(mut lines: Vec<String>, count: usize) -> Vec<String> {
    let is_cause = |line: &String| {
        let fatal = ["FATAL:  ", "PANIC:  "].iter().find_map(|level| line.split_once(level));
        let effects = ["terminating ", "the database system is "];
        fatal.is_some_and(|(_, text)| !effects.iter().any(|effect| text.starts_with(effect)))
    };
    let cause = lines.iter().rposition(is_cause);
    let mut last = lines.split_off(lines.len().saturating_sub(count));
    last.splice(..0, cause.and_then(|at| lines.get(at).cloned()));
    last
}

/// The destinations that sempre can read, in the order of preference.
const READABLE: [&str; 3] = ["stderr", "jsonlog", "csvlog"];

/// A `log_destination` with `stderr` added, if sempre could read none of its destinations.
pub(crate) fn with_readable_destination(list: &str) -> Option<String> {
    let lower = list.to_ascii_lowercase();
    match lower.trim() {
        "" => Some("stderr".into()),
        _ if READABLE.iter().any(|readable| lower.contains(readable)) => None,
        _ => Some(format!("{list},stderr")),
    }
}

impl Instance {
    /// Why the logging collector could not write with these parameters. It creates only the last
    /// component of its directory.
    pub(crate) fn unusable_log_directory(
        &self,
        values: &BTreeMap<String, String>,
    ) -> Option<String> {
        parse_boolean(values.get("logging_collector")?)?.then_some(())?;
        let dir = self.layout.data_dir.join(values.get("log_directory")?);
        let existing = if dir.exists() { &dir } else { dir.parent()? };
        let is_usable =
            existing.is_dir() && access(existing, Access::WRITE_OK | Access::EXEC_OK).is_ok();
        (!is_usable).then(|| {
            format!(
                "log_directory {} is not a directory in which the server can write; create it for \
                 the server's system user",
                dir.display()
            )
        })
    }

    /// The format and the file of the logging collector, unless standard error is newer. A server
    /// that fails early starts no collector.
    fn collected_log(&self) -> Option<(&'static str, PathBuf)> {
        let data_dir = &self.layout.data_dir;
        let current = fs::read_to_string(data_dir.join("current_logfiles")).ok()?;
        let modified =
            |file: &Path| fs::metadata(file).ok().filter(|m| m.len() > 0)?.modified().ok();
        READABLE.into_iter().find_map(|format| {
            let named = current.lines().find_map(|line| line.strip_prefix(format))?;
            let file = data_dir.join(named.strip_prefix(' ')?);
            (Some(modified(&file)?) >= modified(&self.layout.log_file)).then_some((format, file))
        })
    }

    /// The files to which the server logs now: its standard error, and the file of its collector.
    pub fn log_files(&self) -> Vec<PathBuf> {
        let data_dir = &self.layout.data_dir;
        let current = fs::read_to_string(data_dir.join("current_logfiles")).unwrap_or_default();
        let collected = READABLE.into_iter().find_map(|format| {
            current.lines().find_map(|line| line.strip_prefix(format)?.strip_prefix(' '))
        });
        let collected = collected.map(|file| data_dir.join(file));
        collected.into_iter().chain([self.layout.log_file.clone()]).collect()
    }

    /// The last lines of the server log, with the error that has ended the server.
    pub fn exit_log(&self, lines: usize) -> Vec<String> {
        with_fatal_error(self.tail_log(lines + SHUTDOWN_LINES), lines)
    }

    /// The server's own message for the latest failure of replication.
    pub(crate) fn last_replication_error(&self) -> Option<String> {
        replication_error(&self.tail_log(SEARCHED_LINES))
    }

    /// The server's message about a WAL record that it keeps failing to read.
    pub fn unreadable_wal(&self) -> Option<String> {
        repeated_wal_error(&self.tail_log(INVALID_WAL_LINES))
    }

    /// The last lines of the server log, oldest first; empty if there is no log. Errors quote them
    /// to explain a failed start.
    pub fn tail_log(&self, lines: usize) -> Vec<String> {
        let standard_error = || ("stderr", self.layout.log_file.clone());
        let (format, file) = self.collected_log().unwrap_or_else(standard_error);
        let bytes = log_tail(&file, TAIL_BYTES).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let text = match format {
            "jsonlog" => formats::from_json(&text).into(),
            "csvlog" => formats::from_csv(&text).into(),
            _ => text,
        };
        let is_useful = |line: &&str| !line.trim().is_empty() && !line.ends_with(REFUSED_LOGIN);
        let all: Vec<&str> = text.lines().filter(is_useful).collect();
        all[all.len().saturating_sub(lines)..].iter().map(|l| (*l).to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fatal_error_precedes_the_lines_of_the_shutdown() {
        let lines = [
            "t [2] FATAL:  directory \"/a\" does not exist",
            "t [2] HINT:  Create this directory",
            "t [3] FATAL:  terminating connection due to administrator command",
            "t [1] LOG:  database system is shut down",
        ]
        .map(String::from);
        assert_eq!(with_fatal_error(lines.to_vec(), 1), [lines[0].clone(), lines[3].clone()]);
        assert_eq!(with_fatal_error(lines.to_vec(), 4), lines);
    }

    #[test]
    fn replication_error_is_the_latest_since_the_start() {
        let removed = "could not receive data from WAL stream: ERROR:  requested WAL segment 1";
        let mut lines = vec![
            "t [1] FATAL:  could not connect to the primary server: refused".to_owned(),
            format!("t [2] FATAL:  {removed}"),
            "t [3] LOG:  statement: select 'highest timeline'".to_owned(),
        ];
        assert_eq!(replication_error(&lines).as_deref(), Some(removed));
        lines.push("t [4] LOG:  entering standby mode".to_owned());
        assert_eq!(replication_error(&lines), None);
    }
}
