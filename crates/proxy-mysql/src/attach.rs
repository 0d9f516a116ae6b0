//! Server attachment: finds a server for a session and logs in, holding the client while there is
//! none.

use crate::{
    Proxy,
    abandoned::AbandonedConnection,
    address::{self, Peer},
    auth::RelayedClient,
    channel::Channel,
    errors::{dump_server_left_out, hidden_address, lost_state},
    exchange::is_out_of_group,
    handshake::hold_failed,
    internal_query::QueryError,
    secret::Secret,
    server_connection::{ConnectError, Greeted, Identity, ServerConnection},
    session::SessionEnd,
    state::State,
};
use sempre_model::MemberId;
use sempre_route::{
    Mode,
    affinity::Affinity,
    hold::{Hold, HoldReason, RoutedConnection},
    origin::Origin,
    selection::Candidate,
    sessions::{Cut, Ticket},
};
use sempre_wire::my::code;
use std::time::Duration;
use tokio::time;

/// Timeout for a server's greeting, or for a login with state restoration.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The programs that lock tables on one connection while their other connections begin snapshots.
/// On different servers, such a dump would be inconsistent without an error.
const PARALLEL_DUMPS: [&[u8]; 2] = [b"mydumper", b"mysqlsh"];

/// A connection to the selected server, before the login.
pub(crate) struct Opened {
    pub server: Greeted,
    ticket: Ticket,
    candidate: Candidate,
}

impl Opened {
    pub async fn new(
        led: RoutedConnection,
        proxy: &Proxy,
        origin: &Origin,
    ) -> Result<Self, ConnectError> {
        let mut server = Greeted::read(led.server, &led.host).await?;
        proxy.headers.send(&mut server, origin).await?;
        Ok(Self { server, ticket: led.ticket, candidate: led.candidate })
    }

    /// Logs in. `client` answers the server's challenges if the router does not know the password.
    pub async fn log_in(
        self,
        proxy: &Proxy,
        identity: &mut Identity,
        client: Option<&mut Channel>,
    ) -> Result<ServerConnection, ConnectError> {
        let Self { server, ticket, candidate } = self;
        let comes_plain = client.is_some() && !identity.encrypted;
        let client = client.map(|channel| RelayedClient::new(channel, proxy));
        let remote = server.remote;
        let server = match server.log_in(&proxy.settings.server_tls, identity, client).await {
            Err(ConnectError::Login(SessionEnd::Failed(failure)))
                if address::is_rejection(&failure) =>
            {
                proxy.headers.rejected(remote);
                Err(ConnectError::Retry(String::from_utf8_lossy(&failure.message).into_owned()))
            }
            Err(error @ ConnectError::Retry(_)) => {
                proxy.headers.forget(remote);
                Err(error)
            }
            result => result,
        }?;
        if comes_plain && let Secret::Clear(password) = &identity.secret {
            proxy.password_cache.remember(&identity.login.user, password);
        }
        Ok(ServerConnection { server, ticket, candidate, _dump: None })
    }
}

/// What a new server connection is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Login,
    Migration,
}

/// One search for a server, within one `route_hold_timeout_ms`.
pub(crate) struct ServerSearch<'a> {
    proxy: &'a Proxy,
    origin: &'a Origin,
    hold: Hold<'a>,
}

impl<'a> ServerSearch<'a> {
    pub fn new(proxy: &'a Proxy, origin: &'a Origin) -> Self {
        Self { proxy, origin, hold: Hold::new(&proxy.shared) }
    }

    /// Like [`Self::new`], for a session that had been `idle` for this long. For `is_replay`, see
    /// [`Hold::for_replay`].
    pub fn for_session(
        proxy: &'a Proxy,
        origin: &'a Origin,
        idle: Duration,
        is_replay: bool,
    ) -> Self {
        Self { proxy, origin, hold: Hold::for_session(&proxy.shared, idle).for_replay(is_replay) }
    }

    /// Joins the group of a parallel dump on the read-only port.
    fn join_dump(&self, identity: &Identity) -> Option<Affinity> {
        let (port, program) = (&self.proxy.shared, identity.login.attribute(b"program_name")?);
        let is_dump = port.mode == Mode::ReadOnly && PARALLEL_DUMPS.contains(&program);
        is_dump.then(|| port.affinities.join(self.origin, program.to_vec(), &[]))
    }

