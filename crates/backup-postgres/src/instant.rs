//! Instant restore: a server runs on a mounted backup while its files are copied in the background.

use crate::{
    Error, Restore, Result,
    replay::{Mode, Replay},
    restore::Prepared,
    work::Work,
};
use sempre_backup::Backup;
use sempre_instant_restore::{Instant, Options, Progress, STATE_DIR, Serving};
use std::{
    fs::{DirBuilder, File},
    os::unix::fs::DirBuilderExt,
    path::Path,
    time::{Duration, Instant as RecoveryTarget},
};

/// A marker file in the state directory, which says that recovery has ended.
const RECOVERED: &str = "recovered";
/// A database that is created and dropped, so that every server process closes its files.
const CLOSER: &str = "sempre_closes_files";

/// The addresses on which the server accepts clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen {
    /// `listen_addresses`.
    pub addresses: String,
    /// Its port.
    pub port: u16,
}

/// A server that runs on a mounted backup. Dropping it before [`InstantServer::finish`] kills it.
pub struct InstantServer {
    serving: Serving,
    server: Replay,
    work: Work,
    /// The mounted backup.
    pub backup: Backup,
    /// The time until the server accepted clients.
    pub answered: Duration,
    /// What the user must know about the copy, one fact each.
    pub notes: Vec<String>,
}

impl Restore<'_> {
    /// Starts a server on the last backup before the target, and replays the WAL up to the target.
    /// The server accepts clients on return, regardless of the backup's size. Call
    /// [`InstantServer::finish`] afterwards.
    pub async fn run_instantly(&self, listen: &Listen) -> Result<InstantServer> {
        let began = RecoveryTarget::now();
        let mut prepared = self.prepare().await?;
        let backup = prepared.plan.backup.clone();
        let options = Options {
            threads: self.options.threads,
            tablespaces: prepared.options.tablespaces.clone(),
            // Recovery has priority, so copying begins once the server accepts clients.
            background_fetch: false,
            ..Options::default()
        };
        let mut private = DirBuilder::new();
        private.recursive(true).mode(0o700);
        private.create(self.target).map_err(Error::io("create", self.target))?;
        let serving =
            Instant::mount(self.repository.clone(), backup.clone(), self.target, options).await?;
        let started = self.start(&mut prepared, listen).await;
        let (server, work) = match started {
            Ok(started) => started,
            Err(error) => {
                // No server uses the mounts, so remove them.
                let _ = serving.stop().await;
                return Err(error);
            }
        };
        let answered = began.elapsed();
        serving.start_background_fetch()?;
        Ok(InstantServer { serving, server, work, backup, answered, notes: prepared.notes })
    }

    async fn start(&self, prepared: &mut Prepared, listen: &Listen) -> Result<(Replay, Work)> {
        let stage = stage(self.target);
        if stage == Stage::Fresh && !self.target.join("backup_label").exists() {
            self.configure(prepared).await?;
        }
        Work::remove_stale(self.target);
        let (work, mode) = (Work::make(self.target)?, Mode::Serve(listen));
        let server = match stage {
            Stage::Recovered => Replay::open(self.installation, self.target, &work, mode).await?,
            _ => self.recover(prepared, &work, mode).await?.0,
        };
        let mark = self.target.join(STATE_DIR).join(RECOVERED);
        let marked = File::create(&mark).and_then(|file| file.sync_all());
        marked.map_err(Error::io("write", &mark))?;
        Ok((server, work))
    }
}

/// How far an earlier run got in this directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Recovery has not begun.
    Fresh,
    /// Recovery has begun. If it ended before the marker was written, it ends again immediately.
    Recovering,
    /// Recovery has ended. It must not begin again, because clients may have written since.
    Recovered,
}

fn stage(target: &Path) -> Stage {
    if target.join(STATE_DIR).join(RECOVERED).exists() {
        return Stage::Recovered;
    }
    // The server renames the file once it has read it.
    match target.join("backup_label.old").exists() && !target.join("backup_label").exists() {
        true => Stage::Recovering,
        false => Stage::Fresh,
    }
}

impl InstantServer {
    /// The progress of copying.
    pub fn progress(&self) -> Progress {
        self.serving.progress()
    }

    /// Waits until all files are local, switches the server to them, and waits until it has closed
    /// all mounted files. The server keeps running afterwards.
    pub async fn finish(mut self) -> Result<()> {
        self.serving.local().await;
        self.serving.switch().await?;
        let session = self.server.recovered().await?;
        session.execute(&format!("CREATE DATABASE {CLOSER}")).await?;
        session.execute(&format!("DROP DATABASE {CLOSER}")).await?;
        drop(session);
        self.serving.unused().await;
        self.server.leave();
        // The server has its socket, its log and its configuration there.
        std::mem::forget(self.work);
        Ok(())
    }

    /// Stops the server and unmounts the backup. Copied data stays, so the same restore resumes
    /// from there.
    pub async fn stop(self) -> Result<()> {
        let Self { serving, server, work, .. } = self;
        server.stop().await?;
        serving.stop().await?;
        drop(work);
        Ok(())
    }

    /// Whether the server has exited.
    pub fn has_ended(&mut self) -> bool {
        self.server.ended()
    }
}
