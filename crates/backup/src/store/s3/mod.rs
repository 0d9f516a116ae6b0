//! A store in a bucket of an S3-compatible service, of Azure or of Google Cloud.
//!
//! - A new object is put with `If-None-Match: *`. The service must support that (Amazon S3, MinIO,
//!   Ceph and R2 do), because every decision that is made by creating an object relies on it.
//!   [`S3::probe`] tests it.
//! - An appendable object is a prefix with write-once parts, `part.00000000` and so on. Listings
//!   show it as one object.
//! - A failed operation is retried a limited number of times ([`RetryPolicy`]). If the response to
//!   a put was lost, the retry finds the object and compares its content.
//! - Credentials may allow writing without deleting. A denied deletion is reported as too early,
//!   not as a failure.
//!
//! Limits: a bucket with versioning or Object Lock keeps deleted objects as old versions, so it
//! needs a lifecycle rule that expires them ([`S3::lifecycle_warning`]). Retention is set on the
//! bucket (its *default retention*), not per object, because the library can set headers only for
//! all requests of a client.

mod azure;
mod config;
mod credentials;
mod lifecycle;
mod lock;
mod page;
mod parts;
mod services;

pub use config::S3Config;
pub use credentials::{Credentials, StaticKey};
pub use lock::ObjectLock;
pub(crate) use page::{Depth, PAGE_KEYS, Page};

use super::{Append, Listed, RetryPolicy, Store, retry::Retries};
use crate::{Error, Result, names::PROBE, unless_missing};
use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::{
    GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions,
    list::PaginatedListStore, path::Path,
};
use std::{
    collections::BTreeSet,
    fmt,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

/// The answers of a store that knows a condition, and does not support it.
const NOT_IMPLEMENTED: [&str; 2] = ["501 Not Implemented", "<Code>NotImplemented</Code>"];
/// The answers of a store that needs the bucket in the host name.
const PATH_FORBIDDEN: [&str; 2] = ["SecondLevelDomainForbidden", "PathStyleDomainForbidden"];
/// The longest pause between two attempts.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The lowest transfer rate that timeouts allow for, in bytes per second. A WAL segment may have 1
/// GiB.
const SLOWEST: u64 = 256 << 10;

trait Client: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Client for T {}

/// A store in a bucket. Clones share all state.
#[derive(Clone)]
pub struct S3 {
    client: Arc<dyn Client>,
    /// Only S3 has Object Lock.
    signed: Option<Arc<lock::SignedClient>>,
    is_conditional: bool,
    /// The time that a page of a listing may take beyond the timeout.
    scan_time: Duration,
    name: Arc<str>,
    /// Empty, or it ends in `/`.
    prefix: Arc<str>,
    retries: Arc<Retries>,
}

impl fmt::Debug for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "S3({})", self.name)
    }
}

type Tried<T> = std::result::Result<T, object_store::Error>;

/// A listing of nothing succeeds. Its status 404 comes from a missing bucket or from a gateway, and
/// does not show that an object is absent.
const LIST: &str = "list";

/// Whether a retry would be useless.
fn is_final(doing: &str, error: &object_store::Error) -> bool {
    use object_store::Error::{Generic, JoinError};
    NOT_IMPLEMENTED.iter().any(|it| error.to_string().contains(it))
        || is_denied(error)
        || doing != LIST && !matches!(error, Generic { .. } | JoinError { .. })
}

/// Whether the key lacks a permission, or the object is immutable. A bulk deletion reports that for
/// each object in a successful response, and the library keeps the code only in the message. Azure's
/// code is an HTTP status, which is 409 for an immutable blob.
fn is_denied(error: &object_store::Error) -> bool {
    let text = error.to_string();
    matches!(error, object_store::Error::PermissionDenied { .. })
        || ["(code: AccessDenied)", "(code: 403)", "(code: 409)"]
            .iter()
            .any(|it| text.ends_with(it))
}

