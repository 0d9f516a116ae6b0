//! Connection warm-up: before a switchover, sessions log in to the target standby.
//!
//! After a promotion all sessions need a connection at the same time, and hundreds of logins take
//! longer than the promotion. A server keeps its sessions when it is promoted, so each session logs
//! in beforehand ([`WarmUpRuns`]). Its state is restored after the promotion, as on any new
//! connection.
//!
//! A warm connection is used only after its member was verified as the primary and the server has
//! left recovery. It is closed when the routing table names another primary, or when it stays
//! unused.

mod run;

pub(crate) use run::{WarmUpRuns, is_for_later};

use crate::{
    Proxy,
    attach::{with_link, with_server},
    auth::Secret,
    pool::{PoolKey, close_gracefully, is_silent},
    server_connection::{Answerer, ConnectError, ServerConnection, log_in},
    session::Session,
    startup::StartupMessage,
};
use run::Participant;
use sempre_route::{
    Role, connect,
    hold::{Hold, HoldError, RoutedConnection},
    local_socket::Address,
    selection::Candidate,
    stats::count,
};
use sempre_wire::pg::write;
use std::{
    pin::Pin,
    sync::{Mutex, PoisonError},
    task::{Context, Poll},
    time::Duration,
};
use tokio::time;

/// How long a login may take.
const LOG_IN_WITHIN: Duration = Duration::from_secs(5);

/// A session's warm connection.
enum Warm<'a> {
    /// The login is in progress. The lock is never waited for: it makes the future `Sync`.
    Making(Mutex<Pin<Box<dyn Future<Output = Option<ServerConnection>> + Send + 'a>>>),
    Made(Box<ServerConnection>),
}

/// The session's part in a warm-up. Boxed, because most sessions have no warm connection.
#[derive(Default)]
pub(crate) struct WarmUp<'a>(Option<Box<Warm<'a>>>);

impl Session<'_> {
    /// Opens the warm connection on request, and drives its login.
    pub(crate) fn warm_up(&mut self, context: &mut Context<'_>) {
        if self.link.as_ref().is_some_and(|link| link.ticket.cut.is_warm_up_requested()) {
            self.acknowledge_warm_up();
        }
        if let Some(Warm::Making(making)) = self.warm_up.0.as_deref_mut() {
            let making = making.get_mut().unwrap_or_else(PoisonError::into_inner);
            let Poll::Ready(made) = making.as_mut().poll(context) else { return };
            self.warm_up.0 = None;
            let Some(made) = made else { return };
            if self.lends() {
                return self.proxy.pools.put_warm(&self.pool, made);
            }
            if let Some(link) = self.link.as_ref().filter(|link| link.info.checks.has_run()) {
                // This plans the state query now. During the switchover, clients would wait for the
                // planning.
                link.info.checks.ask();
            }
            self.warm_up.0 = Some(Box::new(Warm::Made(Box::new(made))));
        }
        if let Some(Warm::Made(made)) = self.warm_up.0.as_deref()
            && made.ticket.cut.poll(context).is_some()
        {
            self.drop_warm();
        }
    }

    fn acknowledge_warm_up(&mut self) {
        if let Some(Warm::Made(made)) = self.warm_up.0.as_deref()
            && made.ticket.cut.reason().is_some()
        {
            // The connection is left over from an earlier switchover.
            self.drop_warm();
        }
        let can = !self.password_was_relayed()
            && !self.lease.is_indirect()
            && self.migration_blocker().is_none();
        if let Some(run) = self.proxy.warm_ups.now().filter(|_| can && self.warm_up.0.is_none()) {
            let (startup, secret, pool) =
                (self.startup.clone(), self.secret.clone(), self.pool.clone());
            let making = Box::pin(make(self.proxy, run.begin(), startup, secret, pool));
            self.warm_up.0 = Some(Box::new(Warm::Making(Mutex::new(making))));
        }
        // Acknowledged last, because the run waits only for sessions that are called or logging in.
        if let Some(link) = &self.link {
            if self.state.listens() {
                // The state query announces the listener to the primary's agent.
                link.info.checks.ask();
            }
            link.ticket.cut.acknowledge_warm_up();
        }
    }

    /// Closes the warm connection.
    pub(crate) fn drop_warm(&mut self) {
        if let Some(Warm::Made(made)) = self.warm_up.0.take().map(|warm| *warm) {
            close_gracefully(*made);
        }
    }

    /// Takes the session's warm connection, unless the old primary still serves.
    pub(crate) fn take_warm(&mut self) -> Option<ServerConnection> {
        if is_for_later(&self.proxy.shared.table.borrow()) {
            return None;
        }
        match *self.warm_up.0.take()? {
            Warm::Made(made) => Some(*made),
            Warm::Making(_) => None,
        }
    }

    /// Takes the warm connection during a drain. A session without one logs in to the target now.
    pub(crate) async fn take_or_open_warm(&mut self) -> Option<ServerConnection> {
        if let Some(link) = self.take_warm().filter(|link| link.ticket.cut.reason().is_none()) {
            return Some(link);
        }
        let table = self.proxy.shared.table.borrow().clone();
        let (target, generation) = (table.warm.clone()?, table.generation);
        let candidate = Candidate { target, role: Role::Warm, generation };
        let indirect = self.lease.is_indirect();
        let link = open(self.proxy, &candidate, &self.startup, &self.secret, &self.pool, indirect);
        time::timeout(LOG_IN_WITHIN, link).await.ok()?.ok()
    }

    /// Makes `link` the session's warm connection.
    pub(crate) fn keep_warm(&mut self, link: ServerConnection) {
        self.warm_up.0 = Some(Box::new(Warm::Made(Box::new(link))));
    }

    /// Waits until the server of the warm connection is the primary, and restores the session on
    /// it. `None`: the connection is unusable.
    pub(crate) async fn adopt(
        &mut self,
        hold: &mut Hold<'_>,
        mut link: ServerConnection,
    ) -> Result<Option<ServerConnection>, HoldError> {
        let led =
            hold.route_to_warm(self.client.stream(), &link.ticket, &link.member, link.born).await?;
        // The connection of a listening session may have notifications already.
        let fits =
            link.epoch == self.pool.pool.epoch() && (self.state.listens() || is_silent(&mut link));
        let Some(candidate) = led.filter(|_| fits) else {
            close_gracefully(link);
            return Ok(None);
        };
        (link.role, link.generation) = (Role::Primary, candidate.generation);
        let cut = link.ticket.cut.clone();
        let restored = with_link(&cut, async {
            self.restore_state(&mut link).await.ok()?;
            // The first answer on the connection reports that the server has left recovery.
            if !has_left_recovery(&link) {
                read_parameters(&mut link).await?;
            }
            has_left_recovery(&link).then(|| self.report_parameters(&link))
        });
        if restored.await.is_none() {
            close_gracefully(link);
            return Ok(None);
        }
        count(&self.proxy.shared.counters.warm_used);
        Ok(Some(link))
    }
}

