//! A store in a directory that another member serves ([`crate::serve`]).
//!
//! The server answers only once the data and its parent directories are durable, so a barrier has
//! nothing to do. A request whose response was lost is repeated, except for an append. After a
//! failed append, the writer reads what is stored and starts another object.

use super::{
    Append, Listed, Recent, RetryPolicy, Store,
    retry::{OUTAGE, Retries},
    wire::{Ask, Line, error_of},
};
use crate::{Error, Result};
use async_trait::async_trait;
use bytes::Bytes;
use http::StatusCode;
use sempre_model::{
    MemberId,
    backup::{BackupKey, ServerLocation},
};
use sempre_net::{Link, LinkConnection, LinkError};
use std::{
    fmt,
    ops::Range,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

/// The longest pause between two attempts.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The size of a listing that its timeout allows for.
const LIST_BYTES: u64 = 64 << 20;
/// The size that the timeout assumes for an object of unknown length.
const OBJECT_BYTES: u64 = 32 << 20;

/// A store on another member. Clones share all state.
#[derive(Clone)]
pub struct Remote {
    inner: Arc<Inner>,
}

struct Inner {
    link: Link,
    secret: Option<BackupKey>,
    folder: PathBuf,
    name: String,
    retries: Retries,
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Remote({})", self.inner.name)
    }
}

impl Remote {
    /// The pauses add up to about 20 s, which covers the restart of a member.
    pub const RETRY_POLICY: RetryPolicy = RetryPolicy {
        tries: 9,
        first_wait: Duration::from_millis(200),
        connect: Duration::from_secs(3),
        timeout: Duration::from_secs(20),
        outage: OUTAGE,
    };

    /// The store in `folder` on the member at `hosts` and its peer port. The caller's certificate
    /// is in the directory `tls`. No request is sent yet. The policy's `timeout` limits the wait
    /// for any response.
    pub fn new(
        member: MemberId,
        hosts: Vec<String>,
        port: u16,
        tls: PathBuf,
        folder: PathBuf,
        retry: RetryPolicy,
    ) -> Self {
        let name = format!("{}:{}", member, folder.display());
        let link = Link::new(member, hosts, port, tls);
        let link = link.with_timeouts(retry.connect, retry.timeout);
        let retries = Retries::new(retry, WAIT_MAX);
        Self { inner: Arc::new(Inner { link, secret: None, folder, name, retries }) }
    }

    /// This machine's store on a repository server outside the cluster.
    pub fn on_server(at: ServerLocation) -> Self {
        let (folder, retries) = (at.on.folder, Retries::new(Self::RETRY_POLICY, WAIT_MAX));
        let name = format!("{}:{}", at.on.member, folder.display());
        let link = Link::new(at.on.member, at.hosts, at.port, PathBuf::new());
        let link = link.outside_cluster(at.ca_fingerprint);
        Self { inner: Arc::new(Inner { link, secret: Some(at.secret), folder, name, retries }) }
    }

    fn ask(&self, key: &str) -> Ask {
        Ask {
            folder: self.inner.folder.clone(),
            secret: self.inner.secret.clone(),
            key: key.to_owned(),
            ..Ask::default()
        }
    }

    fn failed(&self, doing: &'static str, key: &str, error: LinkError) -> Error {
        Error::store(doing, key, &self.inner.name, error.why)
    }

    fn read(
        &self,
        (status, body): (StatusCode, Bytes),
        doing: &'static str,
        key: &str,
    ) -> Result<Bytes> {
        if status == StatusCode::OK {
            return Ok(body);
        }
        let why = String::from_utf8_lossy(&body).into_owned();
        Err(error_of(status, why, doing, key, &self.inner.name))
    }

    /// Repeats a request until it is answered, a limited number of times. It may be executed twice.
    async fn retrying(
        &self,
        verb: &'static str,
        doing: &'static str,
        ask: Ask,
        expected: u64,
    ) -> Result<Bytes> {
        let (answer, _) = self.send(verb, doing, &ask, Bytes::new(), expected).await?;
        self.read(answer, doing, &ask.key)
    }

    /// The same with a body. Also returns whether an earlier attempt may have been executed.
    async fn send(
        &self,
        verb: &'static str,
        doing: &'static str,
        ask: &Ask,
        body: Bytes,
        expected: u64,
    ) -> Result<((StatusCode, Bytes), bool)> {
        let Inner { link, name, retries, .. } = &*self.inner;
        let (key, began, mut was_sent) = (&ask.key, Instant::now(), false);
        for tried in 1.. {
            let answer = match link.connection().await {
                Ok(linked) => exchange(&linked, verb, ask, body.clone(), expected).await,
                Err(error) => Err(error),
            };
            match answer {
                // The member is starting or overloaded.
                Ok((StatusCode::SERVICE_UNAVAILABLE, _)) if retries.allows(tried, began) => {}
                Ok(answer) => return Ok((answer, was_sent)),
                Err(error) if !retries.allows(tried, began) => {
                    return Err(self.failed(doing, key, error));
                }
                Err(error) => {
                    was_sent |= error.sent;
                    tracing::info!("{name}: attempt {tried} to {doing} {key} failed: {error}");
                }
            }
            retries.pause(name, tried).await;
        }
        unreachable!("tries are limited")
    }

