//! Cancel requests. The router issues its own keys, and maps them to the backend that runs the
//! query.
//!
//! A cancel request must not reach a backend that waits for the standbys. The backend would stop
//! waiting, and other sessions would see its commit. The session knows when a COMMIT is in flight.
//! A statement outside a transaction starts to wait without notice, so the router asks the member
//! immediately before it sends the request (ADR 59).

use crate::{
    forward::Event,
    from_client::{Step, Stop},
    server_connection::ServerConnection,
    session::Session,
};
use sempre_model::MemberId;
use sempre_route::{Role, Verifier, WAITING_TIMEOUT, local_socket::Address, lock};
use sempre_wire::pg::{Message, Piece, track::Originator, write};
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{
            AtomicBool, AtomicU32, AtomicUsize,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Notify,
    time,
};

/// The time limit for delivering a cancel request to the server.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// The first process id of pooled clients. It is above Linux's `PID_MAX_LIMIT`, so that a client
/// never mistakes the sender of a notification for itself.
const FIRST_PROCESS: u32 = 1 << 22;
/// Process ids have 31 bits, because some clients read them as signed.
const LAST_PROCESS: u32 = 0x7FFF_FFFF;

/// The length of a secret in protocol 3.0, which allows no other.
const SHORT_SECRET: usize = 4;
/// The length of a secret in protocol 3.2. PostgreSQL uses the same.
const LONG_SECRET: usize = 32;

/// The backend that runs a client's queries.
#[derive(Clone, Debug)]
struct Running {
    address: Address,
    member: MemberId,
    process: u32,
    key: Vec<u8>,
    coming: Arc<Cancelling>,
}

#[derive(Default)]
struct State {
    running: Option<Running>,
    /// A commit or an internal query is in flight, so cancel requests are ignored.
    guarded: bool,
    /// A cancel request has arrived since the client's last request was answered.
    is_cancelled: bool,
}

/// A process id and a secret.
type Key = (u32, Box<[u8]>);

/// The keys of all clients.
pub(crate) struct Cancels {
    verifier: Arc<dyn Verifier>,
    next: AtomicU32,
    clients: Mutex<HashMap<Key, Arc<Mutex<State>>>>,
}

/// The cancel key of one client. Dropping it unregisters the key.
pub(crate) struct CancelKey {
    cancels: Arc<Cancels>,
    pub process: u32,
    pub secret: Box<[u8]>,
    state: Arc<Mutex<State>>,
}

impl Cancels {
    pub fn new(verifier: Arc<dyn Verifier>) -> Self {
        Self { verifier, next: AtomicU32::new(0), clients: Mutex::default() }
    }

    /// Issues a key. `backend` is the process id to report, if the client has a dedicated backend.
    /// `minor` is the negotiated version of protocol 3.
    pub fn enter(self: &Arc<Self>, backend: Option<u32>, minor: u16) -> CancelKey {
        let length = if minor == 0 { SHORT_SECRET } else { LONG_SECRET };
        let number = || self.next.fetch_add(1, Relaxed) % (LAST_PROCESS - FIRST_PROCESS);
        let process = backend.unwrap_or_else(|| FIRST_PROCESS + 1 + number());
        let state = Arc::new(Mutex::new(State::default()));
        let mut clients = lock(&self.clients);
        let secret = loop {
            let secret: Box<[u8]> = (0..length).map(|_| rand::random::<u8>()).collect();
            if !clients.contains_key(&(process, secret.clone())) {
                break secret;
            }
        };
        clients.insert((process, secret.clone()), state.clone());
        CancelKey { cancels: self.clone(), process, secret, state }
    }

    /// Forwards a request if its key is valid and a statement can be cancelled. Returns whether the
    /// request was sent.
    pub async fn cancel(&self, process: u32, key: &[u8]) -> bool {
        let found = {
            let clients = lock(&self.clients);
            clients.get(&(process, Box::from(key))).cloned()
        };
        let Some(state) = found else { return false };
        let running = {
            let mut state = lock(&state);
            state.is_cancelled = true;
            let running = if state.guarded { None } else { state.running.clone() };
            // Registered under the lock: if the connection returns to the pool meanwhile, it must
            // not serve another client while this request is in flight.
            running.map(|running| (InFlightCancel::new(running.coming.clone()), running))
        };
        let Some((_coming, running)) = running else { return false };
        let send = async {
            // Connect first, to minimize the time between the member's reply and the request.
            let mut server = running.address.connect().await.ok()?;
            let waits = self.verifier.waits_for_standbys(&running.member, running.process);
            // Without a reply the request is sent: queries must be cancellable while an agent is
            // down.
            if time::timeout(WAITING_TIMEOUT, waits).await == Ok(Some(true)) {
                return None;
            }
            let mut request = Vec::new();
            write::cancel_request(&mut request, running.process, &running.key);
            server.write_all(&request).await.ok()?;
            // The server closes the connection after it has acted, and the client waits for that.
            let _ = server.read(&mut [0; 1]).await;
            Some(())
        };
        matches!(time::timeout(CANCEL_TIMEOUT, send).await, Ok(Some(())))
    }
}

