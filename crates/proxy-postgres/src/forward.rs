//! The forwarding loop, which relays and inspects bytes in both directions.
//!
//! An idle session holds no buffer. Bytes are read into a scratch buffer of the thread, inspected
//! and written within one poll, with one read and one write per burst. The session keeps only bytes
//! that the receiver does not accept immediately, incomplete messages, and messages that must wait.

use crate::{
    Proxy,
    from_client::{Inspected, Stop},
    pool::PoolKey,
    server_connection::EndNotice,
    session::{Input, Session},
};
use sempre_route::{CutReason, yield_budget::YieldBudget};
use sempre_wire::pg::{BUFFER_MIN, ErrorResponse, write};
use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    pin::Pin,
    sync::atomic::Ordering::Relaxed,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The maximum size of one read, in bytes. It is large so that bulk data needs few system calls.
const SCRATCH: usize = 128 * 1024;
const _: () = assert!(SCRATCH >= 4 * BUFFER_MIN);
/// An idle session frees buffers that are larger than this, in bytes.
const KEEP: usize = 256;

thread_local! {
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; SCRATCH].into_boxed_slice());
}

/// The reason why the forwarding loop returned.
pub(crate) enum Event {
    /// The client disconnected.
    ClientGone,
    /// The client sent a message, and the session has no server connection.
    NeedServer,
    /// The server connection ended, or the routing table ended it.
    Lost(Loss),
    /// The session is idle and must release its server connection, for example for a switchover.
    Drain,
    /// The client begins a transaction that a standby may serve.
    Split,
    /// The transaction on the standby has ended, and the client sent another message.
    SplitEnds,
    /// A cancel request is in flight, and must not affect the next statement.
    Cancelling,
    /// The client commits a replayed transaction with a kept time.
    CheckClock {
        /// The message has other statements too.
        is_batch: bool,
    },
    /// The server connection was returned to the pool.
    Shared,
    /// The session cannot continue.
    Fatal(ErrorResponse),
}

/// How a server connection was lost.
pub(crate) enum Loss {
    /// The connection ended after this notice.
    Ended(EndNotice),
    /// The routing table ended the connection.
    Cut(CutReason),
    /// The session left a standby that cannot run the client's statement, or a replayed transaction
    /// that must not commit.
    Unsuited,
}

