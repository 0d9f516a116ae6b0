//! Client routing: a relay that holds and closes connections, and parses nothing.
//!
//! A driver retries a write, a transaction or a change stream once after a closed connection. The
//! relay closes a connection as soon as its server is known to be lost or about to step down, and
//! holds the next one until a primary serves. So the one retry always reaches the new primary.

use futures_util::future::BoxFuture;
use sempre_route::{
    Frontend, Handler, Port, RoutedBackend,
    clients::Listing,
    copy::Direction,
    final_message::{self, RouteFailure},
    hold::{Hold, HoldError, RoutedConnection},
    sessions::Cut,
    stats::count,
    stream::Stream,
};
use std::{cell::Cell, future::poll_fn, sync::Arc, task::Poll, time::Duration};
use tokio::{task::JoinSet, time::timeout};

/// How long a request in flight may take to finish before a switchover closes its connection.
pub const DRAIN_GRACE: Duration = Duration::from_millis(25);

/// The frontend for MongoDB.
pub struct Relay;

impl Frontend for Relay {
    fn socket_name(&self, port: u16) -> String {
        format!("mongodb-{port}.sock")
    }

    fn start(&self, port: Arc<Port>, _tasks: &mut JoinSet<()>) -> Arc<dyn Handler> {
        Arc::new(RelayPort(port))
    }
}

struct RelayPort(Arc<Port>);

impl Handler for RelayPort {
    fn serve<'a>(&'a self, client: Stream, listing: &'a Listing) -> BoxFuture<'a, ()> {
        Box::pin(serve(&self.0, client, listing))
    }

    /// A response must name its request, which may be encrypted. The connection is only closed.
    fn encode_refusal(&self, _failure: RouteFailure) -> Vec<u8> {
        Vec::new()
    }
}

async fn serve(port: &Port, mut client: Stream, listing: &Listing) {
    let mut closing = port.closing.clone();
    let routed = tokio::select! {
        routed = Box::pin(async { Hold::new(port).lead(&client).await }) => routed,
        _ = closing.wait_for(|closing| *closing) => return,
    };
    let RoutedConnection { server, ticket, candidate, .. } = match routed {
        Ok(routed) => routed,
        Err(HoldError::ClientGone) => return,
        Err(HoldError::Refused { why, limit }) => {
            count(&port.counters.refused);
            let failure = final_message::refused(port.mode, &why, &limit);
            tracing::debug!(failure.detail, "closed a client connection: {}", failure.message);
            return;
        }
    };
    let (member, source) = (candidate.target.member, server.local_addr().ok());
    listing.set_backend(Some(RoutedBackend { member, id: None, source }));
    relay(port, &mut client, &mut Stream::plain(server), &ticket.cut).await;
}

async fn relay(port: &Port, client: &mut Stream, server: &mut Stream, cut: &Cut) {
    let (to_client, to_server) = (&port.counters.bytes_to_client, &port.counters.bytes_to_server);
    let (mut down, mut up) = (Direction::default(), Direction::default());
    let mut is_waiting = false;
    let is_cut = poll_fn(|context| {
        if cut.poll(context).is_some() || cut.is_draining() {
            return Poll::Ready(true);
        }
        let waits = Cell::new(is_waiting);
        let responses =
            down.poll(context, &mut *server, &mut *client, |_| waits.set(false), to_client);
        let requests = up.poll(context, &mut *client, &mut *server, |_| waits.set(true), to_server);
        is_waiting = waits.get();
        if responses.is_ready() || requests.is_ready() { Poll::Ready(false) } else { Poll::Pending }
    })
    .await;
    if is_cut {
        count(&port.counters.cut);
    }
    if is_cut && is_waiting {
        // An operation that cannot be retried still gets its response, if that comes quickly.
        let rest =
            poll_fn(|context| down.poll(context, &mut *server, &mut *client, |_| {}, to_client));
        let _ = timeout(DRAIN_GRACE, cut.during(rest)).await;
    }
    down.finish(to_client);
    up.finish(to_server);
}
