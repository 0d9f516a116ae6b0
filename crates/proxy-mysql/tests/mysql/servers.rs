//! Test fixtures: two independent MariaDB servers ("old" and "new"), a router for them, and
//! clients.

use crate::common::{PATIENCE, Routed, table};
use mysql_async::{Conn, OptsBuilder, prelude::Queryable};
use sempre_proxy_mysql::{Accounts, MySqlSettings, QueryAccounts};
use sempre_route::{Mode, Table, Target};
use sempre_test_support::mysql::Server;
use std::{
    io::{BufRead, BufReader, Write},
    net::SocketAddr,
    ops::Deref,
    process::{Child, ChildStdin, ChildStdout, Command, Output, Stdio},
    sync::{Arc, Mutex, Weak},
    time::Instant,
};
use tokio::sync::watch;

/// The default test user; see `SETUP`.
pub const USER: &str = "app";
pub const PASSWORD: &str = "secret";

/// A MariaDB server. Stopped and removed when dropped.
pub struct MariaDb(Server);

impl Deref for MariaDb {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.0
    }
}

/// The initial users and tables.
const SETUP: &str = "\
    drop user if exists ''@localhost;\n\
    create database app;\n\
    create user app@'%' identified by 'secret';\n\
    grant all on *.* to app@'%';\n\
    create user plain@'%' identified by 'secret';\n\
    grant all on app.* to plain@'%';\n\
    create user signing@'%' identified via ed25519 using password('secret');\n\
    create user limited@'%' identified by 'secret' with max_queries_per_hour 40;\n\
    grant all on app.* to limited@'%';\n\
    create user reader@'%' identified by 'reading';\n\
    grant select on mysql.user to reader@'%';\n\
    create table app.t (id int primary key auto_increment, what varchar(50)) engine=innodb;\n";

impl MariaDb {
    pub fn new(name: &'static str) -> Self {
        Self::with(name, "--skip-log-bin")
    }

    /// A server with a binary log, whose commits can wait for standbys.
    pub fn logging(name: &'static str) -> Self {
        Self::with(name, "--log-bin=binlog")
    }

    fn with(name: &'static str, log: &'static str) -> Self {
        let options = [
            log,
            "--innodb-flush-log-at-trx-commit=0",
            "--plugin-load-add=auth_ed25519",
            // As in a cluster.
            "--proxy-protocol-networks=127.0.0.0/8",
        ];
        let server = Server::mariadb(name, &options);
        server.administer(SETUP);
        Self(server)
    }

