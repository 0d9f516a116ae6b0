//! Handles the requests of one connection to the repository server.

use super::{
    Served, Server,
    files::{Files, Growing},
    window::{Facts, must_stay},
};
use crate::{
    Error, Result, blocking,
    marks::is_set,
    names::{self, FENCES, HELD, KEYS, MARKS, OF_BACKUPS, PACKS, RELEASED},
    store::{
        dir::{UNFINISHED, list},
        wire::{ASK, Ask, Line, check_key, check_prefix, status_of},
    },
};
use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use sempre_fs_util::locked;
use sempre_model::MemberId;
use sempre_net::{STREAMED, Streamed, StreamedBody};
use std::{
    collections::VecDeque,
    fs::File,
    io::{self, ErrorKind},
    os::unix::fs::FileExt,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::timeout;

/// The number of a connection's objects that stay appendable. Older ones are closed.
const GROWING_MAX: usize = 16;
/// The size of each read and write.
const CHUNK_BYTES: usize = 1 << 20;
/// The largest append, which is held in memory.
const APPEND_MAX: u64 = 64 << 20;
/// The timeout for the next bytes of a body.
const BODY_WITHIN: Duration = Duration::from_secs(30);

type Shared = Arc<Mutex<Option<Growing>>>;

pub(super) struct Connection {
    server: Arc<Server>,
    /// The appendable objects that this connection created, the newest last.
    growing: Mutex<VecDeque<(Ask, Shared)>>,
}

fn whole(bytes: impl Into<Bytes>) -> StreamedBody {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// Converts an I/O error for the response.
fn failed(ask: &Ask, doing: &'static str, error: &io::Error) -> Error {
    Error::of_file(doing, &ask.key, &ask.folder.to_string_lossy(), error)
}

#[async_trait]
impl Streamed for Connection {
    async fn serve(
        &self,
        from: Option<&MemberId>,
        request: Request<Incoming>,
    ) -> Response<StreamedBody> {
        match self.answer(from.is_some(), request).await {
            Ok(body) => Response::new(body),
            Err(error) => {
                tracing::debug!(?from, %error, "a repository request failed");
                let text = match &error {
                    // The client adds the rest of the message.
                    Error::TooEarly { why, .. } | Error::Store { why, .. } => why.clone(),
                    other => other.to_string(),
                };
                let mut response = Response::new(whole(text));
                *response.status_mut() = status_of(&error);
                response
            }
        }
    }
}

impl Connection {
    pub(super) fn new(server: Arc<Server>) -> Self {
        Self { server, growing: Mutex::default() }
    }

    async fn answer(&self, is_member: bool, request: Request<Incoming>) -> Result<StreamedBody> {
        let bad = |why: &str| Error::Refused(format!("invalid request: {why}"));
        let ask = request.headers().get(ASK).ok_or_else(|| bad("it has no parameters"))?;
        let ask: Ask = serde_json::from_slice(ask.as_bytes()).map_err(|e| bad(&e.to_string()))?;
        let path = request.uri().path().trim_start_matches('/');
        let verb = path.strip_prefix(STREAMED).unwrap_or_default().to_owned();
        let served = match is_member {
            true => self.server.folder(&ask.folder)?.clone(),
            false => self.server.of_machine(&ask).await?,
        };
        let _place = served.places.acquire().await.map_err(|_| bad("it ends"))?;
        // The clock is checked at every request, to cover periods without deletions.
        if served.rule.window_days.is_some()
            && let Err(why) = served.clock.wall_ms()
        {
            tracing::debug!("{}: {why}", ask.folder.display());
        }
        let body = request.into_body();
        match verb.as_str() {
            "look" => {
                let root = served.files.root().to_owned();
                let there = blocking(move || std::fs::read_dir(root)).await;
                there.map_err(|e| failed(&ask, "look at", &e))?;
                Ok(whole(served.rule.describe()))
            }
            "put" => put(&served.files, &ask, body).await,
            "get" => get(&served.files, ask).await,
            "list" | "leftovers" => listed(&served.files, ask, verb == "leftovers").await,
            "delete" => delete(served.clone(), ask).await,
            "begin" => self.begin(&served.files, ask).await,
            "append" => self.append(ask, body).await,
            _ => Err(bad("it has an unknown verb")),
        }
    }

    async fn begin(&self, files: &Arc<Files>, ask: Ask) -> Result<StreamedBody> {
        check_key(&ask.key)?;
        let (files, key) = (files.clone(), ask.key.clone());
        let begun = blocking(move || files.begin_growing(&key)).await;
        let begun = begun.map_err(|error| failed(&ask, "begin", &error))?;
        let mut growing = locked(&self.growing);
        growing.push_back((ask, Arc::new(Mutex::new(Some(begun)))));
        if growing.len() > GROWING_MAX {
            growing.pop_front();
        }
        Ok(whole(""))
    }

    async fn append(&self, ask: Ask, body: Incoming) -> Result<StreamedBody> {
        let refused = |why: &str| Err(Error::Refused(format!("nothing was appended: {why}")));
        let begun = {
            let growing = locked(&self.growing);
            let ours = |(a, _): &&(Ask, Shared)| a.key == ask.key && a.folder == ask.folder;
            growing.iter().rev().find(ours).map(|(_, begun)| begun.clone())
        };
        let Some(begun) = begun else {
            return refused("the object was not created over this connection");
        };
        if ask.bytes > APPEND_MAX {
            return refused("the request is too large");
        }
        let mut bytes = BytesMut::new();
        let mut chunks = Chunks::of(&ask, body);
        while let Some(chunk) = chunks.next().await? {
            bytes.extend_from_slice(&chunk);
        }
        let at = ask.at;
        let appended = blocking(move || -> io::Result<_> {
            let mut slot = locked(&begun);
            // It is unavailable after an error, and during a concurrent append.
            let Some(mut growing) = slot.take() else { return Ok(false) };
            if at != Some(growing.bytes()) {
                return Ok(false);
            }
            growing.append(&bytes)?;
            *slot = Some(growing);
            Ok(true)
        })
        .await;
        match appended.map_err(|error| failed(&ask, "append to", &error))? {
            true => Ok(whole("")),
            false => refused("an earlier write failed, or the offset is not the end of the object"),
        }
    }
}

/// Reads a body in chunks, and requires exactly the announced length.
struct Chunks<'a> {
    ask: &'a Ask,
    body: Incoming,
    came: u64,
    ended: bool,
}

impl<'a> Chunks<'a> {
    fn of(ask: &'a Ask, body: Incoming) -> Self {
        Self { ask, body, came: 0, ended: false }
    }

    fn broken(&self, why: String) -> Error {
        Error::store("receive", &self.ask.key, &self.ask.folder.to_string_lossy(), why)
    }

    async fn next(&mut self) -> Result<Option<Bytes>> {
        let mut chunk = BytesMut::new();
        while !self.ended && chunk.len() < CHUNK_BYTES {
            let frame = timeout(BODY_WITHIN, self.body.frame()).await;
            let frame = frame.map_err(|_| self.broken("the request body timed out".to_owned()))?;
            match frame {
                None => self.ended = true,
                Some(Err(error)) => return Err(self.broken(error.to_string())),
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.came += data.len() as u64;
                        chunk.extend_from_slice(&data);
                    }
                }
            }
            if self.came > self.ask.bytes || (self.ended && self.came < self.ask.bytes) {
                let why = format!("received {} of {} bytes", self.came, self.ask.bytes);
                return Err(self.broken(why));
            }
        }
        Ok((!chunk.is_empty()).then(|| chunk.freeze()))
    }
}

