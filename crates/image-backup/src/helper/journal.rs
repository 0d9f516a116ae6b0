//! Freezes and snapshots, each recorded in a file before it is made, so that another process can
//! undo it. The process that is responsible for a journal holds a lock on it.

use super::log;
use crate::{Error, Result, mounts};
use nix::libc;
use rustix::{
    ioctl::{Opcode, opcode},
    process::{Pid, Signal, kill_process_group},
};
use sempre_fs_util::{create_private_dir, mounts::Mount};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io::{self, Read, Seek},
    os::{
        fd::AsRawFd,
        unix::{
            fs::{FileExt, MetadataExt},
            process::CommandExt,
        },
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

const SHELL: &str = "/bin/sh";
/// With `xpg_echo`, `echo` expands backslashes as that of `sh` does.
const PIPEFAIL_SHELL: [&str; 6] = ["/bin/bash", "--posix", "-O", "xpg_echo", "-o", "pipefail"];
/// `FIFREEZE` and `FITHAW`.
const FREEZE: Opcode = opcode::read_write::<libc::c_int>(b'X', 119);
const THAW: Opcode = opcode::read_write::<libc::c_int>(b'X', 120);
/// The longest wait for an earlier session of the same device to clean up.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How much of a failed command's output is reported.
const OUTPUT_BYTES: u64 = 1_000;
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// What must be undone.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Entries {
    /// The device numbers of the frozen file systems.
    frozen: Vec<u64>,
    /// The command that removes the snapshot, and its time limit in milliseconds.
    remove: Option<(String, u64)>,
    /// That command is the `after` of a `[[files]]` table.
    #[serde(default)]
    is_after: bool,
}

/// The locked journal of one device. Dropping it undoes nothing.
pub(super) struct Journal {
    path: PathBuf,
    file: File,
    entries: Entries,
    /// The frozen file systems stay open, because their mount points can be covered or detached.
    held: Vec<(u64, File)>,
    /// When the first file system was frozen.
    pub frozen_at: Option<Instant>,
}

/// Applies `undo` to the journals of sessions that have died.
pub(super) fn recover(dir: &Path, undo: fn(&mut Journal) -> Result<()>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if let Ok(Some(mut journal)) = Journal::try_open(&entry.path()) {
            undo(&mut journal).unwrap_or_else(|error| log(&error));
        }
    }
}

impl Journal {
    /// Locks the journal of a device, and undoes what an earlier session has left.
    pub fn open(dir: &Path, device: &str) -> Result<Self> {
        create_private_dir(dir).map_err(Error::io("create", dir))?;
        let path = dir.join(blake3::hash(device.as_bytes()).to_hex().as_str());
        let deadline = Instant::now() + LOCK_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(mut journal) = Self::try_open(&path).map_err(Error::io("open", &path))? {
                // The snapshot may have been removed by hand.
                journal.undo().unwrap_or_else(|error| log(&error));
                journal.entries = Entries::default();
                return Ok(journal);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Err(Error::Refused(format!("another backup is reading {device}; try again when it ends")))
    }

    fn try_open(path: &Path) -> io::Result<Option<Self>> {
        let file =
            File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        if file.try_lock().is_err() || file.metadata()?.nlink() == 0 {
            return Ok(None);
        }
        let entries = serde_json::Deserializer::from_reader(&file).into_iter().next();
        let entries = entries.and_then(serde_json::Result::ok).unwrap_or_default();
        Ok(Some(Self { path: path.to_owned(), file, entries, held: Vec::new(), frozen_at: None }))
    }

    /// Overwrites the file in one step. A reader ignores what remains of longer content.
    fn save(&self) -> Result<()> {
        let text = serde_json::to_vec(&self.entries).map_err(io::Error::from);
        let saved = text.and_then(|text| self.file.write_all_at(&text, 0));
        saved.map_err(Error::io("write", &self.path))
    }

    pub fn frozen(&self) -> &[u64] {
        &self.entries.frozen
    }

    /// Freezes the file system of a mount, unless this journal has frozen it.
    pub fn freeze(&mut self, mount: &Mount) -> Result<()> {
        if self.frozen().contains(&mount.file_system) {
            return Ok(());
        }
        let root = open_root(mount.file_system)?;
        self.frozen_at.get_or_insert_with(Instant::now);
        self.entries.frozen.push(mount.file_system);
        let frozen = self.save().map(|()| control(&root, FREEZE));
        let error = match frozen {
            Ok(Ok(())) => {
                self.held.push((mount.file_system, root));
                return Ok(());
            }
            Ok(Err(error)) if error.kind() == io::ErrorKind::ResourceBusy => {
                Error::Refused(format!(
                    "another program has frozen the file system at {}, so sempre leaves it alone; back it up when it is thawed",
                    mount.point.display()
                ))
            }
            Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
                Error::Refused(format!(
                    "freezing {} requires an agent that is started as root",
                    mount.point.display()
                ))
            }
            Ok(Err(error)) => Error::io("freeze", &mount.point)(error),
            Err(error) => error,
        };
        self.entries.frozen.pop();
        self.save().and(Err(error))
    }

