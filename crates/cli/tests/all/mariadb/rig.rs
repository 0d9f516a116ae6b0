//! Test fixtures: MariaDB and MySQL clusters, and their clients.

pub use crate::common::writer::Writer;

use crate::{
    common::{
        cluster::{Cluster, Spec, signal},
        told,
    },
    scenario::database::{Database, Rows},
};
use nix::{sys::signal::Signal, unistd::Pid};
use rustls::ClientConfig;
use sempre_mysql::{Error, Session};
use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};
use tokio::net::TcpStream;

/// The test user, whose password is `x`.
pub const USER: &str = "app";
/// Creates that user, and the table of a writer.
pub const APPLICATION: &str = "CREATE USER app@'%' IDENTIFIED BY 'x'; GRANT ALL ON t.* TO app@'%'; \
    CREATE DATABASE t; CREATE TABLE t.w (id BIGINT PRIMARY KEY)";
/// The pause after each row of a writer that runs alongside others. Several writers at full speed
/// leave a joining member no CPU time to catch up.
const PAUSE: Duration = Duration::from_millis(20);

/// The engine of a cluster.
#[derive(Clone)]
pub struct EngineSetup {
    /// The value for `init --engine`.
    pub name: &'static str,
    /// Lines for each member's config file.
    pub config: String,
    /// The directory of the binaries, if they are not in the `PATH`.
    pub programs: Option<PathBuf>,
}

pub const MARIADB: EngineSetup =
    EngineSetup { name: "mariadb", config: String::new(), programs: None };

/// Uses the `mysqld` that `SEMPRE_MYSQLD` names, or the one that `scripts/mysql.sh` installs.
pub fn mysql() -> EngineSetup {
    let named = std::env::var_os("SEMPRE_MYSQLD").map(PathBuf::from);
    let mysqld = named.unwrap_or_else(|| "/var/tmp/sempre-mysql/usr/sbin/mysqld".into());
    assert!(mysqld.is_file(), "MySQL is not installed; scripts/mysql.sh installs it");
    let programs = mysqld.parent().unwrap().to_owned();
    let config = format!("[mysql]\nbin_dir = \"{}\"", programs.display());
    EngineSetup { name: "mysql", config, programs: Some(programs) }
}

/// A cluster of these members, all streaming, with a table `t.w`.
pub fn cluster(make: &EngineSetup, names: &[&str]) -> Cluster {
    cluster_of(make, "standbys", names)
}

/// Like `cluster`, with this topology.
pub fn cluster_of(make: &EngineSetup, topology: &'static str, names: &[&str]) -> Cluster {
    Database::Mysql(make.clone(), topology).cluster(names)
}

/// Like `cluster_of`, with individually configured members.
pub fn cluster_with(make: &EngineSetup, topology: &'static str, members: Vec<Spec>) -> Cluster {
    Database::Mysql(make.clone(), topology).cluster_of(members)
}

/// Runs statements as the administrator on a member's server.
pub fn administer(cluster: &Cluster, member: &str, statements: &str) -> String {
    try_to_administer(cluster, member, statements).unwrap_or_else(|e| panic!("{statements}: {e}"))
}

/// Like `administer`, for a server that may be down.
pub fn try_to_administer(
    cluster: &Cluster,
    member: &str,
    statements: &str,
) -> Result<String, String> {
    run_at(&server_file(cluster, member, "sock").ok_or("no socket")?, statements)
}

/// The socket or the PID file of a member's server.
pub fn server_file(cluster: &Cluster, member: &str, extension: &str) -> Option<PathBuf> {
    let file = |engine| cluster.member(member).dir.join(format!("run/{engine}.{extension}"));
    ["mariadb", "mysql"].map(file).into_iter().find(|file| file.exists())
}

/// The stock client for the server with this socket.
pub fn client(socket: &Path) -> Command {
    let mut command = Command::new("mariadb");
    command.args(["--no-defaults", "--batch", "--skip-column-names", "--socket"]).arg(socket);
    command
}

/// The output of statements on the server with this socket, or their error.
pub fn run_at(socket: &Path, statements: &str) -> Result<String, String> {
    let (code, out, err) = told(client(socket).args(["-e", statements]).output().unwrap());
    if code == 0 { Ok(out) } else { Err(err) }
}

/// Sends a signal to a member's server alone.
pub fn signal_database(cluster: &Cluster, member: &str, kind: Signal) {
    let pid = std::fs::read_to_string(server_file(cluster, member, "pid").unwrap()).unwrap();
    signal(Pid::from_raw(pid.trim().parse().unwrap()), kind);
}