/// The error with its root cause, which the library's message omits.
fn in_full(error: &object_store::Error) -> String {
    let mut text = error.to_string();
    let mut cause: &dyn std::error::Error = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    let cause = cause.to_string();
    if !text.contains(&cause) {
        text = format!("{text}: {cause}");
    }
    text
}

impl S3 {
    /// The store with this configuration. No request is sent yet.
    pub fn new(config: &S3Config, retry: RetryPolicy) -> Result<Self> {
        let (client, signed) = config.clients(retry)?;
        Ok(Self {
            signed: Some(Arc::new(signed)),
            ..Self::with_client(Arc::new(client), &config.name(), &config.prefix, retry)
        })
    }

    /// The same store for a single writer, which looks for an object before it creates it.
    pub fn without_conditions(self) -> Self {
        Self { is_conditional: false, ..self }
    }

    /// The same store, whose listings may take this much longer for each page.
    pub(crate) fn with_scan_time(&self, scan_time: Duration) -> Self {
        Self { scan_time, ..self.clone() }
    }

    fn with_client(client: Arc<dyn Client>, name: &str, prefix: &str, retry: RetryPolicy) -> Self {
        let prefix = prefix.trim_matches('/');
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        let retries = Arc::new(Retries::new(retry, WAIT_MAX));
        Self {
            client,
            signed: None,
            is_conditional: true,
            scan_time: Duration::ZERO,
            name: name.into(),
            prefix: prefix.into(),
            retries,
        }
    }

    /// Refuses a service that ignores `If-None-Match`, because it would let two writers succeed
    /// where one must fail. Credentials that may not delete leave one small object behind.
    pub async fn probe(&self) -> Result<()> {
        let key = format!("{PROBE}{:032x}", rand::random::<u128>());
        match self.put_new(&key, Bytes::from_static(b"one")).await {
            Err(Error::Store { why, .. }) if NOT_IMPLEMENTED.iter().any(|it| why.contains(it)) => {
                return Err(self.lacks_conditions());
            }
            Err(Error::Store { why, .. }) if PATH_FORBIDDEN.iter().any(|it| why.contains(it)) => {
                let why = "the store needs the bucket in the host name, which sempre supports only for \
                     Alibaba OSS (oss-REGION.aliyuncs.com) and Tencent COS \
                     (cos.REGION.myqcloud.com). Name such an endpoint with --s3-endpoint, or allow \
                     path-style requests in the store";
                return Err(Error::store("write", &key, &self.name, why));
            }
            put => put?,
        }
        let second = self.put_new(&key, Bytes::from_static(b"two")).await;
        match self.delete(&key).await {
            Err(Error::TooEarly { .. }) => {}
            deleted => deleted?,
        }
        match second {
            Err(Error::Exists { .. }) => Ok(()),
            Err(error) => Err(error),
            Ok(()) => Err(self.lacks_conditions()),
        }
    }

    fn lacks_conditions(&self) -> Error {
        Error::Refused(format!(
            "{} cannot be used: it does not support conditional writes (If-None-Match), so one \
             writer could overwrite another's objects. It can hold a copy (--copy-of). For Google \
             Cloud Storage, use --gcs",
            self.name
        ))
    }

    fn path(&self, key: &str) -> Tried<Path> {
        Ok(Path::parse(format!("{}{key}", self.prefix))?)
    }

    fn failed(&self, doing: &'static str, key: &str, error: &object_store::Error) -> Error {
        let (key, repository) = (key.to_owned(), self.name.to_string());
        match error {
            // A bucket policy may allow writing but not deleting.
            _ if doing == "delete" && is_denied(error) => {
                Error::TooEarly { key, repository, why: in_full(error) }
            }
            object_store::Error::NotFound { .. } if doing != LIST => {
                Error::Missing { key, repository }
            }
            object_store::Error::AlreadyExists { .. } if doing != LIST => {
                Error::Exists { key, repository }
            }
            other => Error::Store { doing, key, repository, why: in_full(other) },
        }
    }

