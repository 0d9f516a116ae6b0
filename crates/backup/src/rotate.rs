//! Key rotation: replaces the backup key of a repository.
//!
//! First every epoch key is wrapped with the new backup key. Then a new epoch is started, which the
//! old key never opened. Last, the copies wrapped with the old key are deleted. A key must open
//! every epoch to open the repository ([`Repository::open`]). So at any time either the old or the
//! new key opens everything, and a rotation can be resumed after a crash.
//!
//! Limits: a copy of the repository that includes `keys/` stays readable with the old key. A
//! process that has the repository open continues with the keys that it has read.

use crate::{
    Keys, Repository, Result, Secret,
    names::{self, KEYS},
    repository::unwrap_keys,
    unless_exists,
};
use std::sync::Arc;

impl Repository {
    /// Makes `new` the key of this repository in place of `old`. It may be repeated until it
    /// succeeds.
    pub async fn rotate(&mut self, old: &Secret, new: &Secret) -> Result<()> {
        for (epoch, key) in &self.keys.epochs {
            unless_exists(self.wrap(*epoch, key, new).await)?;
        }
        self.store.barrier().await?;
        let by_old = |epoch: u32| names::key(epoch, &old.fingerprint());
        let (newest, _) = self.keys.newest();
        let wrapped = self.store.list(KEYS).await?;
        // An earlier attempt may have created the new epoch.
        if wrapped.iter().any(|listed| listed.key == by_old(newest)) {
            unless_exists(self.wrap(newest + 1, &Secret::random(), new).await)?;
            self.store.barrier().await?;
        }
        self.keys = Arc::<Keys>::new(unwrap_keys(&*self.store, new).await?);
        for epoch in self.keys.epochs.keys() {
            // If the store retains this copy, the old key opens earlier objects, but not the
            // repository.
            self.delete_due(&by_old(*epoch)).await?;
        }
        self.store.barrier().await
    }
}
