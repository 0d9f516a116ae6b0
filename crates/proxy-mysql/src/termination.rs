//! Session termination: ends a session that its server has ended by `KILL`, a timeout, or `COMMIT
//! RELEASE`.
//!
//! Such a close looks the same as a crash. The router therefore connects again. If the same server
//! process responds and is still the right server, it ended the session deliberately.

use crate::{
    errors::idle_timeout,
    internal_query::QueryError,
    secret::Secret,
    server_connection::{ConnectError, Greeted, Identity, ServerConnection},
    session::{Delivered, Session, SessionEnd},
};
use sempre_route::{Role, connect, origin::Origin, replay::Ending};
use sempre_wire::my::{Failure, Head, code, packet::HEAD};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A server that has not answered the probe by then counts as lost.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for the server's own timeout, which the router's last query has postponed.
const TIMEOUT_GRACE: Duration = Duration::from_secs(2);

impl Session<'_> {
    /// Fails if the server has ended the session on purpose. The client then gets its error.
    /// Otherwise returns how the connection has ended, unless its server has outlived it.
    pub async fn check_terminated(&mut self) -> Result<Option<Ending>, SessionEnd> {
        let Some(link) = self.link.as_ref().filter(|link| link.server.channel.is_closed) else {
            return Ok(None);
        };
        let ending = link.server.channel.failure.map_or(Ending::Closed, Ending::Failed);
        let mut has_greeted = false;
        let (proxy, cut) = (self.proxy, link.ticket.cut.clone());
        let probe = probe(proxy, link, &self.identity, &self.listing.origin, &mut has_greeted);
        let is_up = cut.during(timeout(PROBE_TIMEOUT, probe)).await == Some(Ok(true));
        // During a change of primary the agents disconnect clients.
        if !is_up || cut.is_draining() || proxy.shared.table.borrow().primary.is_none() {
            return Ok((!has_greeted).then_some(ending));
        }
        tracing::debug!("the server has ended a session");
        Err(self.pass_last_error())
    }

    /// When the session exceeds `wait_timeout`, if the server cannot tell by itself.
    pub fn idle_deadline(&self) -> Option<Instant> {
        let server_knows = self.link.is_some() && !self.was_read_while_idle;
        let limit = (!server_knows).then(|| self.state.variables.wait_timeout())??;
        self.idle_since.checked_add(limit)
    }

    /// Ends a session that has exceeded `wait_timeout`. MySQL sends an error first; MariaDB does not.
    pub async fn expire(&mut self) -> SessionEnd {
        match &mut self.link {
            _ if self.is_mariadb => {}
            Some(link) => drop(timeout(TIMEOUT_GRACE, link.server.channel.fill()).await),
            None => {
                self.client.sequence = 0;
                self.client.put_packet(&idle_timeout().encode());
            }
        }
        self.pass_last_error()
    }

    fn pass_last_error(&mut self) -> SessionEnd {
        let input = self.link.as_ref().map_or(&[][..], |link| link.server.channel.input());
        let packet = Head::read(input).and_then(|head| input.get(..head.size()));
        let error = packet.filter(|packet| Failure::decode(&packet[HEAD..]).is_ok());
        if let Some(error) = error.filter(|_| self.delivered != Delivered::Torn) {
            self.client.put(error);
        }
        SessionEnd::Silent
    }
}

/// Whether the server process behind `link` still runs and admits clients. `has_greeted` is set as
/// soon as it has answered.
async fn probe(
    proxy: &super::Proxy,
    link: &ServerConnection,
    identity: &Identity,
    origin: &Origin,
    has_greeted: &mut bool,
) -> bool {
    let candidate = &link.candidate;
    let Ok((stream, host)) = connect::to_target(&candidate.target).await else { return false };
    let login = async {
        let mut greeted = Greeted::read(stream, host).await?;
        // Connection ids grow as long as a server runs.
        if greeted.greeting.connection <= link.server.connection {
            return Ok(false);
        }
        *has_greeted = true;
        proxy.headers.send(&mut greeted, origin).await?;
        if matches!(identity.secret, Secret::Relayed) {
            greeted.abandon().await;
            return Ok(true);
        }
        let mut server =
            greeted.log_in(&proxy.settings.server_tls, &mut identity.clone(), None).await?;
        let answer = server.ask("DO 0").await;
        server.quit().await;
        match answer {
            Ok(_) => Ok(true),
            Err(QueryError::Failed(failure)) => Err(ConnectError::from(failure)),
            Err(QueryError::Lost(_)) => Ok(false),
        }
    };
    let made = Instant::now();
    let is_up = match login.await {
        Ok(is_up) => is_up,
        Err(ConnectError::Login(SessionEnd::Failed(failure))) => {
            !code::UNAVAILABLE.contains(&failure.code)
        }
        Err(ConnectError::Full(_)) => true,
        Err(ConnectError::Retry(_) | ConnectError::Login(SessionEnd::Silent)) => false,
    };
    let (coalescer, member) = (&proxy.shared.coalescer, &candidate.target.member);
    // A replay that has lost its connection must not wait at the barrier.
    let verified = coalescer.verify_for(true, member, candidate.generation, made);
    is_up && (candidate.role != Role::Primary || verified.await)
}
