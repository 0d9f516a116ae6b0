//! Restore drills: restores the newest backup with all later log into a scratch directory, starts a
//! server on it, runs checks, measures the time, and removes the copy.

use crate::{Error, Recovered, Result, ScratchServer};
use sempre_backup::check_target;
use sempre_model::{Engine, Lsn, backup::DrillReport};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Output,
    time::{Duration, Instant},
};
use tokio::process::Command;

/// A restored database needs its size divided by this in addition, for the log and for what the
/// checks write.
const EXTRA_SPACE_DIVISOR: u64 = 4;
/// A restored database of any size needs this much in addition.
pub(crate) const EXTRA_SPACE_BYTES: u64 = 256 << 20;
/// The number of lines of a failed check's output that the error shows.
const OUTPUT_LINES: usize = 20;

/// The result of a successful drill.
#[derive(Clone, Debug)]
pub struct DrillResult {
    /// The result of the restore.
    pub recovered: Recovered,
    /// The time from the start of the drill until the server accepted connections.
    pub rto: Duration,
    /// The checks that passed.
    pub checks: Vec<String>,
}

impl DrillResult {
    /// The result as the cluster state stores it. `primary` is the primary's position and the
    /// archive's lag in ms, both at the start of the drill.
    pub fn summary(&self, engine: Engine, primary: Option<(Lsn, u64)>) -> DrillReport {
        let end = self.recovered.end;
        let lost = |primary| if primary <= end { Some(0) } else { engine.lag_bytes(primary, end) };
        let lost_bytes = primary.and_then(|(primary, _)| lost(primary));
        DrillReport {
            backup: self.recovered.backup.id.clone(),
            at_unix_ms: 0,
            rto_ms: u64::try_from(self.rto.as_millis()).unwrap_or(u64::MAX),
            bytes: self.recovered.files.bytes,
            checks: self.checks.clone(),
            lost_bytes,
            comparison: None,
            rpo_ms: primary.map(|(_, behind)| if lost_bytes == Some(0) { 0 } else { behind }),
        }
    }
}

/// The directory for scheduled drills, alongside a data directory.
pub fn drill_dir(data_dir: &Path) -> PathBuf {
    let name = data_dir.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
    data_dir.with_file_name(format!("{name}.sempre-drill"))
}

/// The data directory of the restored copy in a [`drill_dir`].
pub fn drill_data_dir(drill_dir: &Path) -> PathBuf {
    drill_dir.join("data")
}

/// Creates a directory, and fails unless it has room for a drill of the newest backup.
pub async fn expect_room(repository: &sempre_backup::Repository, path: &Path) -> Result<()> {
    let bytes = repository.backups().await?.pop().map_or(0, |backup| backup.stats.bytes);
    expect_room_for(bytes, path)
}

/// The same for a backup of this size.
pub(crate) fn expect_room_for(bytes: u64, path: &Path) -> Result<()> {
    make_directory(path, bytes + bytes / EXTRA_SPACE_DIVISOR + EXTRA_SPACE_BYTES)
}

/// Creates the directory of a drill, and checks its free space.
pub(crate) fn make_directory(path: &Path, needed: u64) -> Result<()> {
    fs::create_dir_all(path).map_err(Error::io("create", path))?;
    // If the data directory is a separate volume, this one may hold the cluster state.
    let free = sempre_fs_util::free_bytes(path).map_err(Error::io("stat", path))?;
    if free < needed {
        return Err(Error::NoSpace { path: path.to_owned(), needed, free });
    }
    Ok(())
}

/// Runs a drill. `start` restores into `target` and starts a server there. The engine's consistency
/// check and the user's `checks`, which are shell commands, must all succeed. `target` is removed
/// afterwards, unless `keep` is set. `inspect` reads the copy before a check can change it.
pub async fn run_drill(
    target: &Path,
    start: impl Future<Output = Result<(Recovered, Box<dyn ScratchServer>)>>,
    inspect: impl AsyncFnOnce(&Recovered, &dyn ScratchServer),
    checks: &[String],
    keep: bool,
) -> Result<DrillResult> {
    // Only a directory that was empty may be removed afterwards.
    check_target(target, false)?;
    let began = Instant::now();
    let drill = async {
        let (recovered, server) = start.await?;
        let rto = began.elapsed();
        inspect(&recovered, &*server).await;
        let mut passed = Vec::from_iter(server.check_data().await?);
        if let Some((name, mut command)) = server.consistency_check() {
            server.set_environment(&mut command);
            let output = output_of(command, &name).await?;
            passed.push(match server.unchecked(&output) {
                Some(objects) => format!("{name}, except for {objects}"),
                None => expect_success(&output, &name).map(|()| name)?,
            });
        }
        run_checks(checks, |command| server.set_environment(command)).await?;
        passed.extend_from_slice(checks);
        server.stop().await?;
        Ok(DrillResult { recovered, rto, checks: passed })
    };
    let result = drill.await;
    if !keep {
        let _ = fs::remove_dir_all(target);
    }
    result
}

/// Runs the user's checks. `prepare` tells each of them where the restored copy is.
pub(crate) async fn run_checks(checks: &[String], prepare: impl Fn(&mut Command)) -> Result<()> {
    for line in checks {
        let mut command = Command::new("sh");
        prepare(command.arg("-c").arg(line));
        expect_success(&output_of(command, line).await?, line)?;
    }
    Ok(())
}

async fn output_of(mut command: Command, name: &str) -> Result<Output> {
    command.kill_on_drop(true).output().await.map_err(Error::io("run", name))
}

fn expect_success(output: &Output, name: &str) -> Result<()> {
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    Err(Error::Check {
        name: name.to_owned(),
        status: output.status.to_string(),
        output: text.lines().take(OUTPUT_LINES).collect::<Vec<_>>().join("\n"),
    })
}
