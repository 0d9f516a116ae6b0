//! A temporary server on a copy of the data. It has no network, binary log, scheduler or replication
//! source, and writes only to its data directory.

use crate::{
    keyring::Keyring,
    options::{Options, render},
    server::query,
};
use sempre_backup::WORK_PREFIX;
use sempre_backup_jobs::{Error, Result};
use sempre_fs_util::create_private_dir;
use sempre_mysql::{Flavour, Installation, Process, Session, quoted};
use std::{
    fs,
    path::{Path, PathBuf},
};
use tokio::process::Command;

/// The server's error log, in its [`Work`] directory.
pub(crate) const LOG: &str = "server.log";
/// The account that exists only while the server runs.
const USER: &str = "sempre_restore";
/// The server's ID. It would skip transactions that have its own.
const SERVER_ID: u32 = u32::MAX;
/// The longest path of a Unix-domain socket.
const SOCKET_PATH_MAX: usize = 107;
/// MariaDB names this option if the files have transactions whose commit was interrupted.
const HEURISTIC: &str = "--tc-heuristic-recover";

/// The options of both flavours. Nothing needs to be durable before the shutdown. A session of the
/// primary can have relaxed the first three, and the log does not say so.
const COMMON: [&str; 14] = [
    "--innodb-strict-mode=OFF",
    "--max-heap-table-size=64G",
    "--loose-restrict-fk-on-non-standard-key=OFF",
    "--skip-networking",
    "--skip-log-bin",
    "--skip-name-resolve",
    "--event-scheduler=OFF",
    "--max-allowed-packet=1G",
    "--log-bin-trust-function-creators",
    "--performance-schema=OFF",
    "--innodb-flush-log-at-trx-commit=0",
    "--innodb-doublewrite=0",
    "--innodb-buffer-pool-load-at-startup=0",
    "--innodb-buffer-pool-dump-at-shutdown=0",
];
/// Without symbolic links, MariaDB ignores `DATA DIRECTORY`. MySQL refuses it.
/// Replay has one thread: 10.11.19 crashed on these relay logs with `slave_parallel_threads`.
const OF_MARIADB: [&str; 2] = ["--skip-slave-start", "--skip-symbolic-links"];
/// Replay has one worker, because a conflict between workers would look like a table that differs.
const OF_MYSQL: [&str; 10] = [
    "--replica-parallel-workers=1",
    "--skip-replica-start",
    "--gtid-mode=ON",
    "--enforce-gtid-consistency=ON",
    "--persisted-globals-load=OFF",
    "--replica-preserve-commit-order=ON",
    "--loose-mysqlx=OFF",
    "--loose-auto-generate-certs=OFF",
    "--loose-caching-sha2-password-auto-generate-rsa-keys=OFF",
    "--loose-sha256-password-auto-generate-rsa-keys=OFF",
];

/// A directory for temporary files inside a data directory. Dropping the value removes it.
pub(crate) struct Work {
    /// The path relative to the data directory.
    pub name: String,
    pub path: PathBuf,
}

impl Work {
    pub fn make(data_dir: &Path) -> Result<Self> {
        let name = format!("{WORK_PREFIX}{}", std::process::id());
        let path = data_dir.join(&name);
        // An earlier process may have had the same ID.
        let _ = fs::remove_dir_all(&path);
        create_private_dir(&path.join("tmp")).map_err(Error::io("create", &path))?;
        Ok(Self { name, path })
    }

    fn write(&self, name: &str, text: &str) -> Result<PathBuf> {
        let path = self.path.join(name);
        fs::write(&path, text).map_err(Error::io("write", &path))?;
        Ok(path)
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// A running server. Dropping the value kills it and waits for its exit.
pub(crate) struct PrivateServer {
    /// A session with all privileges.
    pub session: Session,
    process: Process,
    password: String,
    /// Declared after the process, so that it is removed only once the server has exited.
    pub work: Work,
    _keyring: Option<Keyring>,
}

/// Which keyring a private server of MySQL uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keys {
    /// A copy, because a live server may use the original.
    Copied,
    /// That of the installation, because the data are for this host's member.
    Installed,
}

impl PrivateServer {
    /// Starts a server on a data directory, and waits for its recovery.
    pub async fn start(
        installation: &Installation,
        dir: &Path,
        options: &Options,
        keys: Keys,
    ) -> Result<Self> {
        let dir = &std::path::absolute(dir).map_err(Error::io("resolve", dir))?;
        let (work, name) = (Work::make(dir)?, installation.flavour.server());
        // The prefix satisfies a password policy.
        let password = format!("Aa1-{:032x}", rand::random::<u128>());
        let mut is_recovered = installation.flavour == Flavour::Mysql;
        let log = work.path.join(LOG);
        let keyring = match keys {
            Keys::Copied => Keyring::copy(installation, dir, &work.path).await?,
            Keys::Installed => None,
        };
        let command = || {
            let mut command = command(installation, dir, &work, options, &password)?;
            command
                .args(keyring.iter().map(|it| format!("--plugin-dir={}", it.plugin_dir.display())));
            Result::Ok(command)
        };
        let launch = |command| Process::quiet(name, command, &log).map_err(process_error);
        let mut process = launch(command()?)?;
        let session = loop {
            let socket = socket(&work, &process);
            match process.log_in(&socket, USER, &password).await {
                Ok(session) => break session,
                // These transactions were not in the binary log at the backup's position.
                Err(_)
                    if !is_recovered
                        && process.has_exited().is_err()
                        && process.log_tail().contains(HEURISTIC) =>
                {
                    let mut rollback = command()?;
                    rollback.arg(format!("{HEURISTIC}=ROLLBACK"));
                    // The server exits with an error even if it succeeds.
                    let _ = launch(rollback)?.wait().await;
                    (process, is_recovered) = (launch(command()?)?, true);
                }
                Err(error) => return Err(process_error(error)),
            }
        };
        let server = Self { session, process, password, work, _keyring: keyring };
        let client = [
            ("user", USER.to_owned()),
            ("password", server.password.clone()),
            ("host", "localhost".to_owned()),
            ("protocol", "socket".to_owned()),
            ("socket", server.socket().display().to_string()),
        ];
        let client = client.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        let client = render("client", &client).replace("\nloose_", "\n");
        // Client programs log in with these option files.
        server.work.write("my.cnf", &client)?;
        server.work.write(".my.cnf", &client)?;
        Ok(server)
    }

