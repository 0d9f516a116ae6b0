//! The tie-breaker's objects in a repository. docs/reference/repository-format.md lists them.

use anyhow::{Context, Result, anyhow, bail, ensure};
use sempre_backup::{Error, Store, TIE_BREAKER};
use sempre_backup_jobs::RepositoryLocation;
use sempre_member::clock;
use sempre_model::{ClusterState, NodeId, backup::StoreAt, tie_breaker::Place};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};

/// The time limit of a request, with its retries.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The first request of a claim is repeated after this time, because an idle connection may be dead.
const HEDGE_AFTER: Duration = Duration::from_millis(300);
/// The object that is older than every claim. If it is missing, a claim may be missing too.
const ANCHOR: &str = "anchor";
/// The object that the store must refuse to replace.
const PROBE: &str = "probe";

/// Limits the threads that wait for a hung mount.
static DIRECTORY_REQUESTS: Semaphore = Semaphore::const_new(4);

/// One directory of claims.
#[derive(Clone)]
pub struct Claims {
    place: Place,
    at: StoreAt,
    store: Arc<dyn Store>,
}

impl Claims {
    /// The claims of the cluster's tie-breaker.
    pub fn of(state: &ClusterState) -> Result<Self> {
        Self::open(
            state,
            state.tie_breaker.place.clone().context("the cluster has no tie-breaker")?,
        )
    }

    pub fn open(state: &ClusterState, place: Place) -> Result<Self> {
        let known = state
            .backups
            .repositories
            .get(&place.repository)
            .context("the repository does not exist")?;
        let store = RepositoryLocation::new(
            place.repository.clone(),
            known.store.clone(),
            known.key.clone(),
        )
        .store()?;
        Ok(Self { place, at: known.store.clone(), store })
    }

    /// Whether the cluster still has this directory and these credentials.
    pub fn belong_to(&self, state: &ClusterState) -> bool {
        state.tie_breaker.place.as_ref() == Some(&self.place)
            && state
                .backups
                .repositories
                .get(&self.place.repository)
                .is_some_and(|it| it.store == self.at)
    }

    fn is_directory(&self) -> bool {
        matches!(self.at, StoreAt::Folder(_))
    }

