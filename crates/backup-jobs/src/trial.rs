//! The trial before an in-place restore that replaces the only copy of the data.

use crate::{
    BackupEngine, DrillTask, Error, RestoreRequest, Result, drill::expect_room_for, drill_data_dir,
    worker,
};
use sempre_backup::VerifyOptions;
use sempre_model::backup::RecoveryTarget;
use std::sync::Arc;

/// Restores into the drill directory. If that has no room, it only finds the target, verifies the
/// base backup, and returns the reason.
pub(crate) async fn run(
    engine: &dyn BackupEngine,
    task: &DrillTask,
    moment: RecoveryTarget,
) -> Result<Option<String>> {
    let repository = task.location.open().await?;
    let (bin_dir, target) = (engine.bin_dir(&task.server)?, &drill_data_dir(&task.directory));
    let request = RestoreRequest {
        bin_dir: bin_dir.as_deref(),
        moment,
        // The drill directory may be unusable.
        ..RestoreRequest::new(&repository, &task.run_dir, task.threads, worker::program())
    };
    let backup = engine.choose_backup(&request).await?;
    let backup = backup.ok_or_else(|| Error::Refused("no backup leads to the target".into()))?;
    if let Err(why) = expect_room_for(backup.stats.bytes, &task.directory) {
        let verified =
            repository.verify(Some(&backup.id), VerifyOptions::default(), Arc::default());
        return match verified.await?.damages.first() {
            Some(damage) => Err(Error::Refused(format!(
                "backup {} is damaged: {}. Run `sempre backup verify`",
                backup.id, damage.why
            ))),
            None => Ok(Some(why.to_string())),
        };
    }
    let restored = engine.restore(&RestoreRequest { target, ..request }, Arc::default()).await;
    if let Err(Error::Replay(_)) = restored
        && let Err(error) = repository.record_replay(&backup.id, true).await
    {
        tracing::warn!("could not record the failed replay: {error}");
    }
    restored?.expect_exact()?;
    // The real restore needs the space at once.
    std::fs::remove_dir_all(target).map_err(Error::io("remove", target))?;
    Ok(None)
}
