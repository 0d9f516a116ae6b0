//! Abandoned connections: ends a server connection that was lost in a network failure while its
//! server keeps running.
//!
//! The server relies on TCP keepalive to notice the loss, which takes two hours by default. Until
//! then, an open transaction keeps its locks and the connection keeps its slot. The session's next
//! connection to the same server therefore kills the old one. If the client disconnects instead,
//! the router opens a connection for that purpose.
//!
//! A restarted server reuses connection IDs, so the source port must match too. If ports are
//! translated on the way, no connection is found and none is killed.

use crate::{
    address::Peer,
    attach::Opened,
    internal_query::QueryError,
    secret::Secret,
    server_connection::{Server, ServerConnection},
    session::{Delivered, Session},
};
use sempre_model::MemberId;
use sempre_route::hold::Hold;
use sempre_wire::my::status;
use std::{io, time::Duration};
use tokio::time::timeout;

/// Timeout for the cleanup after the client has disconnected.
const END_TIMEOUT: Duration = Duration::from_secs(10);

/// A lost server connection that may still exist on the server.
pub(crate) struct AbandonedConnection {
    member: MemberId,
    /// The server's connection ID.
    connection: u32,
    /// The client port that the server shows.
    port: u16,
    /// The running statement may be a commit that waits for the standbys.
    in_doubt: bool,
    /// The connection may hold locks.
    holds: bool,
}

impl AbandonedConnection {
    /// Describes the connection that `session` is losing.
    pub fn of(session: &Session<'_>) -> Option<Self> {
        let link = session.link.as_ref()?;
        // Only the client could log in again.
        if matches!(session.identity.secret, Secret::Relayed) {
            return None;
        }
        let open = session.status & status::IN_TRANSACTION != 0;
        Some(Self {
            member: link.candidate.target.member.clone(),
            connection: link.server.connection,
            port: match link.server.peer {
                Peer::Client(address) => address.port(),
                Peer::Router | Peer::Hidden(_) => link.server.local.port(),
            },
            in_doubt: session.in_doubt && session.delivered != Delivered::All,
            holds: open || session.state.migration_blocker().is_some(),
        })
    }

    /// Kills the connection if `link` leads to the same server. An error means that `link` is lost
    /// too.
    pub async fn end(&self, link: &mut ServerConnection) -> io::Result<()> {
        // Connection IDs increase while a server runs.
        if link.candidate.target.member != self.member || link.server.connection <= self.connection
        {
            return Ok(());
        }
        match self.kill(&mut link.server).await {
            Err(QueryError::Lost(error)) => Err(error),
            // For example, the connection has just ended by itself.
            Ok(()) | Err(QueryError::Failed(_)) => Ok(()),
        }
    }

    /// Every user may kill its own connections.
    async fn kill(&self, server: &mut Server) -> Result<(), QueryError> {
        let Self { connection, port, .. } = self;
        let Some([host, command]) = server.process(*connection).await? else { return Ok(()) };
        // Any other statement is killed while it runs. Otherwise it would keep the lock that it is
        // waiting for.
        if host.ends_with(format!(":{port}").as_bytes()) && (!self.in_doubt || command == b"Sleep")
        {
            // A commit may have begun in the meantime; see `kills`.
            let soft = if server.is_mariadb { " SOFT" } else { "" };
            server.ask(format!("KILL{soft} {connection}").as_bytes()).await?;
        }
        Ok(())
    }
}

impl Session<'_> {
    /// Releases the locks of an abandoned connection after the client has disconnected.
    pub async fn kill_abandoned(&mut self) {
        let Some(abandoned) = self.abandoned.take().filter(|abandoned| abandoned.holds) else {
            return;
        };
        let proxy = self.proxy;
        let shared = &proxy.shared;
        let table = shared.table.borrow().clone();
        let mut candidates = shared.sessions.next_candidates(&table, shared.mode).into_iter();
        let Some(there) = candidates.find(|there| there.target.member == abandoned.member) else {
            return;
        };
        let end = async {
            let led = Hold::new(shared).attempt(&there).await.ok()?;
            let opened = Opened::new(led, proxy, &self.listing.origin).await.ok()?;
            let mut link = opened.log_in(proxy, &mut self.identity, None).await.ok()?;
            abandoned.end(&mut link).await.ok()?;
            link.server.quit().await;
            Some(())
        };
        // If this fails, the server's TCP keepalive ends the connection.
        let _ = timeout(END_TIMEOUT, end).await;
    }
}
