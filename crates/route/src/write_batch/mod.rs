//! Write batching: sends the short messages of all sessions of a thread with one system call.
//!
//! Each message wakes a client or server, which usually preempts the router as soon as the call
//! returns, while other sessions still have data to forward. Writes are therefore collected, and
//! sent once all ready sessions have run. The batch never waits for data that has not arrived.
//!
//! To a session, the batch behaves like part of the kernel's socket buffer. Accepted data is sent
//! in order even if the session ends, and a failure is reported by the next write (ADR 57).

mod posted;
mod ring;
#[cfg(test)]
mod tests;

pub(crate) use posted::Posted;

use crate::lock;
use posted::Receipt;
use ring::{Message, Ring};
use std::{
    os::fd::RawFd,
    sync::{Arc, Mutex},
};
use tokio::{runtime::Handle, sync::Notify};

/// Longer messages are written directly, because copying them would cost more than it saves.
const MESSAGE_MAX: usize = 4096;
/// Maximum number of messages per batch. The first message waits for the last.
const MESSAGES_MAX: usize = 32;

tokio::task_local! {
    static BATCHER: Arc<WriteBatcher>;
}

/// See the module documentation.
pub(crate) struct WriteBatcher {
    /// Needs a lock, because a pooled connection may move to another thread while its message is in
    /// the batch.
    batch: Mutex<Batch>,
    filled: Notify,
    runtime: Handle,
}

struct Batch {
    ring: Ring,
    /// The bytes of all messages.
    bytes: Vec<u8>,
    /// At most one per socket. Otherwise the kernel could send part of one message and then the
    /// next.
    messages: Vec<Message>,
    /// One for each message.
    receipts: Vec<Receipt>,
}

impl WriteBatcher {
    /// Creates a batcher for the sessions of `runtime`, with a task that flushes it.
    pub fn start(runtime: &Handle) -> Arc<Self> {
        Self::with(Ring::new(MESSAGES_MAX), runtime)
    }

    fn with(ring: Ring, runtime: &Handle) -> Arc<Self> {
        let batch = Batch { ring, bytes: Vec::new(), messages: Vec::new(), receipts: Vec::new() };
        let (batch, filled) = (Mutex::new(batch), Notify::new());
        let batcher = Arc::new(Self { batch, filled, runtime: runtime.clone() });
        let emptied = batcher.clone();
        runtime.spawn(async move {
            loop {
                // A woken task runs after the tasks that are already ready.
                emptied.filled.notified().await;
                emptied.send();
            }
        });
        batcher
    }

    /// Runs `session` with its writes going through this batcher.
    pub fn serve<F: Future>(self: Arc<Self>, session: F) -> impl Future<Output = F::Output> {
        BATCHER.scope(self, session)
    }

    /// Queues a message for `socket`, which must stay open until `receipt` has the result. Returns
    /// false if the message cannot be batched.
    fn post(self: &Arc<Self>, socket: RawFd, bytes: &[u8], receipt: &Receipt) -> bool {
        let mut batch = lock(&self.batch);
        if !batch.ring.works() || !(1..=MESSAGE_MAX).contains(&bytes.len()) {
            return false;
        }
        let from = batch.bytes.len();
        batch.bytes.extend_from_slice(bytes);
        batch.messages.push(Message { socket, range: from..from + bytes.len() });
        batch.receipts.push(receipt.posted_at(self.clone()));
        match batch.messages.len() {
            1 => self.filled.notify_one(),
            MESSAGES_MAX => batch.send(&self.runtime),
            _ => {}
        }
        true
    }

    /// Sends the batch.
    fn send(&self) {
        lock(&self.batch).send(&self.runtime);
    }
}

impl Batch {
    fn send(&mut self, runtime: &Handle) {
        let Self { ring, bytes, messages, receipts } = self;
        ring.send(bytes, messages, |index, sent| {
            let Message { socket, range } = &messages[index];
            let rest = sent.map(|count| &bytes[range.start + count..range.end]);
            receipts[index].sent(*socket, rest, runtime);
        });
        bytes.clear();
        messages.clear();
        receipts.clear();
    }
}
