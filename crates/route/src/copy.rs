//! Copies the bytes of one direction of a relayed session.
//!
//! An idle session holds no buffer. Bytes are read into a scratch buffer of the thread and written
//! within the same poll. Only bytes that the receiver does not accept immediately are kept. Nothing
//! more is read until they are written, which propagates backpressure.

use crate::yield_budget::YieldBudget;
use std::{
    cell::RefCell,
    io,
    pin::Pin,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The maximum size of one read, in bytes. It is large so that bulk data needs few system calls.
const SCRATCH: usize = 128 * 1024;
/// Bytes are added to the shared counters in portions of at least this, and at the end.
const COUNT_PORTION: u64 = 256 * 1024;

thread_local! {
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; SCRATCH].into_boxed_slice());
}

/// One direction of a session.
#[derive(Default)]
pub struct Direction {
    /// Bytes that were read. `kept[at..]` is not written yet.
    kept: Vec<u8>,
    at: usize,
    /// The source has ended.
    ended: bool,
    uncounted: u64,
}

/// The side of a direction that failed.
pub enum Fault {
    /// The read failed.
    Source,
    /// The write failed.
    Sink,
}

impl Direction {
    /// Copies the available bytes. Ready: the source has ended and all of its bytes are written.
    /// `passed` sees the bytes as they are written.
    pub fn poll(
        &mut self,
        context: &mut Context<'_>,
        mut source: impl AsyncRead + Unpin,
        mut sink: impl AsyncWrite + Unpin,
        mut passed: impl FnMut(&[u8]),
        counter: &AtomicU64,
    ) -> Poll<Result<(), Fault>> {
        if self.ended {
            return Poll::Ready(Ok(()));
        }
        let mut budget = YieldBudget::default();
        BUFFER.with_borrow_mut(|scratch| {
            loop {
                while self.at < self.kept.len() {
                    let written =
                        ready!(Pin::new(&mut sink).poll_write(context, &self.kept[self.at..]));
                    let written = wrote(written)?;
                    passed(&self.kept[self.at..self.at + written]);
                    self.at += written;
                    self.count(written, counter);
                }
                ready!(budget.poll(context));
                let mut buffer = ReadBuf::new(scratch);
                match Pin::new(&mut source).poll_read(context, &mut buffer) {
                    Poll::Ready(Ok(())) => {}
                    Poll::Ready(Err(_)) => return Poll::Ready(Err(Fault::Source)),
                    Poll::Pending => {
                        // Free the buffer, so that an idle session holds no memory.
                        self.kept = Vec::new();
                        self.at = 0;
                        return Poll::Pending;
                    }
                }
                let bytes = buffer.filled();
                if bytes.is_empty() {
                    self.ended = true;
                    return Poll::Ready(Ok(()));
                }
                budget.passed(bytes.len());
                let written = match Pin::new(&mut sink).poll_write(context, bytes) {
                    Poll::Ready(written) => wrote(written).inspect_err(|_| {
                        (self.kept, self.at) = (bytes.to_vec(), 0);
                    })?,
                    Poll::Pending => 0,
                };
                passed(&bytes[..written]);
                self.count(written, counter);
                self.kept.clear();
                self.at = 0;
                self.kept.extend_from_slice(&bytes[written..]);
            }
        })
    }

    /// Whether the source has ended.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Counts the last bytes, and returns those that were read but not written.
    pub fn finish(mut self, counter: &AtomicU64) -> Vec<u8> {
        counter.fetch_add(self.uncounted, Relaxed);
        self.kept.split_off(self.at)
    }

    fn count(&mut self, bytes: usize, counter: &AtomicU64) {
        self.uncounted += bytes as u64;
        if self.uncounted >= COUNT_PORTION {
            counter.fetch_add(std::mem::take(&mut self.uncounted), Relaxed);
        }
    }
}

fn wrote(result: io::Result<usize>) -> Result<usize, Fault> {
    match result {
        Ok(0) | Err(_) => Err(Fault::Sink),
        Ok(written) => Ok(written),
    }
}
