//! Copies the backups of the database or of an image, and the flags that protect backups.

use super::Transfer;
use crate::{
    Backup, Error, PackRef, Repository, Result, concurrently, names, seal::Kind, serve::Keeps,
    unless_exists,
};
use std::collections::{BTreeMap, BTreeSet};

/// The packs that a backup uses, by the file lists of whichever repository has them intact.
async fn packs_of(
    repositories: [&Repository; 2],
    backup: &Backup,
) -> Result<Result<BTreeSet<PackRef>>> {
    let read = |list: String| async move {
        match repositories[0].packs_of(&list).await {
            Err(error) if error.is_damage() => {
                repositories[1].packs_of(&list).await.map_err(|_| error)
            }
            packs => packs,
        }
    };
    match concurrently(backup.file_lists().into_iter().map(read)).await {
        Err(error) if !error.is_damage() => Err(error),
        packs => Ok(packs.map(|all| all.into_iter().flatten().collect())),
    }
}

impl Transfer {
    /// Copies backups between two views of one namespace. Those that the target has are completed.
    pub async fn backups(
        &self,
        source: &Repository,
        target: &Repository,
        mut all: Vec<Backup>,
    ) -> Result<()> {
        let forgotten = target.forgotten().await?;
        all.retain(|backup| !forgotten.contains(&backup.id));
        let (old, new): (Vec<_>, _) =
            all.into_iter().partition(|it| self.has(&source.store_key(&names::backup(&it.id))));
        self.publish(source, target, new).await?;
        let parts = [names::PACKS, names::SEGMENTS, names::WRITERS]
            .map(|it| self.keys(&source.store_key(it)))
            .concat();
        if !parts.iter().all(|key| self.has(key)) || !old.iter().all(|it| self.is_whole(source, it))
        {
            self.publish(source, target, old).await?;
        }
        for (id, error) in source.catalog().await?.unreadable {
            if self.target_keys(&source.store_key(&names::backup(&id))).is_empty() {
                self.problem(error);
            }
        }
        self.flags(source).await
    }

    /// Whether the source lists as many bytes for a backup as its manifest states.
    fn is_whole(&self, source: &Repository, backup: &Backup) -> bool {
        let listed = [names::PACKS, names::SEGMENTS]
            .into_iter()
            .flat_map(|root| self.listed(&source.store_key(&format!("{root}{}/", backup.id))));
        listed.map(|it| it.bytes).sum::<u64>() == backup.stats.stored_bytes
    }

    /// Finds packs that were cut between two frames, which their authentication does not show. A backup is
    /// verified only if no manifest confirms the size of one of its new packs.
    async fn truncated(
        &self,
        source: &Repository,
        all: &[Backup],
        packs: &[Result<BTreeSet<PackRef>>],
    ) -> Result<BTreeMap<String, Error>> {
        let is_whole = |it: &&Backup| self.is_whole(source, it);
        let whole = BTreeSet::from_iter(all.iter().filter(is_whole).map(|it| it.id.as_str()));
        let (mut checked, mut found) = (BTreeSet::new(), BTreeMap::new());
        for (backup, packs) in all.iter().zip(packs) {
            let doubtful = packs
                .iter()
                .flatten()
                .filter(|it| !whole.contains(&*it.backup))
                .map(|it| source.store_key(&it.name()));
            let new = BTreeSet::from_iter(doubtful.filter(|key| self.target_keys(key).is_empty()));
            if new.is_subset(&checked) {
                continue;
            }
            let damages = match source
                .verify(Some(&backup.id), Default::default(), self.progress.clone())
                .await
            {
                Err(Error::NoBackup { .. }) => continue,
                verified => verified?.damages.into_iter().filter(|it| new.contains(&it.key)),
            };
            found.extend(damages.map(|it| (it.key, Error::Refused(it.why))));
            checked.extend(new);
        }
        Ok(found)
    }

