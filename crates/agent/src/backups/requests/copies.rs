//! Handles requests about copies of repositories.

use super::{Answer, BackupRequestHandler, open, resolve_name, respond};
use crate::backups::members::live_members;
use sempre_api::{
    ActionError,
    backup::{
        copies::CopyRequest,
        responses::{CopyStarted, RepositoryChanged},
    },
    codes,
};
use sempre_backup::{Error, Secret};
use sempre_backup_jobs::{RepositoryLocation, expect_suitable, new_store};
use sempre_engine::AgentSnapshot;
use sempre_model::{
    ClusterState, MemberId,
    backup::{
        BackupChange, BackupKey, StoreAt,
        copies::{CopyChange, RepositoryWork},
    },
};

/// The shortest and the longest pause of a continuous copy, ms.
const EVERY_MS: std::ops::RangeInclusive<u64> = 1_000..=365 * 86_400_000;

fn refused(why: impl Into<String>, next: &str) -> ActionError {
    codes::REFUSED.error("nothing was copied", why).next(next)
}

impl BackupRequestHandler {
    pub(super) async fn answer_copy(
        &self,
        snapshot: &AgentSnapshot,
        request: CopyRequest,
    ) -> Answer {
        let (state, copies) = (&snapshot.record, &snapshot.record.backups.copies);
        let (from, to, every_ms, rate) = match request {
            CopyRequest::Add { name, from, store, key, members } => {
                return self.add_copy(state, (name, &from), store, key, members).await;
            }
            CopyRequest::Prune { name } => {
                return self.order(snapshot, &name, RepositoryWork::Prune, 0).await;
            }
            CopyRequest::Run { from, to, every_ms, max_bytes_per_s } => {
                (from, to, every_ms, max_bytes_per_s)
            }
        };
        let create = format!(
            "Create a copy with `sempre backup init NAME --copy-of {from} --dir PATH`, or in any other store."
        );
        resolve_name(state, Some(&from))?;
        resolve_name(state, Some(&to)).map_err(|error| error.next(&create))?;
        let copy_of =
            |copy: &str, original: &str| copies.get(copy).filter(|it| it.from == original);
        if copy_of(&from, &to).is_some() {
            if every_ms.is_some() || state.backups.next_keys.contains_key(&to) {
                return Err(refused(
                    "a repair runs once, and not during a key rotation",
                    "Name only --from and --to, and finish any rotation.",
                ));
            }
            return self.order(snapshot, &from, RepositoryWork::Repair, rate.unwrap_or(0)).await;
        }
        let why = if from == to {
            format!("{from} cannot be copied onto itself")
        } else {
            format!("{to} is not a copy of {from}")
        };
        let rate = rate
            .unwrap_or(copy_of(&to, &from).ok_or_else(|| refused(why, &create))?.max_bytes_per_s);
        if every_ms.is_some_and(|ms| ms > 0 && !EVERY_MS.contains(&ms)) {
            return Err(refused("the pause must be from 1 second to 365 days", "Correct --every."));
        }
        let work = if state.backups.damage.contains_key(&to) {
            RepositoryWork::Recopy
        } else {
            RepositoryWork::Copy
        };
        let answer = if every_ms == Some(0) {
            respond(CopyStarted { copy: to.clone(), version: None })?
        } else {
            self.order(snapshot, &to, work, rate).await?
        };
        if let Some(every_ms) = every_ms {
            self.propose(BackupChange::Copy {
                name: to,
                change: CopyChange::Repeat(every_ms, if every_ms > 0 { rate } else { 0 }),
            })
            .await?;
        }
        Ok(answer)
    }

    async fn order(
        &self,
        snapshot: &AgentSnapshot,
        name: &str,
        work: RepositoryWork,
        rate: u64,
    ) -> Answer {
        let live = Vec::from_iter(live_members(snapshot, name).into_keys());
        let change = sempre_decide::copies::order(&snapshot.record, name, work, rate, &live);
        let mut change = change.ok_or_else(|| {
            refused(
                format!("no running member can access both {name} and its original"),
                "Start such a member.",
            )
        })?;
        if let CopyChange::Order(_, replaces) = &mut change {
            *replaces = Some(u64::MAX);
        }
        let version = self.propose(BackupChange::Copy { name: name.into(), change }).await?;
        respond(CopyStarted { copy: name.into(), version: Some(version) })
    }

    async fn add_copy(
        &self,
        state: &ClusterState,
        (name, from): (String, &str),
        store: StoreAt,
        key: Option<BackupKey>,
        members: Vec<MemberId>,
    ) -> Answer {
        let (what, exists) = (format!("the copy {name} was not added"), key.is_some());
        let failed = |error: Error| codes::REPOSITORY.error(&what, error.to_string());
        let location = RepositoryLocation::new(
            name,
            store,
            key.unwrap_or(BackupKey(Secret::random().to_text())),
        );
        let (original, key) =
            (self.location(state, from)?, Secret::from_text(&location.key.0).map_err(failed)?);
        if state.backups.repositories_and_copies().any(|(_, it)| it.key == location.key) {
            return Err(codes::REFUSED
                .error(what, "a repository with this key is attached already")
                .next("A copy has a key of its own."));
        }
        let (.., mut change) = self.check_new(state, &what, &location, members, Some(from)).await?;
        let (mut store, endpoint) = self.access.store(state, location.store.clone());
        match (new_store(&store, endpoint.as_ref()).await, &mut store) {
            (Err(Error::Refused(_)), StoreAt::S3(bucket)) => bucket.unconditional = true,
            (Ok(_), _) | (Err(Error::Refused(_)), StoreAt::Sftp(_)) => {}
            (Err(error), _) => return Err(failed(error)),
        }
        let warnings = match exists {
            true => Vec::new(),
            false => expect_suitable(&store, true).await.map_err(failed)?,
        };
        if let BackupChange::Copy { change: CopyChange::Put(_, copy), .. } = &mut change
            && store.is_unconditional()
        {
            copy.store = store.clone();
        }
        let (source, store) = (
            open(&original).await?,
            RepositoryLocation { store, endpoint, ..location.clone() }.store().map_err(failed)?,
        );
        if !exists {
            source.create_copy(store.clone(), &key).await.map_err(failed)?;
        }
        source.open_copy(store, &key).await.map_err(failed)?;
        let (key_fingerprint, version) = (Some(key.fingerprint()), self.propose(change).await?);
        respond(RepositoryChanged { repository: location.name, key_fingerprint, version, warnings })
    }
}