/// Marks one cancel request as in flight until it is dropped.
struct InFlightCancel(Arc<Cancelling>);

/// The cancel requests in flight to one server connection.
#[derive(Debug, Default)]
pub(crate) struct Cancelling {
    coming: AtomicUsize,
    /// See [`Cancelling::came`].
    came: AtomicBool,
    arrived: Notify,
}

impl Cancelling {
    pub fn any(&self) -> bool {
        self.coming.load(Acquire) > 0
    }

    /// Whether a request is in flight, or has arrived since the last call.
    fn came(&self) -> bool {
        self.any() || (self.came.load(Relaxed) && self.came.swap(false, Relaxed))
    }

    /// Waits until no request is in flight. The statements that they targeted have finished by
    /// then.
    async fn none(&self) {
        loop {
            let arrived = self.arrived.notified();
            if !self.any() {
                self.came.store(false, Relaxed);
                return;
            }
            arrived.await;
        }
    }
}

impl InFlightCancel {
    fn new(coming: Arc<Cancelling>) -> Self {
        coming.coming.fetch_add(1, Relaxed);
        Self(coming)
    }
}

impl Drop for InFlightCancel {
    fn drop(&mut self) {
        self.0.came.store(true, Relaxed);
        self.0.coming.fetch_sub(1, Release);
        self.0.arrived.notify_waiters();
    }
}

impl CancelKey {
    /// Sets the connection that runs the client's queries.
    pub fn runs(&self, at: Option<&ServerConnection>) {
        let mut state = lock(&self.state);
        state.running = at.and_then(|link| {
            Some(Running {
                address: link.address.clone()?,
                member: link.member.clone(),
                process: link.process,
                key: link.key.clone(),
                coming: link.cancelling.clone(),
            })
        });
        state.guarded = false;
    }

    /// Whether the client has asked to cancel its request, with or without effect.
    pub fn is_cancelled(&self) -> bool {
        lock(&self.state).is_cancelled
    }

    pub fn forget_cancel(&self) {
        lock(&self.state).is_cancelled = false;
    }

    /// Blocks or allows cancel requests.
    pub fn guard(&self, guarded: bool) {
        lock(&self.state).guarded = guarded;
    }
}

impl Session<'_> {
    /// Waits for in-flight cancel requests, which target earlier statements.
    pub(crate) async fn until_cancelled(&self) {
        if let Some(link) = &self.link {
            link.ticket.cut.during(link.cancelling.none()).await;
        }
    }

    /// Blocks cancel requests before a commit, because one would end the wait for the standbys. A
    /// request that is already in flight must arrive first.
    pub(crate) fn guard_commit(&self) -> Option<Step> {
        self.key.guard(true);
        let cancelling = self.link.as_ref().is_some_and(|link| link.cancelling.any());
        cancelling.then_some(Step::Stop(Stop::Event(Event::Cancelling)))
    }

    /// Whether this message ends a request that succeeded although it received a cancel request.
    /// The cancel may have ended a wait for the standbys. The server warns about that, unless
    /// `client_min_messages` is `error`.
    pub(crate) fn may_be_cancelled(&self, piece: &Piece<'_>) -> bool {
        let (Piece::Whole(Message { tag: b'Z', body, .. }), Some(link)) = (piece, &self.link)
        else {
            return false;
        };
        let mut pending = self.tracker.pending();
        // Evaluated first, because it clears the flag: a cancel inside a transaction block targeted
        // a statement of that block.
        link.cancelling.came()
            && *body == b"I"
            && link.role != Role::Standby
            && !self.transaction.is_withholding()
            && self.client.is_between_requests()
            && pending.len() == 1
            && pending.all(|pending| pending.originator == Originator::Client && !pending.failed)
    }

    /// Withholds further responses until the commit is confirmed.
    pub(crate) fn withhold_in_doubt(&mut self) {
        self.transaction.wait_maybe_cancelled();
        self.key.guard(true);
    }
}

impl Drop for CancelKey {
    fn drop(&mut self) {
        let mut clients = lock(&self.cancels.clients);
        clients.remove(&(self.process, std::mem::take(&mut self.secret)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wait_ends_when_last_cancel_request_has_arrived() {
        let cancelling = Arc::new(Cancelling::default());
        let two = [(); 2].map(|()| InFlightCancel::new(cancelling.clone()));
        let mut none = std::pin::pin!(cancelling.none());
        for coming in two {
            tokio::select! {
                biased;
                () = &mut none => panic!("one is still on its way"),
                () = std::future::ready(()) => {}
            }
            drop(coming);
        }
        none.await;
    }

    #[test]
    fn arrived_cancel_request_is_reported_once() {
        let cancelling = Arc::new(Cancelling::default());
        assert!(!cancelling.came());
        let coming = InFlightCancel::new(cancelling.clone());
        assert!(cancelling.came() && cancelling.came(), "it is on its way");
        drop(coming);
        assert!(cancelling.came() && !cancelling.came());
    }
}
