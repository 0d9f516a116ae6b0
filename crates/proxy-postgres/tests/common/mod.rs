//! Two real, independent PostgreSQL servers ("old" and "new"), and a router in front of them.

#![allow(dead_code)] // each test file uses its part

pub mod tls;

pub use sempre_test_support::{
    postgres::{Server, program},
    route::*,
};

use sempre_proxy_postgres::{PassThrough, ProxySettings};
use sempre_route::{Frontend, Mode, Standby, Table, Target, Threads};
use std::{
    net::SocketAddr,
    path::Path,
    process::{Command, Output, Stdio},
    sync::{Arc, Mutex, Weak},
    time::{Duration, Instant},
};
use tokio::{io::AsyncReadExt, net::TcpStream};

/// Two servers.
pub struct Pair {
    pub old: Server,
    pub new: Server,
}

static PAIR: Mutex<Weak<Pair>> = Mutex::new(Weak::new());

/// The pair that all currently running tests share. The last test removes it.
pub fn pair() -> Arc<Pair> {
    let mut shared = PAIR.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    if let Some(pair) = shared.upgrade() {
        return pair;
    }
    let new = std::thread::spawn(|| Server::new("new"));
    let pair = Arc::new(Pair { old: Server::new("old"), new: new.join().unwrap() });
    *shared = Arc::downgrade(&pair);
    pair
}

/// Routers for PostgreSQL.
pub trait PostgresRouter {
    fn start(mode: Mode, table: Table) -> Routed {
        Routed::start_in(PassThrough, mode, table)
    }

    /// A router that migrates sessions.
    fn proxy(table: Table) -> Routed {
        Routed::start_in(ProxySettings::default(), Mode::ReadWrite, table)
    }

    /// A router that also listens on a Unix-domain socket in this directory, and its connection
    /// string.
    fn by_socket(folder: &Path, style: impl Frontend, server: Target) -> (Routed, String) {
        let (threads, table) = (Threads::current(), table(1, Some(server)));
        let routed = Routed::start_with(Some(folder), &threads, style, Mode::ReadWrite, table);
        let (folder, port) = (folder.display(), routed.address.port());
        (routed, format!("host={folder} port={port} user=postgres dbname=postgres"))
    }

    /// A connection string without TLS.
    fn plain(&self) -> String;
}

impl PostgresRouter for Routed {
    fn plain(&self) -> String {
        dsn(self.address, "disable")
    }
}

pub fn dsn(address: SocketAddr, sslmode: &str) -> String {
    format!(
        "host={} port={} user=postgres dbname=postgres sslmode={sslmode}",
        address.ip(),
        address.port()
    )
}

pub fn standby(server: &Server, lag_bytes: u64) -> Standby {
    Standby { target: server.target(), lag_bytes, follows: true }
}

/// Connects with tokio-postgres, without TLS.
pub async fn connect(
    dsn: &str,
) -> Result<
    (tokio_postgres::Client, tokio::task::JoinHandle<Result<(), tokio_postgres::Error>>),
    tokio_postgres::Error,
> {
    let (client, connection) = tokio_postgres::connect(dsn, tokio_postgres::NoTls).await?;
    Ok((client, tokio::spawn(connection)))
}

/// The name of the session's server. This uses a simple query: an extended one closes its statement
/// later, and an error that arrived first would be taken as the response to that.
pub async fn server_of(client: &tokio_postgres::Client) -> String {
    simple(client, "show cluster_name").await
}

/// The single value that a simple query returns.
pub async fn simple(client: &tokio_postgres::Client, sql: &str) -> String {
    try_simple(client, sql).await.unwrap()
}

/// Like [`simple`], but returns errors.
async fn try_simple(
    client: &tokio_postgres::Client,
    sql: &str,
) -> Result<String, tokio_postgres::Error> {
    for message in client.simple_query(sql).await? {
        if let tokio_postgres::SimpleQueryMessage::Row(row) = message {
            return Ok(row.get(0).unwrap().to_owned());
        }
    }
    panic!("{sql} answers no row");
}

/// Waits until `server` runs exactly this statement.
pub async fn until_running(server: &Server, sql: &str) {
    let address = SocketAddr::from(([127, 0, 0, 1], server.port));
    let (client, _connection) = connect(&dsn(address, "disable")).await.unwrap();
    let count = "select count(*) from pg_stat_activity where query = $1 and state = 'active'";
    let start = Instant::now();
    while client.query_one(count, &[&sql]).await.unwrap().get::<_, i64>(0) == 0 {
        assert!(start.elapsed() < PATIENCE, "waited in vain for {sql} to run");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Runs psql.
pub async fn psql(dsn: &str, sql: &str) -> Output {
    let mut command = Command::new(program("psql"));
    command.args(["-XAtqw", "-v", "ON_ERROR_STOP=1", "-c", sql, dsn]).env("LC_ALL", "C");
    command.env_remove("PGSSLMODE").stdin(Stdio::null());
    tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
}

/// StartupMessage of user `postgres`.
pub fn startup() -> Vec<u8> {
    let mut out = vec![0, 0, 0, 0, 0, 3, 0, 0];
    out.extend_from_slice(b"user\0postgres\0database\0postgres\0\0");
    let length = out.len() as u32;
    out[..4].copy_from_slice(&length.to_be_bytes());
    out
}

/// A simple query.
pub fn query(sql: &str) -> Vec<u8> {
    let mut out = vec![b'Q'];
    out.extend_from_slice(&(sql.len() as u32 + 5).to_be_bytes());
    out.extend_from_slice(sql.as_bytes());
    out.push(0);
    out
}

/// Reads until the router closes the connection.
pub async fn all(stream: &mut TcpStream) -> String {
    let mut out = Vec::new();
    let read = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut out)).await;
    read.expect("the router answers and closes").unwrap();
    String::from_utf8_lossy(&out).into_owned()
}

/// Makes `server` the primary of the next generation, and waits until a session has noticed. In a
/// real cluster, the old primary could no longer acknowledge a write.
pub fn moves_to(routed: &Routed, server: &Server) {
    fail_over_to(routed, server.target());
}

/// Connects directly to a server.
pub async fn direct(server: &Server) -> tokio_postgres::Client {
    let address = SocketAddr::from(([127, 0, 0, 1], server.port));
    connect(&dsn(address, "disable")).await.unwrap().0
}

/// Runs `sql` until it returns `want`. Errors are retried, because a lagging standby may not have
/// the table yet.
pub async fn until_answers(client: &tokio_postgres::Client, sql: &str, want: &str) {
    let start = Instant::now();
    loop {
        let got = try_simple(client, sql).await;
        if got.as_ref().is_ok_and(|got| got == want) {
            return;
        }
        assert!(start.elapsed() < PATIENCE, "{sql} answers {got:?}, not {want}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