async fn put(files: &Arc<Files>, ask: &Ask, body: Incoming) -> Result<StreamedBody> {
    check_key(&ask.key)?;
    let (files, key) = (files.clone(), ask.key.clone());
    let failed = |error: io::Error| failed(ask, "write", &error);
    let mut writing = blocking(move || files.begin(&key)).await.map_err(failed)?;
    let mut chunks = Chunks::of(ask, body);
    while let Some(chunk) = chunks.next().await? {
        let written = blocking(move || writing.write(&chunk).map(|()| writing)).await;
        writing = written.map_err(failed)?;
    }
    blocking(move || writing.finish()).await.map_err(failed)?;
    Ok(whole(""))
}

async fn get(files: &Files, ask: Ask) -> Result<StreamedBody> {
    check_key(&ask.key)?;
    let (path, range) = (files.path(&ask.key), ask.range);
    let opened = blocking(move || -> io::Result<_> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(ErrorKind::NotFound.into());
        }
        let (from, to) = range.unwrap_or((0, u64::MAX));
        let to = to.min(metadata.len());
        let first = chunk(&file, from, to)?;
        Ok((file, from + first.len() as u64, to, first))
    });
    let (file, at, to, first) = opened.await.map_err(|error| failed(&ask, "read", &error))?;
    if at >= to {
        return Ok(whole(first));
    }
    let state = (Arc::new(file), at, to, Some(first));
    let chunks = stream::try_unfold(state, move |(file, at, to, first)| async move {
        if let Some(first) = first {
            return Ok(Some((Frame::data(first), (file, at, to, None))));
        }
        if at >= to {
            return Ok(None);
        }
        let reading = file.clone();
        let bytes = blocking(move || chunk(&reading, at, to)).await?;
        let at = at + bytes.len() as u64;
        Ok::<_, io::Error>(Some((Frame::data(bytes), (file, at, to, None))))
    });
    Ok(StreamBody::new(chunks).boxed_unsync())
}

