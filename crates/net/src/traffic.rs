//! Counts the bytes of a connection, so that a long transfer fails only when it stops advancing.

use std::{
    io,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::timeout,
};

/// Less traffic in a period is no progress. It exceeds that of the pings.
const PROGRESS_BYTES: usize = 64 << 10;

/// The bytes that a connection has sent and received.
#[derive(Clone, Default)]
pub struct Traffic(Arc<AtomicUsize>);

impl Traffic {
    /// Counts the bytes of `stream`.
    pub fn count(&self, stream: TcpStream) -> Counted {
        Counted { stream, traffic: self.clone() }
    }

    /// Waits for `work`, and returns `None` after a whole `period` without progress.
    pub async fn while_flowing<T>(
        &self,
        period: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = pin!(work);
        loop {
            let before = self.0.load(Relaxed);
            match timeout(period, &mut work).await {
                Ok(done) => return Some(done),
                Err(_) if self.0.load(Relaxed).wrapping_sub(before) < PROGRESS_BYTES => {
                    return None;
                }
                Err(_) => {}
            }
        }
    }
}

/// A stream whose bytes are counted.
pub struct Counted {
    stream: TcpStream,
    traffic: Traffic,
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.traffic.0.fetch_add(buffer.filled().len() - before, Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Counted {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices))?;
        self.traffic.0.fetch_add(written, Relaxed);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[tokio::test]
    async fn work_outlasts_the_period_only_while_bytes_flow() {
        let (traffic, period) = (Traffic::default(), Duration::from_millis(20));
        let transfer = async |bytes: usize| {
            for _ in 0..20 {
                traffic.0.fetch_add(bytes, Relaxed);
                sleep(period / 4).await;
            }
        };
        assert_eq!(traffic.while_flowing(period, transfer(PROGRESS_BYTES)).await, Some(()));
        assert_eq!(traffic.while_flowing(period, transfer(100)).await, None);
    }
}
