//! Runs PostgreSQL's binaries with English messages, no inherited `PG*` variables and captured
//! output. A cancelled call kills the whole process group.

use crate::{Error, Result};
use nix::{
    sys::signal::{Signal, kill, killpg},
    unistd::Pid,
};
use std::{
    path::Path,
    process::{Output, Stdio},
    time::Duration,
};
use tokio::{
    io::AsyncWriteExt,
    process::{Child, Command},
    time::Instant,
};

/// The number of output lines that an error quotes.
const OUTPUT_LINES_KEPT: usize = 12;

/// The time limit for killed processes to exit. They may be waiting for a disk.
const ORPHAN_EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether PostgreSQL's client programs may read this environment variable.
fn is_postgres_variable(name: &str) -> bool {
    name.starts_with("PG")
}

/// Whether this variable changes the sessions of a server, or its connection to the upstream.
/// Others stay, because an `archive_command` may need them.
fn affects_server(name: &str) -> bool {
    const PREFIXES: [&str; 6] = ["PGSSL", "PGGSS", "PGKRB", "PGREQUIRE", "PGSERVICE", "PGOAUTH"];
    const NAMES: [&str; 12] = [
        "PGHOSTADDR",
        "PGPASSWORD",
        "PGOPTIONS",
        "PGCHANNELBINDING",
        "PGTARGETSESSIONATTRS",
        "PGLOADBALANCEHOSTS",
        "PGMINPROTOCOLVERSION",
        "PGMAXPROTOCOLVERSION",
        "PGCLIENTENCODING",
        "PGDATESTYLE",
        "PGTZ",
        "PGGEQO",
    ];
    NAMES.contains(&name) || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

fn inherited(wanted: fn(&str) -> bool) -> impl Iterator<Item = String> {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.filter(move |name| wanted(name))
}

/// The variables of this process that a server must not inherit.
pub(crate) fn unwanted_by_server() -> Vec<String> {
    inherited(affects_server).collect()
}

/// Removes this process's `PG*` variables and locale from a command's environment.
pub fn clean_environment(command: &mut std::process::Command) {
    for name in inherited(is_postgres_variable) {
        command.env_remove(name);
    }
    command.env("LC_ALL", "C");
}

/// A command with a clean environment.
pub(crate) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    clean_environment(command.as_std_mut());
    command.env("PGCONNECT_TIMEOUT", "5").kill_on_drop(true);
    // `initdb` and `pg_basebackup` have children that would outlive them.
    command.process_group(0);
    // SAFETY: between fork and exec only a system call on numbers is made.
    unsafe {
        command.pre_exec(|| {
            // The agent may have a raised priority, which the tools must not inherit.
            nix::libc::setpriority(nix::libc::PRIO_PROCESS, 0, 0);
            Ok(())
        });
    }
    command
}

/// Kills a program's process group on drop, unless the program has exited.
pub(crate) struct Group(Option<i32>);

impl Group {
    pub(crate) fn of(child: &Child) -> Self {
        Self(child.id().and_then(|pid| i32::try_from(pid).ok()))
    }

    /// Records that the program has exited, so its process ID may be reused.
    pub(crate) fn ended(mut self) {
        self.0 = None;
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(pid) = self.0 {
            // The whole group may have exited already.
            let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

/// Kills orphaned processes that a killed agent left working on a directory. They have the
/// directory as an argument, or their working directory is inside it.
pub(crate) async fn kill_orphans(dir: &Path) -> Result<()> {
    let until = Instant::now() + ORPHAN_EXIT_TIMEOUT;
    loop {
        let orphans = orphans(dir);
        if orphans.is_empty() {
            return Ok(());
        }
        if Instant::now() >= until {
            let what = format!("killing processes {orphans:?}, which use {},", dir.display());
            return Err(Error::TimedOut { what, after: ORPHAN_EXIT_TIMEOUT });
        }
        for pid in orphans {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn orphans(dir: &Path) -> Vec<i32> {
    let Ok(processes) = std::fs::read_dir("/proc") else { return Vec::new() };
    let uses = |process: &Path| {
        let within = std::fs::read_link(process.join("cwd")).is_ok_and(|cwd| cwd.starts_with(dir));
        let named = || {
            let words = std::fs::read(process.join("cmdline")).unwrap_or_default();
            words.split(|b| *b == 0).any(|word| word == dir.as_os_str().as_encoded_bytes())
        };
        within || named()
    };
    processes
        .flatten()
        .filter_map(|p| Some((p.file_name().to_str()?.parse::<i32>().ok()?, p.path())))
        .filter(|(pid, path)| u32::try_from(*pid) != Ok(std::process::id()) && uses(path))
        // Processes of other users can be neither inspected nor killed.
        .map(|(pid, _)| pid)
        .collect()
}

/// Waits for `work`, unless process `pid` makes no progress for `period`.
pub(crate) async fn watch<T>(
    what: &str,
    pid: Option<u32>,
    period: Duration,
    work: impl Future<Output = T>,
) -> Result<T> {
    let done = sempre_fs_util::while_progressing(pid, period, work).await;
    done.ok_or_else(|| Error::Stalled { what: what.into(), period })
}

/// Runs a command with `input` on its standard input, unless it makes no progress for `limit`. The
/// error for a failure quotes its last output lines.
pub(crate) async fn run(mut command: Command, input: &str, limit: Duration) -> Result<Output> {
    let name = name_of(&command);
    let program = command.as_std().get_program().to_owned();
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(Error::io("start", &program))?;
    let group = Group::of(&child);
    let stdin = child.stdin.take();
    let feed = async {
        if let Some(mut stdin) = stdin {
            // A program that exits early closes its input; the exit status gives the reason.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
    };
    let ended = watch(&name, child.id(), limit, async {
        let (_, output) = tokio::join!(feed, child.wait_with_output());
        output
    });
    let output = ended.await?.map_err(Error::io("wait for", &program))?;
    group.ended();
    if output.status.success() {
        return Ok(output);
    }
    let all = [output.stderr.as_slice(), output.stdout.as_slice()].concat();
    Err(failed(name, &output.status, &String::from_utf8_lossy(&all)))
}

/// The error for a failed program.
pub(crate) fn failed(program: String, status: &std::process::ExitStatus, text: &str) -> Error {
    let lines: Vec<&str> = text.lines().map(str::trim_end).filter(|l| !l.is_empty()).collect();
    let from = lines.len().saturating_sub(OUTPUT_LINES_KEPT);
    Error::Tool { program, status: status.to_string(), output: lines[from..].join("\n") }
}

/// The program's file name.
pub(crate) fn name_of(command: &Command) -> String {
    let program = Path::new(command.as_std().get_program());
    program.file_name().unwrap_or(program.as_os_str()).to_string_lossy().into_owned()
}
