//! Executes the calls of comparisons on this member's server.

use super::{
    Snapshots, primary_changes,
    protocol::{Call, Cause, Reply, Request},
};
use anyhow::{Result, anyhow, bail, ensure};
use sempre_decide::compare::Samples;
use sempre_engine::{
    Instance,
    compare::{Damaged, DataReader, Read, Select, Watchdog},
};
use sempre_model::Generation;
use serde_json::value::{RawValue, to_raw_value};
use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep, timeout},
};

/// The number of comparisons that may have a reader here. Each uses up to two connections.
const SESSIONS_MAX: usize = 32;
/// The wait for a result before the answer "not yet".
const ANSWER_WITHIN: Duration = Duration::from_millis(70);
/// Without a call for this long, the reader is closed and its statement is cancelled.
const IDLE_LIMIT: Duration = Duration::from_secs(2);
/// The longest wait for a standby to apply the primary's position.
const LAG_LIMIT: Duration = Duration::from_secs(60);
/// The same while items are pinned, because the standby may be waiting for the pin.
const PINNED_LAG_LIMIT: Duration = Duration::from_secs(2);
/// The limit of a request on a server that does not respond.
const REQUEST_LIMIT: Duration = Duration::from_secs(150);
/// The interval between checks whether a read holds up another session.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// The most reads of one [`Request::Sample`].
const SAMPLES_MAX: usize = 100;

type Replies = Option<(u64, Reply)>;
type Channels = (watch::Sender<Call>, watch::Receiver<Replies>);

/// The readers of this member, one for each comparison.
pub struct Readers {
    instance: Option<Arc<dyn Instance>>,
    snapshot: Snapshots,
    sessions: Mutex<BTreeMap<u32, Channels>>,
}

impl Readers {
    pub(super) fn new(instance: Option<Arc<dyn Instance>>, snapshot: Snapshots) -> Self {
        Self { instance, snapshot, sessions: Mutex::default() }
    }

    /// Starts the request if it is new, and returns its result if that is ready soon.
    pub async fn call(&self, call: Call) -> Option<Reply> {
        let (number, instance) = (call.number, self.instance.as_ref()?);
        let mut sessions = self.sessions.lock().await;
        sessions.retain(|_, (calls, _)| !calls.is_closed());
        if sessions.len() >= SESSIONS_MAX && !sessions.contains_key(&call.run) {
            return None;
        }
        let channels = sessions.entry(call.run).or_insert_with(|| {
            let reader = instance.clone().data_reader();
            let (calls, replies) = (watch::channel(call.clone()), watch::channel(None));
            let session = Session { instance: instance.clone(), reader, is_pinned: false };
            tokio::spawn(session.serve(calls.1, replies.0, self.snapshot.clone(), call.generation));
            (calls.0, replies.1)
        });
        let (calls, mut replies) = channels.clone();
        drop(sessions);
        calls.send_modify(|newest| {
            if number > newest.number {
                *newest = call;
            }
        });
        let ready = replies.wait_for(|reply| reply.as_ref().is_some_and(|(to, _)| *to == number));
        let reply = timeout(ANSWER_WITHIN, ready).await.ok().and_then(|reply| reply.ok()?.clone());
        reply.map(|(_, reply)| reply)
    }
}

struct Session {
    instance: Arc<dyn Instance>,
    reader: Box<dyn DataReader>,
    is_pinned: bool,
}

impl Session {
    /// Executes calls until the coordinator is silent or the primary changes.
    async fn serve(
        mut self,
        mut calls: watch::Receiver<Call>,
        replies: watch::Sender<Replies>,
        snapshots: Snapshots,
        generation: Generation,
    ) {
        let (mut polls, mut is_working) = (calls.clone(), false);
        let silence =
            async { while let Ok(Ok(())) = timeout(IDLE_LIMIT, polls.changed()).await {} };
        let work = async {
            let mut done = 0;
            loop {
                let call = calls.wait_for(|call| call.number > done).await.map(|call| call.clone());
                let Ok(call) = call else { return };
                is_working = true;
                let reply = self.execute(&call).await;
                (done, is_working) = (call.number, false);
                replies.send_replace(Some((done, reply)));
            }
        };
        tokio::select! {
            biased;
            () = primary_changes(snapshots, generation) => {}
            () = silence => {}
            () = work => {}
        }
        if is_working {
            self.reset().await;
        }
    }

