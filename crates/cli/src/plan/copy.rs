//! The copy of a database in a test: a private server, as in a drill, behind a port of its own.
//!
//! A child process runs it as the database's system user. The child prints one line when the copy
//! is ready, and removes the copy when its standard input ends, so also if the test is killed.

use super::{child, clients::Database, relay, restore::place};
use crate::{
    arguments::CopyArgs,
    backup::{
        binaries::Binaries,
        location,
        restore::{self, failed},
    },
    connect::{self, GlobalOptions},
    privileges,
    terminal::{fail::Fail, output},
};
use nix::{
    sys::signal::{Signal, killpg},
    unistd::{Pid, Uid},
};
use sempre_api::units::show_bytes;
use sempre_backup::Progress;
use sempre_backup_jobs::{DrillResult, RestoreRequest};
use sempre_plan::{Attempt, Failure, Outcome, Source, process::Log, say};
use serde::{Deserialize, Serialize};
use std::{
    fs::DirBuilder,
    io,
    net::Ipv4Addr,
    os::unix::{fs::DirBuilderExt, process::CommandExt},
    path::Path,
    process::{Child, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::TcpListener,
    process::ChildStdout,
    sync::oneshot,
};

/// How long the child may take to stop its server and remove the files.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_POLL: Duration = Duration::from_millis(20);

/// The line that the child prints.
#[derive(Serialize, Deserialize)]
struct Ready {
    database: Database,
    backup: String,
    bytes: u64,
    rpo_ms: Option<u64>,
    notes: Vec<String>,
}

/// A running copy. Dropping the value removes it.
pub struct DatabaseCopy {
    pub database: Database,
    _server: Server,
}

struct Server(Child);

impl DatabaseCopy {
    /// Restores the newest backup with all later log into `target`, and starts a server there.
    pub async fn start(
        config: &Path,
        source: &Source,
        target: &Path,
        attempt: &Attempt<'_>,
    ) -> Result<(Self, Outcome), Failure> {
        let mut command = child::sempre(config, &["plan", "serve-copy"])?;
        child::name_repository(command.arg("--target").arg(target), source);
        let (mut command, mut log) = (command.into_std(), Log::open(attempt)?);
        // In a group of its own, the child does not get the terminal's Ctrl-C.
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log.output()?);
        let mut server = Server(command.spawn()?);
        let stdout = server.0.stdout.take().ok_or(io::Error::from(io::ErrorKind::BrokenPipe))?;
        let mut lines = BufReader::new(ChildStdout::from_std(stdout)?).lines();
        let Some(line) = log.follow(lines.next_line()).await? else {
            return Err(child::failure(log.error(), server.0.wait()?));
        };
        let Ready { database, backup, bytes, rpo_ms, notes } = serde_json::from_str(&line)?;
        notes.iter().for_each(|note| say(&format!("      | note: {note}")));
        let (size, address) = (show_bytes(bytes), database.address());
        let detail = format!("a copy from backup {backup} ({size}) and its log runs at {address}");
        Ok((Self { database, _server: server }, Outcome::Passed { detail, rpo_ms }))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let began = Instant::now();
        while matches!(self.0.try_wait(), Ok(None)) && began.elapsed() < STOP_TIMEOUT {
            std::thread::sleep(STOP_POLL);
        }
        // A child that was killed, or that hangs, leaves its database server.
        if !matches!(self.0.try_wait(), Ok(Some(status)) if status.code().is_some()) {
            let _ = killpg(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGKILL);
            let _ = self.0.wait();
        }
    }
}

/// `sempre plan serve-copy`.
pub fn serve(global: &GlobalOptions, how: CopyArgs) -> Result<(), Fail> {
    let io_failed = |error: io::Error| Fail::caused("no copy was made", error);
    let source = Source { repository: how.repository, repository_file: how.repository_file };
    let config = global.read_config().ok();
    let (place, engine, primary) = connect::block_on(async {
        let place = place(&global.config, &source).await?;
        let engine = place.open().await.map_err(failed)?.identity().engine;
        // The primary's position and the archive's lag. What is not restored would be lost.
        let primary = async {
            let mut all = global.client().ok()?.status().await.ok()?.repositories.into_iter();
            let known = all.find(|known| known.place == place.store.to_string())?;
            known.primary_position.zip(known.rpo_ms)
        };
        let primary = primary.await;
        Ok((place, engine, primary))
    })?;
    let tester = Uid::effective();
    DirBuilder::new().mode(0o700).create(&how.target).map_err(io_failed)?;
    if tester.is_root() {
        let user = config.as_ref().map_or(restore::default_user(engine), |config| &config.user);
        let user = privileges::find(user)?;
        privileges::make(&how.target, &user)?;
        privileges::become_user(&user)?;
    }
    let data = how.target.join("data");
    let work = async {
        let repository = place.open().await.map_err(failed)?;
        let binaries = Binaries::of(config.as_ref(), engine);
        let mut request =
            RestoreRequest::new(&repository, &data, restore::threads(), restore::program()?);
        binaries.choose(&mut request).await?;
        let progress = Arc::new(Progress::default());
        let start = location::engine(&repository)?.start_scratch(&request, progress.clone());
        let started =
            restore::with_progress_bar(format!("restoring from {}", place.name), &progress, start);
        let (recovered, server) = started.await.map_err(failed)?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(io_failed)?;
        let address = listener.local_addr().map_err(io_failed)?;
        let ((user, password), notes) = (server.administrator(), recovered.notes.clone());
        let (host, port) = (address.ip().to_string(), address.port());
        let result = DrillResult { recovered, rto: Duration::ZERO, checks: Vec::new() };
        let summary = result.summary(engine, primary);
        output::print_json(&Ready {
            database: Database { engine, host, port, user, password },
            backup: summary.backup,
            bytes: summary.bytes,
            rpo_ms: summary.rpo_ms,
            notes,
        });
        let users = [0, tester.as_raw(), Uid::effective().as_raw()];
        Err(io_failed(relay::serve(listener, server.socket(), users).await))
    };
    let (ended, end) = oneshot::channel();
    std::thread::spawn(|| ended.send(io::copy(&mut io::stdin(), &mut io::sink())));
    let served = connect::block_on_threads(async {
        tokio::select! {
            _ = end => Ok(()),
            failed = work => failed,
        }
    });
    // The test removes what is left.
    let _ = sempre_fs_util::remove_entry(&data);
    served
}