/// The position of the primary's last transaction.
pub fn log_end(cluster: &Cluster, make: &EngineSetup, primary: &str) -> u64 {
    let value = |query| administer(cluster, primary, query).trim().to_owned();
    let number = if make.name == "mysql" {
        let all = value("SELECT REPLACE(@@global.gtid_executed, '\\n', '')");
        all.parse::<sempre_mysql::Set>().unwrap().count()
    } else {
        // A Galera member has a second domain for its local statements.
        let last = value("SELECT SUBSTRING_INDEX(@@global.gtid_binlog_pos, ',', 1)");
        last.rsplit('-').next().unwrap().parse().unwrap()
    };
    sempre_mysql::gtid::position(number).0
}

/// Begins a new binary log, and removes the others. MariaDB keeps a log until its transactions are
/// on disk.
pub fn purge_logs(cluster: &Cluster, member: &str) {
    administer(cluster, member, "FLUSH LOCAL BINARY LOGS");
    let purge = "PURGE BINARY LOGS BEFORE '2037-01-01'; SHOW BINARY LOGS";
    cluster.until("one binary log is left", |cluster| {
        (administer(cluster, member, purge).lines().count() == 1).then_some(())
    });
}

/// Asserts that the server or the router has answered with this error code.
#[track_caller]
pub fn has_code<T>(result: Result<T, Error>, expected: u16) {
    let error = result.err();
    assert!(matches!(error, Some(Error::Server { code, .. }) if code == expected), "{error:?}");
}

/// The address of this member's read-write port.
pub fn routed(cluster: &Cluster, member: &str) -> (String, u16) {
    let member = cluster.member(member);
    (member.address.clone(), member.port + 1)
}

/// The clients' TLS configuration. MySQL accepts their passwords only over TLS.
pub fn trust(cluster: &Cluster) -> Arc<ClientConfig> {
    let ca = std::fs::read_to_string(cluster.members[0].dir.join("tls/ca.pem")).unwrap();
    let mut config = sempre_net::https_client(Some(&ca), None).unwrap();
    config.alpn_protocols.clear();
    Arc::new(config)
}

/// A session at this address.
pub async fn connect(address: &(String, u16), trust: &Arc<ClientConfig>) -> Result<Session, Error> {
    let stream = TcpStream::connect((address.0.as_str(), address.1)).await;
    let stream = stream.map_err(|e| Error::Connection(e.to_string()))?;
    Session::over(stream, Some(trust.clone()), USER, "x").await
}

/// The writers of the table `t.w`. Each begins with the row `first`.
impl Writer {
    /// Writes to the database of whichever member accepts it.
    pub fn direct(cluster: &Cluster, first: i64) -> Self {
        let members = cluster.members.iter().map(|m| (m.address.clone(), m.port)).collect();
        Self::at(members, trust(cluster), first)
    }

    /// Writes through one member's read-write port.
    pub fn through(cluster: &Cluster, member: &str, first: i64) -> Self {
        Self::at(vec![routed(cluster, member)], trust(cluster), first)
    }

    /// Like `through`, with pauses.
    pub fn paced(cluster: &Cluster, member: &str, first: i64) -> Self {
        Self::with_pause(vec![routed(cluster, member)], trust(cluster), first, PAUSE)
    }

    /// Writes with pauses directly to one member's database, even if it is not the primary.
    pub fn only(cluster: &Cluster, member: &str, first: i64) -> Self {
        let member = cluster.member(member);
        Self::with_pause(vec![(member.address.clone(), member.port)], trust(cluster), first, PAUSE)
    }

    /// Writes with pauses through one member's read-only port.
    pub fn spread(cluster: &Cluster, member: &str, first: i64) -> Self {
        let (address, port) = routed(cluster, member);
        Self::with_pause(vec![(address, port + 1)], trust(cluster), first, PAUSE)
    }

    /// Connects to these addresses in turn.
    pub fn at(addresses: Vec<(String, u16)>, trust: Arc<ClientConfig>, first: i64) -> Self {
        Self::with_pause(addresses, trust, first, Duration::ZERO)
    }

    fn with_pause(
        addresses: Vec<(String, u16)>,
        trust: Arc<ClientConfig>,
        first: i64,
        pause: Duration,
    ) -> Self {
        let mut addresses = addresses.into_iter().cycle();
        let open = async move || anyhow::Ok(connect(&addresses.next().unwrap(), &trust).await?);
        let insert = async |session: &mut Session, row: i64| {
            session.run([format!("INSERT INTO t.w VALUES ({row})")]).await?;
            anyhow::Ok(())
        };
        Self::spawn(first, pause, open, insert)
    }
}

/// Waits until this member has all acknowledged rows. A standby may lag slightly.
pub fn has_rows(cluster: &Cluster, member: &str, rows: &[i64]) {
    assert!(!rows.is_empty(), "nothing was acknowledged");
    crate::common::until(&format!("{member} has all acknowledged rows"), || {
        let there = administer(cluster, member, "SELECT id FROM t.w");
        let there: Rows = there.lines().map(|line| line.parse().unwrap()).collect();
        rows.iter().all(|row| there.contains(row)).then_some(())
    });
}
