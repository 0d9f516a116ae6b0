//! Turns a connection of the driver into a walsender connection (`replication=database`).
//!
//! Walsenders count against `max_wal_senders` and not against `max_connections`, so clients cannot
//! use them up. The driver has no option for this, so the parameter is added to its startup packet.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The parameter, and the terminator of the parameter list.
const PARAMETER: &[u8] = b"replication\0database\0\0";

/// A stream whose first write is the whole startup packet.
pub(crate) struct Startup<S> {
    pub(crate) stream: S,
    /// The bytes of the extended packet that were written; none: all writes pass unchanged.
    written: Option<usize>,
}

impl<S> Startup<S> {
    pub(crate) fn new(stream: S, walsender: bool) -> Self {
        Self { stream, written: walsender.then_some(0) }
    }
}

fn extended(packet: &[u8]) -> Option<Vec<u8>> {
    let (length, body) = packet.split_first_chunk()?;
    if u32::from_be_bytes(*length) as usize != packet.len() {
        return None;
    }
    let body = body.strip_suffix(&[0])?;
    let length = u32::try_from(length.len() + body.len() + PARAMETER.len()).ok()?;
    Some([&length.to_be_bytes(), body, PARAMETER].concat())
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Startup<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, written: state } = self.get_mut();
        let Some(written) = state else { return Pin::new(stream).poll_write(context, bytes) };
        let packet = extended(bytes).ok_or_else(|| io::Error::other("not a startup packet"))?;
        while *written < packet.len() {
            match ready!(Pin::new(&mut *stream).poll_write(context, &packet[*written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => *written += count,
            }
        }
        *state = None;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Startup<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}
