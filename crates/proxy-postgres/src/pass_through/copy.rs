//! Copies bytes in both directions until the client or server closes, or the session is cut.

use sempre_route::{
    CutReason,
    copy::{Direction, Fault},
    sessions::Cut,
    stats::Counters,
    stream::Stream,
};
use sempre_wire::pg::Framer;
use std::{future::poll_fn, pin::Pin, task::Poll};
use tokio::{io::AsyncWrite, net::TcpStream};

/// The framing state of a session's two streams.
pub(crate) enum Streams {
    /// The streams are encrypted, so their framing is unknown.
    Opaque,
    /// Typed messages.
    Plain {
        /// The framing of the bytes written to the client.
        to_client: Framer,
        /// The framing of the bytes written to the server.
        to_server: Framer,
    },
}

impl Streams {
    /// Whether the client sent Terminate or the server sent an error. An encrypted stream is
    /// assumed to have ended normally.
    pub fn ended_well(&self) -> bool {
        match self {
            Streams::Opaque => true,
            Streams::Plain { to_client, to_server } => {
                to_client.last_type() == Some(b'E') || to_server.last_type() == Some(b'X')
            }
        }
    }
}

/// How the session ended.
#[derive(Debug)]
pub(crate) enum End {
    /// The client disconnected.
    Client,
    /// The client closed its side, and then the server did.
    Both,
    /// The server closed its side, or its connection failed.
    Server,
    /// The session was cut.
    Cut(CutReason),
}

/// Both directions of a session.
pub(crate) struct Copy<'a> {
    pub client: &'a mut Stream,
    pub server: &'a mut TcpStream,
    pub streams: &'a mut Streams,
    pub counters: &'a Counters,
}

impl Copy<'_> {
    /// Runs until the session ends. Also returns the bytes that were not yet written to the client.
    pub async fn run(self, cut: &Cut) -> (End, Vec<u8>) {
        let Self { client, server, streams, counters } = self;
        let (mut down, mut up) = (Direction::default(), Direction::default());
        let mut up_is_over = false;
        let end = poll_fn(|context| {
            if let Some(reason) = cut.poll(context) {
                return Poll::Ready(End::Cut(reason));
            }
            let (down_framer, up_framer) = match streams {
                Streams::Opaque => (None, None),
                Streams::Plain { to_client, to_server } => (Some(to_client), Some(to_server)),
            };
            match down.poll(
                context,
                &mut *server,
                &mut *client,
                feed(down_framer),
                &counters.bytes_to_client,
            ) {
                Poll::Pending => {}
                Poll::Ready(Err(Fault::Sink)) => return Poll::Ready(End::Client),
                Poll::Ready(_) if up.has_ended() => return Poll::Ready(End::Both),
                Poll::Ready(_) => return Poll::Ready(End::Server),
            }
            if up_is_over {
                return Poll::Pending;
            }
            match up.poll(
                context,
                &mut *client,
                &mut *server,
                feed(up_framer),
                &counters.bytes_to_server,
            ) {
                Poll::Pending => Poll::Pending,
                Poll::Ready(Ok(())) => {
                    // A client that closed its side may still wait for the response. On a TCP
                    // stream, the shutdown does not block, and fails only if the server is gone.
                    let _ = Pin::new(&mut *server).poll_shutdown(context);
                    up_is_over = true;
                    Poll::Pending
                }
                Poll::Ready(Err(Fault::Source)) => Poll::Ready(End::Client),
                Poll::Ready(Err(Fault::Sink)) => {
                    // The server is gone, but its final message may still be in flight.
                    up_is_over = true;
                    context.waker().wake_by_ref();
                    Poll::Pending
                }
            }
        })
        .await;
        up.finish(&counters.bytes_to_server);
        (end, down.finish(&counters.bytes_to_client))
    }
}

fn feed(mut framer: Option<&mut Framer>) -> impl FnMut(&[u8]) {
    move |bytes| {
        if let Some(framer) = &mut framer {
            framer.feed(bytes);
        }
    }
}
