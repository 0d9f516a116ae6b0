//! The status and statistics of a session, as the admin database, REST API and metrics show them.

use crate::{
    pool::{ClientEntry, ClientState, Counts, Meter},
    server_connection::ServerConnection,
};
use sempre_route::clients::Listing;
use std::{sync::atomic::Ordering::Relaxed, time::Duration};

/// Keeps the session's entries in the pool registry and in the router's client list consistent.
pub(crate) struct Activity<'a> {
    entry: ClientEntry,
    listing: &'a Listing,
    meter: Meter,
}

impl<'a> Activity<'a> {
    pub fn new(entry: ClientEntry, listing: &'a Listing) -> Self {
        Self { entry, listing, meter: Meter::default() }
    }

    /// The number of the client in the pool registry.
    pub fn number(&self) -> u64 {
        self.entry.info.number
    }

    /// Notes that the session waits for a server connection. Returns how long it had been idle.
    pub fn waiting(&self) -> Duration {
        let idle = self.meter.idle().unwrap_or_else(|| self.entry.info.times.since_request());
        self.entry.info.waits();
        idle
    }

    pub fn attached(&self, link: &ServerConnection) {
        self.listing.set_backend(Some(link.backend()));
        self.entry.info.is(ClientState::Active);
        self.entry.info.server.store(link.info.number, Relaxed);
        link.info.used_by(self.number());
    }

    pub fn set_blocker(&self, blocker: Option<sempre_model::sessions::MigrationBlocker>) {
        self.listing.set_blocker(blocker);
    }

    pub fn detached(&self) {
        self.entry.info.is(ClientState::Idle);
        self.listing.set_backend(None);
    }

    /// Notes that a client message is sent to the server.
    pub fn message_sent(&mut self, link: Option<&ServerConnection>) {
        let Some(now) = self.meter.sent() else { return };
        self.entry.info.times.asked(now);
        if let Some(link) = link {
            link.info.times.asked(now);
        }
    }

    /// Notes ReadyForQuery. `idle`: no transaction is open.
    pub fn request_ended(&mut self, counts: &Counts, idle: bool) {
        self.meter.ready(counts, idle);
    }

    /// Discards the measurements of in-flight work.
    pub fn server_lost(&mut self) {
        self.meter.forget();
    }

    /// Publishes the number of the client's prepared statements.
    pub fn set_prepared(&self, statements: usize) {
        self.entry.info.prepared.store(statements, Relaxed);
    }
}
