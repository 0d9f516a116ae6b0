//! Supervisor of the demo's agents. It restarts an agent that exits, as systemd would.

use super::plan::{DemoMember, Plan};
use crate::terminal::{fail::Fail, notice};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use sempre_guard::GuardClient;
use std::{
    fs::{self, OpenOptions},
    os::unix::{ffi::OsStrExt, fs::OpenOptionsExt, process::ExitStatusExt},
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    process::{Child, ChildStdin, Command},
    sync::watch,
    task::JoinSet,
    time::{self, Instant},
};

/// Initial delay before a restart. It doubles each time the agent exits early.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest delay before a restart.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// An agent that has run this long resets the delay.
const STEADY: Duration = Duration::from_secs(10);
/// How long an agent may take to stop its database and itself, before both are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long killed processes may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks for remaining processes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Lines of an agent's log that an error shows.
const LOG_LINES: usize = 8;

/// The state of one supervised agent.
#[derive(Debug)]
struct AgentState {
    name: String,
    log: PathBuf,
    /// 0 while the agent is not running.
    pid: AtomicU32,
    exits: AtomicUsize,
}

/// All agents.
#[derive(Debug, Default)]
pub struct Agents {
    agents: Vec<Arc<AgentState>>,
    tasks: JoinSet<()>,
    stop: watch::Sender<bool>,
}

impl Agents {
    /// Starts the agent of a member, and restarts it whenever it exits.
    pub fn start(&mut self, member: &DemoMember) -> Result<(), Fail> {
        let agent = Arc::new(AgentState {
            name: member.config.name.to_string(),
            log: member.log.clone(),
            pid: AtomicU32::new(0),
            exits: AtomicUsize::new(0),
        });
        let child = spawn(member).map_err(|error| {
            Fail::caused(format!("cannot start the agent of {}", agent.name), error)
        })?;
        self.agents.push(agent.clone());
        self.tasks.spawn(supervise(member.clone(), agent, child, self.stop.subscribe()));
        Ok(())
    }

    /// The process id of a member's agent, or 0 while the agent is not running.
    pub fn pid(&self, name: &str) -> u32 {
        let agent = self.agents.iter().find(|agent| agent.name == name);
        agent.map_or(0, |agent| agent.pid.load(Ordering::Relaxed))
    }

    /// The name and log tail of an agent that has exited at least `times` times.
    pub fn exited_often(&self, times: usize) -> Option<(&str, String)> {
        let agent =
            self.agents.iter().find(|agent| agent.exits.load(Ordering::Relaxed) >= times)?;
        let text = fs::read(&agent.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<_> = text.lines().collect();
        Some((&agent.name, lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")))
    }

    /// Stops the agents and their databases, and kills any remaining processes.
    pub async fn stop(mut self, plan: &Plan) -> Result<(), Fail> {
        self.stop.send_replace(true);
        while self.tasks.join_next().await.is_some() {}
        // An agent that was restarting or hung has left its guard running.
        for member in &plan.members {
            let _ = GuardClient::kill_guard(&member.config.dir.join("run")).await;
        }
        let until = Instant::now() + EXIT_TIMEOUT;
        loop {
            let left = processes_below(&plan.dir);
            if left.is_empty() {
                return Ok(());
            }
            for pid in &left {
                let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
            }
            if Instant::now() > until {
                return Err(Fail::new(
                    "cannot stop all processes of the demo",
                    format!("these processes are still running: {left:?}"),
                    "",
                ));
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn spawn(member: &DemoMember) -> std::io::Result<Child> {
    let log = OpenOptions::new().create(true).append(true).mode(0o600).open(&member.log)?;
    let mut command = Command::new("/proc/self/exe");
    // In a session of its own, an agent does not receive Ctrl-C from the terminal. If the kernel
    // divides the CPUs among sessions, it also gets as much as each process of PostgreSQL.
    // SAFETY: the system call takes no argument.
    unsafe { command.pre_exec(|| Ok(nix::unistd::setsid().map(drop)?)) };
    command
        .arg0("sempre")
        .arg("--config")
        .arg(&member.file)
        .args(["run", "--stop-with-input"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
}

async fn supervise(
    member: DemoMember,
    agent: Arc<AgentState>,
    first: Child,
    mut stop: watch::Receiver<bool>,
) {
    let mut pause = PAUSE_MIN;
    let mut next = Some(first);
    loop {
        if let Some(mut child) = next.take() {
            let began = Instant::now();
            // Take the pipe, because `wait` would close it.
            let input = child.stdin.take();
            agent.pid.store(child.id().unwrap_or_default(), Ordering::Relaxed);
            tokio::select! {
                ended = child.wait() => {
                    agent.exits.fetch_add(1, Ordering::Relaxed);
                    let how = describe_exit(ended);
                    notice(&format!("the agent of {} exited ({how}); restarting it", agent.name));
                }
                () = stopped(&mut stop) => {
                    end(child, input).await;
                    agent.pid.store(0, Ordering::Relaxed);
                    return;
                }
            }
            agent.pid.store(0, Ordering::Relaxed);
            pause = if began.elapsed() > STEADY { PAUSE_MIN } else { (pause * 2).min(PAUSE_MAX) };
        }
        if time::timeout(pause, stopped(&mut stop)).await.is_ok() {
            return;
        }
        match spawn(&member) {
            Ok(child) => next = Some(child),
            Err(error) => notice(&format!("cannot start the agent of {}: {error}", agent.name)),
        }
    }
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Closes the agent's standard input, which makes it stop its database and exit.
async fn end(mut child: Child, input: Option<ChildStdin>) {
    drop(input);
    if time::timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
}

fn describe_exit(ended: std::io::Result<ExitStatus>) -> String {
    match ended {
        Ok(status) => match status.signal() {
            Some(signal) => format!("signal {signal}"),
            None => status.to_string(),
        },
        Err(error) => error.to_string(),
    }
}

/// The sempre processes whose arguments name this directory, and the database processes that run in
/// it.
pub fn processes_below(dir: &Path) -> Vec<i32> {
    let me = std::process::id().to_string();
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries
        .flatten()
        .filter(|entry| entry.file_name() != *me)
        .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
        .filter(|pid| is_below(&PathBuf::from(format!("/proc/{pid}")), dir))
        .collect()
}

fn is_below(process: &Path, dir: &Path) -> bool {
    let read = |name: &str| fs::read(process.join(name)).unwrap_or_default();
    match String::from_utf8_lossy(&read("comm")).trim() {
        // Backends change their arguments, not their working directory.
        "postgres" | "mariadbd" | "mysqld" => {
            fs::read_link(process.join("cwd")).is_ok_and(|cwd| cwd.starts_with(dir))
        }
        "sempre" | "exe" => read("cmdline")
            .split(|byte| *byte == 0)
            .any(|word| Path::new(std::ffi::OsStr::from_bytes(word)).starts_with(dir)),
        _ => false,
    }
}
