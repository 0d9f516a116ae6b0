//! The [`Store`] trait: a narrow interface to a directory, an object store, an SFTP server or another
//! member. The code above it is the same for all, and tests can make each call fail.

pub(crate) mod dir;
mod remote;
mod retry;
mod s3;
mod sftp;
pub(crate) mod tail;
pub(crate) mod wire;

pub use dir::DirStore;
pub use remote::Remote;
pub use retry::RetryPolicy;
pub use s3::{Credentials, ObjectLock, S3, S3Config, StaticKey};
pub(crate) use s3::{Depth, PAGE_KEYS, Page};
pub use sftp::Sftp;

use crate::{Progress, Result};
use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{fmt::Debug, ops::Range, sync::Arc};

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// Its key.
    pub key: String,
    /// Its size, bytes.
    pub bytes: u64,
    /// When it was written according to the store, ms since 1970.
    pub written_unix_ms: u64,
}

/// The objects of each directory that [`Store::list_recent`] must return.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recent {
    /// All whose names do not sort before this one.
    pub from: String,
    /// At least this many of the last ones.
    pub last: usize,
}

/// A store of write-once objects.
///
/// Keys are paths separated by `/`. A read sees every write that has returned, as S3 and local file
/// systems guarantee. All rules for deletion rely on that.
#[async_trait]
pub trait Store: Debug + Send + Sync + 'static {
    /// The store's name in messages.
    fn name(&self) -> &str;

    /// Stores a new object atomically. Returns [`crate::Error::Exists`] if the key exists, so only
    /// one of several concurrent writers succeeds. The content is durable on return, but the key
    /// survives a power failure only after [`Store::barrier`].
    async fn put_new(&self, key: &str, bytes: Bytes) -> Result<()>;

    /// Reads an object.
    async fn get(&self, key: &str) -> Result<Bytes>;

    /// Reads a range of an object. The result is shorter if the object ends earlier.
    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes>;

    /// Lists the objects under `prefix`, sorted by key. The prefix is empty or ends in `/`.
    async fn list(&self, prefix: &str) -> Result<Vec<Listed>>;

    /// The same, but it may omit the first objects of each directory.
    async fn list_recent(&self, prefix: &str, _recent: &Recent) -> Result<Vec<Listed>> {
        self.list(prefix).await
    }

    /// Lists half-written objects of crashed processes, with keys that [`Store::delete`] accepts.
    /// They appear in no other listing. Recent ones may still be in use.
    async fn leftovers(&self) -> Result<Vec<Listed>> {
        Ok(Vec::new())
    }

    /// Removes an object. A missing object is not an error.
    async fn delete(&self, key: &str) -> Result<()>;

    /// Makes all earlier writes survive a power failure.
    async fn barrier(&self) -> Result<()>;

    /// Creates an appendable object, to which only the returned handle writes. Readers use
    /// [`Store::get_appended`].
    async fn append_new(&self, key: &str) -> Result<Box<dyn Append>>;

    /// Reads an appendable object. If its writer crashed, the last append may be truncated or have
    /// holes. Zeros may follow.
    async fn get_appended(&self, key: &str) -> Result<Bytes> {
        self.get(key).await
    }

    /// Whether the store needs to know which older objects a new backup uses, in order to retain
    /// them as long as that backup.
    fn wants_renewals(&self) -> bool {
        false
    }

    /// Announces a long transfer. From now on, requests wait for the end of an outage
    /// ([`RetryPolicy::outage`]), unless the transfer is cancelled.
    fn begin_transfer(&self, _progress: &Arc<Progress>) {}

    /// The bucket, if this is an S3 store. Its requests are slow and billed, so some operations
    /// work differently there.
    fn as_s3(&self) -> Option<&S3> {
        None
    }

    /// Removes an appendable object.
    async fn delete_appended(&self, key: &str) -> Result<()> {
        self.delete(key).await
    }
}

/// The handle of an appendable object.
#[async_trait]
pub trait Append: Send + Sync {
    /// Appends bytes, which survive a power failure once this returns. Nothing may be appended
    /// after an error.
    async fn append(&mut self, bytes: Bytes) -> Result<()>;
}
