//! Asks `pg_waldump` to confirm the end of WAL whose format sempre does not know.
//!
//! The scan accepts only records with a valid checksum, so it cannot report too late an end. It can
//! stop too early, and a failover could then choose a standby that lacks commits.

use crate::{Error, Installation, Result, command, replication::wal::segment_name};
use sempre_model::ids::{Lsn, Timeline};
use std::{
    fs::File,
    io::Read,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

/// The messages with which `pg_waldump` says that no complete record follows.
const NO_RECORD: [&str; 2] = ["could not find a valid record after", "could not find file"];

/// Whether a segment has a header. `pg_waldump` fails if it looks at one that has none.
fn has_header(segment: &Path) -> bool {
    let mut magic = [0; 2];
    File::open(segment).and_then(|mut file| file.read_exact(&mut magic)).is_ok() && magic != [0; 2]
}

/// Fails unless no record begins at or after `end`. `segments` are the consecutive files from the
/// one that contains `end`. It blocks.
pub(crate) fn confirm(
    installation: &Installation,
    segments: &[PathBuf],
    segment_bytes: u64,
    end: Lsn,
) -> Result<()> {
    let segments: Vec<_> = segments.iter().take_while(|file| has_header(file)).collect();
    if segments.is_empty() {
        return Ok(());
    }
    // The program reads one timeline, so all files get the names of the first.
    let dir =
        tempfile::tempdir().map_err(Error::io("create a directory in", std::env::temp_dir()))?;
    for (file, number) in segments.into_iter().zip(end.0 / segment_bytes..) {
        let link = dir.path().join(segment_name(Timeline(1), number, segment_bytes));
        let linked = std::path::absolute(file).and_then(|file| symlink(file, &link));
        linked.map_err(Error::io("create", &link))?;
    }
    let program = installation.program("pg_waldump");
    let mut dump = command::command(&program);
    dump.args(["--timeline=1", "--limit=1", "--start", &end.to_string(), "--path"]).arg(dir.path());
    let output = sempre_fs_util::run_blocking(|| dump.as_std_mut().output())
        .map_err(Error::io("run", &program))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.stdout.is_empty() && NO_RECORD.iter().any(|text| errors.contains(*text)) {
        return Ok(());
    }
    let printed = format!("{}{errors}", String::from_utf8_lossy(&output.stdout));
    Err(unknown_format(&format!(
        "pg_waldump does not confirm that it ends at {end} ({})",
        printed.trim()
    )))
}

/// The error for WAL whose end cannot be determined.
pub(crate) fn unknown_format(why: &str) -> Error {
    Error::format(
        "the write-ahead log",
        format!(
            "its format is unknown, and {why}; install a release of sempre that supports this version of PostgreSQL"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn end_is_refused_without_a_confirmation_unless_no_wal_follows() {
        let dir = tempfile::tempdir().unwrap();
        let installation = Installation { bin_dir: dir.path().to_owned(), major: 99 };
        let segments = [dir.path().join("segment")];
        let confirmed = || confirm(&installation, &segments, 1 << 20, Lsn(40));
        fs::write(&segments[0], [0; 40]).unwrap();
        confirmed().unwrap();
        fs::write(&segments[0], [1; 40]).unwrap();
        assert!(confirmed().is_err(), "the program is missing");
        symlink("/bin/echo", installation.program("pg_waldump")).unwrap();
        let error = confirmed().unwrap_err().to_string();
        assert!(error.contains("does not confirm"), "{error}");
    }
}
