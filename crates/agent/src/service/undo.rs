//! Runs `sempre backup find` and `sempre restore --into` for the console, one at a time.

use rustix::process::{Pid, Signal, kill_process};
use sempre_api::{
    ActionError, Done, codes,
    undo::{UndoJob, UndoRequest, UndoState},
};
use std::{io, path::Path, process::Stdio};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    process::{Child, Command},
    sync::watch,
};

/// The options that may select the recovery target.
const POINTS: [&str; 9] = [
    "--to-time",
    "--to-lsn",
    "--to-name",
    "--to-transaction",
    "--before-transaction",
    "--to-gtid",
    "--before-gtid",
    "--to-oplog",
    "--before-oplog",
];
/// The number of a job's last messages that are kept.
const LINES_MAX: usize = 50;
const NOT_STARTED: &str = "no job was started";

#[derive(Default)]
pub struct UndoJobs {
    pub(super) state: watch::Sender<UndoState>,
    cancel: watch::Sender<()>,
}

/// A command that is asked to clean up and exit when the agent stops.
struct Running(Child);

impl Running {
    fn terminate(&self) {
        if let Some(pid) = self.0.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?)) {
            // The command may have exited already.
            let _ = kill_process(pid, Signal::TERM);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.terminate();
    }
}

impl UndoJobs {
    pub(super) fn request(&self, config: &Path, request: UndoRequest) -> Result<Done, ActionError> {
        let mut command = Command::new("/proc/self/exe");
        // The pipe closes when the agent is killed.
        command.args(["--end-with-input", "--config"]).arg(config).stdin(Stdio::piped());
        // Each value is joined to its option, so that it cannot become an option itself.
        match &request {
            UndoRequest::Cancel {} if self.cancel.send(()).is_ok() => {
                return Ok(Done::said("the job is ending"));
            }
            UndoRequest::Cancel {} => {
                return Err(
                    codes::NOTHING_TO_CANCEL.error("nothing was ended", "no job is running")
                );
            }
            UndoRequest::Find { repository, min_rows } => command
                .args(["--json", "backup", "find", &format!("--repository={repository}")])
                .arg(format!("--min-rows={min_rows}")),
            UndoRequest::Restore { point, .. } if !POINTS.contains(&point.0.as_str()) => {
                let why = format!("the recovery target needs one of {}", POINTS.join(", "));
                return Err(codes::BAD_REQUEST.error(NOT_STARTED, why));
            }
            UndoRequest::Restore { repository, database, table, into, point } => command
                .args(["restore", "--yes", &format!("--repository={repository}")])
                .args([format!("--database={database}"), format!("--into={into}")])
                .args(table.iter().map(|table| format!("--table={table}")))
                .arg(format!("{}={}", point.0, point.1)),
        };
        let began_unix_ms = sempre_member::clock::now_unix_ms();
        let job =
            UndoJob { request, began_unix_ms, percent: 0, output: Vec::new(), succeeded: None };
        let is_started = self.state.send_if_modified(|state| {
            let is_free = state.job.iter().all(|job| job.succeeded.is_some());
            is_free.then(|| state.job = Some(job)).is_some()
        });
        if !is_started {
            let error = codes::BUSY.error(NOT_STARTED, "this member is running another one");
            return Err(error.next("Wait for that job, or end it."));
        }
        let (state, cancel) = (self.state.clone(), self.cancel.subscribe());
        tokio::spawn(async move {
            let result = run(command, &state, cancel).await;
            let (succeeded, output) = result.unwrap_or_else(|error| (false, error.to_string()));
            state.send_modify(|state| {
                match serde_json::from_str(&output) {
                    Ok(mistakes) => state.mistakes = Some(mistakes),
                    Err(_) => output.lines().for_each(|line| note(state, line)),
                }
                state.job.iter_mut().for_each(|job| job.succeeded = Some(succeeded));
            });
        });
        Ok(Done::said("the job was started"))
    }
}

/// Returns whether the command succeeded, and its standard output.
async fn run(
    mut command: Command,
    state: &watch::Sender<UndoState>,
    mut cancel: watch::Receiver<()>,
) -> io::Result<(bool, String)> {
    let mut child = Running(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?);
    if let Some(pid) = child.0.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?)) {
        // The command must not inherit the agent's raised priority. A lower one is no fault.
        let _ = rustix::process::setpriority_process(Some(pid), 0);
    }
    // The wait for the command would close the pipe.
    let _input = child.0.stdin.take();
    let pipes = child.0.stdout.take().zip(child.0.stderr.take());
    let (mut stdout, stderr) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    let (mut output, mut lines) = (String::new(), BufReader::new(stderr).lines());
    let messages = async {
        loop {
            tokio::select! {
                line = lines.next_line() => match line? {
                    Some(line) => state.send_modify(|state| note(state, &line)),
                    None => return Ok(()),
                },
                Ok(()) = cancel.changed() => child.terminate(),
            }
        }
    };
    tokio::try_join!(stdout.read_to_string(&mut output), messages)?;
    Ok((child.0.wait().await?.success(), output))
}

/// Adds a line of the command to its job.
fn note(state: &mut UndoState, line: &str) {
    let Some(job) = &mut state.job else { return };
    let error = serde_json::from_str(line)
        .map(|mut it: serde_json::Value| it.get_mut("error").map(|it| it.take()));
    let percent = line.strip_suffix(" %").and_then(|line| line.rsplit(' ').next()?.parse().ok());
    match (percent, error) {
        (Some(percent), _) => job.percent = percent,
        (_, Ok(Some(error))) => {
            job.output.extend(
                ["what", "why", "next"].iter().flat_map(|key| error[key].as_str()).map(Into::into),
            );
        }
        _ => job.output.push(line.into()),
    }
    job.output.drain(..job.output.len().saturating_sub(LINES_MAX));
}
