//! The catalog: lists and finds the backups of a repository.

use crate::{
    Backup, Error, Repository, Result,
    manifest::Outcome,
    names::{self, BACKUPS, WRITERS},
    seal::Kind,
    task::concurrently,
};
use futures_util::FutureExt;
use sempre_model::{Lsn, Timeline};
use std::collections::{BTreeMap, BTreeSet};

/// The backups of a repository that were not forgotten.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The restorable backups, ordered by timeline and position because clocks may jump.
    pub backups: Vec<Backup>,
    /// The backups whose manifest is damaged, with the error. They do not affect other backups.
    pub unreadable: BTreeMap<String, Error>,
}

impl Catalog {
    /// The IDs in `unreadable`, without the files of other programs. An ID begins with a year.
    pub fn damaged_ids(&self) -> impl Iterator<Item = &String> {
        self.unreadable.keys().filter(|id| id.starts_with(|first: char| first.is_ascii_digit()))
    }
}

/// The sort key of a backup. WAL positions never decrease on a timeline, but clocks may.
fn order(backup: &Backup) -> (Timeline, Lsn, u64, &str) {
    (backup.timeline, backup.start, backup.began_unix_ms, &backup.id)
}

impl Repository {
    /// All backups that were not forgotten.
    pub async fn catalog(&self) -> Result<Catalog> {
        let forgotten = self.forgotten().await?;
        if let Some(snapshots) = &self.snapshots {
            return Ok(snapshots.catalog(&forgotten));
        }
        let mut catalog = Catalog::default();
        let listed = self.store.list(BACKUPS).await?;
        let mut ids = Vec::from_iter(listed.iter().filter_map(|l| names::owner(&l.key, BACKUPS)));
        ids.retain(|id| !forgotten.contains(*id));
        let outcomes = concurrently(ids.iter().map(|id| self.outcome(id).map(Ok::<_, Error>)));
        let outcomes = outcomes.await?;
        for (id, outcome) in ids.into_iter().zip(outcomes) {
            match outcome {
                Ok(Outcome::Published(backup)) => catalog.backups.push(*backup),
                // Revoked, adopted, or forgotten and removed concurrently.
                Ok(Outcome::Revoked(_) | Outcome::Adopted(_)) | Err(Error::Missing { .. }) => {}
                Err(error @ (Error::Damaged { .. } | Error::Format { .. })) => {
                    catalog.unreadable.insert(id.to_owned(), error);
                }
                Err(error) => return Err(error),
            }
        }
        catalog.backups.sort_by(|a, b| order(a).cmp(&order(b)));
        Ok(catalog)
    }

    /// All restorable backups, oldest first.
    pub async fn backups(&self) -> Result<Vec<Backup>> {
        let catalog = self.catalog().await?;
        for (id, error) in &catalog.unreadable {
            tracing::error!("backup {id} cannot be read: {error}");
        }
        Ok(catalog.backups)
    }

    /// Finds a backup by its ID or a unique prefix of it. `latest` is the newest.
    pub async fn backup(&self, wanted: &str) -> Result<Backup> {
        let Catalog { mut backups, mut unreadable } = self.catalog().await?;
        if let Some(error) = unreadable.remove(wanted) {
            return Err(error);
        }
        if wanted == "latest"
            && let Some(newest) = backups.pop()
        {
            return Ok(newest);
        }
        let there: Vec<String> = backups.iter().map(|b| b.id.clone()).collect();
        let mut fitting: Vec<Backup> =
            backups.into_iter().filter(|b| b.id.starts_with(wanted)).collect();
        match (fitting.pop(), fitting.is_empty()) {
            (Some(backup), true) => Ok(backup),
            _ => Err(Error::NoBackup { wanted: wanted.to_owned(), there }),
        }
    }

    /// The backups that were published and not forgotten, but whose manifest is missing.
    pub async fn lost_manifests(&self) -> Result<Vec<String>> {
        let copies = self.store.list(WRITERS).await?;
        let forgotten = self.forgotten().await?;
        let manifests = self.store.list(BACKUPS).await?;
        let published = copies.iter().filter_map(|copy| {
            names::owner(&copy.key, WRITERS).filter(|id| copy.key == names::published(id))
        });
        let is_lost = |id: &&str| {
            !forgotten.contains(*id) && !manifests.iter().any(|l| l.key == names::backup(id))
        };
        Ok(published.filter(is_lost).map(str::to_owned).collect())
    }

    pub(crate) async fn copy_description(&self, id: &str, outcome: &Outcome) -> Result<()> {
        self.put(Kind::Backup, &names::published(id), outcome).await?;
        self.store.barrier().await
    }

    /// Replaces each missing or damaged copy of a manifest with the other copy. Returns the objects
    /// that were written.
    pub async fn repair_descriptions(&self) -> Result<Vec<String>> {
        let forgotten = self.forgotten().await?;
        let mut ids = BTreeSet::new();
        for (prefix, list) in
            [(BACKUPS, self.store.list(BACKUPS).await?), (WRITERS, self.store.list(WRITERS).await?)]
        {
            ids.extend(list.iter().filter_map(|l| Some(names::owner(&l.key, prefix)?.to_owned())));
        }
        let mut written = Vec::new();
        for id in ids.difference(&forgotten) {
            let (name, copy) = (names::backup(id), names::published(id));
            let (first, second) = (self.outcome_at(&name).await?, self.outcome_at(&copy).await?);
            let (broken, whole) = match (first, second) {
                (Some(first @ Outcome::Published(_)), None) => (copy, first),
                (None, Some(second)) => (name.clone(), second),
                _ => continue,
            };
            self.store.delete(&broken).await?;
            self.put(Kind::Backup, &broken, &whole).await?;
            // A backup that is being removed concurrently must not reappear.
            let is_there = self.outcome_at(&name).await?.is_some();
            if !is_there || self.forgotten().await?.contains(id) {
                self.store.delete(&broken).await?;
            } else {
                written.push(broken);
            }
        }
        self.store.barrier().await?;
        Ok(written)
    }

    /// Reads an outcome. Returns None if it is missing or damaged.
    async fn outcome_at(&self, name: &str) -> Result<Option<Outcome>> {
        match self.get(Kind::Backup, name).await {
            Ok(outcome) => Ok(Some(outcome)),
            Err(Error::Missing { .. } | Error::Damaged { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
