//! Servers that `sempre-postgres` initializes and configures, as it does for a member.

pub use crate::{
    identity::{authority, identity, member},
    poll::try_until as until,
};

use crate::{poll::PATIENCE, template::Template};
use anyhow::{Result, bail};
use sempre_model::cluster_state::Secrets;
use sempre_net::MEMBER_LIFETIME;
use sempre_postgres::{Base, Encryption, Instance, Layout, Session, Settings, Upstream};
use std::{
    fs::{self, File},
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// Switches all threads to the system user `postgres`, because PostgreSQL refuses to run as root.
pub fn drop_root() {
    crate::user::drop_root(super::USER);
}

/// A temporary directory for one test.
pub fn temp_dir() -> TempDir {
    drop_root();
    crate::process::own_directory(std::env::temp_dir(), ".tmp")
}

pub fn secrets() -> Secrets {
    Secrets { admin: "adm'in:1".into(), replication: "repl\\1:x".into(), rest: "rest".into() }
}

/// An instance below `root`, without any files yet.
pub fn instance(root: &Path, name: &str) -> Instance {
    drop_root();
    let root = root.join(name);
    fs::create_dir_all(&root).unwrap();
    Instance {
        installation: super::INSTALLATION.clone(),
        layout: Layout {
            data_dir: root.join("data"),
            config_dir: root.join("config"),
            run_dir: root.join("run"),
            salvage_dir: root.join("salvage"),
            log_file: root.join("postgresql.log"),
            tls_dir: root.join("tls"),
        },
        base: Base::default(),
        port: crate::free_port(),
        listen_addresses: vec!["127.0.0.1".into()],
        socket_dirs: Vec::new(),
        me: member(name),
    }
}

/// One server of a test.
pub struct Server {
    pub instance: Instance,
    /// The server's TLS mode.
    pub encryption: Encryption,
    process: Option<Child>,
}

impl Server {
    /// A server without data.
    pub fn empty(root: &Path, name: &str) -> Self {
        let instance = instance(root, name);
        identity(authority(), name, MEMBER_LIFETIME).save(&instance.layout.tls_dir).unwrap();
        Self { instance, encryption: Encryption::Mutual, process: None }
    }

    /// A stopped server with a new data directory.
    pub async fn new(root: &Path, name: &str) -> Self {
        let server = Self::empty(root, name);
        let instance = &server.instance;
        let initialize = async { instance.init_db(&secrets(), &[]).await.unwrap() };
        let template = Template::of(&super::program("postgres"), &["managed"]);
        template.copy_or_await(&instance.layout.data_dir, initialize).await;
        server
    }

    pub fn primary_settings(&self) -> Settings {
        let mut settings = Settings::primary();
        settings.parameters.insert("shared_buffers".into(), "8MB".into());
        settings.parameters.insert("max_connections".into(), "20".into());
        settings.admitted = true;
        settings.encryption = self.encryption;
        settings
    }

    pub fn standby_settings(&self, of: Option<&Server>) -> Settings {
        Settings {
            role: sempre_postgres::ServerRole::Standby,
            upstream: of.map(Server::as_upstream),
            ..self.primary_settings()
        }
    }

    pub fn as_upstream(&self) -> Upstream {
        Upstream {
            member: self.instance.me.clone(),
            // The first address does not answer; the second represents another network.
            hosts: vec!["127.0.0.1".into(), "localhost".into()],
            port: self.instance.port,
            password: secrets().replication,
            encryption: self.encryption,
        }
    }

    /// Starts the process without waiting.
    pub fn spawn(&mut self) {
        assert!(self.process.is_none());
        let start = self.instance.start_command();
        let log =
            File::options().append(true).create(true).open(&self.instance.layout.log_file).unwrap();
        let process = Command::new(start.program)
            .args(start.args)
            .envs(start.env)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        self.process = Some(process);
    }

    pub async fn start(&mut self, settings: &Settings) -> Result<Session> {
        let standby = settings.role == sempre_postgres::ServerRole::Standby;
        self.instance.prepare_role(standby)?;
        self.instance.write_config(settings).await?;
        self.spawn();
        self.session().await
    }

    /// Connects as soon as the server accepts connections.
    pub async fn session(&mut self) -> Result<Session> {
        let until = Instant::now() + PATIENCE;
        loop {
            match self.instance.session(&secrets().admin).await {
                Ok(session) => {
                    session.execute("SET search_path = public").await?;
                    return Ok(session);
                }
                Err(error) if Instant::now() > until => {
                    bail!("{error}\n{}", self.instance.tail_log(20).join("\n"))
                }
                Err(_) => {}
            }
            if let Some(status) = self.process.as_mut().and_then(|p| p.try_wait().unwrap()) {
                bail!("it ended: {status}\n{}", self.instance.tail_log(20).join("\n"));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn reconfigure(&self, session: &Session, settings: &Settings) -> Result<()> {
        self.instance.write_config(settings).await?;
        Ok(session.reload().await?)
    }

    pub fn signal(&mut self, signal: nix::sys::signal::Signal) {
        let Some(mut process) = self.process.take() else { return };
        // The process may have exited.
        let _ = crate::process::signal(process.id() as i32, signal);
        process.wait().unwrap();
    }

    /// Shuts the server down cleanly.
    pub fn stop(&mut self) {
        self.signal(nix::sys::signal::Signal::SIGINT);
    }

    /// Ends all server processes immediately, without further writes.
    pub fn crash(&mut self) {
        self.signal(nix::sys::signal::Signal::SIGQUIT);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.crash();
    }
}

/// A client connection.
pub async fn client(server: &Server, user: &str) -> Result<tokio_postgres::Client> {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(server.instance.port).user(user).password("app");
    config.dbname("postgres");
    let (client, connection) = config.connect(tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Waits until a standby has all that a primary has flushed by now.
pub async fn caught_up(primary: &Session, standby: &Session) -> Result<()> {
    let wanted = primary.flush_lsn().await?;
    until("the standby has caught up", async || Ok(standby.observe().await?.replay_lsn >= wanted))
        .await
}
