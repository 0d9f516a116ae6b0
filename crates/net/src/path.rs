//! One network path to one member: its connection and its health statistics.

use crate::{
    connect::{CONNECT_TIMEOUT, Connection, Target, connect},
    identity::Identity,
    rpc::{RpcError, answer, chain, request},
};
use bytes::Bytes;
use rustls::ClientConfig;
use sempre_fs_util::locked;
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{
    sync::watch,
    time::{Instant as Deadline, timeout_at},
};

/// The weight of the previous value in the round-trip average: 7/8, as in TCP.
const RTT_KEEP: u64 = 7;

/// The health of a network path.
#[derive(Clone, Debug, Default)]
pub struct PathState {
    /// When the last response arrived on this path.
    pub last_heard: Option<Instant>,
    /// The smoothed round-trip time in µs. It uses only calls that were pinned to this path, once
    /// there are any.
    pub rtt_us: Option<u64>,
    /// Whether a connection is open.
    pub connected: bool,
    /// Why the last call failed. A successful call clears it.
    pub last_error: Option<String>,
    /// The number of consecutive failed calls.
    pub failures: u32,
}

/// Why a call failed on one path.
#[derive(Clone, Debug)]
pub enum PathFailure {
    /// The peer answered with an error.
    Answered(RpcError),
    /// The request was not sent.
    NotSent(String),
    /// The request was sent and may have arrived, but no complete response came.
    Broken(String),
    /// The request was sent and may have arrived, but the response timed out.
    TimedOut(String),
}

impl PathFailure {
    /// The reason, and whether the request may have arrived.
    pub fn describe(self) -> (String, bool) {
        match self {
            PathFailure::Answered(error) => (error.to_string(), true),
            PathFailure::NotSent(why) => (why, false),
            PathFailure::Broken(why) | PathFailure::TimedOut(why) => (why, true),
        }
    }
}

/// One call, which may be attempted on several paths.
#[derive(Clone)]
pub struct Call {
    pub method: Arc<str>,
    pub body: Bytes,
    pub deadline: Deadline,
    /// Whether the call's duration measures the path. A heartbeat's does; other calls include
    /// processing time.
    pub measures: bool,
}

/// A connection and the epoch of the certificate it was opened with.
struct Open {
    connection: Connection,
    epoch: u64,
}

type Opened = Option<Result<Arc<Open>, String>>;

enum Slot {
    Idle,
    /// A connection attempt is in progress. All callers wait for the same attempt.
    Opening(watch::Receiver<Opened>),
    Open(Arc<Open>),
}

struct Inner {
    slot: Slot,
    state: PathState,
    measured: bool,
}

/// One network path to one member.
pub struct PeerPath {
    target: Target,
    identity: Arc<Identity>,
    tls: Arc<ClientConfig>,
    inner: Mutex<Inner>,
}

impl PeerPath {
    pub fn new(target: Target, identity: Arc<Identity>, tls: Arc<ClientConfig>) -> Arc<Self> {
        let inner = Inner { slot: Slot::Idle, state: PathState::default(), measured: false };
        Arc::new(Self { target, identity, tls, inner: Mutex::new(inner) })
    }

    pub fn is_to(&self, host: &str, port: u16) -> bool {
        self.target.host == host && self.target.port == port
    }

    /// `host:port`, for messages.
    pub fn address(&self) -> String {
        format!("{}:{}", self.target.host, self.target.port)
    }

    pub fn state(&self) -> PathState {
        let inner = locked(&self.inner);
        let connected = matches!(&inner.slot, Slot::Open(open) if !open.connection.is_closed());
        PathState { connected, ..inner.state.clone() }
    }