    /// Sends the data of new backups ahead, without publishing them.
    pub async fn stage(&self, mut all: Vec<Backup>) -> Result<()> {
        let forgotten = self.target.forgotten().await?;
        all.retain(|it| {
            !forgotten.contains(&it.id) && self.target_keys(&names::backup(&it.id)).is_empty()
        });
        self.send_data(&self.source, &self.target, &all).await.map(drop)
    }

    /// Sends packs and file lists. Returns the packs of each backup, and the objects that were not sent.
    async fn send_data(
        &self,
        source: &Repository,
        target: &Repository,
        all: &[Backup],
    ) -> Result<(Vec<Result<BTreeSet<PackRef>>>, BTreeMap<String, Error>)> {
        let stored =
            |keys: Vec<String>| Vec::from_iter(keys.iter().map(|key| source.store_key(key)));
        let packs = concurrently(all.iter().map(|it| packs_of([source, target], it))).await?;
        let mut failed = self.truncated(source, all, &packs).await?;
        let mut keys = stored(packs.iter().flatten().flatten().map(PackRef::name).collect());
        keys.retain(|key| !failed.contains_key(key));
        failed.extend(self.send(keys, &source.check(Kind::Pack)).await?);
        failed.extend(
            self.send(
                stored(all.iter().flat_map(Backup::file_lists).collect()),
                &source.check(Kind::Segment),
            )
            .await?,
        );
        Ok((packs, failed))
    }

    async fn publish(
        &self,
        source: &Repository,
        target: &Repository,
        all: Vec<Backup>,
    ) -> Result<()> {
        let stored =
            |keys: Vec<String>| Vec::from_iter(keys.iter().map(|key| source.store_key(key)));
        let (packs, failed) = self.send_data(source, target, &all).await?;
        let mut complete = Vec::new();
        for (backup, packs) in all.iter().zip(&packs) {
            let needed = stored(
                packs.iter().flatten().map(PackRef::name).chain(backup.file_lists()).collect(),
            );
            match packs.as_ref().err().or(needed.iter().find_map(|key| failed.get(key))) {
                // Retention may have removed it meanwhile.
                Some(_)
                    if matches!(source.backup(&backup.id).await, Err(Error::NoBackup { .. })) => {}
                Some(why) => self.problem(format!("backup {} is incomplete: {why}", backup.id)),
                None => {
                    keep_packs(target, backup, packs.iter().flatten()).await?;
                    complete.push(backup.id.as_str());
                }
            }
        }
        // A collection would revoke a writer that has no manifest.
        for name in [names::backup, names::published] {
            self.send_remaining(
                stored(complete.iter().copied().map(name).collect()),
                &source.check(Kind::Backup),
            )
            .await?;
        }
        let heartbeats = complete
            .iter()
            .flat_map(|id| self.keys(&source.store_key(&format!("{}{id}/0", names::WRITERS))));
        self.send_remaining(heartbeats.collect(), &source.check(Kind::Writer)).await
    }

    /// Copies holds and accepted alarms. The flags that forget or release a backup stay behind.
    pub async fn flags(&self, source: &Repository) -> Result<()> {
        let prefix = source.store_key(names::MARKS);
        let mut keys = self.keys(&prefix);
        if keys.is_empty() {
            return Ok(());
        }
        let held = source.held().await?;
        keys.retain(|key| {
            key[prefix.len()..].split_once('/').is_some_and(|(id, flag)| {
                flag == names::ACCEPTED || flag.starts_with(names::HELD) && held.contains(id)
            })
        });
        self.send_remaining(keys, &source.check(Kind::Mark)).await
    }
}

/// Tells a repository server which older packs a backup uses.
async fn keep_packs(
    target: &Repository,
    backup: &Backup,
    packs: impl Iterator<Item = &PackRef>,
) -> Result<()> {
    let mut keeps = Keeps::default();
    packs
        .filter(|pack| *pack.backup != backup.id)
        .for_each(|pack| keeps.add(&pack.backup, pack.number));
    if keeps.is_empty() || !target.store.wants_renewals() {
        return Ok(());
    }
    unless_exists(target.store.put_new(&names::keeps(&backup.id), keeps.to_text().into()).await)
}
