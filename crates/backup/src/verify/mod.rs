//! Verification: reads every object that backups use, to show that they can be restored. It never
//! writes.
//!
//! It reads every file list, then every referenced pack once, however many backups share it. It
//! decrypts each frame, compares each block with its ID, and detects truncated packs. Damaged packs
//! are then looked up in the file lists to report the affected backups and their number of files.
//!
//! Memory is bounded by a limit on concurrent packs and on block references. In a repository with
//! more references, the file lists are read several times.
//!
//! Limits: a deleted flag and a writer's last heartbeats are not missed. A new writer checks only
//! that its parent's packs exist, and reads a sample (`probe`). Other damage to them is found only
//! here. The caller stores the findings with [`Repository::record_damage`].

mod image;
mod impact;
mod pack;
mod probe;
mod references;

use crate::{
    Backup, Error, Progress, Repository, Result, blocking,
    names::{self, BACKUPS, MARKS, WRITERS},
    seal::Kind,
};
use futures_util::{StreamExt, stream};
use pack::{Bad, check_pack};
use references::{BlockRefs, References};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// After this many failures, the store counts as unavailable rather than damaged.
const FAILURES_MAX: usize = 16;

/// The memory limits of a verification.
#[derive(Clone, Copy, Debug)]
pub struct VerifyOptions {
    /// The number of packs that are read concurrently. Each is held in memory.
    pub packs_at_once: usize,
    /// The number of block references in memory, about 120 bytes each.
    pub places_max: usize,
}

impl Default for VerifyOptions {
    fn default() -> Self {
        // That covers at least 128 GiB.
        Self { packs_at_once: 2, places_max: 1 << 20 }
    }
}

/// The result of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    /// The number of backups checked.
    pub backups: u64,
    /// The number of objects read.
    pub objects: u64,
    /// The size of the packs among them.
    pub bytes: u64,
    /// The damaged objects. If empty, everything can be restored.
    pub damages: Vec<Damage>,
}

/// An object that is damaged or missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// The object.
    pub key: String,
    /// The kind of damage.
    pub why: String,
    /// The affected backups. It is empty if no backup needs the object.
    #[serde(rename = "harms")]
    pub affected: Vec<AffectedBackup>,
}

/// A backup with data that cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AffectedBackup {
    /// The backup's ID.
    pub backup: String,
    /// The number of affected files. None if the backup cannot be restored at all.
    pub files: Option<u64>,
}

/// The state of one verification.
pub(super) struct Run {
    repository: Repository,
    progress: Arc<Progress>,
    found: Verified,
    failures: usize,
}

impl Repository {
    /// Reads every object that `backup` uses, or that any backup uses. Damage is reported in the
    /// result. An error means that the store is unavailable.
    pub async fn verify(
        &self,
        backup: Option<&str>,
        options: VerifyOptions,
        progress: Arc<Progress>,
    ) -> Result<Verified> {
        let found = Verified::default();
        let mut run = Run { repository: self.clone(), progress, found, failures: 0 };
        let backups = match backup {
            Some(wanted) => {
                let backup = self.backup(wanted).await?;
                let copy = names::published(&backup.id);
                if !self.is_copy().await {
                    run.small(Kind::Writer, &names::writer(&backup.id, 0)).await?;
                    run.small(Kind::Backup, &copy).await?;
                }
                vec![backup]
            }
            None => run.small_objects().await?,
        };
        run.found.backups = backups.len() as u64;
        match self.image_name() {
            Some(_) => run.image(&backups, options.packs_at_once).await?,
            None => run.files(&backups, options).await?,
        }
        run.drop_forgotten().await?;
        run.found.damages.iter_mut().for_each(|damage| damage.key = self.store_key(&damage.key));
        run.found.damages.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(run.found)
    }
}

impl Run {
    /// Reads the file lists of database backups, and their packs.
    async fn files(&mut self, backups: &[Backup], options: VerifyOptions) -> Result<()> {
        let mut bad = BTreeMap::new();
        let mut from = None;
        loop {
            let references =
                References::gather(self, backups, from.take(), options.places_max).await?;
            let next = references.next.clone();
            self.packs(references, options.packs_at_once, &mut bad).await?;
            match next {
                Some(pack) => from = Some(pack),
                None => break,
            }
        }
        self.find_affected_backups(backups, bad).await
    }

    fn damaged(&mut self, key: &str, why: &impl ToString, backup: Option<&str>) {
        let damages = &mut self.found.damages;
        let at = damages.iter().position(|known| known.key == key).unwrap_or_else(|| {
            damages.push(Damage { key: key.into(), why: why.to_string(), affected: Vec::new() });
            damages.len() - 1
        });
        let known = &mut damages[at].affected;
        let affected = backup.map(|id| AffectedBackup { backup: id.to_owned(), files: None });
        let affected = affected.filter(|it| !known.contains(it));
        known.extend(affected);
    }

    /// Counts an unreadable object as damaged, but returns an error if the store fails repeatedly.
    fn count_failure(&mut self, error: Error) -> Result<Error> {
        match error {
            Error::Store { .. } if self.failures >= FAILURES_MAX => Err(error),
            Error::Store { .. } => {
                self.failures += 1;
                Ok(error)
            }
            error => Ok(error),
        }
    }

