//! The lifecycle of a proxied client connection: login, event loop and termination.

use crate::{
    ADMIN_DATABASE, Proxy,
    access::relay,
    admin,
    attach::not_encrypted,
    final_message,
    forward::Event,
    login::{Welcome, log_in_client},
    negotiate::{Negotiated, negotiate},
    pass_through,
    pool::close_gracefully,
    replication,
    session::{Session, SessionEnd},
    startup::StartupMessage,
};
use sempre_route::{PoolMode, clients::Listing, stats::count, stream::Stream};
use sempre_wire::pg::{ErrorResponse, FirstPacket, TransactionStatus, sqlstate, write};
use std::{ops::Range, time::Duration};
use tokio::{io::AsyncWriteExt, time};

/// An idle session without a server reconnects after a pause in this range, ms, so that sessions
/// with work come first.
const RECONNECT_AFTER_MS: Range<u64> = 1_000..3_000;

/// Serves one client.
pub(crate) async fn run(client: Stream, listing: &Listing, proxy: &Proxy) {
    let mut closing = proxy.shared.closing.clone();
    // Boxed, so that an idle session does not keep the memory that only the login needs.
    let logged_in = {
        let begin = Box::pin(begin(client, listing, proxy));
        tokio::select! {
            session = begin => session,
            _ = closing.wait_for(|closing| *closing) => return,
        }
    };
    let Some(mut session) = logged_in else { return };
    session.publish_blocker();
    let over = loop {
        let event = if session.link.is_some() {
            session.forward().await
        } else {
            let next = Box::pin(session.without_server());
            tokio::select! {
                event = next => event,
                _ = closing.wait_for(|closing| *closing) => break session.stopped(),
            }
        };
        if matches!(event, Event::Shared) {
            continue;
        }
        // Boxed, because this future is large and rarely needed.
        let handle = Box::pin(handle(&mut session, event));
        tokio::select! {
            handled = handle => if let Err(over) = handled {
                break over;
            },
            _ = closing.wait_for(|closing| *closing) => break session.stopped(),
        }
    };
    Box::pin(end(*session, over)).await;
}

async fn handle(session: &mut Session<'_>, event: Event) -> Result<(), SessionEnd> {
    match event {
        Event::Shared => Ok(()),
        Event::ClientGone => Err(SessionEnd::Silent),
        Event::NeedServer => {
            session.flush().await.map_err(|_| SessionEnd::Silent)?;
            session.attach().await
        }
        Event::Split => {
            session.flush().await.map_err(|_| SessionEnd::Silent)?;
            session.split().await
        }
        Event::Cancelling => {
            session.until_cancelled().await;
            // A barrier may have been waiting for the cancel requests.
            match session.confirm_commit() {
                Some(Event::Fatal(error)) => Err(SessionEnd::Error(error)),
                _ => Ok(()),
            }
        }
        Event::SplitEnds => match session.end_split() {
            Some(Event::Fatal(error)) => Err(SessionEnd::Error(error)),
            _ => Ok(()),
        },
        Event::CheckClock { is_batch } => session.check_clock(is_batch).await,
        Event::Lost(loss) => session.lost(loss).await,
        Event::Fatal(error) => Err(SessionEnd::Error(error)),
        Event::Drain if session.is_asked_to_leave() => {
            session.give_back();
            Ok(())
        }
        Event::Drain if session.is_movable_listener() => Box::pin(session.move_listener()).await,
        Event::Drain => {
            session.leave();
            match session.migration_blocker() {
                Some(blocker) => {
                    Err(super::server_loss::cannot_migrate(&format!("The session has {blocker}.")))
                }
                None => Ok(()),
            }
        }
    }
}

impl Session<'_> {
    /// Serves the client while the session has no server connection.
    async fn without_server(&mut self) -> Event {
        if self.state.listens() {
            return Event::Fatal(crate::server_loss::migration_error(crate::listeners::GAP));
        }
        if self.proxy.pools.mode != PoolMode::Off {
            return self.forward().await;
        }
        // An administrator can see and end only a session that has a backend.
        let shared = &self.proxy.shared;
        loop {
            let pause = Duration::from_millis(rand::random_range(RECONNECT_AFTER_MS));
            if let Ok(event) = time::timeout(pause, self.forward()).await {
                return event;
            }
            let table = shared.table.borrow().clone();
            // A login for this session would delay those whose clients are waiting.
            if self.is_idle()
                && !shared.turns.has_queue()
                && !shared.sessions.next_candidates(&table, shared.mode).is_empty()
            {
                return Event::NeedServer;
            }
        }
    }

    /// Closes the server connection gracefully.
    pub(crate) fn leave(&mut self) {
        self.abandon_split();
        self.detached();
        if let Some(link) = self.link.take() {
            close_gracefully(link);
        }
    }
}

