//! `sempre worker`: the process that runs one backup job for the agent.

use crate::{connect, logs, privileges, terminal::fail::Fail};
use sempre_backup_jobs::{DrillTask, Job, Task, WorkerMessage};
use std::{
    io::{BufRead, Write},
    thread,
};

/// The nice value of backups and restores: all other work on the host comes first.
const BACKUP_NICE: i32 = 10;
/// The OOM killer ends a backup or a restore before a process of the database.
const BACKUP_OOM_SCORE: &str = "1000";
/// Commits may wait for an archiver, and a failover for a fence, so both have normal priority.
const ARCHIVE_NICE: i32 = 0;

/// Reads the job from standard input, runs it, and writes its messages as lines of JSON.
pub fn run() -> Result<(), Fail> {
    logs::start_with(crate::arguments::LogFormat::Text, logs::QUIET);
    let Job { engine, task } =
        read_job().map_err(|error| Fail::usage("could not read the job", error.to_string(), ""))?;
    let driver = crate::engines::driver(engine);
    let nice = match &task {
        Task::Archive(_) | Task::Fence(_) | Task::ReadEnd(_) => ARCHIVE_NICE,
        Task::BaseBackup(_) | Task::Seed(_) | Task::Drill(_) | Task::Files(_) => BACKUP_NICE,
        Task::Copy(_) | Task::Verify(..) | Task::Browse(..) => BACKUP_NICE,
        Task::Image(_) | Task::SourceDrill(_) | Task::Trial(..) => BACKUP_NICE,
    };
    privileges::set_nice(nice);
    if nice == BACKUP_NICE {
        // A container may forbid this.
        let _ = std::fs::write("/proc/self/oom_score_adj", BACKUP_OOM_SCORE);
    }
    let (sender, commits_wait) = tokio::sync::watch::channel(true);
    thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            sender.send_replace(line != "false");
        }
        // The agent has exited, so nothing would receive the result.
        std::process::exit(0);
    });
    let is_archiver = matches!(task, Task::Archive(_));
    let work = async {
        let drill = async |task: &DrillTask| sempre_agent::drill::run_scheduled(driver, task).await;
        send(match task.execute(driver.backup(), commits_wait, send, drill).await {
            Ok(result) => WorkerMessage::Done(result),
            Err(error) => WorkerMessage::Failed(error.failure()),
        });
        Ok(())
    };
    match is_archiver {
        true => connect::block_on_one_thread(work),
        false => connect::block_on_threads(work),
    }
}

/// Runs the consistency check of a MongoDB drill.
pub fn validate_mongodb(socket: &std::path::Path) -> Result<(), Fail> {
    connect::block_on(async {
        let validated = crate::engines::validate_mongodb(socket).await;
        validated.map_err(|error| Fail::usage("the validation failed", format!("{error:#}"), ""))
    })
}

fn read_job() -> std::io::Result<Job> {
    let mut line = String::new();
    std::io::stdin().lock().read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

fn send(message: WorkerMessage) {
    let Ok(line) = serde_json::to_string(&message) else { return };
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}