    /// Servers that no other test uses.
    pub async fn own<const N: usize>(names: [&'static str; N]) -> [Self; N] {
        let start = move || names.map(|name| std::thread::spawn(move || Self::new(name)));
        tokio::task::spawn_blocking(move || start().map(|each| each.join().unwrap())).await.unwrap()
    }

    /// Connects to the server itself.
    pub async fn direct(&self) -> Conn {
        connect(self.address()).await
    }

    /// Waits until a statement with this prefix is running.
    pub async fn until_running(&self, sql: &str) {
        self.until_processes("locate(?, info) = 1", sql, 1).await;
    }

    /// Waits until a statement with this prefix is blocked by a metadata lock.
    pub async fn until_blocked(&self, sql: &str) {
        let which = "state = 'Waiting for table metadata lock' and locate(?, info) = 1";
        self.until_processes(which, sql, 1).await;
    }

    /// Waits until one commit waits for a standby.
    pub async fn until_waiting(&self) {
        self.until_processes("state = ?", "Waiting for semi-sync ACK from slave", 1).await;
    }

    /// Waits until this connection is gone.
    pub async fn until_left(&self, connection: &str) {
        self.until_processes("id = ?", connection, 0).await;
    }

    /// Waits until the user has no other connection.
    pub async fn until_alone(&self) {
        self.until_processes("user = ? and id <> connection_id()", USER, 0).await;
    }

    async fn until_processes(&self, which: &str, value: &str, wanted: u32) {
        let mut direct = self.direct().await;
        let count = format!("select count(*) from information_schema.processlist where {which}");
        let start = Instant::now();
        while direct.exec_first::<u32, _, _>(&count, (value,)).await.unwrap() != Some(wanted) {
            assert!(
                start.elapsed() < PATIENCE,
                "timed out waiting for {value}: {wanted} processes"
            );
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    }
}

/// Two servers.
pub struct Pair {
    pub old: MariaDb,
    pub new: MariaDb,
}

static PAIR: Mutex<Weak<Pair>> = Mutex::new(Weak::new());

/// The pair that all tests running at the moment share; the last one removes it.
pub fn pair() -> Arc<Pair> {
    let mut shared = PAIR.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    if let Some(pair) = shared.upgrade() {
        return pair;
    }
    let new = std::thread::spawn(|| MariaDb::new("new"));
    let pair = Arc::new(Pair { old: MariaDb::new("old"), new: new.join().unwrap() });
    *shared = Arc::downgrade(&pair);
    pair
}

/// A router for `primary`, with account lookup.
pub fn routed(primary: &MariaDb) -> Routed {
    let accounts: Option<Arc<dyn Accounts>> = Some(Arc::new(accounts(primary)));
    routed_with(MySqlSettings { accounts, ..MySqlSettings::default() }, primary.target())
}

/// An account lookup on `primary`.
pub fn accounts(primary: &MariaDb) -> QueryAccounts {
    QueryAccounts::new(leading_to(primary), "reader", "reading")
}

pub fn routed_with(settings: MySqlSettings, primary: Target) -> Routed {
    Routed::start_in(settings, Mode::ReadWrite, table(1, Some(primary)))
}

/// A constant routing table.
fn leading_to(primary: &MariaDb) -> watch::Receiver<Arc<Table>> {
    watch::channel(Arc::new(table(1, Some(primary.target())))).1
}

pub async fn connect(address: SocketAddr) -> Conn {
    try_connect(address, USER).await.unwrap()
}

pub async fn try_connect(address: SocketAddr, user: &str) -> Result<Conn, mysql_async::Error> {
    let options = OptsBuilder::default()
        .ip_or_hostname(address.ip().to_string())
        .tcp_port(address.port())
        .user(Some(user))
        .pass(Some(PASSWORD))
        .db_name(Some("app"))
        // Otherwise the driver would switch to the server's socket and bypass the router.
        .prefer_socket(false);
    Conn::new(options).await
}

/// The single value that a statement returns.
pub async fn one(client: &mut Conn, sql: &str) -> String {
    let value: Option<Option<String>> = client.query_first(sql).await.unwrap();
    value.unwrap_or_else(|| panic!("{sql} answers no row")).unwrap_or_else(|| "NULL".into())
}

/// Which server this session is on.
pub async fn server_of(client: &mut Conn) -> String {
    one(client, "select @@report_host").await
}

/// The error number and SQLSTATE of a server error.
pub fn code<T: std::fmt::Debug>(result: Result<T, mysql_async::Error>) -> (u16, String) {
    match result {
        Err(mysql_async::Error::Server(error)) => (error.code, error.state),
        other => panic!("{other:?}"),
    }
}

/// Runs the client `mariadb`, or another program of its kind.
pub async fn program(name: &str, address: SocketAddr, arguments: &[&str]) -> Output {
    program_fed(name, address, arguments, Stdio::null()).await
}

/// Like `program`, with standard input.
pub async fn program_fed(
    name: &str,
    address: SocketAddr,
    arguments: &[&str],
    input: Stdio,
) -> Output {
    let mut command = Command::new(name);
    command.args(["--no-defaults", "-h127.0.0.1", &format!("-P{}", address.port())]);
    if name.starts_with("mariadb") {
        // Since 11.4, these clients require TLS by default. Later options can enable it again.
        command.arg("--skip-ssl");
    }
    command.args(arguments).stdin(input);
    tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
}

/// An interactive `mariadb` client.
pub struct Client {
    process: Child,
    input: ChildStdin,
    lines: BufReader<ChildStdout>,
}

impl Client {
    pub fn new(address: SocketAddr, who: &[&str]) -> Self {
        let mut process = Command::new("mariadb")
            .args(["--no-defaults", "-h127.0.0.1", &format!("-P{}", address.port())])
            .args(who)
            .args(["-N", "--unbuffered", "--skip-reconnect"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (input, lines) = (process.stdin.take().unwrap(), process.stdout.take().unwrap());
        Self { process, input, lines: BufReader::new(lines) }
    }

    /// Runs a statement and returns one line of output.
    pub fn ask(&mut self, sql: &str) -> String {
        writeln!(self.input, "{sql};").unwrap();
        let mut line = String::new();
        self.lines.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    /// Ends the client and returns whether it succeeded.
    pub fn leaves(self) -> bool {
        let Self { mut process, input, lines: _hears } = self;
        drop(input);
        process.wait().unwrap().success()
    }
}