    /// Calls over this path and no other.
    pub async fn call(self: &Arc<Self>, call: &Call) -> Result<Bytes, PathFailure> {
        let began = Instant::now();
        let mut used: Option<Arc<Open>> = None;
        let mut sent = false;
        let attempt = self.attempt(call, &mut used, &mut sent);
        let outcome = match timeout_at(call.deadline, attempt).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let why = format!("no answer within {} ms", began.elapsed().as_millis());
                Err(if sent { PathFailure::TimedOut(why) } else { PathFailure::NotSent(why) })
            }
        };
        match &outcome {
            Ok(_) | Err(PathFailure::Answered(_)) => {}
            Err(PathFailure::Broken(why) | PathFailure::NotSent(why)) => self.note_failure(why),
            Err(PathFailure::TimedOut(why)) => {
                self.note_failure(why);
                // If other responses arrived meanwhile, the call is slow and the path is fine.
                if let Some(used) = used.filter(|_| !self.heard_since(began)) {
                    self.retire(&used);
                }
            }
        }
        outcome
    }

    /// Records that another path answered first. If this path has been silent since `began`, it
    /// counts as failed, so that later calls do not wait for it.
    pub fn overtaken(&self, began: Instant) {
        if !self.heard_since(began) {
            self.note_failure("slower than another path");
        }
    }

    async fn attempt(
        self: &Arc<Self>,
        call: &Call,
        used: &mut Option<Arc<Open>>,
        sent: &mut bool,
    ) -> Result<Bytes, PathFailure> {
        let mut retried = false;
        let broken = |sent, why| match sent {
            true => PathFailure::Broken(why),
            false => PathFailure::NotSent(why),
        };
        loop {
            let (open, fresh) = self.open().await.map_err(|why| broken(*sent, why))?;
            *used = Some(open.clone());
            let mut request =
                request(&call.method, call.body.clone()).map_err(PathFailure::Answered)?;
            if let Some(claim) = self.identity.claim() {
                request.headers_mut().insert(crate::rpc::CLAIM, claim);
            }
            let sent_at = Instant::now();
            let sent_before = std::mem::replace(sent, true);
            let response = open.connection.sender().send_request(request).await;
            let outcome = match response {
                Ok(response) => answer(response).await,
                Err(e) => {
                    // "Canceled" means that the connection closed before this request was sent.
                    *sent = sent_before || !e.is_canceled();
                    Err(chain(&e))
                }
            };
            match outcome {
                Ok(answered) => {
                    self.note_answer(sent_at.elapsed(), call.measures);
                    return answered.map_err(PathFailure::Answered);
                }
                Err(why) => {
                    self.retire(&open);
                    // A reused connection may have died while idle, so try a new one. Calls are
                    // idempotent, so the retry is safe.
                    if fresh || retried {
                        let why = open.connection.ended().unwrap_or(why);
                        return Err(broken(*sent, why));
                    }
                    retried = true;
                }
            }
        }
    }

    /// Returns the open connection or a new one, and whether it is new.
    async fn open(self: &Arc<Self>) -> Result<(Arc<Open>, bool), String> {
        let mut opening = {
            let mut inner = locked(&self.inner);
            match &inner.slot {
                Slot::Open(open)
                    if !open.connection.is_closed() && open.epoch == self.identity.epoch() =>
                {
                    return Ok((open.clone(), false));
                }
                // An attempt whose task died without a result is ignored.
                Slot::Opening(attempt)
                    if attempt.borrow().is_none() && attempt.has_changed().is_ok() =>
                {
                    attempt.clone()
                }
                _ => {
                    let (tell, attempt) = watch::channel(None);
                    inner.slot = Slot::Opening(attempt.clone());
                    tokio::spawn(self.clone().connect(tell));
                    attempt
                }
            }
        };
        let opened = opening.wait_for(Option::is_some).await;
        match opened.as_deref() {
            Ok(Some(Ok(open))) => Ok((open.clone(), true)),
            Ok(Some(Err(why))) => Err(why.clone()),
            Ok(None) | Err(_) => Err("the connection attempt was cancelled".into()),
        }
    }

    /// Runs as a separate task with its own timeouts, so that waiting callers can be cancelled.
    async fn connect(self: Arc<Self>, tell: watch::Sender<Opened>) {
        let epoch = self.identity.epoch();
        let result = connect(&self.target, self.tls.clone(), CONNECT_TIMEOUT, None)
            .await
            .map(|connection| Arc::new(Open { connection, epoch }));
        locked(&self.inner).slot = match &result {
            Ok(open) => Slot::Open(open.clone()),
            Err(_) => Slot::Idle,
        };
        tell.send_replace(Some(result));
    }

    /// Makes the next call open a new connection. Calls in progress keep the old one.
    fn retire(&self, open: &Arc<Open>) {
        let mut inner = locked(&self.inner);
        if matches!(&inner.slot, Slot::Open(now) if Arc::ptr_eq(now, open)) {
            inner.slot = Slot::Idle;
        }
    }

    fn note_answer(&self, took: Duration, measures: bool) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let mut inner = locked(&self.inner);
        inner.state.last_heard = Some(Instant::now());
        inner.state.last_error = None;
        inner.state.failures = 0;
        if measures && !inner.measured {
            inner.measured = true;
            inner.state.rtt_us = None;
        }
        if measures || !inner.measured {
            inner.state.rtt_us = Some(match inner.state.rtt_us {
                None => took_us,
                Some(old) => (old * RTT_KEEP + took_us) / (RTT_KEEP + 1),
            });
        }
    }

    fn note_failure(&self, why: &str) {
        let mut inner = locked(&self.inner);
        inner.state.failures = inner.state.failures.saturating_add(1);
        inner.state.last_error = Some(why.to_owned());
    }

    fn heard_since(&self, moment: Instant) -> bool {
        locked(&self.inner).state.last_heard.is_some_and(|heard| heard >= moment)
    }
}