    async fn request<T: Send + 'static, F>(
        &self,
        name: &str,
        send: impl FnOnce(Arc<dyn Store>, String) -> F,
    ) -> Result<sempre_backup::Result<T>>
    where
        F: Future<Output = sempre_backup::Result<T>> + Send + 'static,
    {
        let request =
            send(self.store.clone(), format!("{TIE_BREAKER}{:016x}/{name}", self.place.directory));
        let limited = async {
            if !self.is_directory() {
                return Ok(request.await);
            }
            let permit = DIRECTORY_REQUESTS.acquire().await?;
            Ok(tokio::spawn(async move { (request.await, permit) }).await?.0)
        };
        timeout(TIMEOUT, limited).await.map_err(|_| {
            anyhow!("{} gave no valid answer within {} s", self.at, TIMEOUT.as_secs())
        })?
    }

    /// Creates an object that names `node`. Returns false if the object exists.
    pub async fn create(&self, name: &str, node: NodeId) -> Result<bool> {
        let created = self.request(name, |store, key| async move {
            let created = store.put_new(&key, node.to_string().into()).await;
            store.barrier().await.and(created)
        });
        match created.await? {
            Err(Error::Exists { .. }) => Ok(false),
            created => Ok(created.map(|()| true)?),
        }
    }

    /// The node that has created an object.
    pub async fn creator(&self, name: &str) -> Result<Option<NodeId>> {
        match self.request(name, |store, key| async move { store.get(&key).await }).await? {
            Err(Error::Missing { .. }) => Ok(None),
            read => String::from_utf8_lossy(&read?)
                .parse()
                .map(Some)
                .with_context(|| format!("the tie-breaker's object {name} is damaged")),
        }
    }

    /// Removes an object of a proof. An immutable store keeps it, which does no harm.
    pub async fn discard(&self, name: &str) {
        let _ = self.request(name, |store, key| async move { store.delete(&key).await }).await;
    }

    pub async fn create_anchor(&self, node: NodeId) -> Result<()> {
        self.create(ANCHOR, node).await.map(drop)
    }

    pub async fn discard_anchor(&self) {
        self.discard(ANCHOR).await;
    }

    /// The time that a claim takes, ms. None if it fails.
    pub async fn time_claim(&self, node: NodeId) -> Option<u64> {
        let (name, began) = (format!("test-{:016x}", rand::random::<u64>()), clock::now_ms());
        let claimed = self.claim(&name, node, 0, true).await;
        let took_ms = clock::now_ms() - began;
        self.discard(&name).await;
        claimed.ok().map(|_| took_ms)
    }

    /// Removes the objects of a proof that has failed.
    pub async fn discard_proof(&self) {
        tokio::join!(self.discard(ANCHOR), self.discard(PROBE));
    }

    pub async fn has_anchor(&self) -> Result<bool> {
        Ok(self.creator(ANCHOR).await?.is_some())
    }

    pub async fn expect_anchor(&self) -> Result<()> {
        ensure!(
            self.has_anchor().await?,
            "the tie-breaker's objects are missing in {}: mount it; if they were deleted, for \
             example by a lifecycle rule, run `sempre tie-breaker set {}`",
            self.at,
            self.place.repository
        );
        Ok(())
    }

    /// The number of the newest pairing that a member has applied. A claim may be of an uncommitted one.
    pub async fn newest_pairing(&self) -> Result<u64> {
        let listed =
            self.request("", |store, prefix| async move { store.list(&prefix).await }).await??;
        let number_of =
            |key: &str| key.rsplit('/').next()?.strip_suffix("-seen")?.parse::<u64>().ok();
        Ok(listed.iter().filter_map(|object| number_of(&object.key)).max().unwrap_or(0))
    }

    /// Makes every later claim of a member with an old state fail.
    pub async fn close(&self, node: NodeId) -> Result<()> {
        self.expect_anchor().await?;
        self.create(&format!("{}-seen", u64::MAX), node).await.map(drop)
    }

    /// Returns false if the probe exists. It need not survive a power failure, and a barrier would take
    /// three round trips over SFTP.
    async fn create_probe(&self) -> Result<bool> {
        let content = rand::random::<NodeId>().to_string();
        let created = self
            .request(PROBE, |store, key| async move { store.put_new(&key, content.into()).await });
        match created.await? {
            Err(Error::Exists { .. }) => Ok(false),
            created => Ok(created.map(|()| true)?),
        }
    }

    /// Fails if the store replaces an object that exists.
    pub async fn expect_conditions(&self) -> Result<()> {
        // The first write succeeds in a new directory.
        let is_replaced = self.create_probe().await? && self.create_probe().await?;
        ensure!(
            !is_replaced,
            "{} ignores the conditions of writes, so both members could win",
            self.at
        );
        Ok(())
    }

    /// The request before a claim. Without one, a member that can send but not receive would win, and
    /// never learn it. A claim in an empty mount point would be hidden by the mount.
    async fn precheck(&self) -> Result<()> {
        match self.is_directory() {
            true => self.expect_anchor().await,
            false => self.expect_conditions().await,
        }
    }

    /// Returns whether `node` has won. `newest` is the last pairing in its log. Unless it has heard
    /// the other member recently, that log may have gone back to a snapshot.
    pub async fn claim(
        &self,
        name: &str,
        node: NodeId,
        newest: u64,
        is_recent: bool,
    ) -> Result<bool> {
        let on_other_connection = async {
            sleep(HEDGE_AFTER).await;
            self.precheck().await
        };
        tokio::select! {
            checked = self.precheck() => checked?,
            checked = on_other_connection => checked?,
        }
        if !is_recent && self.newest_pairing().await? > newest {
            return Ok(false);
        }
        let winner =
            if self.create(name, node).await? { Some(node) } else { self.creator(name).await? };
        let Some(winner) = winner else { bail!("the claim {name} has vanished from {}", self.at) };
        self.expect_anchor().await?;
        Ok(winner == node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_model::backup::{BackupKey, Repository};
    use sempre_test_support::released::{fixture, read_json};

    #[tokio::test]
    async fn claim_of_release_0_3_0_names_its_winner() {
        let at = StoreAt::Folder(fixture("ce985631", "state/tie-breaker"));
        let stored = read_json(&fixture("ce985631", "state/tie-breaker.json"));
        let tie_breaker = serde_json::from_value(stored).unwrap();
        let mut state = ClusterState { tie_breaker, ..ClusterState::default() };
        let repository = Repository {
            store: at,
            members: Default::default(),
            key: BackupKey(String::new()),
            made_unix_ms: 0,
        };
        state.backups.repositories.insert("main".into(), repository);

        let claims = Claims::of(&state).unwrap();
        assert!(claims.has_anchor().await.unwrap());
        assert_eq!(
            claims.creator(&state.tie_breaker.claim_name().unwrap()).await.unwrap(),
            Some(2)
        );
        assert!(claims.newest_pairing().await.unwrap() > state.tie_breaker.number);
    }
}
