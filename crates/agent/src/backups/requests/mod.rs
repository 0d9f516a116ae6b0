//! Handles the backup requests of the REST API.

mod cancel;
mod copies;
mod files;
mod holder;
mod images;
mod in_place;
mod paths;
mod repository;
mod rotate;

pub(crate) use paths::{CHECK_PATHS, check_paths};

use super::{
    RepositoryAccess,
    access::open,
    listing,
    listing::is_archived,
    members::{backup_source, is_stale},
};
use crate::proposal;
use sempre_api::{
    ActionError, BackupRequest,
    backup::{
        Listing,
        responses::{
            Accepted, BackupList, Changed, Forgotten, HoldChanged, JobStarted, Unforgotten,
        },
    },
    codes,
};
use sempre_backup::{Repository, mass_deletion_alarm};
use sempre_backup_jobs::{OptionalEngine, RepositoryKey, RepositoryLocation};
use sempre_consensus::Consensus;
use sempre_engine::AgentSnapshot;
use sempre_model::{
    ClusterState, MemberId,
    backup::{BackupChange, NewestBackup},
    command::Change,
};
use serde_json::Value;
use std::sync::Arc;
use tokio::sync::watch;

/// The handler of backup requests.
pub struct BackupRequestHandler {
    /// The backup support of the cluster's engine.
    pub engine: OptionalEngine,
    /// The replicated cluster state.
    pub consensus: Arc<dyn Consensus>,
    /// The control loop's snapshot.
    pub snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    /// This member's access to repositories.
    pub access: RepositoryAccess,
    /// This member.
    pub host: Arc<sempre_engine::Host>,
}

type Answer = Result<Value, ActionError>;

/// Encodes one of the types in [`sempre_api::backup::responses`].
fn respond(response: impl serde::Serialize) -> Answer {
    serde_json::to_value(response)
        .map_err(|why| codes::INTERNAL.error("the response could not be encoded", why.to_string()))
}

