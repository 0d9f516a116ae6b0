//! Test fixtures: MariaDB and MySQL clusters, and a client that records acknowledged rows.

use crate::common::cluster::{Cluster, Spec, data};
use rustls::ClientConfig;
use sempre_mysql::{Error, Session};
use std::{
    collections::BTreeSet,
    path::PathBuf,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};
use tokio::{net::TcpStream, runtime::Runtime, time::timeout};

/// The test user and its password.
pub const USER: &str = "app";
/// The statement timeout.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// The pause after each row of a writer that runs alongside others. Several writers at full speed
/// leave a joining member no CPU time to catch up.
pub const PAUSE: Duration = Duration::from_millis(20);

/// The engine of a cluster.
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
pub fn cluster_of(make: &EngineSetup, topology: &str, names: &[&str]) -> Cluster {
    cluster_with(make, topology, names.iter().map(|name| data(name)).collect())
}

/// Like `cluster_of`, with individually configured members.
pub fn cluster_with(make: &EngineSetup, topology: &str, members: Vec<Spec>) -> Cluster {
    let names: Vec<_> = members.iter().map(|member| member.name.clone()).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let place = |member: Spec| match member.witness {
        true => member,
        false => Spec { more: make.config.clone(), ..member },
    };
    let mut cluster = Cluster::configure(members.into_iter().map(place).collect());
    let mut init = vec!["init", "--engine", make.name, "--topology", topology];
    if make.name == "mysql" && cluster.members[0].spec.binary.is_none() {
        // The schema takes about 100 MB in each server, and slows every start. Released binaries
        // turn it off themselves.
        init.extend(["--set", "parameters.performance_schema=OFF"]);
    }
    cluster.ok_at(names[0], &init);
    cluster.run(names[0]);
    cluster.primary_is(names[0]);
    administer(
        &cluster,
        names[0],
        &format!(
            "CREATE USER {USER}@'%' IDENTIFIED BY 'x'; GRANT ALL ON t.* TO {USER}@'%'; CREATE DATABASE t; CREATE TABLE t.w (id BIGINT PRIMARY KEY)"
        ),
    );
    for name in &names[1..] {
        cluster.join(name);
    }
    // A single member always has a warning.
    if names.len() > 1 {
        cluster.until_healthy();
    }
    cluster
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
    let run = cluster.member(member).dir.join("run");
    let sockets = ["mariadb.sock", "mysql.sock"].map(|name| run.join(name));
    let socket = sockets.into_iter().find(|socket| socket.exists()).ok_or("no socket")?;
    let mut command = Command::new("mariadb");
    command.args(["--no-defaults", "--batch", "--skip-column-names", "--socket"]).arg(socket);
    let (code, out, err) = crate::common::told(command.args(["-e", statements]).output().unwrap());
    if code == 0 { Ok(out) } else { Err(err) }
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

/// Inserts rows on whichever member accepts them, until it is stopped.
pub struct Writer {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    thread: JoinHandle<Written>,
}

/// The results of a writer.
pub struct Written {
    /// The acknowledged rows.
    pub rows: Vec<u64>,
    /// The longest time without an acknowledgement.
    pub stall: Duration,
    /// The errors of statements that failed or whose response was lost.
    pub errors: Vec<String>,
}

impl Writer {
    /// Writes rows `from`, `from + 1`, ...
    pub fn start(cluster: &Cluster, from: u64) -> Self {
        let members = cluster.members.iter();
        let members = members.map(|m| (m.address.clone(), m.port)).collect();
        Self::at(members, trust(cluster), from)
    }

    /// Like `start`, through one member's router.
    pub fn through(cluster: &Cluster, member: &str, from: u64) -> Self {
        Self::at(vec![routed(cluster, member)], trust(cluster), from)
    }

    /// Writes with pauses directly to one member's database, even if it is not the primary.
    pub fn only(cluster: &Cluster, member: &str, from: u64) -> Self {
        let member = cluster.member(member);
        Self::paced(vec![(member.address.clone(), member.port)], trust(cluster), from, PAUSE)
    }

    /// Writes with pauses through one member's read-only port.
    pub fn spread(cluster: &Cluster, member: &str, from: u64) -> Self {
        let (address, port) = routed(cluster, member);
        Self::paced(vec![(address, port + 1)], trust(cluster), from, PAUSE)
    }

    /// Like `start`, at these addresses in turn.
    pub fn at(addresses: Vec<(String, u16)>, trust: Arc<ClientConfig>, from: u64) -> Self {
        Self::paced(addresses, trust, from, Duration::ZERO)
    }

    /// Like `at`, with a pause after each row.
    pub fn paced(
        addresses: Vec<(String, u16)>,
        trust: Arc<ClientConfig>,
        from: u64,
        pause: Duration,
    ) -> Self {
        let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (until, count) = (stop.clone(), written.clone());
        let thread = std::thread::spawn(move || {
            Runtime::new().unwrap().block_on(write(&addresses, &trust, from, pause, &until, &count))
        });
        Self { stop, written, thread }
    }

    /// The number of acknowledged rows so far.
    pub fn count(&self) -> usize {
        self.written.load(Ordering::Relaxed) as usize
    }

    /// Waits until this many more rows are acknowledged.
    pub fn goes_on(&self, rows: u64) {
        let until = self.written.load(Ordering::Relaxed) + rows;
        crate::common::until("clients write", || {
            (self.written.load(Ordering::Relaxed) >= until).then_some(())
        });
    }

    pub fn stop(self) -> Written {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

async fn write(
    addresses: &[(String, u16)],
    trust: &Arc<ClientConfig>,
    from: u64,
    pause: Duration,
    stop: &AtomicBool,
    count: &AtomicU64,
) -> Written {
    let mut seen = Written { rows: Vec::new(), stall: Duration::ZERO, errors: Vec::new() };
    let mut session = None;
    let mut last = Instant::now();
    let mut members = addresses.iter().cycle();
    // A row whose response was lost may exist, so the next attempt uses a new row.
    for row in from.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let attempt = async {
            let open = match session.take() {
                Some(open) => open,
                None => connect(members.next().unwrap(), trust).await?,
            };
            let open = session.insert(open);
            open.run([format!("INSERT INTO t.w VALUES ({row})")]).await
        };
        match timeout(ANSWER_WITHIN, attempt).await {
            Ok(Ok(())) => {
                seen.rows.push(row);
                seen.stall = seen.stall.max(last.elapsed());
                last = Instant::now();
                count.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(pause);
            }
            failed => {
                session = None;
                let error = match failed {
                    Ok(Err(error)) => error.to_string(),
                    _ => "no answer".into(),
                };
                if seen.errors.last() != Some(&error) {
                    eprintln!("row {row}: {error}");
                }
                seen.errors.push(error);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }
    seen
}

impl Written {
    /// Prints a summary.
    pub fn tell(&self, what: &str) {
        let Self { rows, stall, errors } = self;
        eprintln!("{what}: {} rows, {stall:?} stall, {} errors", rows.len(), errors.len());
    }
}

/// Waits until this member has all acknowledged rows. A standby may lag slightly.
pub fn has_rows(cluster: &Cluster, member: &str, written: &Written) {
    assert!(!written.rows.is_empty(), "nothing was acknowledged");
    crate::common::until(&format!("{member} has all acknowledged rows"), || {
        let there = administer(cluster, member, "SELECT id FROM t.w");
        let there: BTreeSet<u64> = there.lines().map(|line| line.parse().unwrap()).collect();
        written.rows.iter().all(|row| there.contains(row)).then_some(())
    });
}
