//! Keeps data that were written outside sempre from passing for the cluster's. Their GTIDs may be
//! those of other transactions.

use crate::{MysqlJob, MysqlServer, only_copy::DISCARD};
use anyhow::{Context, Result, ensure};
use sempre_backup_mysql::{has_transactions, stopped_history};
use sempre_decide::member::DataDir;
use sempre_model::legacy::stored::{RAN_OUTSIDE, ran_outside};
use sempre_mysql::History;
use tokio::task::spawn_blocking;

/// The rule in the events.
const RULE: &str = "outside-run";

impl MysqlServer {
    /// The transactions of the stopped server that are known to be the cluster's.
    pub(crate) async fn trusted_history(&self) -> Result<History> {
        if self.instance.fault().is_some_and(|fault| ran_outside(&fault)) {
            return Ok(History::default());
        }
        let instance = self.instance.clone();
        Ok(spawn_blocking(move || stopped_history(&instance)).await??)
    }
}

impl MysqlJob {
    /// Before a start as a standby, saves what the server has written outside sempre, and marks the
    /// data for a clone.
    pub(super) async fn set_outside_run_apart(&self) -> Result<()> {
        let (instance, me) = (&self.server.instance, &self.server.instance.me);
        let Some(logs) = instance.recorded_logs() else { return Ok(()) };
        let outside = logs.outside.clone();
        // Encrypted logs cannot be read.
        let has_written = spawn_blocking(move || has_transactions(&outside)).await?.unwrap_or(true);
        if !has_written && !logs.may_hide_start {
            return Ok(());
        }
        if self.record.pending_rollback().is_some_and(|accepted| accepted.member == *me) {
            let text = format!(
                "{RAN_OUTSIDE}, and may have reused GTIDs; run `sempre reinit MEMBER` for each \
                 member whose data are newer than the snapshot"
            );
            instance.shared.repairs.report(RULE, text);
            return Ok(());
        }
        ensure!(!self.applied.resting, "{me} serves no reads, because {RAN_OUTSIDE}");
        if logs.may_hide_start {
            let why = "or its binary logs were reset or purged without the agent";
            let was_primary =
                self.server.inspect_data().0 == DataDir::Present { was_primary: true };
            ensure!(
                !was_primary,
                "{me} may have other transactions than the primary: {RAN_OUTSIDE}, {why}; {DISCARD}"
            );
            return Ok(instance.mark_fault(&format!("{RAN_OUTSIDE}, {why}"))?);
        }
        let file = instance.save_outside_run(&logs.outside).await.with_context(|| {
            format!("{RAN_OUTSIDE}, and what it wrote could not be saved; {DISCARD}")
        })?;
        let text = format!("{RAN_OUTSIDE}; what it wrote is saved in {}", file.display());
        instance.mark_fault(&text)?;
        instance.shared.repairs.report(RULE, text);
        Ok(())
    }
}