fn chunk(file: &File, from: u64, to: u64) -> io::Result<Bytes> {
    let length = to.saturating_sub(from).min(CHUNK_BYTES as u64);
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, from)?;
    Ok(bytes.into())
}

async fn listed(files: &Files, ask: Ask, unfinished: bool) -> Result<StreamedBody> {
    check_prefix(&ask.key)?;
    let (root, key) = (files.root().to_owned(), ask.key.clone());
    let recent = ask.recent.clone();
    let found = blocking(move || -> io::Result<_> {
        // A missing directory must not appear empty.
        std::fs::read_dir(&root)?;
        let mut lines = Vec::new();
        for listed in list(&root, &key, unfinished, recent.as_ref())? {
            let line = Line(listed.key, listed.bytes, listed.written_unix_ms);
            serde_json::to_writer(&mut lines, &line)?;
            lines.push(b'\n');
        }
        lines.push(b'\n');
        Ok(lines)
    });
    found.await.map(whole).map_err(|error| match error.kind() {
        ErrorKind::NotFound => Error::store("list", &ask.key, &ask.folder.to_string_lossy(), error),
        _ => failed(&ask, "list", &error),
    })
}

async fn delete(served: Arc<Served>, ask: Ask) -> Result<StreamedBody> {
    check_key(&ask.key)?;
    let key = ask.key.clone();
    let done = blocking(move || {
        if let Some(window) = served.rule.window()
            && let Some(why) = why_it_stays(&served, &key, window)?
        {
            return Ok(Some(why));
        }
        served.files.delete(&key).map(|()| None)
    });
    match done.await.map_err(|error| failed(&ask, "delete", &error))? {
        None => Ok(whole("")),
        Some(why) => {
            let (key, repository) = (ask.key, ask.folder.display().to_string());
            Err(Error::TooEarly { key, repository, why })
        }
    }
}

/// Why an object must not be deleted. None if it may be, or does not exist.
fn why_it_stays(served: &Served, key: &str, window: Duration) -> io::Result<Option<String>> {
    let now = match served.clock.wall_ms() {
        Ok(now) => now,
        Err(why) => return Ok(Some(why)),
    };
    let files = &served.files;
    let window_ms = u64::try_from(window.as_millis()).unwrap_or(u64::MAX);
    let Some(age_ms) = files.age_ms(key, now)? else { return Ok(None) };
    let (namespace, key) = names::split_namespace(key);
    let age_of = |key: String| files.age_ms(&format!("{namespace}{key}"), now);
    let is_held = |backup: &str| is_held(files, namespace, backup, now, window_ms);
    let mut facts = Facts { key, age_ms, ..Facts::default() };
    if let Some(below) = names::fence_of(key) {
        let others = files.ages(FENCES, now)?.into_iter();
        let others = others.filter_map(|(name, _)| names::fence_of(&format!("{FENCES}{name}")));
        facts.is_superseded = others.max().is_some_and(|newest| newest > below);
    }
    // A recent object stays in any case, so the other facts are looked up only for older ones.
    if age_ms >= window_ms && !key.starts_with(UNFINISHED) {
        if let Some(owner) = OF_BACKUPS.into_iter().find_map(|prefix| names::owner(key, prefix)) {
            facts.is_held = is_held(owner)?;
            facts.is_there = age_of(names::backup(owner))?.is_some();
        }
        if key.starts_with(PACKS) {
            let counts = |backup: &str| {
                let age = age_of(names::keeps(backup)).ok().flatten();
                age.is_none_or(|age_ms| age_ms < window_ms) || is_held(backup).unwrap_or(true)
            };
            facts.kept_for = served.keeps.referrer_of(&files.path(namespace), key, counts)?;
        }
        if let Some(epoch) = key.strip_prefix(KEYS).and_then(|rest| rest.split_once('.')) {
            let others = files.ages(KEYS, now)?;
            let same = others.iter().filter(|(name, _)| {
                format!("{KEYS}{name}") != key
                    && name.split_once('.').is_some_and(|(other, _)| other == epoch.0)
            });
            facts.replaced_for_ms = same.map(|(_, age_ms)| *age_ms).max();
        }
    }
    Ok(must_stay(&facts, window))
}

/// Whether a backup is held. A release takes effect only after the immutability period. Otherwise
/// anyone who can release a hold could delete the backup.
fn is_held(
    files: &Files,
    namespace: &str,
    backup: &str,
    now: u64,
    window_ms: u64,
) -> io::Result<bool> {
    let marks = files.ages(&format!("{namespace}{MARKS}{backup}/"), now)?;
    let is_release = |name: &str| name == RELEASED || name.starts_with("released.");
    let counted = marks.iter().filter(|(name, age)| !is_release(name) || *age >= window_ms);
    Ok(is_set(counted.map(|(name, _)| name.as_str()), HELD, RELEASED))
}