    /// Thaws all frozen file systems. It continues after an error.
    pub fn thaw(&mut self) -> Result<()> {
        let mut outcome = Ok(());
        let held = std::mem::take(&mut self.held);
        self.frozen_at = None;
        // An entry is dropped even after an error: later, another program may own a freeze.
        for file_system in std::mem::take(&mut self.entries.frozen) {
            let thaw = |root: &File| match control(root, THAW) {
                // Somebody has thawed it. Any write since then fails the backup.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
                done => done.map_err(Error::io("thaw", mounts::sysfs(file_system))),
            };
            outcome = outcome.and(match held.iter().find(|(held, _)| *held == file_system) {
                Some((_, root)) => thaw(root),
                None => open_root(file_system).and_then(|root| thaw(&root)),
            });
        }
        outcome.and(self.save())
    }

    /// Records the command that removes a snapshot, before the snapshot is created.
    pub fn expect_snapshot(&mut self, remove: &str, timeout_ms: u64) -> Result<()> {
        self.entries.remove = Some((remove.to_owned(), timeout_ms));
        self.save()
    }

    /// Records the command `after`, before anything that it must undo.
    pub fn expect_after(&mut self, after: &str, timeout_ms: u64) -> Result<()> {
        self.entries.is_after = true;
        self.expect_snapshot(after, timeout_ms)
    }

    /// Thaws the file systems, and removes the snapshot.
    pub fn undo(&mut self) -> Result<()> {
        let thawed = self.thaw();
        if let Some((command, timeout_ms)) = &self.entries.remove {
            run(
                if self.entries.is_after { "after" } else { "snapshot_remove" },
                command,
                Duration::from_millis(*timeout_ms),
            )?;
            self.entries.remove = None;
        }
        thawed.and(self.save())
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        if self.entries.frozen.is_empty() && self.entries.remove.is_none() {
            // An empty journal does no harm.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Opens a file system through any of its mounts that no other mount covers.
fn open_root(file_system: u64) -> Result<File> {
    let mut mounts = mounts::table()?.into_iter().filter(|m| m.file_system == file_system);
    let root = mounts.find_map(|mount| {
        File::open(&mount.point).ok().filter(|root| mounts::mount_id(root) == Some(mount.id))
    });
    root.ok_or_else(|| {
        let device = mounts::sysfs(file_system);
        Error::Refused(format!("no mount point of {} is accessible", device.display()))
    })
}

fn control(root: &File, request: Opcode) -> io::Result<()> {
    // SAFETY: both requests ignore their argument.
    match unsafe { libc::ioctl(root.as_raw_fd(), request as _, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Runs a shell command. `key` names it in errors.
pub(super) fn run(key: &str, command: &str, timeout: Duration) -> Result<()> {
    run_with(&[SHELL], key, command, timeout)
}

/// Like [`run`], but a pipeline fails if any of its commands fails. Otherwise a dump that is piped
/// into a compressor would succeed with an empty file. Not every `sh` can do that.
pub(super) fn run_pipelines(key: &str, command: &str, timeout: Duration) -> Result<()> {
    match Path::new(PIPEFAIL_SHELL[0]).exists() {
        true => run_with(&PIPEFAIL_SHELL, key, command, timeout),
        false => run(key, command, timeout),
    }
}

fn run_with(words: &[&str], key: &str, command: &str, timeout: Duration) -> Result<()> {
    let attempt = || -> io::Result<Option<String>> {
        // A file, because a server that the command starts would keep a pipe open.
        let mut output = tempfile::tempfile()?;
        let mut shell = Command::new(words[0]);
        shell
            .args(&words[1..])
            .args(["-c", command])
            .env_clear()
            .env("PATH", SEARCH_PATH)
            .process_group(0);
        shell.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?);
        // SAFETY: changing the signal mask is async-signal-safe.
        unsafe { shell.pre_exec(|| Ok(nix::sys::signal::SigSet::empty().thread_set_mask()?)) };
        let (mut child, deadline) = (shell.spawn()?, Instant::now() + timeout);
        let status = loop {
            match child.try_wait()? {
                Some(status) => break status,
                None if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
                None => {
                    // There is no wait: a process that writes to a frozen file system cannot die.
                    kill_process_group(Pid::from_child(&child), Signal::KILL)?;
                    return Ok(Some(format!("it was killed after {} ms", timeout.as_millis())));
                }
            }
        };
        let mut tail = Vec::new();
        output.seek(io::SeekFrom::Start(output.metadata()?.len().saturating_sub(OUTPUT_BYTES)))?;
        output.take(OUTPUT_BYTES).read_to_end(&mut tail)?;
        let tail = String::from_utf8_lossy(&tail);
        // A command such as `head` ends its writer with SIGPIPE.
        let is_cut_short = words == PIPEFAIL_SHELL && status.code() == Some(128 + libc::SIGPIPE);
        Ok((!status.success() && !is_cut_short)
            .then(|| format!("{status}, output {:?}", tail.trim())))
    };
    match attempt().unwrap_or_else(|error| Some(error.to_string())) {
        None => Ok(()),
        Some(why) => Err(Error::Refused(format!("`{key}` failed: {why}"))),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn pipeline_fails_with_its_first_command_unless_its_reader_has_ended() {
        let run = |line| super::run_pipelines("before", line, std::time::Duration::from_secs(60));
        let error = run("cat /no/such/database | gzip >/dev/null").unwrap_err().to_string();
        assert!(error.contains("/no/such/database"), "{error}");
        run("yes | head -n 1").unwrap();
    }

    #[test]
    fn journal_of_each_release_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<super::Entries>(
            "f1aa77d5",
            "device-journal",
        );
    }
}