impl BackupRequestHandler {
    /// Answers one request.
    pub async fn answer(&self, request: BackupRequest) -> Answer {
        let snapshot = self.snapshot.borrow().clone();
        let record = &snapshot.record;
        if let BackupRequest::Run { .. } | BackupRequest::RestoreInPlace { .. } = request {
            sempre_engine::expect_database(record.engine())?;
        }
        if let BackupRequest::Run { repository: Some(name), .. }
        | BackupRequest::RestoreInPlace { repository: Some(name), .. }
        | BackupRequest::RotateKey { repository: Some(name) } = &request
            && let Some(copy) = record.backups.copies.get(name)
        {
            let error = codes::REFUSED
                .error("nothing was done", format!("{name} is a copy of {}", copy.from));
            return Err(error.next(
                "Name the original. `sempre backup copy --help` shows how a copy repairs it.",
            ));
        }
        match request {
            BackupRequest::Copy(request) => self.answer_copy(&snapshot, request).await,
            BackupRequest::Init { name, store, members } => {
                self.init(record, name, store, members).await
            }
            BackupRequest::Attach { name, store, key, members, take_over } => {
                self.attach(record, RepositoryLocation::new(name, store, key), members, take_over)
                    .await
            }
            BackupRequest::Credentials { name, store } => {
                self.replace_credentials(record, &name, store).await
            }
            BackupRequest::Detach { name } => {
                self.change(BackupChange::RemoveRepository { name }).await
            }
            BackupRequest::Cancel { repository, files, images, drill } => {
                let end = cancel::change(record, repository.as_deref(), files, images, drill)?;
                self.change(end).await
            }
            BackupRequest::Run { repository, member, full } => {
                let repository = resolve_name(record, repository.as_deref())?.to_owned();
                let member = match member {
                    Some(member) if record.is_delayed(&member) => {
                        let why = format!("{member} is a delayed standby, which has old data");
                        let error = codes::REFUSED.error("the backup was not started", why);
                        return Err(error.next("Choose another member."));
                    }
                    Some(member) if is_stale(&snapshot, &member) => {
                        let why = format!("the replay of {member} is paused or far behind");
                        let error = codes::REFUSED.error("the backup was not started", why);
                        return Err(error.next("Choose another member, or wait until it is current."));
                    }
                    Some(member) => member,
                    None => backup_source(&snapshot, &repository).ok_or_else(|| {
                        let why = format!("no member with a running and current database has access to repository {repository}");
let next = "Start the database on a member with access to the repository, and let it catch up.";
codes::NOT_BACKED_UP.error("the backup was not started", why).next(next)
                    })?,
                };
                let change = BackupChange::Order {
                    repository: repository.clone(),
                    member: member.clone(),
                    full,
                };
                self.start(change, repository, member).await
            }
            BackupRequest::List { repository } => {
                let names: Vec<&str> = match repository.as_deref() {
                    Some(name) => vec![resolve_name(record, Some(name))?],
                    None => record.backups.repositories.keys().map(String::as_str).collect(),
                };
                let mut listings = Vec::new();
                for name in names {
                    let location = self.location(record, name)?;
                    let listed =
                        listing(self.engine, &location, is_archived(&snapshot, name)).await?;
                    let never_drilled = !record.backups.proved.contains_key(&listed.repository);
                    listings.push(Listing { never_drilled, ..listed });
                }
                respond(BackupList { repositories: listings })
            }
            BackupRequest::Forget { repository, backup } => {
                let (opened, scope) =
                    self.open_holder(record, repository.as_deref(), &backup).await?;
                let name = resolve_name(record, repository.as_deref())?;
                self.expect_original(record, name, "nothing was forgotten").await?;
                let held = opened.protected_by(&backup).await.map_err(failed)?;
                if let Some(earlier) = &held {
                    opened.hold(earlier, "it precedes an alarm").await.map_err(failed)?;
                }
                let id = opened.forget(&backup).await.map_err(failed)?;
                self.list_forgotten(record, scope.as_deref(), &id, true).await?;
                if let Some(scope) = &scope {
                    self.forget_newest(record, scope, &opened).await?;
                    self.clear_alarms(record, scope, &backup).await?;
                    self.check_mass_deletion(record, scope, &opened, &backup).await?;
                }
                respond(Forgotten { forgotten: backup, held })
            }
            BackupRequest::Unforget { repository, backup } => {
                let (opened, scope) =
                    self.open_holder(record, repository.as_deref(), &backup).await?;
                let backup = opened.unforget(&backup).await.map_err(failed)?;
                self.list_forgotten(record, scope.as_deref(), &backup, false).await?;
                // The set of a file snapshot is unknown while it is forgotten.
                if let (opened, Some(scope)) =
                    self.open_holder(record, repository.as_deref(), &backup).await?
                {
                    self.count_newest(record, scope, &opened).await?;
                }
                respond(Unforgotten { remembered: backup })
            }
            BackupRequest::Hold { repository, backup, release, reason } => {
                let (opened, _) = self.open_holder(record, repository.as_deref(), &backup).await?;
                match release {
                    true => opened.release(&backup).await.map_err(failed)?,
                    false => opened.hold(&backup, &reason).await.map_err(failed)?,
                }
                respond(HoldChanged { backup, held: !release })
            }
            BackupRequest::Accept { repository, backup } => {
                let (opened, scope) =
                    self.open_holder(record, repository.as_deref(), &backup).await?;
                let name = scope.as_deref().unwrap_or_default();
                let backup = match opened.accept(&backup).await {
                    // The backup was forgotten, but its alarm is still reported.
                    Err(sempre_backup::Error::NoBackup { .. })
                        if has_alarm(record, name, &backup) =>
                    {
                        backup
                    }
                    accepted => accepted.map_err(failed)?,
                };
                self.clear_alarms(record, name, &backup).await?;
                respond(Accepted { accepted: backup })
            }
            BackupRequest::Counted { repository, there } => {
                self.change(BackupChange::Counted { repository, there }).await
            }
            BackupRequest::Verified { repository, damage } => {
                self.change(BackupChange::Verified { repository, damage }).await
            }
            BackupRequest::RotateKey { repository } => {
                let opened = self.open(record, repository.as_deref()).await?;
                opened.expect_owner().await.map_err(failed)?;
                self.rotate(record, resolve_name(record, repository.as_deref())?).await
            }
            BackupRequest::RestoreInPlace { repository, member, moment } => {
                self.restore_in_place(&snapshot, repository.as_deref(), member, moment).await
            }
            BackupRequest::CancelRestore {} => self.cancel_restore().await,
            BackupRequest::Files(request) => self.answer_files(&snapshot, request).await,
            BackupRequest::Images(request) => self.answer_images(record, request).await,
            BackupRequest::Prove { repository, outcome } => {
                self.change(BackupChange::Prove { repository, outcome }).await
            }
            BackupRequest::Key { repository } => {
                let location =
                    self.location(record, resolve_name(record, repository.as_deref())?)?;
                respond(RepositoryKey { location, warning: None })
            }
        }
    }

    /// Clears the alarms of a backup from the cluster state.
    async fn clear_alarms(
        &self,
        record: &ClusterState,
        name: &str,
        backup: &str,
    ) -> Result<(), ActionError> {
        if has_alarm(record, name, backup) {
            let (repository, backup) = (name.to_owned(), backup.to_owned());
            self.propose(BackupChange::Accept { repository, backup }).await?;
        }
        Ok(())
    }

    /// Tells the cluster if its newest backup was forgotten, so that it is not reported as lost.
    async fn forget_newest(
        &self,
        state: &ClusterState,
        scope: &str,
        opened: &Repository,
    ) -> Result<(), ActionError> {
        let Some(newest) = state.backups.newest.get(scope) else { return Ok(()) };
        if !opened.forgotten().await.map_err(failed)?.contains(&newest.id) {
            return Ok(());
        }
        let previous = opened.backups().await.map_err(failed)?.pop();
        let previous = previous.map(|it| NewestBackup { id: it.id, at_unix_ms: it.ended_unix_ms });
        let (scope, backup) = (scope.to_owned(), newest.id.clone());
        self.propose(BackupChange::Forgotten { scope, backup, previous }).await.map(drop)
    }