    /// Runs an operation with retries.
    async fn retrying<T, F>(
        &self,
        doing: &'static str,
        key: &str,
        mut work: impl FnMut() -> F + Send,
    ) -> Result<T>
    where
        F: Future<Output = Tried<T>> + Send,
    {
        let began = Instant::now();
        for tried in 1.. {
            match work().await {
                Err(error) if self.retries.allows(tried, began) && !is_final(doing, &error) => {
                    tracing::info!(
                        "{}: attempt {tried} to {doing} {key} failed: {error}",
                        self.name
                    );
                    self.retries.pause(&self.name, tried).await;
                }
                done => return done.map_err(|error| self.failed(doing, key, &error)),
            }
        }
        unreachable!("tries are limited")
    }

    /// Waits for a response, with a timeout that grows with the `bytes` to send.
    async fn in_time<T>(&self, bytes: usize, work: impl Future<Output = Tried<T>>) -> Tried<T> {
        self.within(Duration::from_secs(bytes as u64 / SLOWEST), work).await
    }

    /// Waits for a response, for the timeout plus `extra`.
    async fn within<T>(&self, extra: Duration, work: impl Future<Output = Tried<T>>) -> Tried<T> {
        let limit = self.retries.policy.timeout + extra;
        let done = tokio::time::timeout(limit, work).await;
        done.unwrap_or_else(|_| {
            let source = format!("no answer within {limit:?}").into();
            Err(object_store::Error::Generic { store: "S3", source })
        })
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Tried<()> {
        let (path, length) = (self.path(key)?, bytes.len());
        let exists = |source| object_store::Error::AlreadyExists { path: key.into(), source };
        if !self.is_conditional {
            match self.in_time(0, self.client.head(&path)).await {
                Err(object_store::Error::NotFound { .. }) => {}
                found => return Err(found.map(|_| exists("it was found".into()))?),
            }
        }
        let mode = if self.is_conditional { PutMode::Create } else { PutMode::Overwrite };
        match self
            .in_time(length, self.client.put_opts(&path, bytes.into(), PutOptions::from(mode)))
            .await
        {
            Err(object_store::Error::Precondition { source, .. }) => Err(exists(source)),
            put => put.map(drop),
        }
    }

    async fn read(&self, key: &str, range: Option<Range<u64>>) -> Tried<Bytes> {
        let path = self.path(key)?;
        let options = GetOptions { range: range.map(GetRange::Bounded), ..GetOptions::default() };
        let found = self.in_time(0, self.client.get_opts(&path, options)).await?;
        let length = usize::try_from(found.range.end - found.range.start).unwrap_or(0);
        let (mut coming, mut content) = (found.into_stream(), BytesMut::with_capacity(length));
        // The download has no total timeout while data keeps arriving.
        while let Some(bytes) = self.in_time(0, coming.try_next()).await? {
            content.extend_from_slice(&bytes);
        }
        Ok(content.freeze())
    }

    async fn list_once(&self, below: &str) -> Tried<Vec<ObjectMeta>> {
        let below = below.trim_end_matches('/');
        let below = if below.is_empty() { None } else { Some(Path::parse(below)?) };
        let (mut coming, mut found) = (self.client.list(below.as_ref()), Vec::new());
        while let Some(object) = self.in_time(0, coming.try_next()).await? {
            found.push(object);
        }
        Ok(found)
    }

    /// Whether the object has this content. None if it does not exist.
    async fn holds(&self, key: &str, bytes: &Bytes) -> Result<Option<bool>> {
        Ok(unless_missing(self.get(key).await)?.map(|there| there == *bytes))
    }

    /// Deletes up to 1,000 objects with one request.
    pub(crate) async fn delete_all(&self, keys: &[String]) -> Result<()> {
        let delete = || async {
            let paths: Vec<_> = keys.iter().map(|key| self.path(key)).collect();
            let mut results = self.client.delete_stream(stream::iter(paths).boxed());
            loop {
                match self.in_time(0, results.try_next()).await {
                    Ok(None) => return Ok(()),
                    Ok(Some(_)) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        };
        self.retrying("delete", keys.first().map_or("", String::as_str), delete).await
    }

    /// The prefixes directly below `prefix`, each with its `/`. Their objects are not listed.
    pub(crate) async fn prefixes(&self, prefix: &str) -> Result<BTreeSet<String>> {
        let list = || async {
            let path = self.path(prefix.trim_end_matches('/'))?;
            self.in_time(0, self.client.list_with_delimiter(Some(&path))).await
        };
        let found = self.retrying(LIST, prefix, list).await?;
        // A store that ignores the delimiter returns the objects.
        let objects = found.objects.iter().map(|object| &object.location);
        let below = format!("{}{prefix}", self.prefix);
        let words = found.common_prefixes.iter().chain(objects);
        let words = words.filter_map(|path| path.as_ref().strip_prefix(&below)?.split('/').next());
        Ok(words.map(|word| format!("{prefix}{word}/")).collect())
    }

    /// Lists every object under `prefix`, without folding parts.
    async fn list_plain(&self, prefix: &str) -> Result<Vec<Listed>> {
        let below = format!("{}{prefix}", self.prefix);
        let found = self.retrying(LIST, prefix, || self.list_once(&below)).await?;
        Ok(found.iter().filter_map(|meta| self.listed(meta)).collect())
    }

    fn listed(&self, meta: &ObjectMeta) -> Option<Listed> {
        let key = meta.location.as_ref().strip_prefix(&*self.prefix)?.to_owned();
        let written_unix_ms = u64::try_from(meta.last_modified.timestamp_millis()).unwrap_or(0);
        Some(Listed { key, bytes: meta.size, written_unix_ms })
    }
}

#[async_trait]
impl Store for S3 {
    fn name(&self) -> &str {
        &self.name
    }

    async fn put_new(&self, key: &str, bytes: Bytes) -> Result<()> {
        let (mut is_ours_perhaps, began) = (false, Instant::now());
        for tried in 1.. {
            let error = match self.create(key, bytes.clone()).await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            let is_conflict = matches!(error, object_store::Error::AlreadyExists { .. });
            if is_conflict {
                match self.holds(key, &bytes).await? {
                    // An earlier attempt succeeded, and its response was lost.
                    Some(true) if is_ours_perhaps => return Ok(()),
                    Some(_) => return Err(self.failed("write", key, &error)),
                    // Another writer was about to create or delete it.
                    None => {}
                }
            } else {
                is_ours_perhaps = true;
            }
            if !self.retries.allows(tried, began) || (is_final("write", &error) && !is_conflict) {
                return Err(Error::store("write", key, &self.name, in_full(&error)));
            }
            tracing::info!("{}: attempt {tried} to write {key} failed: {error}", self.name);
            self.retries.pause(&self.name, tried).await;
        }
        unreachable!("tries are limited")
    }

    async fn get(&self, key: &str) -> Result<Bytes> {
        self.retrying("read", key, || self.read(key, None)).await
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes> {
        let read = || async {
            match self.read(key, Some(range.clone())).await {
                // The object may end before the range begins.
                Err(error @ object_store::Error::Generic { .. }) => {
                    let path = self.path(key)?;
                    let size = self.in_time(0, self.client.head(&path)).await?.size;
                    let is_behind = range.start >= size || range.is_empty();
                    if is_behind { Ok(Bytes::new()) } else { Err(error) }
                }
                read => read,
            }
        };
        self.retrying("read", key, read).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Listed>> {
        Ok(parts::fold(self.list_plain(prefix).await?))
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.delete_all(&[key.to_owned()]).await
    }

    fn begin_transfer(&self, progress: &Arc<crate::Progress>) {
        self.retries.begin_transfer(progress);
    }

    fn as_s3(&self) -> Option<&S3> {
        Some(self)
    }

    /// An acknowledged write is already durable.
    async fn barrier(&self) -> Result<()> {
        Ok(())
    }

    async fn append_new(&self, key: &str) -> Result<Box<dyn Append>> {
        parts::begin(self, key).await
    }

    async fn get_appended(&self, key: &str) -> Result<Bytes> {
        parts::read(self, key).await
    }

    async fn delete_appended(&self, key: &str) -> Result<()> {
        parts::delete(self, key).await
    }
}