    fn count(&mut self, bytes: u64) {
        self.found.objects += 1;
        self.found.bytes += bytes;
    }

    /// Reads a small object whose loss affects no backup.
    async fn small(&mut self, kind: Kind, key: &str) -> Result<()> {
        match self.repository.get::<serde_json::Value>(kind, key).await {
            Ok(_) => self.count(0),
            Err(error) => {
                let error = self.count_failure(error)?;
                self.damaged(key, &error, None);
            }
        }
        Ok(())
    }

    /// Reads manifests, heartbeats and flags. Returns the backups to verify.
    async fn small_objects(&mut self) -> Result<Vec<Backup>> {
        let repository = self.repository.clone();
        let catalog = repository.catalog().await?;
        for (id, error) in catalog.unreadable {
            self.damaged(&names::backup(&id), &error, Some(&id));
        }
        let forgotten = repository.forgotten().await?;
        let writers = repository.store.list(WRITERS).await?;
        let backups = repository.store.list(BACKUPS).await?;
        for listed in repository.store.list(MARKS).await? {
            self.small(Kind::Mark, &listed.key).await?;
        }
        for listed in &writers {
            let Some(id) = names::owner(&listed.key, WRITERS) else { continue };
            let copy = names::published(id);
            if forgotten.contains(id) {
                continue;
            }
            let kind = if listed.key == copy { Kind::Backup } else { Kind::Writer };
            self.small(kind, &listed.key).await?;
            let name = names::backup(id);
            if listed.key == copy && !backups.iter().any(|l| l.key == name) {
                self.damaged(&name, &repository.missing(&name), Some(id));
            }
        }
        for backup in &catalog.backups {
            for key in [names::writer(&backup.id, 0), names::published(&backup.id)] {
                // A copy gets these after the manifest, and may be interrupted before.
                if !writers.iter().any(|l| l.key == key) && !repository.is_copy().await {
                    self.damaged(&key, &repository.missing(&key), None);
                }
            }
        }
        Ok(catalog.backups)
    }

    /// Reads packs and checks their referenced blocks.
    async fn packs(
        &mut self,
        references: References,
        at_once: usize,
        bad: &mut BTreeMap<String, Bad>,
    ) -> Result<()> {
        let sizes = self.repository.store.list(names::PACKS).await?;
        let sizes: BTreeMap<_, _> = sizes.into_iter().map(|l| (l.key, l.bytes)).collect();
        let names = references.places.keys().map(|pack| pack.name());
        self.progress.expect(names.filter_map(|name| sizes.get(&name)).sum());
        let (repository, progress) = (self.repository.clone(), self.progress.clone());
        let checks = references.places.into_iter().map(move |(pack, places)| {
            let (repository, progress) = (repository.clone(), progress.clone());
            async move { read_pack(repository, pack.name(), places, progress).await }
        });
        let mut checks = stream::iter(checks).buffer_unordered(at_once.max(1));
        while let Some(checked) = checks.next().await {
            let Checked { name, bytes, found } = checked?;
            self.count(bytes);
            match found {
                Ok(None) => {}
                Ok(Some(found)) => drop(bad.insert(name, found)),
                Err(error) => {
                    let why = self.count_failure(error)?.to_string();
                    bad.insert(name, Bad { why, places: None });
                }
            }
        }
        Ok(())
    }

    /// Drops findings about backups that were forgotten during the run, whose objects may be gone.
    async fn drop_forgotten(&mut self) -> Result<()> {
        if self.found.damages.is_empty() {
            return Ok(());
        }
        let forgotten = self.repository.forgotten().await?;
        let there = self.repository.store.list(BACKUPS).await?;
        let writers = self.repository.store.list(WRITERS).await?;
        let there: BTreeSet<_> = there.iter().chain(&writers).map(|l| l.key.as_str()).collect();
        let gone = |id: &str| {
            let names = [names::backup(id), names::published(id)];
            forgotten.contains(id) || !names.iter().any(|name| there.contains(name.as_str()))
        };
        self.found.damages.retain_mut(|damage| {
            let harmed = !damage.affected.is_empty();
            damage.affected.retain(|affected_backup| !gone(&affected_backup.backup));
            !harmed || !damage.affected.is_empty()
        });
        Ok(())
    }
}

struct Checked {
    name: String,
    bytes: u64,
    found: Result<Option<Bad>>,
}

async fn read_pack(
    repository: Repository,
    name: String,
    places: BlockRefs,
    progress: Arc<Progress>,
) -> Result<Checked> {
    progress.check()?;
    let object = match repository.store.get(&name).await {
        Ok(object) => object,
        Err(error) => return Ok(Checked { name, bytes: 0, found: Err(error) }),
    };
    let bytes = object.len() as u64;
    let check = move || (check_pack(&repository, &name, &object, &places), name);
    let (bad, name) = blocking(check).await;
    progress.advance(bytes);
    Ok(Checked { name, bytes, found: Ok(bad) })
}
