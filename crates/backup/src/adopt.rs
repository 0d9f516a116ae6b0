//! Resumes a backup from the objects of a failed attempt.
//!
//! An attempt saves its file list and uploads its packs about once a minute. The next attempt of
//! the same owner creates the outcome object with which the failed attempt would publish, and names
//! itself in it. So the earlier attempt can never publish, even if it was only paused. Garbage
//! collection either revoked it before, and nothing is adopted, or finds that object and keeps its
//! packs. Blocks are reused only from existing packs that the failed attempt wrote or adopted,
//! because no other pack is guaranteed to stay.

use crate::{
    Error, PackRef, Repository, Result,
    manifest::{Files, Outcome},
    names::{self, BACKUPS, PACKS, SEGMENTS, WRITERS},
    seal::Kind,
    writer::Announcement,
};
use std::collections::{BTreeSet, HashSet};

/// The objects adopted from failed attempts.
#[derive(Clone, Debug, Default)]
pub struct Adopted {
    /// The newest attempt that saved a file list, and the segments of that list.
    listed: Option<(String, Vec<u32>)>,
    /// The packs of all adopted attempts.
    packs: HashSet<PackRef>,
}

impl Adopted {
    /// Adopts this owner's failed attempts for the attempt `by`, which has been announced.
    pub(crate) async fn take(repository: &Repository, by: &str, owner: &str) -> Result<Self> {
        let store = &repository.store;
        let writers = store.list(WRITERS).await?;
        let outcomes = store.list(BACKUPS).await?;
        let ends: BTreeSet<_> =
            outcomes.iter().filter_map(|l| names::owner(&l.key, BACKUPS)).collect();
        let began: BTreeSet<_> =
            writers.iter().filter_map(|l| names::owner(&l.key, WRITERS)).collect();
        let mut dead = BTreeSet::new();
        for id in began.into_iter().filter(|id| *id != by && !ends.contains(id)) {
            match repository.get::<Announcement>(Kind::Writer, &names::writer(id, 0)).await {
                Ok(said) if said.owner.as_deref() == Some(owner) => {}
                Ok(_) | Err(Error::Damaged { .. } | Error::Missing { .. }) => continue,
                Err(error) => return Err(error),
            }
            let outcome = Outcome::Adopted(by.to_owned());
            match repository.put(Kind::Backup, &names::backup(id), &outcome).await {
                // It was published or revoked concurrently.
                Err(Error::Exists { .. }) => {}
                put => {
                    put?;
                    dead.insert(id.to_owned());
                }
            }
        }
        if dead.is_empty() {
            return Ok(Self::default());
        }
        store.barrier().await?;
        let newest: Vec<_> = dead.iter().rev().cloned().collect();
        // Include the attempts that they had adopted.
        loop {
            let before = dead.len();
            for id in &ends {
                if let Ok(Outcome::Adopted(by)) = repository.outcome(id).await
                    && dead.contains(&by)
                {
                    dead.insert((*id).to_owned());
                }
            }
            if dead.len() == before {
                break;
            }
        }
        let number = |key: &str| key.rsplit('/').next()?.parse::<u32>().ok();
        let mut adopted = Self::default();
        for id in &dead {
            for listed in store.list(&format!("{PACKS}{id}/")).await? {
                let pack = |number| PackRef { backup: id.as_str().into(), number };
                adopted.packs.extend(number(&listed.key).map(pack));
            }
        }
        for id in newest {
            let segments = store.list(&format!("{SEGMENTS}{id}/")).await?;
            let numbers: Vec<u32> = segments.iter().filter_map(|l| number(&l.key)).collect();
            if !numbers.is_empty() {
                adopted.listed = Some((id, numbers));
                break;
            }
        }
        tracing::info!(
            "backup {by} resumes with {} packs of a failed attempt",
            adopted.packs.len()
        );
        Ok(adopted)
    }

    /// The file list of the newest attempt, as far as it was saved.
    pub(crate) fn files(&self, repository: &Repository) -> Option<Files> {
        let (id, segments) = self.listed.as_ref()?;
        Some(Files::listed(repository.clone(), id, segments.clone()))
    }

    /// The ID of the newest attempt, and the segments of its file list that were saved.
    pub(crate) fn segments(&self) -> Option<(String, Vec<u32>)> {
        self.listed.clone()
    }

    /// Whether blocks of this pack may be reused.
    pub(crate) fn has(&self, pack: &PackRef) -> bool {
        self.packs.contains(pack)
    }
}
