//! Session start: login, COM_CHANGE_USER and COM_RESET_CONNECTION.

use crate::{
    Proxy,
    attach::{Purpose, ServerSearch},
    channel::Channel,
    handshake::{Handshake, begin, malformed, recover_secret, refuse},
    secret::Secret,
    server_connection::Identity,
    session::{Delivered, Session, SessionEnd},
    state::State,
    statements::Statements,
};
use sempre_route::{clients::Listing, stream::Stream};
use sempre_wire::my::{Done, command, status};
use tokio::time::Instant;

/// The status flags that outlast one answer.
const KEPT_STATUS: u16 = status::LASTING | status::IN_TRANSACTION;

/// Authenticates a client and creates its session. Returns `None` if the client was refused or has
/// disconnected.
pub(crate) async fn log_in<'a>(
    client: Stream,
    listing: &'a Listing,
    proxy: &'a Proxy,
) -> Option<Box<Session<'a>>> {
    let (mut client, origin) = (Channel::new(client), &listing.origin);
    // The server connection comes first, so that the greeting has its id.
    let opened = match ServerSearch::new(proxy, origin).open(&client).await {
        Ok(opened) => opened,
        Err(not) => return refuse(&mut client, not).await,
    };
    let greeting = &opened.server.greeting;
    let registration = proxy.kills.enter(greeting.connection);
    let begun = async {
        let mut begun = begin(client, proxy, greeting).await?;
        listing.set_login(&begun.login.user, &begun.login.database);
        match recover_secret(&mut begun.client, proxy, origin, &begun.login, &begun.scramble).await
        {
            Ok(secret) => Some((begun, secret.unwrap_or(Secret::Relayed))),
            Err(not) => refuse(&mut begun.client, not).await,
        }
    };
    let Some((Handshake { mut client, login, scramble, certificate }, secret)) = begun.await else {
        opened.server.abandon().await;
        return None;
    };
    let (mut identity, mut state) =
        (Identity::new(login, secret, &client.stream), State::default());
    let mut search = ServerSearch::new(proxy, origin);
    let link =
        search.link(Some(opened), &mut client, &mut identity, (&mut state, Purpose::Login), None);
    let link = match link.await {
        Ok(link) => link,
        Err(not) => return refuse(&mut client, not).await,
    };
    let mut session = Box::new(Session {
        proxy,
        client,
        identity,
        listing,
        registration,
        is_mariadb: link.server.is_mariadb,
        idle_since: Instant::now(),
        idle_before: std::time::Duration::ZERO,
        was_read_while_idle: false,
        link: None,
        abandoned: None,
        attachment: 0,
        state,
        statements: Statements::default(),
        status: 0,
        wrote: false,
        recording: Default::default(),
        precedence: None,
        has_passed_barrier: false,
        autocommit: None,
        writes_directly: false,
        deferred: false,
        trace: None,
        transaction_lost: false,
        in_doubt: false,
        delivered: Delivered::All,
        scramble,
    });
    session.set_link(link);
    let certificate_proof = match (&session.identity.secret, certificate) {
        (Secret::Native(key), Some(certificate)) => key.vouch(&scramble, &certificate),
        _ => Vec::new(),
    };
    session.put_ok(certificate_proof);
    session.client.flush().await.ok()?;
    Some(session)
}

impl Session<'_> {
    /// Queues an OK packet.
    pub fn put_ok(&mut self, info: Vec<u8>) {
        let done = Done { status: self.status & KEPT_STATUS, info, ..Done::default() };
        self.client.put_packet(&done.encode(self.identity.login.capabilities));
    }

    /// Starts a new session on the connection, possibly as another user.
    pub async fn change_user(&mut self, body: &[u8]) -> Result<(), SessionEnd> {
        let login = self.identity.login.change(body);
        let mut login = login.map_err(|error| malformed(self.proxy, &error))?;
        // The client may have used any earlier scramble for its proof, so force a new challenge.
        login.plugin = b"-".to_vec();
        if let Some(link) = self.take_link() {
            link.server.quit().await;
        }
        (self.state, self.statements, self.transaction_lost, self.deferred) = Default::default();
        self.recording = Default::default();
        let (proxy, origin) = (self.proxy, &self.listing.origin);
        self.listing.set_login(&login.user, &login.database);
        let secret =
            recover_secret(&mut self.client, proxy, origin, &login, &self.scramble).await?;
        self.identity =
            Identity::new(login, secret.unwrap_or(Secret::Relayed), &self.client.stream);
        let (state, abandoned) = ((&mut self.state, Purpose::Login), self.abandoned.as_ref());
        let mut search = ServerSearch::new(proxy, origin);
        let link =
            search.link(None, &mut self.client, &mut self.identity, state, abandoned).await?;
        self.set_link(link);
        self.put_ok(Vec::new());
        Ok(())
    }

    /// Resets the session to its state after login.
    pub async fn reset(&mut self) -> Result<(), SessionEnd> {
        self.state.reset();
        (self.statements, self.transaction_lost, self.deferred) = Default::default();
        self.recording = Default::default();
        if let Some(link) = &mut self.link {
            let cut = link.ticket.cut.clone();
            let server = &mut link.server;
            let reset = async {
                server.command(vec![command::RESET_CONNECTION]).await?;
                self.state.start(server, &self.proxy.catalogs).await
            };
            let reset = cut.during(reset).await;
            self.status = server.status;
            if !matches!(reset, Some(Ok(()))) {
                // The next server connection starts in that state anyway.
                self.state.reset();
                self.lost(cut.reason()).await?;
            }
        }
        self.status &= !status::IN_TRANSACTION;
        self.transaction_lost = false;
        self.put_ok(Vec::new());
        Ok(())
    }
}
