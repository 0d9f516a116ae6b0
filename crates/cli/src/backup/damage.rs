//! Damage that is found outside the verification of stored objects. Once the cluster knows of it, the
//! status warns, and later backups verify the data to which they would refer.

use crate::{arguments::RestoreArgs, connect::GlobalOptions};
use sempre_api::{
    backup::{BackupRequest, responses::Changed},
    client::Client,
};
use sempre_backup_jobs::{BackupEngine, Error, RestoreRequest};
use std::{fmt::Display, time::Duration};

const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The cluster that owns the repository of a restore, if the restore knows it.
pub struct DamageReport(Option<(Client, String)>);

impl DamageReport {
    /// It must be created before a switch of users, after which the token may be unreadable.
    pub fn new(global: &GlobalOptions, how: &RestoreArgs, repository: &str) -> Self {
        let client = global.client().ok().filter(|_| !how.location.is_given());
        Self(client.map(|client| (client, repository.to_owned())))
    }

    /// Reports the error of a restore.
    pub async fn send(&self, error: &impl Display) {
        let Some((client, repository)) = &self.0 else { return };
        let (repository, damage) = (repository.clone(), Some(error.to_string()));
        let request = BackupRequest::Verified { repository, damage };
        if let Err(error) = client.backups::<Changed>(&request, REPORT_TIMEOUT).await {
            eprintln!("could not report the damage, so run `sempre backup verify`: {error}");
        }
    }

    /// Reports the error of a database's restore, if its backup or its log is the cause.
    pub async fn of_database(
        &self,
        engine: &dyn BackupEngine,
        request: &RestoreRequest<'_>,
        error: &Error,
    ) {
        if is_damage(error) {
            self.send(error).await;
        }
        let RestoreRequest { repository, moment, .. } = request;
        if self.0.is_some()
            && matches!(error, Error::Replay(_))
            && let Ok(Some(backup)) = engine.check_recovery_target(repository, moment).await
        {
            // No backup starts by itself, because its retention could remove what the user needs.
            eprintln!(
                "warning: the log after backup {} cannot be replayed; if no later backup exists, run `sempre backup run`",
                backup.id
            );
            if let Err(error) = repository.record_replay(&backup.id, true).await {
                eprintln!("could not record the failed replay: {error}");
            }
        }
    }
}

/// Whether the restore of a database has failed at a damaged or missing object.
fn is_damage(error: &Error) -> bool {
    use sempre_backup_postgres::Error::Repository;
    match error {
        Error::Repository(cause) => cause.is_damage(),
        Error::Unreadable { is_damage, .. } => *is_damage,
        Error::Engine(cause) => {
            matches!(cause.downcast_ref(), Some(Repository(it)) if it.is_damage())
        }
        _ => false,
    }
}
