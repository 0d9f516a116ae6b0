//! Test servers. Each has its own port and stops with its test.

pub use sempre_test_support::{
    identity::member,
    poll::{PATIENCE as WITHIN, until_async as until},
};

use nix::sys::signal::Signal;
use sempre_fs_util::beside;
use sempre_model::{Generation, SyncSet};
use sempre_mysql::{
    Flavour, Installation, Instance, Layout, Recovery, ReplicationState, Session, Settings,
    Upstream,
};
use sempre_net::MEMBER_LIFETIME;
use sempre_test_support::{
    identity::{authority, identity},
    template::Template,
    user::drop_root,
};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Child, Command},
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// The password of the agent's account.
pub const ADMIN: &str = "adm'in:\\1";
/// The password of the replication accounts.
pub const REPLICATION: &str = "repl'1";

/// A temporary directory for one test.
pub fn temp_dir() -> TempDir {
    drop_root("mysql");
    tempfile::Builder::new().prefix("sm").tempdir_in("/tmp").unwrap()
}

/// The MySQL binaries, from `SEMPRE_MYSQLD` or from `scripts/mysql.sh`.
pub fn mysql() -> Installation {
    let named = std::env::var_os("SEMPRE_MYSQLD").map(PathBuf::from);
    let mysqld = named.unwrap_or_else(|| "/var/tmp/sempre-mysql/usr/sbin/mysqld".into());
    assert!(mysqld.is_file(), "MySQL is not installed; scripts/mysql.sh installs it");
    Installation::find(Flavour::Mysql, mysqld.parent()).unwrap()
}

pub fn sync(k: usize, members: &[&str]) -> SyncSet {
    SyncSet { members: members.iter().map(|m| member(m)).collect(), k }
}

/// One server.
pub struct Server {
    pub instance: Instance,
    process: Option<Child>,
}

impl Server {
    /// A server without data.
    pub fn place(root: &Path, name: &str, node: u64) -> Self {
        let root = root.join(name);
        let layout = Layout {
            data_dir: root.join("data"),
            config_dir: root.join("config"),
            run_dir: root.join("run"),
            salvage_dir: root.join("salvage"),
            log_file: root.join("log"),
            tls_dir: root.join("tls"),
        };
        fs::create_dir_all(&layout.tls_dir).unwrap();
        identity(authority(), name, MEMBER_LIFETIME).save(&layout.tls_dir).unwrap();
        let port = sempre_test_support::free_port();
        let instance = Instance {
            installation: Installation::find(Flavour::Mariadb, None).unwrap(),
            layout,
            port,
            listen_addresses: vec!["127.0.0.1".into()],
            me: member(name),
            node,
            shared: Default::default(),
        };
        instance.prepare_dirs().unwrap();
        Self { instance, process: None }
    }

    /// Uses these binaries.
    pub fn of(mut self, installation: &Installation) -> Self {
        self.instance.installation = installation.clone();
        self
    }

    /// Empty servers `b` and `c`. The data directory of `b` can be renamed. That of `c` cannot,
    /// because it is a link, and it looks like a new ext4 volume.
    pub fn places(root: &Path, installation: &Installation) -> [Self; 2] {
        let place = |(name, node)| Self::place(root, name, node).of(installation);
        let places = [("b", 2), ("c", 3)].map(place);
        let volume = root.join("volume");
        fs::create_dir_all(volume.join("lost+found")).unwrap();
        symlink(&volume, &places[1].instance.layout.data_dir).unwrap();
        places
    }

    /// The primary of generation 1, with a table `t.w`, and accounts for `a`, `b` and `c`.
    pub async fn first(root: &Path) -> Self {
        Self::place(root, "a", 1).begin().await
    }

    /// Creates the data directory from a template.
    pub async fn prepare(&self) {
        let instance = &self.instance;
        let server = if instance.flavour() == Flavour::Mysql { "mysqld" } else { "mariadbd" };
        let template = Template::of(&instance.installation.program(server).unwrap(), &["managed"]);
        let initialize = async { instance.init_db_with(ADMIN, &Default::default()).await.unwrap() };
        template.copy_or_await(&instance.layout.data_dir, initialize).await;
    }

