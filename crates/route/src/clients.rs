//! The list of a router's clients, with their addresses and backends.

use crate::{lock, origin::Origin};
use sempre_model::{MemberId, sessions::MigrationBlocker};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::SystemTime,
};

/// A snapshot of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedClient {
    /// Its address. None: it uses a Unix-domain socket.
    pub address: Option<SocketAddr>,
    /// The load balancer that stated the address.
    pub balancer: Option<SocketAddr>,
    /// When it connected.
    pub connected: SystemTime,
    /// Empty until the router has seen the login.
    pub user: String,
    /// The database named at login.
    pub database: String,
    /// None: it has no server connection at present.
    pub backend: Option<RoutedBackend>,
    /// Why a switchover would end the session.
    pub blocker: Option<MigrationBlocker>,
}

/// The server connection of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedBackend {
    /// The member that runs the server.
    pub member: MemberId,
    /// The process id (PostgreSQL) or connection id (MariaDB, MySQL), if the router has seen it.
    pub id: Option<u32>,
    /// The router's end of the connection, as the server sees it. None: a Unix-domain socket.
    pub source: Option<SocketAddr>,
}

/// All clients of one router.
#[derive(Default)]
pub(crate) struct Clients {
    next: AtomicU64,
    all: Mutex<BTreeMap<u64, Arc<Mutex<RoutedClient>>>>,
}

impl Clients {
    pub fn enter(self: &Arc<Self>, origin: Origin) -> Listing {
        let client = Arc::new(Mutex::new(RoutedClient {
            address: origin.address,
            balancer: origin.balancer,
            connected: SystemTime::now(),
            user: String::new(),
            database: String::new(),
            backend: None,
            blocker: None,
        }));
        let number = self.next.fetch_add(1, Relaxed);
        lock(&self.all).insert(number, client.clone());
        Listing { origin, clients: self.clone(), number, client }
    }

    /// Oldest first.
    pub fn list(&self) -> Vec<RoutedClient> {
        lock(&self.all).values().map(|client| lock(client).clone()).collect()
    }
}

/// A client's entry in the list. Dropping it removes the entry.
pub struct Listing {
    /// Where the client connects from.
    pub origin: Origin,
    clients: Arc<Clients>,
    number: u64,
    client: Arc<Mutex<RoutedClient>>,
}

impl Listing {
    /// Records the user and database of the login.
    pub fn set_login(&self, user: &[u8], database: &[u8]) {
        let mut client = lock(&self.client);
        client.user = String::from_utf8_lossy(user).into_owned();
        client.database = String::from_utf8_lossy(database).into_owned();
    }

    /// Removes the entry: the connection is not a client's.
    pub fn hide(&self) {
        lock(&self.clients.all).remove(&self.number);
    }

    /// Records why the session cannot migrate at present.
    pub fn set_blocker(&self, blocker: Option<MigrationBlocker>) {
        lock(&self.client).blocker = blocker;
    }

    /// Records the current server connection.
    pub fn set_backend(&self, backend: Option<RoutedBackend>) {
        lock(&self.client).backend = backend;
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.hide();
    }
}
