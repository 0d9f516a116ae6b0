//! Fences between the archivers of successive generations, between sites, and between clusters.
//!
//! A failover that relies on a repository creates a fence, then reads the end of the WAL. An
//! archiver checks for a fence after its WAL is durable and before it acknowledges it. So
//! everything that it acknowledges without seeing the fence was stored before the failover read the
//! end. This needs no clock and no majority. It needs only that a listing shows every object whose
//! creation has returned.
//!
//! On S3 that check would double the time of a commit. There an archiver checks once after it has
//! created a partial segment, and a failover seals all partial segments after it has created the
//! fence. An archiver that missed the fence has a partial segment that the failover lists, so its
//! later appends fail.

use crate::{
    Error, Repository, Result,
    names::{self, FENCES},
    store::Listed,
    task::concurrently,
    unless_exists,
};
use bytes::Bytes;
use futures_util::future::try_join_all;

impl Repository {
    /// Once this returns, archivers of a generation below `below` acknowledge nothing more. Those
    /// that check once per partial segment also need [`Repository::seal_partials`].
    pub async fn fence(&self, below: u64) -> Result<()> {
        self.put_fence(&names::fence(below)).await?;
        for Listed { key, .. } in self.store.list(FENCES).await? {
            if names::fence_of(&key).is_some_and(|generation| generation < below) {
                // An older fence that cannot be deleted yet is harmless, because the new one
                // implies it.
                self.delete_due(&key).await?;
            }
        }
        Ok(())
    }

    async fn put_fence(&self, key: &str) -> Result<()> {
        unless_exists(self.store.put_new(key, Bytes::new()).await)?;
        // The fence must survive a power failure.
        self.store.barrier().await
    }

    /// Makes the next append to every partial segment on S3 fail. Its archiver then restarts and
    /// finds the fence.
    pub async fn seal_partials(&self) -> Result<()> {
        let Some(s3) = self.store.as_s3() else { return Ok(()) };
        let open = self.list_wal_ends().await?.open;
        let partials = concurrently(open.into_iter().map(|name| self.partials_of(name))).await?;
        let partials = partials.concat();
        let seals: Vec<_> = partials.iter().map(|partial| s3.seal(partial)).collect();
        try_join_all(seals).await.map(drop)
    }

    /// Fails if archivers of `generation` are fenced, or if another cluster owns the repository.
    pub async fn expect_unfenced(&self, generation: u64) -> Result<()> {
        let listed = self.store.list(FENCES).await?;
        let repository = self.store.name().to_owned();
        if let (Some((_, owner)), Some(writer)) = (newest_claim(&listed), &self.writer)
            && owner != &**writer
        {
            return Err(Error::TakenOver { repository, owner: owner.to_owned() });
        }
        if let Some(epoch) = self.newest_site_epoch(&listed).filter(|e| *e > self.site_epoch) {
            return Err(Error::SiteFenced { repository, epoch });
        }
        let below = listed.iter().filter_map(|listed| names::fence_of(&listed.key)).max();
        match below.filter(|below| generation < *below) {
            None => Ok(()),
            Some(below) => Err(Error::Fenced { repository, generation, below }),
        }
    }

    /// The same repository, for writes by this cluster.
    pub fn written_by(mut self, cluster_id: &str) -> Self {
        self.writer = Some(cluster_id.into());
        self
    }

    /// The same repository, for writes by a site in this epoch.
    pub fn in_site_epoch(mut self, site_epoch: u64) -> Self {
        self.site_epoch = site_epoch;
        self
    }

    /// Stops the writes of the other site, if it is still in an earlier epoch.
    pub async fn fence_earlier_sites(&self) -> Result<()> {
        let Some(writer) = self.writer.as_ref().filter(|_| self.site_epoch > 1) else {
            return Ok(());
        };
        if self.newest_site_epoch(&self.store.list(FENCES).await?) < Some(self.site_epoch) {
            self.put_fence(&names::site_fence(self.site_epoch, writer)).await?;
            self.seal_partials().await?;
        }
        Ok(())
    }

    fn newest_site_epoch(&self, fences: &[Listed]) -> Option<u64> {
        let sites = fences.iter().filter_map(|listed| names::site_fence_of(&listed.key));
        sites.filter(|(_, id)| Some(*id) == self.writer.as_deref()).map(|(epoch, _)| epoch).max()
    }

    /// Fails if a cluster other than that of [`Repository::written_by`] has taken over, or if the
    /// other site has begun a later epoch.
    pub async fn expect_owner(&self) -> Result<()> {
        match self.writer {
            Some(_) => self.expect_unfenced(u64::MAX).await,
            None => Ok(()),
        }
    }

    /// The ID of the cluster that created the repository or last took it over.
    pub async fn owner(&self) -> Result<String> {
        let listed = self.store.list(FENCES).await?;
        Ok(newest_claim(&listed).map_or(&*self.identity().cluster_id, |(_, id)| id).to_owned())
    }

    /// Makes a cluster the owner, from `generation` on. Every other cluster stops writing.
    pub async fn take_over(&self, cluster_id: &str, generation: u64) -> Result<()> {
        let listed = self.store.list(FENCES).await?;
        let number = newest_claim(&listed).map_or(1, |(number, _)| number + 1);
        self.put_fence(&names::claim(number, cluster_id)).await?;
        // The first release knows only this fence.
        self.fence(generation).await?;
        self.seal_partials().await?;
        // Another cluster may have claimed the same number.
        self.clone().written_by(cluster_id).expect_owner().await
    }

    /// The highest timeline or generation that the repository has seen.
    pub async fn highest_generation(&self) -> Result<u64> {
        let (list, fences) = (self.list_histories().await?, self.store.list(FENCES).await?);
        let timelines = list.histories.iter().map(|timeline| u64::from(timeline.0));
        let fences = fences.iter().filter_map(|listed| names::fence_of(&listed.key));
        let resumed = list.resumed.map(|(generation, _)| generation);
        Ok(timelines.chain(fences).chain(resumed).max().unwrap_or(1))
    }
}

fn newest_claim(fences: &[Listed]) -> Option<(u32, &str)> {
    fences.iter().filter_map(|listed| names::claim_of(&listed.key)).max()
}
