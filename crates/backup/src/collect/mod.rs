//! Garbage collection: removes the objects that no backup needs. It runs concurrently with writers
//! and with other collections.
//!
//! It has two phases. First, it revokes writers that have no outcome and have been silent for
//! longer than the lease. It does so by creating the object with which they would publish, so
//! exactly one of the two succeeds. Then it deletes what neither a backup nor a live writer needs.
//!
//! It takes no lock. It is correct because of the order of reading: **flags, packs, segments,
//! writers, outcomes**.
//!
//! - The writer of a listed pack was announced earlier, so the later listing of writers or of
//!   outcomes has it. A writer that was announced after that listing owns none of the listed packs.
//! - A backup whose flag was not seen is a root, whichever writers use it as their parent.
//! - If its flag was seen, then a writer that is *not* seen was announced after the flag was set.
//!   That writer finds the flag when it checks again after its announcement
//!   ([`Writer::announce_of`](crate::Writer::announce_of)). A writer that is seen makes its parent
//!   a root, even a forgotten one.
//! - A writer that published between the two listings is a root through its outcome. So is one that
//!   published before it could be revoked.
//! - Objects adopted from a failed attempt ([`crate::Adopted`]) stay while the adopting attempt is
//!   live. If the listing of writers lacks that attempt, it is looked up again, because it was
//!   announced before it adopted. Afterwards the packs stay only if a backup references them.
//!
//! A flag is deleted last, once all other deletions are durable, so that a partly deleted backup
//! never appears complete after a crash. A store may refuse to delete objects for a period. Those
//! are counted, and a later collection removes them.
//!
//! Limits: the restore of a backup that is forgotten concurrently fails with an error when its
//! blocks are removed, so put a hold on it first. Clocks decide only when a writer is revoked,
//! never what is kept. The listings are held in memory (about 100 bytes per 16 MiB of blocks).
//! Empty directories of a directory store are not removed.

mod decide;

pub use decide::{Plan, Silent};

use crate::{
    Error, Repository, Result,
    manifest::Outcome,
    names::{self, BACKUPS, FORGOTTEN, HELD, KEEPS, MARKS, PACKS, SEGMENTS, WRITERS},
    seal::Kind,
    store::Listed,
    task::{at_most, concurrently},
    writer::Announcement,
};
use decide::{View, WriterOutcome};
use futures_util::FutureExt;
use std::collections::BTreeSet;

/// The limit of S3's `DeleteObjects`.
const DELETES_IN_REQUEST: usize = 1000;
/// A deletion mostly waits for the store.
const DELETIONS_PER_THREAD: usize = 8;
/// The prefixes of a backup's objects other than its manifest.
const PARTS: &[&str] = &[PACKS, SEGMENTS, WRITERS, KEEPS];