impl Session<'_> {
    /// Forwards bytes until an event needs other handling.
    pub async fn forward(&mut self) -> Event {
        poll_fn(|context| BUFFER.with_borrow_mut(|scratch| self.poll(context, scratch))).await
    }

    /// Sends all queued output to the client. Call this before an operation that may take long.
    pub async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|context| self.flush_client(context)).await
    }

    /// Forwards the messages of a replay in place of client input, until all of them are answered or
    /// the replay is decided. Returns false if the connection cannot be used any more.
    pub async fn forward_recorded(&mut self, mut messages: &[u8]) -> bool {
        poll_fn(|context| {
            if BUFFER.with_borrow_mut(|scratch| self.poll_server(context, scratch)).is_ready() {
                return Poll::Ready(false);
            }
            if !messages.is_empty() {
                let Inspected { taken, stop } = self.inspect_client(context, messages);
                messages = &messages[taken..];
                match (stop, &mut self.link) {
                    (None, Some(link)) if self.client.awaits_sync() => write::flush(&mut link.out),
                    (None | Some(Stop::Wait), _) => {}
                    (Some(_), _) => return Poll::Ready(false),
                }
            }
            if ready!(self.flush_server(context)).is_err() {
                return Poll::Ready(false);
            }
            let is_over = self.tracker.pending().len() == 0 || self.replay.is_decided();
            match messages.is_empty() && is_over {
                true => Poll::Ready(true),
                false => Poll::Pending,
            }
        })
        .await
    }

    fn poll(&mut self, context: &mut Context<'_>, scratch: &mut [u8]) -> Poll<Event> {
        self.watch_parked(context);
        self.warm_up(context);
        if let Some(link) = &self.link {
            if let Some(reason) = link.ticket.cut.poll(context) {
                return Poll::Ready(Event::Lost(Loss::Cut(reason)));
            }
            if let Poll::Ready(event) = self.poll_server(context, scratch) {
                return Poll::Ready(event);
            }
        } else if let Poll::Ready(Err(_)) = self.flush_client(context) {
            return Poll::Ready(Event::ClientGone);
        }
        self.check_state_if_due();
        if let Poll::Ready(event) = self.poll_client(context, scratch) {
            return Poll::Ready(event);
        }
        // Responses that the router generated itself.
        if self.client.has_output()
            && let Poll::Ready(Err(_)) = self.flush_client(context)
        {
            return Poll::Ready(Event::ClientGone);
        }
        // After a protocol violation the server reports the error and closes the connection.
        let over = self.client.has_ended()
            && !self.client.is_broken()
            && self.tracker.pending().len() == 0
            && !self.transaction.is_withholding();
        if over && !self.client.has_output() {
            return Poll::Ready(Event::ClientGone);
        }
        self.release_after_transaction();
        if let Some(event) = self.end_split() {
            return Poll::Ready(event);
        }
        let draining = self.link.as_ref().is_some_and(|link| link.ticket.cut.is_draining())
            || self.is_asked_to_leave();
        let idle = self.is_idle() && !self.has_unchecked_state();
        if draining && idle && !self.client.has_output() {
            return Poll::Ready(Event::Drain);
        }
        if self.link.is_some() && self.share() {
            return Poll::Ready(Event::Shared);
        }
        Poll::Pending
    }

    /// Forwards from the server to the client.
    fn poll_server(&mut self, context: &mut Context<'_>, scratch: &mut [u8]) -> Poll<Event> {
        let mut budget = YieldBudget::default();
        loop {
            if ready!(self.flush_client(context)).is_err() {
                return Poll::Ready(Event::ClientGone);
            }
            ready!(budget.poll(context));
            let Some(link) = &mut self.link else { return Poll::Pending };
            let kept = link.kept.len();
            scratch[..kept].copy_from_slice(&link.kept);
            let mut buffer = ReadBuf::new(&mut scratch[kept..]);
            let (read, is_ready) = match Pin::new(&mut link.stream).poll_read(context, &mut buffer)
            {
                Poll::Ready(Ok(())) => (buffer.filled().len(), true),
                Poll::Ready(Err(error)) => {
                    // TLS reports a close without close_notify as an error too.
                    let kind = Some(error.kind()).filter(|it| *it != io::ErrorKind::UnexpectedEof);
                    link.failure = link.failure.or(kind);
                    (0, true)
                }
                Poll::Pending => (0, false),
            };
            // An exchange can leave whole messages in `kept`, such as the server's final error.
            if kept + read > 0 {
                budget.passed(read);
                link.kept.clear();
                if let Some(event) = self.inspect_server(context, &scratch[..kept + read]) {
                    return Poll::Ready(event);
                }
            }
            let Some(link) = &mut self.link else { continue };
            if read > 0 || link.kept.len() < kept {
                continue;
            }
            if is_ready {
                return Poll::Ready(Event::Lost(Loss::Ended(link.end_notice)));
            }
            release(&mut link.kept);
            return Poll::Pending;
        }
    }

    /// Forwards from the client to the server.
    fn poll_client(&mut self, context: &mut Context<'_>, scratch: &mut [u8]) -> Poll<Event> {
        let mut budget = YieldBudget::default();
        loop {
            if self.link.as_ref().is_some_and(|link| link.write_failed) {
                return Poll::Pending;
            }
            match self.flush_server(context) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return self.on_write_error(context, scratch),
                Poll::Pending => return Poll::Pending,
            }
            ready!(budget.poll(context));
            // The client must read the router's own responses before more of its input is accepted.
            if self.client.has_output()
                && self.tracker.is_synthesizing()
                && ready!(self.flush_client(context)).is_err()
            {
                return Poll::Ready(Event::ClientGone);
            }
            if let (true, true, Some(link)) =
                (self.client.is_broken(), self.client.has_ended(), &mut self.link)
            {
                // The server may wait for more input from this client, which will never come.
                let _ = Pin::new(&mut link.stream).poll_shutdown(context);
                return Poll::Pending;
            }
            let bytes = match ready!(self.client.poll_input(context, scratch)) {
                Ok(Input::Bytes { length, read }) => {
                    budget.passed(read);
                    &scratch[..length]
                }
                Ok(Input::End) => {
                    self.client.end(self.is_in_request());
                    if self.client.is_broken() {
                        continue;
                    }
                    return Poll::Pending;
                }
                Err(_) => return Poll::Ready(Event::ClientGone),
            };
            let Inspected { taken, stop } = self.inspect_client(context, bytes);
            self.client.keep_input(&bytes[taken..], stop.is_none());
            match stop {
                None => {}
                // The message may be waiting for the response to an internal query that was just
                // queued.
                Some(Stop::Wait) => {
                    return match self.flush_server(context) {
                        Poll::Ready(Err(_)) => self.on_write_error(context, scratch),
                        _ => Poll::Pending,
                    };
                }
                Some(Stop::Broken) => return self.on_write_error(context, scratch),
                Some(Stop::Event(event)) => return Poll::Ready(event),
            }
        }
    }

    /// Handles a failed write to the server. The server's final message may still be in flight, so
    /// the connection counts as lost only when reading from it ends.
    fn on_write_error(&mut self, context: &mut Context<'_>, scratch: &mut [u8]) -> Poll<Event> {
        if let Some(link) = &mut self.link {
            link.write_failed = true;
        }
        self.poll_server(context, scratch)
    }

    /// Writes queued output to the client.
    pub fn flush_client(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.client.poll_flush(context, |bytes| count_to_client(self.proxy, &self.pool, bytes))
    }

    /// Writes queued output to the server.
    fn flush_server(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(link) = &mut self.link else { return Poll::Ready(Ok(())) };
        while link.sent < link.out.len() {
            let rest = &link.out[link.sent..];
            let written = ready!(Pin::new(&mut link.stream).poll_write(context, rest))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            link.sent += written;
            link.flush = link.stream.buffers();
            self.proxy.shared.counters.bytes_to_server.fetch_add(written as u64, Relaxed);
            self.pool.pool.counts.received.fetch_add(written as u64, Relaxed);
        }
        if link.flush {
            ready!(Pin::new(&mut link.stream).poll_flush(context))?;
            link.flush = false;
        }
        link.sent = 0;
        link.out.clear();
        release(&mut link.out);
        Poll::Ready(Ok(()))
    }
}

/// Frees an empty buffer that has grown large.
pub(crate) fn release(buffer: &mut Vec<u8>) {
    if buffer.is_empty() && buffer.capacity() > KEEP {
        *buffer = Vec::new();
    }
}

/// Counts bytes that were written to a client.
pub(crate) fn count_to_client(proxy: &Proxy, pool: &PoolKey, bytes: usize) {
    proxy.shared.counters.bytes_to_client.fetch_add(bytes as u64, Relaxed);
    pool.pool.counts.sent.fetch_add(bytes as u64, Relaxed);
}
