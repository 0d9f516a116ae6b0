//! Copies the objects of a repository to another store.
//!
//! A copy has the data keys of its source under a backup key of its own, so objects are sent as they
//! are. Each is authenticated first. A backup is published after everything that it needs, and nothing
//! is removed because the source lacks it.

mod backups;
mod identity;

use crate::{
    Error, Listed, Progress, Repository, Result, blocking, names,
    seal::{self, Kind},
    unless_exists, wal,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use sempre_fs_util::locked;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{sync::Semaphore, time::Instant};

/// The size of the objects in memory, MiB. A larger object is sent alone.
const MEMORY_MIB: u64 = 128;
const OBJECTS_AT_ONCE: usize = 32;

/// Verifies an object, given its key and its content.
pub type Check = Arc<dyn Fn(&str, &[u8]) -> Result<()> + Send + Sync>;

/// The options of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct CopyOptions {
    /// The limit of the average rate. 0: none.
    pub max_bytes_per_s: u64,
    /// The target's objects are read, and replaced if they are damaged.
    pub reads_target: bool,
    /// The target is the original, to which the cluster writes concurrently.
    pub is_repair: bool,
}

/// The progress of a run.
#[derive(Default)]
pub struct Sent {
    /// The number of objects.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// The parts of the source that were left out.
    pub problems: Vec<String>,
    /// The time at which the bandwidth limit allows the last write.
    paced: Option<Instant>,
    /// The sizes of the target's objects.
    present: BTreeMap<String, u64>,
}

/// One run of a copy.
pub struct Transfer {
    /// The repository that is read.
    pub source: Repository,
    /// The repository that is written.
    pub target: Repository,
    /// The options.
    pub options: CopyOptions,
    /// The digests of both listings at the start: of the backups, and of the log.
    pub digests: [String; 2],
    listed: Vec<Listed>,
    sent: Mutex<Sent>,
    memory: Semaphore,
    progress: Arc<Progress>,
}

fn digests(listings: [&[Listed]; 2]) -> [String; 2] {
    let mut hashers = [blake3::Hasher::new(), blake3::Hasher::new()];
    for (side, listing) in listings.into_iter().enumerate() {
        for Listed { key, bytes, written_unix_ms } in
            listing.iter().filter(|it| !it.key.starts_with(names::TIE_BREAKER))
        {
            let is_log =
                [wal::WAL, wal::OPEN_WAL, wal::HISTORIES].iter().any(|it| key.starts_with(it));
            hashers[usize::from(is_log)]
                .update(format!("{side} {key} {bytes} {written_unix_ms}\n").as_bytes());
        }
    }
    hashers.map(|hasher| hasher.finalize().to_hex()[..32].into())
}

/// Separates the failure of one object from that of its store.
async fn read_checked(
    repository: &Repository,
    key: &str,
    check: &Check,
) -> Result<Result<bytes::Bytes>> {
    let object = match repository.store.get(key).await {
        Err(error @ Error::Store { .. }) => {
            return repository.expect_available().await.map(|()| Err(error));
        }
        object => object,
    };
    let (key, check) = (key.to_owned(), check.clone());
    Ok(blocking(move || object.and_then(|it| check(&key, &it).map(|()| it))).await)
}

impl Repository {
    /// The check of this namespace's objects of one kind.
    pub(crate) fn check(&self, kind: Kind) -> Check {
        let (keys, prefix) = (self.keys.clone(), self.namespace.clone());
        Arc::new(move |key, object| {
            seal::authenticate(&keys, kind, key.strip_prefix(&*prefix).unwrap_or(key), object)
        })
    }
}

impl Transfer {
    /// Lists both repositories. `target` is the result of [`Repository::open_copy`].
    pub async fn begin(
        source: Repository,
        target: Repository,
        options: CopyOptions,
        progress: Arc<Progress>,
    ) -> Result<Self> {
        [&source, &target].iter().for_each(|it| it.store.begin_transfer(&progress));
        let (listed, present) = tokio::try_join!(source.store.list(""), target.store.list(""))?;
        let original = if options.is_repair { &target } else { &source };
        for claim in present.iter().filter(|_| !options.is_repair) {
            if let Some((_, owner)) = names::claim_of(&claim.key)
                && original.writer.as_deref() != Some(owner)
                && listed.iter().all(|it| it.key != claim.key)
            {
                return Err(Error::TakenOver {
                    repository: target.store.name().into(),
                    owner: owner.into(),
                });
            }
        }
        let is_renamed = |it: &&Listed| {
            names::owner(names::split_namespace(&it.key).1, names::BACKUPS)
                .is_some_and(|id| id.contains('.'))
        };
        if let Some(Listed { key, .. }) =
            present.iter().find(is_renamed).filter(|_| options.is_repair)
        {
            let advice = "move everything out of the repository, and repeat the repair";
            return Err(Error::Refused(format!("another program has written {key}; {advice}")));
        }
        original.expect_owner().await?;
        let digests = digests([&listed, &present]);
        let sent = Sent {
            present: present.into_iter().map(|it| (it.key, it.bytes)).collect(),
            ..Sent::default()
        };
        Ok(Self {
            source,
            target,
            options,
            digests,
            listed,
            sent: sent.into(),
            memory: Semaphore::new(MEMORY_MIB as usize),
            progress,
        })
    }

    /// The digests that the next run finds if neither repository changes.
    pub async fn final_digests(&self) -> Result<[String; 2]> {
        Ok(digests([&self.listed, &self.target.store.list("").await?]))
    }