    /// Describes the rules by which the directory is served. Fails if it is not served.
    pub async fn look(&self) -> Result<String> {
        let said = self.retrying("look", "look at", self.ask(""), 0).await?;
        Ok(String::from_utf8_lossy(&said).into_owned())
    }

    fn lines(&self, bytes: &[u8]) -> Result<Vec<Listed>> {
        let damaged = |why: String| Error::store("list", "objects", &self.inner.name, why);
        let line = |line: &[u8]| match serde_json::from_slice::<Line>(line) {
            Ok(Line(key, bytes, written_unix_ms)) => Ok(Listed { key, bytes, written_unix_ms }),
            Err(error) => Err(damaged(error.to_string())),
        };
        // A listing ends with an empty line, so that truncation is detected.
        match bytes.strip_suffix(b"\n\n") {
            Some(lines) => lines.split(|byte| *byte == b'\n').map(line).collect(),
            None if bytes == b"\n" => Ok(Vec::new()),
            None => Err(damaged("the listing is truncated".to_owned())),
        }
    }
}

async fn exchange(
    linked: &LinkConnection,
    verb: &str,
    ask: &Ask,
    body: Bytes,
    expected: u64,
) -> std::result::Result<(StatusCode, Bytes), LinkError> {
    let ask = Ask { bytes: body.len() as u64, ..ask.clone() };
    let ask = serde_json::to_string(&ask)
        .map_err(|error| LinkError { why: error.to_string(), sent: false })?;
    let answer = linked.ask(verb, &ask, body, expected).await?;
    Ok((answer.status, answer.body))
}

#[async_trait]
impl Store for Remote {
    fn name(&self) -> &str {
        &self.inner.name
    }

    async fn put_new(&self, key: &str, bytes: Bytes) -> Result<()> {
        match self.send("put", "write", &self.ask(key), bytes.clone(), 0).await? {
            // An earlier attempt may have succeeded and lost its response.
            ((StatusCode::CONFLICT, _), true) if self.get(key).await? == bytes => Ok(()),
            (answer, _) => self.read(answer, "write", key).map(drop),
        }
    }

    async fn get(&self, key: &str) -> Result<Bytes> {
        self.retrying("get", "read", self.ask(key), OBJECT_BYTES).await
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes> {
        let expected = range.end.saturating_sub(range.start);
        let ask = Ask { range: Some((range.start, range.end)), ..self.ask(key) };
        self.retrying("get", "read", ask, expected).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Listed>> {
        let listed = self.retrying("list", "list", self.ask(prefix), LIST_BYTES).await?;
        self.lines(&listed)
    }

    async fn list_recent(&self, prefix: &str, recent: &Recent) -> Result<Vec<Listed>> {
        let ask = Ask { recent: Some(recent.clone()), ..self.ask(prefix) };
        self.lines(&self.retrying("list", "list", ask, LIST_BYTES).await?)
    }

    async fn leftovers(&self) -> Result<Vec<Listed>> {
        let listed = self.retrying("leftovers", "list", self.ask(""), LIST_BYTES).await?;
        self.lines(&listed)
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.retrying("delete", "delete", self.ask(key), 0).await.map(drop)
    }

    async fn barrier(&self) -> Result<()> {
        Ok(())
    }

    async fn append_new(&self, key: &str) -> Result<Box<dyn Append>> {
        let failed = |error| self.failed("begin", key, error);
        let linked = self.inner.link.connection().await.map_err(failed)?;
        linked.fail_fast();
        let begun = exchange(&linked, "begin", &self.ask(key), Bytes::new(), 0).await;
        self.read(begun.map_err(failed)?, "begin", key)?;
        let (remote, key) = (self.clone(), key.to_owned());
        Ok(Box::new(Growing { remote, key, on: Some(linked), length: 0 }))
    }

    fn begin_transfer(&self, progress: &Arc<crate::Progress>) {
        self.inner.retries.begin_transfer(progress);
    }

    fn wants_renewals(&self) -> bool {
        true
    }
}

struct Growing {
    remote: Remote,
    key: String,
    /// The connection on which the object was created, and the only one that may append to it. None
    /// after an error.
    on: Option<LinkConnection>,
    length: u64,
}

#[async_trait]
impl Append for Growing {
    async fn append(&mut self, bytes: Bytes) -> Result<()> {
        const DOING: &str = "append to";
        let Some(on) = self.on.take() else {
            let why = "an earlier write failed".to_owned();
            let error = LinkError { why, sent: false };
            return Err(self.remote.failed(DOING, &self.key, error));
        };
        let ask = Ask { at: Some(self.length), ..self.remote.ask(&self.key) };
        let appended = bytes.len() as u64;
        let answer = exchange(&on, "append", &ask, bytes, 0).await;
        let answer = answer.map_err(|error| self.remote.failed(DOING, &self.key, error))?;
        self.remote.read(answer, DOING, &self.key)?;
        self.length += appended;
        self.on = Some(on);
        Ok(())
    }
}