    /// Initializes and starts this server as the primary of generation 1.
    pub async fn begin(mut self) -> Self {
        self.prepare().await;
        self.instance.mark(7, true).unwrap();
        let mut session = self.start(Some(1), Recovery::Keep).await;
        session.make_accounts(&["a", "b", "c"].map(member), REPLICATION).await.unwrap();
        let begun = self.instance.begin_timeline(&mut session, ADMIN, Generation(1));
        begun.await.unwrap();
        session.admit(true, "").await.unwrap();
        session.run(["CREATE DATABASE t", "CREATE TABLE t.w (id INT PRIMARY KEY)"]).await.unwrap();
        self
    }

    /// A running standby cloned from this server.
    pub async fn standby_of(&self, root: &Path, name: &str, node: u64, counts: bool) -> Self {
        let mut server = Self::place(root, name, node);
        server.copy(self).await;
        let mut session = server.start(None, Recovery::Keep).await;
        server.follow(&mut session, self, counts).await;
        server
    }

    /// Clones another MariaDB server.
    pub async fn copy(&self, from: &Server) {
        self.try_to_copy(from).await.unwrap();
    }

    pub async fn try_to_copy(&self, from: &Server) -> sempre_mysql::Result<()> {
        let mut source = from.instance.begin_reading(ADMIN).unwrap();
        let mut target = self.instance.begin_writing().unwrap();
        loop {
            let chunk = source.next().await.unwrap();
            if chunk.is_empty() {
                break;
            }
            target.take(&chunk).await.unwrap();
        }
        let history = from.session().await.history().await.unwrap();
        target.complete(&history, 7).await
    }

    /// Clones another MySQL server.
    pub async fn fetch(&self, from: &Server) -> sempre_mysql::Result<()> {
        self.instance.fetch(&from.upstream(false), "", &BTreeMap::new(), 7).await
    }

    /// This server as a replication source.
    pub fn upstream(&self, counts: bool) -> Upstream {
        let (host, password) = ("127.0.0.1".into(), REPLICATION.into());
        Upstream { host, port: self.instance.port, password, counts, unmanaged: None }
    }

    /// Starts replication and waits until it streams.
    pub async fn follow(&self, session: &mut Session, from: &Server, counts: bool) {
        self.try_to_follow(session, from, counts).await;
        until("it streams", async || session.link().await.unwrap() == ReplicationState::Streams)
            .await;
    }

    pub async fn try_to_follow(&self, session: &mut Session, from: &Server, counts: bool) {
        let upstream = from.upstream(counts);
        self.instance.follow(session, ADMIN, &upstream, WITHIN).await.unwrap();
    }

    pub async fn start(&mut self, primary_of: Option<u64>, recovery: Recovery) -> Session {
        let settings = Settings {
            primary_of: primary_of.map(Generation),
            waits: false,
            recovery,
            parameters: [("innodb_buffer_pool_size".into(), "32M".into())].into(),
        };
        self.instance.write_config(&settings).unwrap();
        self.run(&[]).await
    }

    /// Starts the server with its current option file.
    pub async fn run(&mut self, more: &[&str]) -> Session {
        let command = self.instance.start_command().unwrap();
        let log = File::options().create(true).append(true).open(&self.instance.layout.log_file);
        let mut program = Command::new(command.program);
        let child = program.args(command.args).args(more).stderr(log.unwrap()).spawn();
        self.process = Some(child.unwrap());
        let ends = Instant::now() + WITHIN;
        loop {
            if let Ok(session) = self.instance.session(ADMIN).await {
                return session;
            }
            let ended = self.process.as_mut().unwrap().try_wait().unwrap();
            let late = Instant::now() > ends;
            assert!(ended.is_none() && !late, "{ended:?}: {:?}", self.instance.tail_log(5));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn session(&self) -> Session {
        self.instance.session(ADMIN).await.unwrap()
    }

    pub async fn write(&self, id: u32) {
        self.session().await.run([format!("INSERT INTO t.w VALUES ({id})")]).await.unwrap();
    }

    /// The rows of the table.
    pub async fn rows(&self) -> Vec<String> {
        let found = self.session().await.query("SELECT id FROM t.w ORDER BY id").await.unwrap();
        found.rows.into_iter().filter_map(|mut row| row.pop()?).collect()
    }

    /// Signals the server and waits for its exit.
    pub fn end(&mut self, signal: Signal) {
        if let Some(mut process) = self.process.take() {
            let _ = sempre_test_support::process::signal(process.id() as i32, signal);
            let _ = process.wait();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.end(Signal::SIGKILL);
    }
}

/// Waits until the staging directory has data.
pub async fn wait_for_staging(data_dir: &Path) {
    let part = beside(data_dir, "copy").join("data/mysql");
    until("a part is there", async || part.exists()).await;
}
