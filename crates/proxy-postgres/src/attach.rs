//! Attaches a session to a server: selects and verifies the server, logs in, and restores the
//! session state.

use crate::{
    Proxy,
    exchange::ExchangeError,
    final_message,
    server_connection::{Answerer, ConnectError, LoggedIn, ServerConnection, log_in},
    server_loss::{cannot_migrate, migration_error},
    session::{Session, SessionEnd},
    session_state::{Preparation, RestoreError, SavedState},
};
use sempre_route::{
    PoolMode, Role,
    hold::{Hold, HoldError, HoldReason, RoutedConnection},
    sessions::Cut,
    stats::count,
};
use sempre_wire::pg::{ErrorResponse, sqlstate, track::Statements, write};
use std::{sync::atomic::Ordering::Relaxed, time::Duration};
use tokio::time;

/// The time limit for logging in and restoring the state. The server's own login limit is 60 s.
const LOG_IN_TIMEOUT: Duration = Duration::from_secs(60);

/// Converts the failure of a held client to its error.
pub(crate) fn hold_failed(proxy: &Proxy, error: HoldError) -> SessionEnd {
    match error {
        HoldError::ClientGone => SessionEnd::Silent,
        HoldError::Refused { why, limit } => {
            count(&proxy.shared.counters.refused);
            let mode = proxy.shared.mode;
            tracing::info!(?mode, ?why, limit, "client refused");
            SessionEnd::Error(final_message::refused(mode, &why, &limit))
        }
    }
}

/// Runs `work` until it finishes, the connection is cut, or the login timeout expires.
pub(crate) async fn with_link<T>(cut: &Cut, work: impl Future<Output = Option<T>>) -> Option<T> {
    cut.during(time::timeout(LOG_IN_TIMEOUT, work)).await?.ok().flatten()
}

/// Runs `work` until it finishes, the routing table names another server, or the login timeout
/// expires.
pub(crate) async fn with_server<T>(
    led: RoutedConnection,
    work: impl AsyncFnOnce(RoutedConnection) -> Result<T, ConnectError>,
) -> Result<T, ConnectError> {
    let cut = led.ticket.cut.clone();
    cut.during(in_time(work(led))).await.unwrap_or_else(|| Err(ConnectError::replaced()))
}

/// Runs `work` with the login timeout.
pub(crate) async fn in_time<T>(
    work: impl Future<Output = Result<T, ConnectError>>,
) -> Result<T, ConnectError> {
    time::timeout(LOG_IN_TIMEOUT, work).await.unwrap_or_else(|_| {
        let limit = LOG_IN_TIMEOUT.as_secs();
        Err(ConnectError::Retry(format!("the server did not answer within {limit} s")))
    })
}

