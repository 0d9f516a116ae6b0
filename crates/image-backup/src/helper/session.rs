//! A session: prepares one device for one backup, and undoes that when the connection closes.

use super::{
    HelperSettings, MESSAGE_BYTES_MAX, Preparation, Request,
    journal::{self, Journal},
    listener, log,
};
use crate::{Error, Result, local, mounts};
use rustix::net::{
    self, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    sockopt::{Timeout, set_socket_timeout},
};
use sempre_fs_util::mounts::Mount;
use sempre_member::config::Device;
use serde::Serialize;
use std::{
    fs::{self, File},
    io::{self, IoSlice},
    mem::MaybeUninit,
    os::{fd::AsFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// The longest wait for the worker's request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves the connection on standard input.
pub(super) fn serve(settings: &HelperSettings) -> io::Result<()> {
    listener::block_signals()?;
    nix::sys::prctl::set_name(c"device-session")?;
    let request: Request = serde_json::from_slice(&receive(Some(REQUEST_TIMEOUT))?)?;
    if request.is_for_files {
        set_socket_timeout(io::stdin(), Timeout::Recv, None)?;
        return super::file_session::serve(settings);
    }
    // Paths are equal also if they differ in repeated or trailing slashes.
    let is_requested = |device: &&Device| Path::new(&device.path) == Path::new(&request.path);
    let Some(device) = settings.devices.iter().find(is_requested) else {
        return send(Ok(None::<Preparation>), None);
    };
    let mut journal = match Journal::open(&settings.journals, &device.path) {
        Ok(journal) => journal,
        Err(error) => return send(Err::<(), _>(error), None),
    };
    let served = prepare(settings, device, &request, &mut journal).and_then(|file| {
        let (frozen, snapshot) = (journal.frozen().to_vec(), device.snapshot_path.clone());
        let deadline =
            journal.frozen_at.map(|at| at + Duration::from_millis(device.freeze_timeout_ms));
        // If the worker has died, the wait ends immediately.
        let _ = send(Ok(Some(Preparation { frozen, snapshot })), file);
        wait_for_close(device, deadline)
    });
    let undone = journal.undo();
    drop(journal);
    if let Err(error) = &undone {
        log(error);
    }
    // The worker may have died.
    let _ = send(served.and(undone), None);
    Ok(())
}

fn receive(timeout: Option<Duration>) -> io::Result<Vec<u8>> {
    set_socket_timeout(io::stdin(), Timeout::Recv, timeout)?;
    let mut message = vec![0; MESSAGE_BYTES_MAX];
    let (length, _) = net::recv(io::stdin(), &mut message[..], RecvFlags::empty())?;
    message.truncate(length);
    Ok(message)
}

fn send(message: Result<impl Serialize>, file: Option<File>) -> io::Result<()> {
    let text = serde_json::to_vec(&message.map_err(|error| error.to_string()))?;
    send_packet(&io::stdin(), &text, file)
}

pub(super) fn send_packet(socket: &impl AsFd, text: &[u8], file: Option<File>) -> io::Result<()> {
    let files: Vec<_> = file.iter().map(File::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !files.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(&files));
    }
    net::sendmsg(socket, &[IoSlice::new(text)], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

fn wait_for_close(device: &Device, deadline: Option<Instant>) -> Result<()> {
    loop {
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        if left.is_some_and(|left| left < Duration::from_millis(1)) {
            return Err(Error::Refused(format!(
                "{} was thawed after {} ms, before it was read completely; raise `freeze_timeout_ms`, or back up a snapshot",
                device.path, device.freeze_timeout_ms
            )));
        }
        match receive(left).map_err(|error| error.kind()) {
            Err(io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            _ => return Ok(()),
        }
    }
}

/// Freezes or snapshots the device. Returns the open image, unless the worker must open it.
fn prepare(
    settings: &HelperSettings,
    device: &Device,
    request: &Request,
    journal: &mut Journal,
) -> Result<Option<File>> {
    let mut timeout = Duration::from_millis(device.snapshot_timeout_ms);
    let commands = device.snapshot_create.as_ref().zip(device.snapshot_remove.as_ref());
    let is_left = || device.snapshot_path.as_ref().is_some_and(|path| path.exists());
    if let Some((_, remove)) = commands.filter(|_| is_left()) {
        // The snapshot has outlived a reboot. It must not be taken for a new one.
        journal::run("snapshot_remove", remove, timeout)?;
        if is_left() {
            return Err(Error::Refused(
                "`snapshot_path` still exists after `snapshot_remove`; correct the command".into(),
            ));
        }
    }
    if device.freeze {
        freeze(settings, Path::new(&device.path), &request.needed, journal)?;
    }
    if let Some((create, remove)) = commands {
        if !journal.frozen().is_empty() {
            timeout = timeout.min(Duration::from_millis(device.freeze_timeout_ms));
        }
        journal.expect_snapshot(remove, device.snapshot_timeout_ms)?;
        journal::run("snapshot_create", create, timeout)?;
        journal.thaw()?;
    }
    let path = device.snapshot_path.as_deref().unwrap_or(Path::new(&device.path));
    let is_opened = path.is_absolute() && !can_redirect(settings.user, path);
    is_opened.then(|| local::open_file(path)).transpose()
}

/// Whether the member's user could make `path` lead to another file. The helper does not lend its
/// privileges to such a path.
fn can_redirect(user: u32, path: &Path) -> bool {
    let is_open = |dir: &Path| {
        let is_shared = |mode| mode & 0o002 != 0 && mode & 0o1000 == 0;
        fs::metadata(dir).is_ok_and(|found| found.uid() == user || is_shared(found.mode()))
    };
    let is_own_link =
        |path: &Path| fs::symlink_metadata(path).is_ok_and(|f| f.is_symlink() && f.uid() == user);
    let resolved = fs::canonicalize(path).unwrap_or_default();
    user != rustix::process::geteuid().as_raw()
        && (path.ancestors().any(is_own_link)
            || path.ancestors().skip(1).chain(resolved.ancestors().skip(1)).any(is_open))
}

fn freeze(
    settings: &HelperSettings,
    path: &Path,
    needed: &[PathBuf],
    journal: &mut Journal,
) -> Result<()> {
    if can_redirect(settings.user, path) {
        return Err(Error::Refused(format!(
            "{} is not frozen, because the member's system user could replace it; move it to a directory of another user",
            path.display()
        )));
    }
    let mut mounts = mounts::mounts_of(&fs::metadata(path).map_err(Error::io("open", path))?)?;
    mounts.retain(|mount| mount.is_writable);
    let table = mounts::table()?;
    let system = ["/".into(), std::env::temp_dir(), settings.journals.clone()];
    let member = settings.needed.iter().chain(needed).flat_map(|dir| with_parts(dir, &table));
    for needed in system.into_iter().chain(member) {
        let under = mounts::file_systems_under(&needed, &table);
        if let Some(mount) = mounts.iter().find(|mount| under.contains(&mount.file_system)) {
            return Err(Error::Refused(format!(
                "the file system at {} is not frozen, because sempre, its database or its \
                 repository needs {}; back up a snapshot without `freeze`",
                mount.point.display(),
                needed.display()
            )));
        }
    }
    mounts.iter().try_for_each(|mount| journal.freeze(mount))
}

/// A path, the mounts below it, and the symbolic links in its first three levels, such as those of
/// `pg_wal` and of tablespaces.
pub(super) fn with_parts(path: &Path, table: &[Mount]) -> Vec<PathBuf> {
    let resolved = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let below = table.iter().map(|mount| &mount.point).filter(|point| point.starts_with(&resolved));
    let mut parts: Vec<PathBuf> = [&resolved].into_iter().chain(below).cloned().collect();
    let mut dirs = vec![(resolved.clone(), 1)];
    while let Some((dir, level)) = dirs.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            match entry.file_type() {
                Ok(kind) if kind.is_symlink() => parts.push(entry.path()),
                Ok(kind) if kind.is_dir() && level < 3 => dirs.push((entry.path(), level + 1)),
                _ => {}
            }
        }
    }
    parts
}
