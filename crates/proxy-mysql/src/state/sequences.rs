//! The lists of MariaDB's sequences, cached for all sessions of a router.
//!
//! The server reads the definition of every table to list the sequences. A short list is read on a
//! session's connection. A long one is read on a separate connection, so that no client waits.

use crate::{
    Proxy,
    internal_query::{QueryError, Value},
    server_connection::{Greeted, Identity, Server},
};
use sempre_route::origin::Origin;
use sempre_wire::my::quote::raw_identifier;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{
    net::TcpStream,
    sync::Mutex,
    time::{Instant, timeout},
};

/// A list is used for this multiple of the time that it took to read.
const AGE_FACTOR: u32 = 100;
/// The time limit on a session's connection, seconds.
const INLINE_TIMEOUT_S: &str = "0.25";
/// The server's error for that limit.
const STATEMENT_TIMEOUT: u16 = 1969;
/// The time limit on a separate connection. An expired list is used for as long while it is read
/// again.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(600);
/// The delay after a read on a separate connection has failed.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Quoted names. `None` while a long list has not been read.
type Names = Option<Arc<[Vec<u8>]>>;
/// An account and its current role.
type Viewer = (Value, Value);

/// The sequences that one viewer sees.
struct List {
    names: Names,
    expires: Instant,
    /// It is too long for a session's connection.
    is_long: bool,
    /// A separate connection is reading it.
    is_being_read: bool,
}

impl List {
    fn set(&mut self, names: Arc<[Vec<u8>]>, began: Instant) {
        (self.names, self.expires) = (Some(names), Instant::now() + began.elapsed() * AGE_FACTOR);
    }
}

/// See the module. A list is locked during a read on a session's connection, so that many sessions
/// cause one query.
#[derive(Default)]
pub(super) struct Sequences(Mutex<HashMap<Viewer, Arc<Mutex<List>>>>);

/// A long list that must be read again.
pub(crate) struct ExpiredList {
    list: Arc<Mutex<List>>,
    role: Value,
}

impl Sequences {
    /// The sequences that `viewer` sees, and the list if the caller must have it read.
    pub(super) async fn of(
        &self,
        server: &mut Server,
        viewer: Viewer,
    ) -> Result<(Names, Option<ExpiredList>), QueryError> {
        let (role, shared) = (viewer.1.clone(), self.list_of(viewer).await);
        let mut list = shared.lock().await;
        let began = Instant::now();
        if began >= list.expires && !list.is_long {
            match read(server, INLINE_TIMEOUT_S).await {
                Err(QueryError::Failed(failure)) if failure.code == STATEMENT_TIMEOUT => {
                    list.is_long = true;
                }
                names => list.set(names?, began),
            }
        }
        let is_due = list.is_long && began >= list.expires && !list.is_being_read;
        Ok((list.names.clone(), is_due.then(|| ExpiredList { list: shared.clone(), role })))
    }

    async fn list_of(&self, viewer: Viewer) -> Arc<Mutex<List>> {
        let (mut all, now) = (self.0.lock().await, Instant::now());
        let is_recent = |list: &List| now < list.expires + BACKGROUND_TIMEOUT;
        all.retain(|_, list| {
            Arc::strong_count(list) > 1 || list.try_lock().is_ok_and(|list| is_recent(&list))
        });
        let empty = || List { names: None, expires: now, is_long: false, is_being_read: false };
        all.entry(viewer).or_insert_with(|| Arc::new(Mutex::new(empty()))).clone()
    }
}

impl ExpiredList {
    /// Reads the list in a task, on a new connection to the server of `like`.
    pub fn read(self, like: &Server, mut identity: Identity, origin: Origin, proxy: &Proxy) {
        let (remote, host) = (like.remote, like.host.clone());
        let (headers, tls) = (proxy.headers.clone(), proxy.settings.server_tls.clone());
        identity.login.database.clear();
        let role = self.role.as_deref().map_or(b"NONE".to_vec(), raw_identifier);
        let names = async move {
            let stream = TcpStream::connect(remote).await.ok()?;
            let mut greeted = Greeted::read(stream, &host).await.ok()?;
            headers.send(&mut greeted, &origin).await.ok()?;
            let mut server = greeted.log_in(&tls, &mut identity, None).await.ok()?;
            server.ask([b"SET ROLE ", &role[..]].concat()).await.ok()?;
            let names = read(&mut server, &BACKGROUND_TIMEOUT.as_secs().to_string()).await;
            server.quit().await;
            names.ok()
        };
        tokio::spawn(async move {
            let began = Instant::now();
            {
                let mut list = self.list.lock().await;
                if began < list.expires || std::mem::replace(&mut list.is_being_read, true) {
                    return;
                }
            }
            let names = timeout(BACKGROUND_TIMEOUT, names).await.ok().flatten();
            let mut list = self.list.lock().await;
            list.is_being_read = false;
            match names {
                Some(names) => list.set(names, began),
                None => {
                    tracing::warn!(server = %remote, "could not list the sequences of an account");
                    (list.names, list.expires) = (None, Instant::now() + RETRY_DELAY);
                }
            }
        });
    }
}

async fn read(server: &mut Server, timeout_s: &str) -> Result<Arc<[Vec<u8>]>, QueryError> {
    let list = format!(
        "SET STATEMENT max_statement_time={timeout_s},sql_big_selects=1,lock_wait_timeout=0 FOR \
         SELECT CAST(TABLE_SCHEMA AS BINARY),CAST(TABLE_NAME AS BINARY) FROM information_schema.TABLES \
         WHERE TABLE_SCHEMA NOT IN ('information_schema','mysql','performance_schema','sys') \
         AND TABLE_TYPE='SEQUENCE' LIMIT 1000000"
    );
    let quoted = |row: Vec<Value>| {
        row.iter().flatten().map(|part| raw_identifier(part)).collect::<Vec<_>>().join(&b'.')
    };
    Ok(server.ask(list).await?.rows.into_iter().map(quoted).collect())
}