impl Session<'_> {
    /// Waits for a server and attaches the session to it.
    pub(crate) async fn attach(&mut self) -> Result<(), SessionEnd> {
        if self.link.is_none() {
            self.replay.has_passed_barrier = self.replay.claimant.is_some();
            self.find_server().await?;
            self.terminate_abandoned().await;
        }
        Ok(())
    }

    async fn find_server(&mut self) -> Result<(), SessionEnd> {
        let idle = self.activity.waiting();
        let proxy = self.proxy;
        let mut permit = self.replay.claimant.as_mut().and_then(|claimant| claimant.permit.take());
        if permit.is_none() {
            permit = Some(proxy.pools.enter(&self.pool, self.client.stream()).await?);
        }
        let preferred = self.startup.preferred_server(&proxy.shared);
        let mut warm = self.take_warm();
        while warm.is_none()
            && proxy.pools.mode != PoolMode::Off
            && let Some(link) = proxy.pools.take(&self.pool, preferred.as_ref())
        {
            if let Some(link) = self.take_pooled(link).await {
                self.set_link(ServerConnection { permit, ..link });
                return Ok(());
            }
        }
        warm = warm.or_else(|| proxy.pools.take_warm(&self.pool));
        if self.password_was_relayed() {
            return Err(cannot_migrate(
                "The router relayed the password exchange and cannot repeat the login.",
            ));
        }
        let mut hold = Hold::for_session(&proxy.shared, idle)
            .trying_first(preferred)
            .for_replay(self.replay.has_passed_barrier);
        hold.prefer(proxy.near(&self.pool, &self.startup).filter(|_| !self.lease.is_indirect()));
        loop {
            proxy.pools.evict(&self.pool.pool);
            if let Some(made) = warm.take() {
                let adopted = self.adopt(&mut hold, made).await;
                if let Some(mut link) = adopted.map_err(|n| hold_failed(proxy, n))? {
                    link.permit = permit.take();
                    self.set_link(link);
                    return Ok(());
                }
            }
            let led = hold.lead(self.client.stream()).await.map_err(|n| hold_failed(proxy, n))?;
            // A switchover may have happened during the wait.
            warm = self.take_warm();
            if warm.is_some() {
                continue;
            }
            let member = led.candidate.target.member.clone();
            let near = led.host.is_empty();
            let attached = with_server(led, async |led| self.take_over(led).await).await;
            let why = match attached {
                Ok(link) => {
                    self.set_link(ServerConnection { permit, ..link? });
                    return Ok(());
                }
                Err(ConnectError::Retry(why)) => HoldReason::NoServer(why),
                Err(ConnectError::Full(why)) => HoldReason::Full(why),
                Err(ConnectError::Refused(_) | ConnectError::Error(_)) if near => {
                    // The `local` rules of pg_hba.conf do not apply to this client.
                    tracing::debug!("server rejected a session on its Unix-domain socket");
                    self.pool.pool.require_tcp();
                    hold.prefer(None);
                    continue;
                }
                // The rules may admit the client and not the router's address.
                Err(ConnectError::Refused(_) | ConnectError::Error(_))
                    if !self.lease.is_indirect() =>
                {
                    self.lease.set_indirect(true);
                    continue;
                }
                Err(ConnectError::ClientGone) => return Err(SessionEnd::Silent),
                Err(ConnectError::Error(error)) => return Err(SessionEnd::Error(error)),
                Err(ConnectError::Refused(raw)) => {
                    return Err(SessionEnd::Raw(raw));
                }
            };
            tracing::debug!(?why, "could not migrate the session to this server");
            proxy.shared.sessions.failed(&member);
            hold.not_yet(self.client.stream(), why).await.map_err(|n| hold_failed(proxy, n))?;
        }
    }

    /// Makes `link` the session's server connection.
    pub(crate) fn set_link(&mut self, mut link: ServerConnection) {
        if self.lease.attach(link.info.number, self.split.on_standby()) {
            self.state.moved();
        }
        link.client = self.activity.number();
        if let Some(dump) = &self.lease.dump {
            dump.move_to(&link.member);
        }
        self.key.runs(Some(&link));
        self.activity.attached(&link);
        link.ticket.cut.hold();
        self.pool.pool.counts.assignments.fetch_add(1, Relaxed);
        // The connection has every statement that was prepared so far.
        self.tracker.take_synthesized_change();
        self.link = Some(link);
    }

    /// Logs in and restores the session. The inner error: another login would not help.
    async fn take_over(
        &mut self,
        led: RoutedConnection,
    ) -> Result<Result<ServerConnection, SessionEnd>, ConnectError> {
        let (proxy, startup) = (self.proxy, &self.startup);
        let (led, admission) = match self.lease.is_indirect() {
            true => startup
                .applicant()
                .admit(&proxy.shared, led, proxy.abilities())
                .await
                .map(|(led, admission)| (led, Some(admission)))?,
            false => (led, None),
        };
        let answerer = Answerer::Router(&self.secret);
        let LoggedIn { mut link, .. } =
            log_in(led, proxy, &self.pool, startup, admission.as_ref(), answerer).await?;
        self.lease.set_indirect(admission.is_some_and(|admission| admission.is_indirect()));
        match self.restore(&mut link).await {
            Ok(()) => Ok(Ok(link)),
            Err(_) if self.is_killed(&link).await => Ok(Err(SessionEnd::Raw(link.termination))),
            Err(ConnectError::Error(error)) => Ok(Err(SessionEnd::Error(error))),
            Err(error) => Err(error),
        }
    }

    /// Restores the session state on a connection, and reports changed parameters to the client.
    pub(crate) async fn restore(
        &mut self,
        link: &mut ServerConnection,
    ) -> Result<(), ConnectError> {
        self.restore_state(link).await?;
        self.report_parameters(link);
        Ok(())
    }

    /// Restores the session state on a connection.
    pub(crate) async fn restore_state(
        &mut self,
        link: &mut ServerConnection,
    ) -> Result<(), ConnectError> {
        let checked = self.check_unread_code(link).await;
        // Clients with different names use the same connections.
        let own = self.parameters.get(b"application_name").unwrap_or_default().to_vec();
        let is_own = link.client == self.activity.number() && self.lease.was_last(link.info.number);
        // Functions and triggers may have left state that no statement showed.
        let reset = link.client != 0 && !is_own;
        let name = reset || link.parameters.get(b"application_name").unwrap_or_default() != own;
        // A session that shares connections has only settings to restore, which its own connection
        // still has. Its statements are prepared on first use.
        let shares = self.shares() && !self.lease.has_private_state();
        let settings = Some(self.state.settings()).filter(|it| shares && !is_own && !it.is_empty());
        let first = Preparation { reset, name: name.then_some(&own), settings };
        let (nothing, none) = (SavedState::default(), Statements::default());
        let state = if shares { &nothing } else { &self.state };
        if self.renames() && !is_own {
            link.known.assign(self.state.settings());
        }
        let statements = if self.renames() { &none } else { self.tracker.statements() };
        let restored = match checked {
            Ok(()) => state.restore(first, statements, link).await,
            Err(error) => Err(error),
        };
        if let Err(RestoreError::Exchange(ExchangeError::Terminated(message))) = &restored {
            link.termination.clone_from(message);
        }
        let restored = restored.map_err(|error| match error {
            RestoreError::Exchange(_) | RestoreError::First => {
                ConnectError::Retry(error.to_string())
            }
            RestoreError::Refused(_) | RestoreError::Unread(_) => {
                ConnectError::Error(migration_error(&format!("{error}.")))
            }
        })?;
        for (name, value) in restored.parameters {
            link.parameters.set(&name, &value);
        }
        self.client.queue(&restored.notifications);
        Ok(())
    }

    /// Sends ParameterStatus for each parameter that differs on this connection.
    pub(crate) fn report_parameters(&mut self, link: &ServerConnection) {
        // A client of the read-write port is not notified of each transaction that a standby
        // serves.
        let split = self.proxy.standbys.is_some() && link.role == Role::Standby;
        for (name, value) in link.parameters.iter() {
            if split && name == b"in_hot_standby" {
                continue;
            }
            if self.parameters.set(name, value) {
                self.tracker.set_parameter(name, value);
                write::parameter_status(self.client.output(), name, value);
            }
        }
    }

    /// Whether the password exchange was relayed, so that the router cannot repeat the login.
    pub(crate) fn password_was_relayed(&self) -> bool {
        matches!(self.secret, super::auth::Secret::Relayed)
    }
}

/// The error for an unencrypted connection to a port that requires TLS.
pub(crate) fn not_encrypted() -> ErrorResponse {
    ErrorResponse::fatal(
        sqlstate::INVALID_AUTHORIZATION,
        "this port accepts encrypted connections only",
        "",
        "Connect with sslmode=require or a stricter mode.",
    )
}
