//! Distinguishes a session that an administrator terminated from a server shutdown.
//!
//! PostgreSQL sends the same error for both. During a shutdown, a server refuses new connections
//! before it terminates its sessions. A server that still accepts a connection is therefore not
//! lost.

use crate::{
    exchange::Exchange,
    server_connection::ServerConnection,
    server_loss::unknown_fatal,
    session::{Session, SessionEnd},
};
use sempre_route::{Role, stream::Stream};
use sempre_wire::pg::{Backend, Side, sqlstate};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A server that has not answered a new connection by then counts as lost.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

impl Session<'_> {
    /// The end of the session, if its connection was terminated and its server keeps serving.
    pub(crate) async fn killed(&self) -> Option<SessionEnd> {
        let link = self.link.as_ref()?;
        if !self.is_killed(link).await {
            return None;
        }
        Some(match self.transaction.has_withheld_response() {
            true => SessionEnd::Error(unknown_fatal("An administrator terminated the session")),
            false => SessionEnd::Raw(link.termination.clone()),
        })
    }

    /// Whether the connection was terminated by a server that keeps serving.
    pub(crate) async fn is_killed(&self, link: &ServerConnection) -> bool {
        if link.termination.is_empty() {
            return false;
        }
        let (cut, shared) = (&link.ticket.cut, &self.proxy.shared);
        let serves = async {
            match link.role {
                Role::Primary => {
                    // A replay that has lost its connection must not wait at the barrier.
                    shared
                        .coalescer
                        .verify_for(true, &link.member, link.generation, Instant::now())
                        .await
                }
                // The agent terminates queries that delay a promotion.
                Role::Standby | Role::Warm => shared.table.borrow().primary.is_some(),
            }
        };
        let goes_on = async {
            !cut.is_draining()
                && timeout(PROBE_TIMEOUT, self.accepts_connections(link)).await == Ok(Some(true))
                && serves.await
        };
        // A slow probe could otherwise reach the server after its restart.
        let mut table = shared.table.clone();
        let interrupted = table.wait_for(|table| table.primary.is_none());
        tokio::select! {
            biased;
            Ok(()) = async { interrupted.await.map(drop) } => false,
            goes_on = cut.during(goes_on) => goes_on == Some(true),
        }
    }

    async fn accepts_connections(&self, link: &ServerConnection) -> Option<bool> {
        let mut server = Stream::plain(link.address.as_ref()?.connect().await.ok()?);
        let mut exchange = Exchange::new(&mut server, Side::Backend, Vec::new());
        exchange.send(&self.startup.encode()).await.ok()?;
        let received = exchange.receive().await.ok()?;
        Some(match Backend::decode(received.tag, &received.body).ok()? {
            Backend::ErrorResponse(fields) => {
                let stops = [sqlstate::CANNOT_CONNECT_NOW, sqlstate::ADMIN_SHUTDOWN];
                !stops.iter().any(|code| fields.code() == code.as_bytes())
            }
            _ => true,
        })
    }
}