    /// Connects to a server and reads its greeting.
    pub async fn open(&mut self, client: &Channel) -> Result<Opened, SessionEnd> {
        loop {
            let led = self.hold.lead(&client.stream).await;
            let led = led.map_err(|not| hold_failed(self.proxy, not))?;
            let (cut, member) = (led.ticket.cut.clone(), led.candidate.target.member.clone());
            match step(&cut, Opened::new(led, self.proxy, self.origin)).await {
                Ok(opened) => return Ok(opened),
                Err(error) => self.wait(client, &member, error).await?,
            }
        }
    }

    /// Logs in, on `opened` if given, and reads or restores the state. Kills `abandoned` if it is on the
    /// same server.
    pub async fn link(
        &mut self,
        mut opened: Option<Opened>,
        client: &mut Channel,
        identity: &mut Identity,
        (state, purpose): (&mut State, Purpose),
        abandoned: Option<&AbandonedConnection>,
    ) -> Result<ServerConnection, SessionEnd> {
        let proxy = self.proxy;
        loop {
            let dump = self.join_dump(identity);
            let wanted = dump.as_ref().filter(|_| opened.is_none()).and_then(Affinity::member);
            self.hold.try_first(wanted.clone());
            let opened = match opened.take() {
                Some(opened) => opened,
                None => self.open(client).await?,
            };
            let (cut, member) = (opened.ticket.cut.clone(), opened.candidate.target.member.clone());
            if dump.as_ref().is_some_and(|dump| !dump.claim(&member)) {
                opened.server.abandon().await;
                match wanted {
                    Some(wanted) => return Err(SessionEnd::Failed(dump_server_left_out(&wanted))),
                    None => continue,
                }
            }
            let attempt = async {
                let asked = matches!(identity.secret, Secret::Relayed).then_some(&mut *client);
                let mut link = opened.log_in(proxy, identity, asked).await?;
                if let Some(abandoned) = abandoned {
                    abandoned.end(&mut link).await?;
                }
                let prepared = match purpose {
                    Purpose::Login => state.start(&mut link.server, &proxy.catalogs).await,
                    Purpose::Migration => state.restore(&mut link.server, &proxy.catalogs).await,
                };
                prepared.map_err(|error| not_ready(error, purpose))?;
                if let (Peer::Hidden(address), Purpose::Login) = (link.server.peer, purpose)
                    && !state.account.as_ref().is_some_and(|name| address::matches(name, address))
                {
                    link.server.quit().await;
                    return Err(hidden_address(&identity.login.user, address).into());
                }
                Ok(link)
            };
            match step(&cut, attempt).await {
                Ok(link) => return Ok(ServerConnection { _dump: dump, ..link }),
                Err(error) => self.wait(client, &member, error).await?,
            }
        }
    }

    /// Waits before the next attempt, unless the error is final.
    async fn wait(
        &mut self,
        client: &Channel,
        member: &MemberId,
        error: ConnectError,
    ) -> Result<(), SessionEnd> {
        let why = match error {
            ConnectError::Login(not) => return Err(not),
            ConnectError::Retry(why) => HoldReason::NoServer(why),
            ConnectError::Full(why) => HoldReason::Full(why),
        };
        tracing::debug!(%member, ?why, "could not connect a session to this member");
        self.proxy.shared.sessions.failed(member);
        self.hold.not_yet(&client.stream, why).await.map_err(|not| hold_failed(self.proxy, not))
    }
}

async fn step<T>(
    cut: &Cut,
    work: impl Future<Output = Result<T, ConnectError>>,
) -> Result<T, ConnectError> {
    match cut.during(time::timeout(STEP_TIMEOUT, work)).await {
        Some(Ok(result)) => result,
        Some(Err(_)) => Err(ConnectError::Retry("the server did not respond in time".into())),
        None => {
            Err(ConnectError::Retry("the server was replaced during the connection attempt".into()))
        }
    }
}

fn not_ready(error: QueryError, purpose: Purpose) -> ConnectError {
    match error {
        QueryError::Lost(error) => error.into(),
        QueryError::Failed(failure) if purpose == Purpose::Login && !is_out_of_group(&failure) => {
            failure.into()
        }
        QueryError::Failed(failure) => {
            let what = String::from_utf8_lossy(&failure.message);
            match code::UNAVAILABLE.contains(&failure.code) {
                true => ConnectError::Retry(what.into_owned()),
                false => lost_state(&what).into(),
            }
        }
    }
}