/// Groups flags in deletion order: holds before their releases, and the forget flags last. So the
/// remaining flags never make a forgotten backup appear held or restored.
fn deletion_order(marks: Vec<Listed>) -> [Vec<Listed>; 3] {
    let says = |listed: &Listed, word: &str| {
        let mark = listed.key.rsplit('/').next().unwrap_or_default();
        mark.strip_prefix(word).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let (holds, others): (Vec<_>, Vec<_>) = marks.into_iter().partition(|l| says(l, HELD));
    let (last, others) = others.into_iter().partition(|l| says(l, FORGOTTEN));
    [holds, others, last]
}

impl Repository {
    /// Returns what [`Repository::collect`] would remove now. It changes nothing.
    pub async fn plan_collection(&self, now_unix_ms: u64) -> Result<Plan> {
        let mut view = self.view(now_unix_ms).await?;
        let silent = view.silent();
        view.outcomes
            .extend(silent.iter().map(|writer| (writer.id.clone(), WriterOutcome::Revoked)));
        self.decide(&view, silent).await
    }

    /// Whether any writer may still publish a backup.
    pub async fn has_live_writers(&self) -> Result<bool> {
        Ok(!self.with_writers(View::default()).await?.live().is_empty())
    }

    /// Removes what neither a backup nor a live writer needs, and returns what was removed. If
    /// [`Plan::blocked`] is not empty, an object is damaged and packs were kept because of it.
    pub async fn collect(&self, now_unix_ms: u64) -> Result<Plan> {
        let mut view = self.view(now_unix_ms).await?;
        let mut revoked = Vec::new();
        for writer in view.silent() {
            if let Some(fate) = self.revoke(&writer.id, now_unix_ms).await? {
                view.outcomes.insert(writer.id, fate);
            } else {
                view.outcomes.insert(writer.id.clone(), WriterOutcome::Revoked);
                tracing::warn!("backup {} was revoked: its writer's lease expired", writer.id);
                revoked.push(writer);
            }
        }
        self.note_late(&mut view).await?;
        // The revocations must be durable before anything is deleted.
        self.store.barrier().await?;
        let mut plan = self.decide(&view, revoked).await?;
        for why in &plan.blocked {
            tracing::error!("possibly unreferenced packs are kept in the repository: {why}");
        }
        // A backup that was unforgotten meanwhile must stay complete.
        let announced = self.store.list(MARKS).await?;
        if announced.iter().any(|l| !view.marks.iter().any(|known| known.key == l.key)) {
            tracing::info!(
                "a backup flag changed during garbage collection; the next run continues"
            );
            return Ok(Plan { revoke: plan.revoke, ..Plan::default() });
        }
        // A backup with objects that cannot be deleted yet keeps its manifest and its flags.
        // Otherwise those objects would have no owner.
        let mut blocked_owners = BTreeSet::new();
        for list in [&mut plan.leftovers, &mut plan.packs, &mut plan.files] {
            plan.too_early += self.delete(list, PARTS, &mut blocked_owners).await?;
        }
        plan.too_early += self.delete(&mut plan.backups, &[BACKUPS], &mut blocked_owners).await?;
        self.store.barrier().await?;
        let turns = deletion_order(std::mem::take(&mut plan.marks)).into_iter();
        for mut marks in turns.filter(|marks| !marks.is_empty()) {
            plan.too_early += self.delete(&mut marks, &[MARKS], &mut blocked_owners).await?;
            self.store.barrier().await?;
            plan.marks.append(&mut marks);
        }
        Ok(plan)
    }

    async fn view(&self, now_unix_ms: u64) -> Result<View> {
        let store = &self.store;
        let view = View {
            now_unix_ms,
            marks: store.list(MARKS).await?,
            packs: store.list(PACKS).await?,
            segments: store.list(SEGMENTS).await?,
            keeps: store.list(KEEPS).await?,
            leftovers: store.leftovers().await?,
            ..View::default()
        };
        self.with_writers(view).await
    }

    /// Adds the writers and their outcomes to a view.
    async fn with_writers(&self, mut view: View) -> Result<View> {
        view.writers = self.store.list(WRITERS).await?;
        view.backups = self.store.list(BACKUPS).await?;
        let ids = Vec::from_iter(view.backups.iter().filter_map(|l| names::owner(&l.key, BACKUPS)));
        let fates = concurrently(ids.iter().map(|id| self.fate(id).map(Ok::<_, Error>))).await?;
        for (id, fate) in ids.into_iter().zip(fates) {
            match fate {
                // Removed by another collection meanwhile.
                Err(Error::Missing { .. }) => {}
                fate => drop(view.outcomes.insert(id.to_owned(), fate?)),
            }
        }
        // The backup was published and its manifest is lost, so it is not a silent writer.
        for listed in &view.writers {
            let Some(id) = names::owner(&listed.key, WRITERS) else { continue };
            if listed.key == names::published(id) {
                let why = format!("{} is missing: its backup was published", names::backup(id));
                view.outcomes.entry(id.to_owned()).or_insert(WriterOutcome::Unreadable(why));
            }
        }
        let heartbeats =
            view.writers.iter().filter_map(|l| names::owner(&l.key, WRITERS).zip(Some(l)));
        for (id, listed) in heartbeats {
            // All heartbeats of a writer have the same content.
            let known = matches!(view.parents.get(id), Some(Ok(_)));
            if known || view.outcomes.contains_key(id) {
                continue;
            }
            let announced = self.get::<Announcement>(Kind::Writer, &listed.key).await;
            let parent =
                announced.map(|announced| announced.parent).map_err(|error| error.to_string());
            view.parents.insert(id.to_owned(), parent);
        }
        self.note_late(&mut view).await?;
        Ok(view)
    }

    /// Looks up adopting attempts that the listing of writers lacks. Each was announced before it
    /// adopted, so it is either listed now or has ended and been removed.
    async fn note_late(&self, view: &mut View) -> Result<()> {
        for by in view.unknown_adopters() {
            if !self.store.list(&format!("{WRITERS}{by}/")).await?.is_empty() {
                view.late.insert(by);
            }
        }
        Ok(())
    }

    /// Reads the outcome of a writer. A failing store is an error, but a damaged object is not.
    async fn fate(&self, id: &str) -> Result<WriterOutcome> {
        match self.outcome(id).await {
            Ok(Outcome::Published(backup)) => Ok(WriterOutcome::Published(
                backup.sorted_segments.saturating_add(backup.late_segments),
            )),
            Ok(Outcome::Revoked(_)) => Ok(WriterOutcome::Revoked),
            Ok(Outcome::Adopted(by)) => Ok(WriterOutcome::Adopted(by)),
            Err(error @ (Error::Damaged { .. } | Error::Format { .. })) => {
                Ok(WriterOutcome::Unreadable(error.to_string()))
            }
            Err(error) => Err(error),
        }
    }

    /// Revokes a backup that has failed, so that the next collection frees its space.
    pub async fn abandon(&self, id: &str, now_unix_ms: u64) -> Result<()> {
        self.revoke(id, now_unix_ms).await.map(drop)
    }

    /// Revokes a writer. Returns its outcome if it already has one.
    async fn revoke(&self, id: &str, now_unix_ms: u64) -> Result<Option<WriterOutcome>> {
        let outcome = Outcome::Revoked(now_unix_ms);
        match self.put_using_reserve(Kind::Backup, &names::backup(id), &outcome).await {
            Err(Error::Exists { .. }) => Ok(Some(self.fate(id).await?)),
            put => put.map(|()| None),
        }
    }

    async fn decide(&self, view: &View, revoke: Vec<Silent>) -> Result<Plan> {
        let mut roots = view.roots();
        if !roots.unknown.is_empty() {
            return Ok(view.sweep(revoke, Err(roots.unknown)));
        }
        if !view.has_candidates() {
            let all = view.packs.iter().map(|l| l.key.clone()).collect();
            return Ok(view.sweep(revoke, Ok(&all)));
        }
        let mut needed = BTreeSet::new();
        let reads = roots.segments.iter().map(|key| self.packs_of(key).map(Ok::<_, Error>));
        for packs in concurrently(reads).await? {
            match packs {
                Ok(packs) => needed.extend(packs.iter().map(|pack| pack.name())),
                Err(error) if error.is_damage() => roots.unknown.push(error.to_string()),
                Err(error) => return Err(error),
            }
        }
        match roots.unknown.is_empty() {
            true => Ok(view.sweep(revoke, Ok(&needed))),
            false => Ok(view.sweep(revoke, Err(roots.unknown))),
        }
    }

    /// Deletes objects, and leaves only the deleted ones in the list. Returns the number that
    /// cannot be deleted yet. Their owners are added to `blocked_owners`, and the manifests and flags of
    /// those owners are skipped.
    async fn delete(
        &self,
        objects: &mut Vec<Listed>,
        prefixes: &[&str],
        blocked_owners: &mut BTreeSet<String>,
    ) -> Result<usize> {
        fn owner_in<'a>(l: &'a Listed, prefixes: &[&str]) -> Option<&'a str> {
            prefixes.iter().find_map(|prefix| names::owner(&l.key, prefix))
        }
        let all = objects.len();
        objects.retain(|l| {
            owner_in(l, prefixes).is_none_or(|id| prefixes == PARTS || !blocked_owners.contains(id))
        });
        let mut gone = self.delete_many(objects).await?.into_iter();
        objects.retain(|l| {
            let is_gone = gone.next() == Some(true);
            if !is_gone {
                blocked_owners.extend(owner_in(l, prefixes).map(str::to_owned));
            }
            is_gone
        });
        Ok(all - objects.len())
    }

    /// Sets the number of deletions in flight from a number of threads.
    pub fn with_threads(mut self, threads: usize) -> Self {
        self.deletions = threads.max(1) * DELETIONS_PER_THREAD;
        self
    }

    /// Deletes objects in any order. Returns for each whether the store allowed it.
    pub(crate) async fn delete_many(&self, objects: &[Listed]) -> Result<Vec<bool>> {
        let Some(s3) = self.store.as_s3() else {
            return at_most(
                self.deletions,
                objects.iter().map(|listed| self.delete_due(&listed.key)),
            )
            .await;
        };
        let keys = Vec::from_iter(objects.iter().map(|listed| self.store_key(&listed.key)));
        let deletes = keys.chunks(DELETES_IN_REQUEST).map(|keys| {
            s3.delete_all(keys).map(|deleted| match deleted {
                Err(Error::TooEarly { .. }) => Ok(vec![false; keys.len()]),
                deleted => deleted.map(|()| vec![true; keys.len()]),
            })
        });
        Ok(at_most(self.deletions, deletes).await?.concat())
    }

    /// Deletes an object. Returns false if the store does not allow it yet.
    pub(crate) async fn delete_due(&self, key: &str) -> Result<bool> {
        match self.store.delete(key).await {
            Err(error @ Error::TooEarly { .. }) => {
                tracing::debug!("{error}");
                Ok(false)
            }
            deleted => deleted.map(|()| true),
        }
    }
}