    /// Raises the time of a source again after its newest backup was brought back.
    async fn count_newest(
        &self,
        state: &ClusterState,
        scope: String,
        opened: &Repository,
    ) -> Result<(), ActionError> {
        let source = state.backups.source(&sempre_model::backup::SourceId::parse(&scope));
        let Some(stored) = source.map(|it| it.newest_unix_ms) else { return Ok(()) };
        let newest = opened.backups().await.map_err(failed)?.pop().map(|it| it.ended_unix_ms);
        // The time of a restore stays, because it makes a backup of the new history due.
        match newest
            .filter(|_| stored != Some(sempre_api::backup::BEFORE_RESTORE) && stored < newest)
        {
            Some(newest_unix_ms) => {
                self.propose(BackupChange::Resume { scope, newest_unix_ms }).await.map(drop)
            }
            None => Ok(()),
        }
    }

    /// Raises an alarm if most backups have been forgotten manually, even one at a time.
    async fn check_mass_deletion(
        &self,
        record: &ClusterState,
        name: &str,
        opened: &Repository,
        forgotten: &str,
    ) -> Result<(), ActionError> {
        let Some(were) = record.backups.there.get(name) else { return Ok(()) };
        let left = opened.backups().await.map_err(failed)?;
        let were = usize::try_from(*were).unwrap_or(usize::MAX);
        let Some(words) = mass_deletion_alarm(were, left.len()) else { return Ok(()) };
        let backup = left.last().map_or(forgotten, |backup| &backup.id).to_owned();
        let repository = name.to_owned();
        self.propose(BackupChange::Gone { repository, backup, words }).await.map(drop)
    }

    fn location(
        &self,
        record: &ClusterState,
        name: &str,
    ) -> Result<RepositoryLocation, ActionError> {
        self.access.location(record, name).ok_or_else(|| {
            codes::UNKNOWN_REPOSITORY
                .error("no repository was selected", format!("repository `{name}` does not exist"))
        })
    }

    async fn open(
        &self,
        record: &ClusterState,
        name: Option<&str>,
    ) -> Result<Repository, ActionError> {
        open(&self.location(record, resolve_name(record, name)?)?).await
    }

    /// Proposes a change, and responds with its version.
    async fn change(&self, change: BackupChange) -> Answer {
        respond(Changed { version: self.propose(change).await? })
    }

    async fn propose(&self, change: BackupChange) -> Result<u64, ActionError> {
        let change = Change::Backup(Box::new(change));
        let version = proposal::propose(&*self.consensus, &self.snapshot, change).await?.version;
        proposal::wait_until_visible(&self.snapshot, version, false).await;
        Ok(version)
    }

    /// Proposes a change that begins a long operation.
    async fn start(&self, change: BackupChange, repository: String, member: MemberId) -> Answer {
        let change = Change::Backup(Box::new(change));
        let state = proposal::propose(&*self.consensus, &self.snapshot, change.clone()).await?;
        proposal::wait_until_visible(&self.snapshot, state.version, false).await;
        let (version, operation) = (state.version, state.operation_of(&change));
        respond(JobStarted { repository, member, version, operation })
    }
}

/// Whether the cluster state has an alarm for this backup.
fn has_alarm(record: &ClusterState, repository: &str, backup: &str) -> bool {
    let alarms = record.backups.alarms.get(repository);
    alarms.is_some_and(|alarms| alarms.iter().any(|alarm| alarm.backup == backup))
}

/// The name of the given repository, or of the only one.
fn resolve_name<'a>(record: &'a ClusterState, name: Option<&str>) -> Result<&'a str, ActionError> {
    let known = &record.backups.repositories;
    let found = match name {
        Some(name) => {
            record.backups.repositories_and_copies().map(|(name, _)| name).find(|it| *it == name)
        }
        None if known.len() == 1 => known.keys().next(),
        None => None,
    };
    found.map(String::as_str).ok_or_else(|| {
        let names: Vec<_> = known.keys().map(String::as_str).collect();
        let why = match (name, names.is_empty()) {
            (_, true) => "the cluster has no repository yet".to_owned(),
            (Some(name), false) => format!(
                "repository `{name}` does not exist; the repositories are {}",
                names.join(", ")
            ),
            (None, false) => {
                format!("the cluster has several repositories ({}); name one", names.join(", "))
            }
        };
        codes::UNKNOWN_REPOSITORY.error("no repository was selected", why)
    })
}

/// The change that requests seeding a member from this repository. An empty name means the only
/// one.
pub(crate) fn seed_request(member: &MemberId, from: &str) -> Change {
    let repository = Some(from.to_owned()).filter(|name| !name.is_empty());
    let fill = BackupChange::Fill { member: member.clone(), repository };
    Change::Backup(Box::new(fill))
}

fn failed(error: sempre_backup::Error) -> ActionError {
    let failed = codes::REPOSITORY.error("the repository operation failed", error.to_string());
    match error {
        sempre_backup::Error::NoBackup { .. } => {
            failed.next("Choose a backup from `sempre backup list`.")
        }
        _ => failed,
    }
}