    /// Ends the statement, and closes the connection with its locks.
    async fn reset(&mut self) {
        if let Some(mut watchdog) = self.reader.watchdog() {
            // The server's own time limit applies if this fails.
            let _ = timeout(IDLE_LIMIT, watchdog.cancel()).await;
        }
        self.reader = self.instance.clone().data_reader();
        self.is_pinned = false;
    }

    async fn execute(&mut self, call: &Call) -> Reply {
        if self.is_pinned && !matches!(call.request, Request::Unpin) {
            self.reset().await;
        }
        let (mut began, watchdog) = (None, self.reader.watchdog());
        let limit = if self.is_pinned { PINNED_LAG_LIMIT } else { LAG_LIMIT };
        let result = match timeout(limit, self.apply(call.after.as_deref())).await {
            Err(_) => {
                let why = format!("it did not reach the primary's position within {limit:?}");
                Err((Cause::Unavailable, why))
            }
            Ok(Err(error)) => Err(classify(&error)),
            Ok(Ok(())) => {
                began = Some(Instant::now());
                let result = tokio::select! {
                    result = self.answer(&call.request) => result,
                    () = blocks_others(watchdog, &call.request) => {
                        Err(anyhow!("the read was cancelled because a session waited for it"))
                    }
                    () = sleep(REQUEST_LIMIT) => Err(anyhow!("the server did not respond")),
                };
                result.map_err(|error| classify(&error))
            }
        };
        let busy_us = began.map_or(0, |began| began.elapsed().as_micros() as u64);
        if result.is_err() {
            self.reset().await;
        }
        Reply { result, busy_us }
    }

    async fn apply(&mut self, position: Option<&str>) -> Result<()> {
        let Some(position) = position else { return Ok(()) };
        let began = Instant::now();
        while !self.reader.has_applied(position).await? {
            sleep((began.elapsed() / 8).min(Duration::from_millis(20))).await;
        }
        Ok(())
    }

    async fn answer(&mut self, request: &Request) -> Result<Box<RawValue>> {
        let reader = &mut *self.reader;
        Ok(match request {
            Request::Databases => to_raw_value(&reader.databases().await?)?,
            Request::Objects(database) => to_raw_value(&reader.objects(database).await?)?,
            Request::Position { strict } => to_raw_value(&reader.position(*strict).await?)?,
            Request::Plan { object, from, rows } => {
                to_raw_value(&reader.plan(object, from, *rows).await?)?
            }
            Request::Read(read) => to_raw_value(&reader.read(read).await?)?,
            Request::Sample(read, ms) => to_raw_value(&sample(reader, read, *ms).await?)?,
            Request::Pin { read, gaps } => {
                self.is_pinned = true;
                to_raw_value(&reader.pin(read, *gaps).await?)?
            }
            Request::Close => {
                self.reader = self.instance.clone().data_reader();
                RawValue::NULL.to_owned()
            }
            Request::Unpin => {
                ensure!(std::mem::take(&mut self.is_pinned), "the locks were released early");
                reader.unpin().await?;
                RawValue::NULL.to_owned()
            }
        })
    }
}

fn classify(error: &anyhow::Error) -> (Cause, String) {
    (if error.is::<Damaged>() { Cause::Damaged } else { Cause::Statement }, format!("{error:#}"))
}

async fn sample(reader: &mut dyn DataReader, read: &Read, ms: u64) -> Result<Samples> {
    let Select::Items(items) = &read.select else { bail!("only named items can be sampled") };
    let (until, mut samples) = (Instant::now() + Duration::from_millis(ms), Samples::new());
    for _ in 0..SAMPLES_MAX {
        let digests = reader.read(read).await?.digests;
        for item in items {
            samples.entry(item.clone()).or_default().insert(digests.get(item).copied());
        }
        if Instant::now() >= until {
            break;
        }
    }
    Ok(samples)
}

/// Returns when a session waits for the request. Writers would queue behind a waiting DDL statement.
async fn blocks_others(watchdog: Option<Box<dyn Watchdog>>, request: &Request) {
    let object = match request {
        Request::Plan { object, .. } => object,
        Request::Read(read) | Request::Sample(read, _) | Request::Pin { read, .. } => &read.object,
        _ => return pending().await,
    };
    let Some(mut watchdog) = watchdog.filter(|_| !object.table.is_empty()) else {
        return pending().await;
    };
    loop {
        sleep(WATCH_INTERVAL).await;
        if watchdog.is_blocking(&object.table).await.unwrap_or(true) {
            return;
        }
    }
}