    /// The path of the socket.
    pub fn socket(&self) -> PathBuf {
        socket(&self.work, &self.process)
    }

    /// The name and the password of the temporary account.
    pub fn login(&self) -> (String, String) {
        (USER.to_owned(), self.password.clone())
    }

    /// Opens another session with all privileges.
    pub async fn connect(&self) -> Result<Session> {
        let session = Session::connect(&self.socket(), USER, &self.password).await;
        let mut session = session.map_err(Error::engine)?;
        session.set_up().await.map_err(Error::engine)?;
        Ok(session)
    }

    /// The reason for the server's exit, if that has caused `error`.
    pub fn explain(&mut self, error: Error) -> Error {
        self.process.has_exited().err().map_or(error, process_error)
    }

    /// Drops the temporary account, and shuts the server down cleanly.
    pub async fn stop(mut self) -> Result<()> {
        query(&mut self.session, &format!("DROP USER IF EXISTS {USER}@localhost")).await?;
        self.session.close().await;
        self.process.terminate().await.map_err(process_error)
    }
}

fn command(
    installation: &Installation,
    dir: &Path,
    work: &Work,
    options: &Options,
    password: &str,
) -> Result<Command> {
    let (who, password) = (format!("{USER}@localhost"), quoted(password));
    let account = format!(
        "DROP USER IF EXISTS {who};\nCREATE USER {who} IDENTIFIED BY {password};\nGRANT ALL PRIVILEGES ON *.* TO {who} WITH GRANT OPTION;\n"
    );
    let path = |option: &str, path: PathBuf| format!("--{option}={}", path.display());
    let mut command = installation.command(installation.flavour.server()).map_err(Error::engine)?;
    command
        .current_dir(dir)
        .arg(path("defaults-file", work.write("server.cnf", &render("mysqld", options))?))
        .arg(path("init-file", work.write("init.sql", &account)?))
        .arg(path("datadir", dir.to_owned()))
        .arg(path("pid-file", work.path.join("server.pid")))
        .arg(path("secure-file-priv", work.path.join("tmp")))
        // These are relative, because their length is limited or a colon would divide them.
        .arg(format!("--tmpdir=./{}/tmp", work.name))
        .arg(format!("--socket={}/socket", work.name))
        .arg(format!("--relay-log=./{}/relay", work.name))
        .arg(format!("--server-id={SERVER_ID}"))
        .arg(format!("--innodb-buffer-pool-size={}", sempre_mysql::working_memory_bytes(dir)))
        .args(COMMON);
    match installation.flavour {
        Flavour::Mariadb => command.args(OF_MARIADB).arg(format!("--ignore-db-dirs={}", work.name)),
        Flavour::Mysql => command.args(OF_MYSQL),
    };
    if nix::unistd::geteuid().is_root() {
        command.arg("--user=root");
    }
    Ok(command)
}

fn socket(work: &Work, server: &Process) -> PathBuf {
    let direct = work.path.join("socket");
    match direct.as_os_str().len() <= SOCKET_PATH_MAX {
        true => direct,
        false => format!("/proc/{}/cwd/{}/socket", server.id(), work.name).into(),
    }
}

/// Converts an error of a [`Process`]. An I/O error is the fault of this machine, not of a backup.
pub(crate) fn process_error(error: sempre_mysql::Error) -> Error {
    match error {
        sempre_mysql::Error::Io { doing, path, source } => Error::Io { doing, path, source },
        sempre_mysql::Error::InvalidState(why) => Error::Refused(why),
        other => Error::engine(other),
    }
}