    /// The progress so far.
    pub fn sent(&self) -> MutexGuard<'_, Sent> {
        locked(&self.sent)
    }

    /// Notes a part of the source that is left out.
    pub fn problem(&self, text: impl ToString) {
        self.sent().problems.push(text.to_string());
    }

    /// The source's objects whose keys begin with `prefix`.
    pub(crate) fn listed(&self, prefix: &str) -> &[Listed] {
        let later = &self.listed[self.listed.partition_point(|it| it.key.as_str() < prefix)..];
        &later[..later.partition_point(|it| it.key.starts_with(prefix))]
    }

    /// The keys of those objects.
    pub fn keys(&self, prefix: &str) -> Vec<String> {
        self.listed(prefix).iter().map(|it| it.key.clone()).collect()
    }

    /// The keys of the target's objects that begin with `prefix`.
    pub(crate) fn target_keys(&self, prefix: &str) -> Vec<String> {
        self.sent()
            .present
            .range(prefix.to_owned()..)
            .map(|(key, _)| key.clone())
            .take_while(|key| key.starts_with(prefix))
            .collect()
    }

    fn size(&self, key: &str) -> Option<u64> {
        self.listed(key).first().filter(|it| it.key == key).map(|it| it.bytes)
    }

    /// Whether the target has an object, and nothing suggests damage.
    pub fn has(&self, key: &str) -> bool {
        !self.options.reads_target
            && self
                .sent()
                .present
                .get(key)
                .is_some_and(|bytes| self.size(key).is_none_or(|size| size == *bytes))
    }

    /// Counts an object, and waits until the bandwidth limit allows it.
    pub(crate) async fn pace(&self, bytes: u64) {
        let due = {
            let mut sent = self.sent();
            (sent.objects, sent.bytes) = (sent.objects + 1, sent.bytes + bytes);
            let Some(micros) = (bytes * 1_000_000).checked_div(self.options.max_bytes_per_s) else {
                return;
            };
            let due = sent.paced.into_iter().fold(Instant::now(), Instant::max)
                + Duration::from_micros(micros);
            *sent.paced.insert(due)
        };
        tokio::time::sleep_until(due).await;
    }

    /// Returns why the target does not have the object afterwards, if the source is the cause.
    async fn send_one(&self, key: &str, check: &Check) -> Result<Option<Error>> {
        let size = self.size(key).unwrap_or(0);
        let _memory = self.memory.acquire_many((size >> 20).min(MEMORY_MIB) as u32).await;
        let (is_present, mut is_intact) = (self.sent().present.contains_key(key), false);
        if is_present && let Ok(object) = read_checked(&self.target, key, check).await? {
            // A pack that was cut between two frames passes the check.
            if object.len() as u64 >= size {
                return Ok(None);
            }
            is_intact = true;
        }
        let object = match read_checked(&self.source, key, check).await? {
            Ok(object) => object,
            Err(error) => return Ok((!is_intact).then_some(error)),
        };
        let bytes = object.len() as u64;
        if is_present {
            if is_intact && !object.starts_with(&self.target.store.get(key).await?) {
                return Ok(None);
            }
            self.target.store.delete(key).await?;
        }
        self.pace(bytes).await;
        // A request of a killed run has arrived late.
        unless_exists(self.target.store.put_new(key, object).await)?;
        self.sent().present.insert(key.into(), bytes);
        Ok(None)
    }

    /// Makes objects durable in the target. Returns those that the source does not have intact.
    pub async fn send(
        &self,
        mut keys: Vec<String>,
        check: &Check,
    ) -> Result<BTreeMap<String, Error>> {
        keys.retain(|key| !self.has(key));
        self.send_or_verify(keys, check).await
    }

    /// The same, but the objects that the target has are read, and replaced if they are damaged.
    pub async fn send_or_verify(
        &self,
        mut keys: Vec<String>,
        check: &Check,
    ) -> Result<BTreeMap<String, Error>> {
        keys.sort();
        keys.dedup();
        self.progress.expect(keys.iter().filter_map(|key| self.size(key)).sum());
        let sends = stream::iter(keys).map(|key| async move {
            let failure = self.send_one(&key, check).await?;
            self.progress.advance(self.size(&key).unwrap_or(0));
            Result::Ok(failure.map(|error| (key, error)))
        });
        let failures: Vec<_> = sends.buffer_unordered(OBJECTS_AT_ONCE).try_collect().await?;
        self.target.store.barrier().await?;
        Ok(failures.into_iter().flatten().collect())
    }

    /// The same for objects that retention may remove meanwhile. Only damage is a problem.
    pub async fn send_remaining(&self, keys: Vec<String>, check: &Check) -> Result<()> {
        let failures = self.send(keys, check).await?.into_values();
        failures.filter(|it| !matches!(it, Error::Missing { .. })).for_each(|it| self.problem(it));
        Ok(())
    }

    /// Sends the configuration, and the fences that tell a successor which generations were used.
    pub async fn shared_objects(&self) -> Result<()> {
        self.send_remaining(
            self.keys(names::CONFIGURATION),
            &self.source.check(Kind::Configuration),
        )
        .await?;
        let mut fences = self.keys(names::FENCES);
        // Nothing authenticates a fence, so none may stop the writers of the original.
        fences.retain(|key| !self.options.is_repair && self.size(key) == Some(0));
        self.send_remaining(fences, &(Arc::new(|_: &str, _: &[u8]| Ok(())) as Check)).await
    }
}
