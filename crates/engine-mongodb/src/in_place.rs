//! The steps of an in-place restore (ADR 77).

use crate::{
    MongoJob,
    backup::seed::form_set,
    data_dir::{self, Marker},
    observe::observe,
};
use anyhow::Result;
use sempre_decide::replica_set::restore::next_term;
use sempre_engine::{Instance, Outcome};
use sempre_guard::StopMode;
use sempre_model::{
    Timeline,
    backup::{BackupChange, InPlace, InPlaceChange, Restored, Stage},
    command::Change,
    replica_set::{LastConfig, SetData},
};
use std::{path::Path, time::Duration};
use tokio::time::timeout;

/// How long a server may take to report its configuration before it is killed.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

impl MongoJob {
    /// Restores into the staging directory. While the old set can continue, a failure cancels the
    /// request and reports why.
    pub async fn restore_in_place(&mut self, order: &InPlace) -> Result<Outcome> {
        match self.stage_new_set(order).await {
            Ok(restored) => self.context.update(|applied| applied.restored = Some(restored)),
            Err(error) => {
                let why = format!("{error:#}");
                tracing::error!(why, "the in-place restore failed");
                // The disk may be full, and the member's server needs it.
                let removed = self.remove_staged().await;
                if order.stage != Stage::Beside {
                    return removed.and(Err(error));
                }
                let change = InPlaceChange::GiveUp { version: Some(order.version), why };
                let propose = vec![Change::Backup(Box::new(BackupChange::InPlace(change)))];
                Ok(Outcome { propose, ..self.context.done() })
            }
        }
    }

    async fn stage_new_set(&mut self, order: &InPlace) -> Result<Restored> {
        let server = self.server.clone();
        let seeded =
            self.stage(&order.repository, order.moment.clone(), server.is_running()).await?;
        let _private = server.private.lock().await;
        let mut staged = self.open_staged().await?;
        let term = next_term(&server.record());
        form_set(&mut staged.connection, &server.config.member(0), term).await?;
        staged.stop().await?;
        self.mark_staged(order.version)?;
        tracing::info!(%term, backup = seeded.backup, "restored next to the data");
        Ok(Restored {
            version: order.version,
            timeline: Timeline(term.0.try_into()?),
            lsn: seeded.end,
        })
    }

    /// Kills the server. A clean shutdown would hand over to another member, and may take minutes.
    pub async fn fence(&mut self) -> Result<Outcome> {
        let server = self.server.clone();
        let last = async { observe(&server, &mut server.spare_session().await?).await };
        let last = timeout(LAST_REPORT_TIMEOUT, last).await.ok().and_then(Result::ok);
        let set = last.and_then(|database| database.replica_set);
        let last_config = set.filter(|set| !set.members.is_empty()).map(|set| LastConfig {
            term: set.term,
            version: set.config_version,
            voters: set.voters().map(|voter| voter.host.clone()).collect(),
        });
        self.context.stop(StopMode::Kill).await?;
        let version = self.context.record.version;
        self.context.update(|applied| {
            (applied.set_data.known_version, applied.set_data.last_config) = (version, last_config);
        })
    }

    /// Moves the staged data into place. If that was interrupted, the rules restore them again.
    pub async fn use_restored(&mut self) -> Result<Outcome> {
        let (data, staged) = (self.server.dir.data(), self.staging_dir());
        let current = self.context.record.replica_set.restores.current;
        if restore_of(&staged) != Some(current) {
            return self.remove_staged().await;
        }
        self.context.refuse_foreign().await?;
        let propose = self.remove_data().await?;
        // In a mounted directory, the files move one at a time.
        self.context.update(|applied| applied.restored = None)?;
        sempre_fs_util::replace(&data, &staged)?;
        self.join_current_set(propose).await
    }

    /// Deletes data from before the last restore. The server then clones the restored data.
    pub async fn follow_restore(&mut self) -> Result<Outcome> {
        let (data, me) = (self.server.dir.data(), self.server.config.name.clone());
        let current = self.context.record.replica_set.restores.current;
        let marker = Marker::read(&data).ok().flatten();
        let cluster_id = self.server.cluster_id()?;
        let mut propose = Vec::new();
        if marker.is_some_and(|marker| marker.cluster_id == cluster_id && marker.restore < current)
        {
            propose = self.remove_data().await?;
            let text = format!("{me} discarded its data from before the restore");
            propose.push(Change::Note { rule: "restore-in-place".into(), text });
        }
        self.join_current_set(propose).await
    }

    async fn join_current_set(&mut self, propose: Vec<Change>) -> Result<Outcome> {
        let record = &self.context.record;
        let (restore, known_version) = (record.replica_set.restores.current, record.version);
        let data = SetData { restore, known_version, ..SetData::default() };
        self.context.update(|applied| applied.set_data = data)?;
        Ok(Outcome { data: Some(self.server.inspect().await), propose, ..self.context.done() })
    }
}

/// The restore from which the database in a directory descends, if there is one.
fn restore_of(dir: &Path) -> Option<u64> {
    let marker = Marker::read(dir).ok().flatten().filter(|_| data_dir::has_database(dir));
    marker.map(|marker| marker.restore)
}