fn has_left_recovery(link: &ServerConnection) -> bool {
    link.parameters.get(b"in_hot_standby") == Some(b"off")
}

/// Makes the server report its changed parameters. `None`: the connection is lost.
async fn read_parameters(link: &mut ServerConnection) -> Option<()> {
    let mut sync = Vec::new();
    write::sync(&mut sync);
    link.ask(&sync).await.map(drop)
}

/// Logs in on the standby, as a part of a warm-up run.
async fn make(
    proxy: &Proxy,
    participants: Participant,
    startup: StartupMessage,
    secret: Secret,
    pool: PoolKey,
) -> Option<ServerConnection> {
    let run = &participants.0;
    let _turn = run.turn().await?;
    let candidate = run.candidate.clone();
    let logged_in = open(proxy, &candidate, &startup, &secret, &pool, false);
    let why = match time::timeout(LOG_IN_WITHIN, logged_in).await {
        Ok(Ok(link)) => {
            count(&proxy.shared.counters.warm_made);
            return Some(link);
        }
        Ok(Err(ConnectError::Retry(why) | ConnectError::Full(why))) => why,
        Ok(Err(ConnectError::Error(error))) => error.message.to_string(),
        Ok(Err(ConnectError::Refused(_) | ConnectError::ClientGone)) => {
            "the standby rejected the login".into()
        }
        Err(_) => "the standby did not respond".into(),
    };
    tracing::info!(member = %candidate.target.member, why, "could not open a warm connection");
    run.failed();
    None
}

/// Logs in on the standby. `indirect`: see [`crate::access::Admission::is_indirect`].
async fn open(
    proxy: &Proxy,
    candidate: &Candidate,
    startup: &StartupMessage,
    secret: &Secret,
    pool: &PoolKey,
    indirect: bool,
) -> Result<ServerConnection, ConnectError> {
    let ticket = proxy.shared.sessions.enter(candidate).ok_or_else(ConnectError::replaced)?;
    let (server, host) =
        connect::to_target(&candidate.target).await.map_err(ConnectError::Retry)?;
    ticket.over(host);
    let (host, address) = (host.to_owned(), server.peer_addr().ok().map(Address::Tcp));
    let mut led = RoutedConnection {
        server,
        ticket,
        candidate: candidate.clone(),
        host,
        address,
        is_replay: false,
    };
    let mut admission = None;
    if indirect {
        let admitted = startup.applicant().admit(&proxy.shared, led, proxy.abilities()).await?;
        (led, admission) = (admitted.0, Some(admitted.1));
    }
    let admission = admission.as_ref();
    let logged_in = with_server(led, async |led| {
        log_in(led, proxy, pool, startup, admission, Answerer::Router(secret)).await
    });
    Ok(logged_in.await?.link)
}