/// Releases the session's connections, and sends the final message to the client.
async fn end(mut session: Session<'_>, over: SessionEnd) {
    session.drop_warm();
    session.count_replayed();
    let speakable = session.link.as_ref().is_none_or(|link| link.scanner.at_boundary());
    match over {
        SessionEnd::Silent => session.give_back(),
        _ => {
            session.abandon_state_query();
            session.leave();
        }
    }
    session.close_standbys();
    match over {
        SessionEnd::Error(error) if speakable => session.client.queue(&error.encode()),
        SessionEnd::Raw(raw) if speakable => session.client.queue(&raw),
        _ => {}
    }
    session.client.close().await;
}

/// Runs the connection up to a completed login. `None`: the client was rejected, was served
/// otherwise, or disconnected.
async fn begin<'a>(
    client: Stream,
    listing: &'a Listing,
    proxy: &'a Proxy,
) -> Option<Box<Session<'a>>> {
    let (mut client, first, certificates) = match negotiate(client, proxy).await? {
        Negotiated::Ours(client, first, certificates) => (client, first, certificates),
        Negotiated::Passes(client, first) => {
            Box::pin(pass_through::run(client, Some(first), listing, &proxy.shared)).await;
            return None;
        }
    };
    let startup = match FirstPacket::parse(&first.bytes) {
        Ok(FirstPacket::Startup(packet)) => match &proxy.settings.relay {
            Some(relay) if relay::is_requested(relay, &packet) => {
                listing.hide();
                Box::pin(relay::serve(relay, client, &proxy.shared)).await;
                return None;
            }
            _ => StartupMessage::new(&packet, &client, listing.origin, certificates),
        },
        Ok(FirstPacket::CancelRequest { process, key }) => {
            if proxy.cancels.cancel(process, key).await {
                count(&proxy.shared.counters.cancels);
            }
            return None;
        }
        _ => return None,
    };
    listing.set_login(startup.user(), startup.database());
    let refuse = async |client: &mut Stream, error: ErrorResponse| {
        final_message::say(client, &error.encode()).await;
        None
    };
    if proxy.settings.client_tls.as_ref().is_some_and(|tls| tls.required) && !client.is_private() {
        return refuse(&mut client, not_encrypted()).await;
    }
    // A client on a private connection may send a cleartext password, which must not be relayed
    // unencrypted. Only other replication connections pass through.
    if startup.is_replication() && !client.is_private() {
        Box::pin(pass_through::run(client, Some(first), listing, &proxy.shared)).await;
        return None;
    }
    if startup.user().is_empty() {
        let error = ErrorResponse::fatal(
            sqlstate::INVALID_AUTHORIZATION,
            "no PostgreSQL user name specified in startup packet",
            "",
            "",
        );
        return refuse(&mut client, error).await;
    }
    let minor = startup.negotiated_minor();
    if startup.minor != u32::from(minor) || !startup.options.is_empty() {
        let mut answer = Vec::new();
        let options: Vec<_> = startup.options.iter().map(Vec::as_slice).collect();
        write::negotiate_protocol_version(&mut answer, minor, &options);
        client.write_all(&answer).await.ok()?;
    }
    if startup.is_replication() {
        let over = Box::pin(replication::run(&mut client, proxy, &startup, listing)).await;
        over.err()?.report(&mut client).await;
        return None;
    }
    if startup.database() == ADMIN_DATABASE.as_bytes()
        && !proxy.current.borrow().admin_users.is_empty()
    {
        Box::pin(admin::run(client, proxy, &startup)).await;
        return None;
    }
    let pool = proxy.pools.key(&startup);
    let dump = startup.join_dump(&proxy.shared);
    match log_in_client(&mut client, proxy, &startup, &pool).await {
        Ok((welcome, from_client)) => {
            // With pooling the backend of a client changes, so the router assigns the process id.
            let own = welcome.link.as_ref().filter(|_| proxy.pools.mode == PoolMode::Off);
            let key = proxy.cancels.enter(own.map(|link| link.process), minor);
            let session = Session::new(proxy, client, listing, startup, pool, key, from_client);
            let mut session = Box::new(session);
            session.lease.dump = dump;
            session.welcome(welcome);
            Some(session)
        }
        Err(end) => {
            end.report(&mut client).await;
            None
        }
    }
}

impl Session<'_> {
    /// Completes the login: sends the parameters, the cancel key and ReadyForQuery.
    fn welcome(&mut self, welcome: Welcome) {
        let Welcome { link, secret, indirect, parameters, notices } = welcome;
        self.secret = secret;
        self.lease.set_indirect(indirect);
        let out = self.client.output();
        write::authentication_ok(out);
        out.extend_from_slice(&notices);
        for (name, value) in parameters {
            write::parameter_status(self.client.output(), &name, &value);
            self.parameters.set(&name, &value);
            self.tracker.set_parameter(&name, &value);
        }
        write::backend_key_data(self.client.output(), self.key.process, &self.key.secret);
        write::ready_for_query(self.client.output(), TransactionStatus::Idle);
        if let Some(link) = link {
            self.set_link(link);
        }
    }
}
