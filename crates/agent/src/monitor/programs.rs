//! Notices that the programs of the running server were replaced. Before a restart that no operator
//! watches, it also checks that the server would start again.

use crate::event::Event;
use sempre_engine::{AgentSnapshot, Host, Instance};
use sempre_member::clock;
use sempre_model::software::Programs;
use std::{
    ffi::OsStr,
    fs::{self, File},
    io::Read,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, watch},
    task::spawn_blocking,
    time::{sleep, timeout},
};

/// The interval at which the programs are examined.
const INTERVAL: Duration = Duration::from_secs(1);
/// An installation is complete when the program has not changed for this long.
const QUIET_TIME: Duration = Duration::from_secs(5);
/// The interval between two checks of the next start. Each may start a trial server.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The checks begin this long before a scheduled restart, ms.
const SCHEDULE_LEAD_MS: u64 = 30_000;
/// The time limit of a check, which is enough for two trial starts.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// dpkg's journal. It is empty unless dpkg runs or was interrupted.
const DPKG_JOURNAL: &str = "/var/lib/dpkg/updates";

/// The operating system's messages for resources that the running server may have used up.
const SHORTAGES: [&str; 3] =
    ["No space left on device", "Disk quota exceeded", "Too many open files"];

/// Whether the running server would start again, or why not. A check that lacks time or resources
/// passes, because it says nothing about the server, and the restart may be the remedy.
pub async fn check_restart(instance: &dyn Instance) -> Result<(), String> {
    let checked = timeout(CHECK_TIMEOUT, instance.check_restart()).await;
    let why = match checked.map(|checked| checked.map_err(|error| format!("{error:#}"))) {
        Ok(Err(why)) if SHORTAGES.iter().any(|text| why.contains(text)) => why,
        Ok(checked) => return checked,
        Err(elapsed) => elapsed.to_string(),
    };
    tracing::warn!(%why, "the restart is allowed although its check did not complete");
    Ok(())
}

/// The file that has replaced a running program.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Replacement {
    path: PathBuf,
    /// Its inode, its size and the time of its last change. `None` if it is missing.
    stamp: Option<(u64, u64, i64)>,
    /// The package manager has not finished.
    is_installing: bool,
}

impl Replacement {
    /// The replacement of the program that a process runs, if there is one.
    fn of(pid: u32) -> Option<Self> {
        let running = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
        let path = match running.as_os_str().as_bytes().strip_suffix(b" (deleted)") {
            Some(path) => PathBuf::from(OsStr::from_bytes(path)),
            None => relinked(pid, &running)?,
        };
        let stamp = fs::metadata(&path).ok().map(|file| (file.ino(), file.len(), file.ctime()));
        let is_installing = path.starts_with("/usr")
            && fs::read_dir(DPKG_JOURNAL).is_ok_and(|mut entries| entries.next().is_some());
        Some(Self { path, stamp, is_installing })
    }
}

/// The path by which a process was started, if a symbolic link now leads from it to another binary.
/// A wrapper script also differs from the running program, but no restart changes that.
fn relinked(pid: u32, running: &Path) -> Option<PathBuf> {
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let started = Path::new(OsStr::from_bytes(arguments.split(|byte| *byte == 0).next()?));
    if !started.is_absolute() || started.canonicalize().ok()? == running {
        return None;
    }
    let mut magic = [0; 4];
    File::open(started).ok()?.read_exact(&mut magic).ok()?;
    (magic == *b"\x7fELF").then(|| started.to_owned())
}

/// Examines this member's programs until the control loop ends.
pub async fn run(
    host: Arc<Host>,
    instance: Arc<dyn Instance>,
    snapshots: watch::Receiver<Arc<AgentSnapshot>>,
    events: mpsc::Sender<Event>,
) {
    let (mut seen, mut seen_since) = (None, Instant::now());
    let mut checked: Option<(Instant, Result<(), String>)> = None;
    let mut reported = None;
    loop {
        sleep(INTERVAL).await;
        let Some(pid) = host.server_pid() else { continue };
        let node = instance.ndb_report().and_then(|report| report.pid);
        let find = move || Replacement::of(pid).or_else(|| Replacement::of(node?));
        let found = spawn_blocking(find).await.unwrap_or_default();
        let state = Some((pid, found.clone()));
        if seen != state {
            (seen, seen_since, checked) = (state, Instant::now(), None);
        }
        let is_complete =
            found.as_ref().is_none_or(|it| !it.is_installing && seen_since.elapsed() >= QUIET_TIME);

        let snapshot = snapshots.borrow().clone();
        let own = snapshot.heard.get(&snapshot.me).and_then(|it| it.observation.database.as_ref());
        let error = own.and_then(|database| database.replication_error.as_deref());
        let blocks_replication =
            found.is_some() && error.is_some_and(|error| instance.is_load_error(error));
        let scheduled = snapshot.record.scheduled_restarts.get(&snapshot.me);
        let is_scheduled =
            scheduled.is_some_and(|it| it.at_unix_ms <= clock::now_unix_ms() + SCHEDULE_LEAD_MS);

        if !blocks_replication && !is_scheduled {
            checked = None;
        } else if is_complete
            && checked.as_ref().is_none_or(|(at, _)| at.elapsed() >= CHECK_INTERVAL)
        {
            let result = check_restart(&*instance).await;
            checked = Some((Instant::now(), result));
        }
        let mut next_start = checked.as_ref().map(|(_, result)| result.clone());
        if is_scheduled && !is_complete {
            next_start = Some(Err("the installation of its programs is not complete".into()));
        }
        let replaced = found.map(|it| it.path.display().to_string());
        let programs = (replaced.is_some() || next_start.is_some()).then_some(Programs {
            pid,
            replaced,
            blocks_replication,
            next_start,
        });
        if programs != reported {
            reported = programs.clone();
            if events.send(Event::Programs(programs.map(Box::new))).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn replaced_file_and_changed_link_are_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        // A file that this process writes may still be open in another thread's child.
        let shell = |script: &str| {
            let status = Command::new("sh").args(["-ec", script]).current_dir(&root).status();
            assert!(status.unwrap().success());
        };
        shell("mkdir 1 2; cp /bin/sleep 1; cp /bin/sleep 2; ln -s 1 current");
        let mut server = Command::new(root.join("current/sleep")).arg("60").spawn().unwrap();
        let cmdline = format!("/proc/{}/cmdline", server.id());
        while !fs::read(&cmdline).unwrap().ends_with(b"60\0") {
            std::thread::yield_now();
        }
        let after = |script: &str| {
            shell(script);
            Replacement::of(server.id()).map(|it| (it.path, it.stamp.is_some()))
        };
        let scripts = ["touch 1/sleep", "ln -sfn 2 current", "mv 2/sleep 1/sleep", "rm 1/sleep"];
        let found = scripts.map(after);
        server.kill().unwrap();
        server.wait().unwrap();
        let at = |path: &str, exists| Some((root.join(path), exists));
        assert_eq!(
            found,
            [None, at("current/sleep", true), at("1/sleep", true), at("1/sleep", false)]
        );
    }
}
