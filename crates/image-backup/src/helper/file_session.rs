//! A session for a file set: runs the commands of its `[[files]]` tables, and reads their paths.

use super::{
    HelperSettings,
    confined::Confined,
    file_protocol::{FileRequest, receive, send},
    journal::{self, Journal},
    log,
};
use crate::{Error, Result};
use sempre_file_backup::access;
use sempre_member::config::FileSource;
use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The largest request, which has all paths of a set.
const REQUEST_MAX: usize = 1 << 20;

pub(super) fn serve(settings: &HelperSettings) -> io::Result<()> {
    let (socket, mut journals, mut confined) = (io::stdin(), Vec::new(), Confined::default());
    let (paths, _) = receive::<Vec<PathBuf>>(&socket, REQUEST_MAX)?;
    let tables = Vec::from_iter(settings.files.iter().filter(|it| {
        paths.iter().any(|path| path.starts_with(&it.path) || it.path.starts_with(path))
    }));
    let mut outcome = tables.iter().try_for_each(|table| {
        let real = prepare(&settings.journals, table, &mut journals)?;
        confined.add(&table.path, real).map_err(Error::io("open", real))
    });
    if outcome.is_ok() {
        // An error means that the worker has died.
        let _ = answer(&tables, &mut confined);
    }
    drop(confined);
    for mut journal in journals.into_iter().rev() {
        outcome = outcome.and(journal.undo().inspect_err(|error| log(error)));
    }
    let _ = send(&socket, outcome.map(|()| ((), None)).map_err(io::Error::other));
    Ok(())
}

fn answer(tables: &[&FileSource], confined: &mut Confined) -> io::Result<()> {
    let socket = &io::stdin();
    send(socket, Ok((Vec::from_iter(tables.iter().map(|it| &it.path)), None)))?;
    loop {
        match receive(socket, REQUEST_MAX)?.0 {
            FileRequest::List(path) => send(
                socket,
                confined
                    .enter(path.as_ref())
                    .and_then(|()| Ok((access::list(".".as_ref())?, None))),
            )?,
            FileRequest::Inspect(path) => send(
                socket,
                confined.locate(path.as_ref()).and_then(|name| access::inspect(&name, |_| true)),
            )?,
            FileRequest::End => return Ok(()),
        }
    }
}

/// Runs the first commands of a table, and returns the path to read.
fn prepare<'a>(dir: &Path, table: &'a FileSource, journals: &mut Vec<Journal>) -> Result<&'a Path> {
    let run =
        |name, command: &str| journal::run(name, command, Duration::from_millis(table.timeout_ms));
    let (name, first) = (table.path.to_string_lossy(), journals.len());
    if table.before.is_some() || table.after.is_some() {
        journals.push(Journal::open(dir, &format!("the files of {name}"))?);
        table
            .after
            .iter()
            .try_for_each(|after| journals[first].expect_after(after, table.timeout_ms))?;
        table.before.iter().try_for_each(|before| run("before", before))?;
    }
    let (Some(create), Some(path), Some(remove)) =
        (&table.snapshot_create, &table.snapshot_path, &table.snapshot_remove)
    else {
        return Ok(&table.path);
    };
    let has_content =
        |path: &Path| path.is_file() || path.read_dir().is_ok_and(|mut it| it.next().is_some());
    let refused =
        |why: &str| Err(Error::Refused(format!("{} {why}; correct the command", path.display())));
    let mut journal = Journal::open(dir, &format!("the snapshot of {name}"))?;
    // A snapshot that has outlived a reboot must not be taken for a new one.
    if has_content(path) && run("snapshot_remove", remove).map(|()| has_content(path))? {
        return refused("is not empty after `snapshot_remove`");
    }
    journal.expect_snapshot(remove, table.timeout_ms)?;
    let own = journals.len();
    journals.push(journal);
    run("snapshot_create", create)?;
    journals.drain(first..own).try_for_each(|mut commands| commands.undo())?;
    if has_content(&table.path) && !has_content(path) {
        return refused("is empty after `snapshot_create`");
    }
    Ok(path)
}
