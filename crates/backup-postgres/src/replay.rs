//! A private PostgreSQL server that replays WAL in a restored directory.

mod settings;

pub(crate) use settings::{Mode, Plan, Target};

use crate::{Error, Result, work::Work};
use sempre_model::{Lsn, MemberId, Timeline};
use sempre_postgres::{ADMIN_ROLE, Base, Installation, Instance, Layout, PrivateServer, Session};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    time::Duration,
};

/// The interval at which the server is polled.
const POLL: Duration = Duration::from_millis(20);
/// The number of lines of the server's log that an error shows.
const LOG_LINES: usize = 12;

/// The limits of the original server, such as `max_prepared_transactions`, which recovery needs too.
pub(crate) struct Limits {
    instance: Instance,
    pub values: BTreeMap<&'static str, u64>,
}

impl Limits {
    /// Reads them from the control file.
    pub(crate) fn read(installation: &Installation, data_dir: &Path) -> Result<Self> {
        let instance = Replay::instance(installation, data_dir, data_dir);
        Ok(Self { values: instance.control_data()?.floors, instance })
    }

    /// Whether the WAL has raised any. A server that failed is then started again with the new values.
    pub(crate) fn raise(&mut self) -> Result<bool> {
        let before = self.values.clone();
        for (name, value) in self.instance.control_data()?.floors {
            self.values.entry(name).and_modify(|known| *known = value.max(*known));
        }
        Ok(self.values != before)
    }
}

/// A running server on a restored directory. Dropping the value kills it.
pub(crate) struct Replay {
    pub instance: Instance,
    process: PrivateServer,
}

impl Replay {
    /// The instance for `data_dir`, with its configuration, socket and log in `work`.
    pub(crate) fn instance(installation: &Installation, data_dir: &Path, work: &Path) -> Instance {
        Instance {
            installation: installation.clone(),
            layout: Layout {
                data_dir: data_dir.to_owned(),
                config_dir: work.to_owned(),
                run_dir: work.to_owned(),
                salvage_dir: work.join("salvage"),
                log_file: work.join("postgresql.log"),
                tls_dir: work.to_owned(),
            },
            base: Base::default(),
            port: 5432,
            listen_addresses: Vec::new(),
            socket_dirs: Vec::new(),
            me: MemberId::new("restore").expect("a name"),
        }
    }

    /// Starts the server.
    pub(crate) fn start(
        installation: &Installation,
        data_dir: &Path,
        work: &Work,
        plan: &Plan<'_>,
    ) -> Result<Self> {
        let write =
            |path: PathBuf, text: &str| fs::write(&path, text).map_err(Error::io("write", &path));
        let mut instance = Self::instance(installation, data_dir, &work.0);
        let mut hba = "local all all trust\n".to_owned();
        if let Mode::Serve(listen) = plan.mode {
            instance.port = listen.port;
            let clients = fs::read_to_string(data_dir.join("pg_hba.conf")).unwrap_or_default();
            hba = format!("local all {ADMIN_ROLE} trust\n{clients}");
        }
        write(instance.hba_file(), &hba)?;
        // Libraries that replay needs are named in the user's own settings.
        let own = data_dir.join("postgresql.conf").to_string_lossy().replace('\\', "\\\\");
        write(
            instance.config_file(),
            &format!("include_if_exists = '{}'\n", own.replace('\'', "''")),
        )?;
        match (plan.target, plan.mode) {
            (None, _) => {}
            (_, Mode::Follow) => write(data_dir.join("standby.signal"), "")?,
            _ => write(data_dir.join("recovery.signal"), "")?,
        }
        // The path of a socket has at most 107 bytes, so both sides name it relative to the server.
        let sockets = work.0.file_name().unwrap_or_default().to_string_lossy();
        let process = spawn(&instance, &plan.settings(&instance, &sockets))?;
        instance.layout.run_dir = format!("/proc/{}/cwd/{sockets}", process.id()).into();
        Ok(Self { instance, process })
    }

    /// Starts the server on a directory whose recovery is complete, and waits until it is ready.
    pub(crate) async fn open(
        installation: &Installation,
        data_dir: &Path,
        work: &Work,
        mode: Mode<'_>,
    ) -> Result<Self> {
        let limits = &Limits::read(installation, data_dir)?.values;
        let plan = Plan { target: None, mode, limits };
        let mut server = Self::start(installation, data_dir, work, &plan)?;
        server.recovered().await?;
        Ok(server)
    }

    /// Waits until recovery has paused, and returns the position.
    pub(crate) async fn paused(&mut self) -> Result<(Timeline, Lsn)> {
        loop {
            if let Ok(Some(status)) = self.process.exit_status() {
                return Err(self.failed(Ok(status)));
            }
            if let Ok(session) = self.instance.session("").await
                && let Some(at) = session.replay_paused_at().await?
            {
                return Ok(at);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits until the server exits, which it does only on an error.
    pub(crate) async fn fails(&mut self) -> Error {
        let exit = self.process.wait().await;
        self.failed(exit)
    }

    /// Leaves the server running for the user.
    pub(crate) fn leave(self) {
        std::mem::forget(self);
    }

    /// Whether the server has exited.
    pub(crate) fn ended(&mut self) -> bool {
        !matches!(self.process.exit_status(), Ok(None))
    }

    /// Waits until recovery has ended and the server accepts writes.
    pub(crate) async fn recovered(&mut self) -> Result<Session> {
        loop {
            if let Ok(Some(status)) = self.process.exit_status() {
                return Err(self.failed(Ok(status)));
            }
            if let Ok(session) = self.instance.session("").await
                && session.is_primary().await.unwrap_or(false)
            {
                return Ok(session);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Shuts the server down cleanly.
    pub(crate) async fn stop(mut self) -> Result<()> {
        match self.process.stop().await {
            Ok(status) if status.success() => {
                // `pg_ctl restart` would use these options again.
                let _ = fs::remove_file(self.instance.layout.data_dir.join("postmaster.opts"));
                Ok(())
            }
            exit => Err(self.failed(exit)),
        }
    }

    /// The error for the server's exit, with the tail of its log.
    fn failed(&self, exit: io::Result<ExitStatus>) -> Error {
        let why = match exit {
            Ok(status) => format!("the server exited ({status})"),
            Err(error) => error.to_string(),
        };
        let log = fs::read_to_string(&self.instance.layout.log_file).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
        Error::Replay { why, log: last }
    }
}

fn spawn(instance: &Instance, settings: &[(&str, String)]) -> Result<PrivateServer> {
    let start = instance.start_command();
    let file = &instance.layout.log_file;
    let log = File::options().append(true).create(true).open(file);
    let log = log.map_err(Error::io("open", file))?;
    let mut command = Command::new(&start.program);
    command.args(start.args).envs(start.env);
    for (name, value) in settings {
        command.arg("-c").arg(format!("{name}={value}"));
    }
    PrivateServer::spawn(command, log).map_err(Error::io("start", &start.program))
}
