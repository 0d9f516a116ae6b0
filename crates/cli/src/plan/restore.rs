//! The steps that restore files or an image.
//!
//! The result is staged and then moved to the target. An interrupted attempt therefore leaves only
//! its staging path, and the next attempt never has to delete something at the target.

use super::child::{self, options, sempre};
use crate::{arguments::Location, backup::location, terminal::fail::Fail};
use sempre_api::units::{show_bytes, show_time};
use sempre_backup_jobs::RepositoryLocation;
use sempre_fs_util::{LOST_AND_FOUND, if_found};
use sempre_plan::{Attempt, Failure, Outcome, Restore, RestoreKind, Source};
use serde_json::Value;
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, fchown},
    path::{Path, PathBuf},
};

/// Opens the repository that a step names, or else the cluster's only one.
pub async fn place(config: &Path, source: &Source) -> Result<RepositoryLocation, Fail> {
    let (global, place) = (options(config), source.repository_file.clone());
    match (Location { place, ..Location::default() }).read(&global)? {
        Some(place) => Ok(place),
        None => location::from_cluster(&global, source.repository.clone()).await,
    }
}

/// The repository that the step names, or else the one to which its files or image are backed up.
pub async fn source(config: &Path, restore: &Restore) -> Result<Source, Fail> {
    if restore.source != Source::default() {
        return Ok(restore.source.clone());
    }
    let repositories = options(config).client()?.status().await?.repositories;
    let found = repositories.into_iter().find(|repository| match restore.kind {
        RestoreKind::Files => repository.files.iter().any(|set| set.name == restore.name),
        RestoreKind::Image => repository.images.iter().any(|image| image.name == restore.name),
    });
    Ok(Source { repository: found.map(|repository| repository.name), repository_file: None })
}

fn is_device(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.file_type().is_block_device())
}

/// Fails unless a restore may write to the target.
pub fn check_target(kind: RestoreKind, target: &Path) -> Result<(), Failure> {
    let has_orphans = || fs::read_dir(target.join(LOST_AND_FOUND)).is_ok_and(|d| d.count() > 0);
    let problem = match kind {
        RestoreKind::Files => match sempre_fs_util::is_vacant(target) {
            Ok(true) if !has_orphans() => return Ok(()),
            Ok(_) => "is not empty".to_owned(),
            Err(error) => format!("cannot be used: {error}"),
        },
        RestoreKind::Image if is_device(target) => return Ok(()),
        RestoreKind::Image if target.symlink_metadata().is_ok() => "already exists".to_owned(),
        RestoreKind::Image if target.starts_with("/dev") && !target.starts_with("/dev/shm") => {
            "is not a block device".to_owned()
        }
        RestoreKind::Image if target.parent().is_some_and(Path::is_dir) => return Ok(()),
        RestoreKind::Image => "is in a directory that does not exist".to_owned(),
    };
    Err(Failure(format!("the target {} {problem}", target.display())))
}

/// Executes the step with this target, which is a temporary one in a test.
pub async fn restore(
    restore: &Restore,
    config: &Path,
    target: &Path,
    attempt: &mut Attempt<'_>,
) -> Result<Outcome, Failure> {
    let failed =
        |error: io::Error| Failure(format!("could not write {}: {error}", target.display()));
    let staging = sempre_fs_util::beside(target, "plan");
    let usable = check_target(restore.kind, target);
    // An earlier attempt was killed just after it had moved its result.
    if attempt.memo().is_object() && usable.is_err() && !staging.exists() {
        return outcome(restore.kind, attempt.memo(), target, attempt);
    }
    usable?;
    attempt.remember(Value::Null)?;
    let is_direct = restore.kind == RestoreKind::Image && is_device(target);
    let staged = (!is_direct).then(|| Staged::clear(staging)).transpose().map_err(failed)?;

    let (name, backup) = match restore.kind {
        RestoreKind::Files => ("--files", "--snapshot"),
        RestoreKind::Image => ("--images", "--backup"),
    };
    let mut command = sempre(config, &["restore", &format!("{name}={}", restore.name)])?;
    command.arg("--target").arg(staged.as_ref().map_or(target, |staged| &staged.0));
    command.args(restore.backup.iter().map(|id| format!("{backup}={id}")));
    command.args(is_direct.then_some("--yes"));
    child::name_repository(&mut command, &source(config, restore).await?);
    let done = child::run(command, attempt).await?;

    if let Some(staged) = staged {
        check_target(restore.kind, target)?;
        attempt.remember(done.clone())?;
        if let Err(error) = staged.move_to(restore.kind, target) {
            attempt.remember(Value::Null)?;
            return Err(failed(error));
        }
    }
    outcome(restore.kind, &done, target, attempt)
}

fn outcome(
    kind: RestoreKind,
    done: &Value,
    target: &Path,
    attempt: &Attempt<'_>,
) -> Result<Outcome, Failure> {
    let at =
        if kind == RestoreKind::Files { &done["snapshot"] } else { done }["at_unix_ms"].as_u64();
    let at = at.ok_or_else(|| Failure("the restore did not report its backup".into()))?;
    let size = show_bytes(done["bytes"].as_u64().unwrap_or(0));
    Ok(Outcome::Passed {
        detail: format!("restored {size} as of {} to {}", show_time(at), target.display()),
        rpo_ms: Some(attempt.run_began_unix_ms().saturating_sub(at)),
    })
}

/// A staging path, which is removed when the value is dropped.
struct Staged(PathBuf);

impl Staged {
    fn clear(path: PathBuf) -> io::Result<Self> {
        let staged = Self(path);
        staged.remove()?;
        Ok(staged)
    }

    fn remove(&self) -> io::Result<()> {
        // The restore of an image has a temporary file of its own.
        for path in [self.0.clone(), self.0.with_added_extension("sempre-partial")] {
            if_found(sempre_fs_util::remove_entry(&path))?;
        }
        Ok(())
    }

    fn move_to(&self, kind: RestoreKind, target: &Path) -> io::Result<()> {
        if kind == RestoreKind::Image {
            fs::rename(&self.0, target)?;
            return File::open(target.parent().unwrap_or(target))?.sync_all();
        }
        let staged =
            File::options().read(true).custom_flags(nix::libc::O_NOFOLLOW).open(&self.0)?;
        // A directory that the operator has prepared keeps its owner and mode.
        if let Ok(prepared) = fs::metadata(target) {
            staged.set_permissions(prepared.permissions())?;
            // Only root can do this.
            let _ = fchown(&staged, Some(prepared.uid()), Some(prepared.gid()));
        }
        nix::unistd::syncfs(&staged)?;
        sempre_fs_util::replace(target, &self.0)
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        // The next attempt reports an error.
        let _ = self.remove();
    }
}
