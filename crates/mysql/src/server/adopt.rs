//! Adoption of existing servers: one becomes the first member, and its replicas become the others.
//!
//! The agent inspects such a server by running it privately. The old binary log may have any name,
//! so a new binary log starts at the same GTID.

use crate::{
    Error, Flavour, History, Instance, Options, Result, Session,
    group::group_replication::{end_old_group, with_received},
    server::{
        disk::{is_in_use, read_or_empty},
        private::PrivateServer,
    },
};
use nix::{
    fcntl::{FcntlArg, fcntl},
    libc,
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use sempre_fs_util::while_progressing;
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::sleep;

/// A shutdown may make no progress for this long.
const STALL_LIMIT: Duration = Duration::from_secs(600);
/// The interval between checks for the server's exit.
const POLL: Duration = Duration::from_millis(50);

/// The line of MariaDB's `master.info` files that holds the host. It follows the line count, the
/// log name and the position.
const HOST_LINE: usize = 3;
/// The replication source of a MySQL server. Group Replication channels have no source, but their
/// host is not empty either.
const SOURCE: &str = "SELECT Host FROM mysql.slave_master_info WHERE Host <> '' AND Channel_name NOT LIKE 'group_replication%'";
/// MySQL 8.4 has two names for each semi-synchronous plugin, and loads neither if both are
/// requested.
pub(crate) const FORGET_SEMISYNC: &str =
    "DELETE FROM mysql.plugin WHERE name LIKE 'rpl_semi_sync%'";
/// The suffix of the index of Group Replication's relay logs.
const FROM_GROUP: &str = "-group_replication_applier.index";

/// A server that sempre has never managed, running privately for the agent.
pub struct Old {
    server: PrivateServer,
    /// The server's transactions.
    pub history: History,
    /// The host of its replication source.
    pub source: Option<String>,
}

/// The process that holds the lock on the data files in a directory.
pub fn server_on(data_dir: &Path) -> Result<Option<Pid>> {
    // MySQL loses the lock on each file that it sends to a clone. The temporary tablespace is not sent.
    let temporary = lock_holder(&data_dir.join("ibtmp1")).ok().flatten();
    Ok(lock_holder(&data_dir.join("ibdata1"))?.or(temporary))
}

fn lock_holder(path: &Path) -> Result<Option<Pid>> {
    let file = File::open(path).map_err(Error::io("open", path))?;
    let mut lock = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    fcntl(&file, FcntlArg::F_GETLK(&mut lock))
        .map_err(|e| Error::io("check the lock on", path)(e.into()))?;
    let is_free = lock.l_type == libc::F_UNLCK as libc::c_short;
    Ok((!is_free).then(|| Pid::from_raw(lock.l_pid)))
}

impl Instance {
    /// Shuts down the unmanaged server that runs on the data directory, as `systemctl stop` would.
    pub async fn stop_unmanaged(&self) -> Result<()> {
        while let Some(pid) = self.unmanaged_pid()? {
            // The kernel reports 0 or -1 for a holder without a local ID, and `kill` takes those for many processes.
            if pid.as_raw() <= 0 {
                let why = "the data files are locked by a process that the agent cannot see; stop that server";
                return Err(Error::InvalidState(why.into()));
            }
            tracing::info!(%pid, "shutting down the unmanaged server");
            kill(pid, Signal::SIGTERM).map_err(|e| Error::io("stop", "the server")(e.into()))?;
            let exit = async {
                while self.unmanaged_pid()? == Some(pid) {
                    sleep(POLL).await;
                }
                Result::Ok(())
            };
            let exited = while_progressing(pid.as_raw().try_into().ok(), STALL_LIMIT, exit).await;
            exited.ok_or_else(|| {
                let limit = STALL_LIMIT.as_secs();
                Error::InvalidState(format!(
                    "the shutdown of server process {pid} made no progress for {limit} s"
                ))
            })??;
        }
        Ok(())
    }

    /// The process that holds the lock on the data files.
    pub fn unmanaged_pid(&self) -> Result<Option<Pid>> {
        server_on(&self.layout.data_dir)
    }

    /// Starts an unmanaged server privately and reads its state. The option file must exist.
    pub async fn open_unmanaged(&self, options: &Options) -> Result<Old> {
        let logged = self.old_log(options)?;
        let socket = self.layout.run_dir.join("old.sock");
        let log = self.layout.log_file.with_file_name("adopt.log");
        let mut command = self.installation.command(self.flavour().server())?;
        command
            .arg(format!("--defaults-file={}", self.config_file().display()))
            .arg(format!("--datadir={}", self.layout.data_dir.display()))
            .arg(self.tmp_dir_option())
            .args(["--skip-grant-tables", "--skip-log-bin"]);
        if let Some(name) = self.old_relay_log(options) {
            command.arg(format!("--relay-log={name}"));
        }
        let mut server = PrivateServer::start(command, &socket, &log, ("root", "")).await?;
        let session = &mut server.session;
        let (history, source) = match self.flavour() {
            Flavour::Mariadb => {
                let applied = session.query("SELECT @@global.gtid_slave_pos").await?;
                (logged.with(&applied.value().parse()?), self.old_source())
            }
            Flavour::Mysql => {
                let source = session.query(SOURCE).await?.value().to_owned();
                (with_received(session).await?, Some(source).filter(|source| !source.is_empty()))
            }
        };
        Ok(Old { server, history, source })
    }

    /// The replication source of a stopped MariaDB server. There is one file per source:
    /// `master.info` or `master-NAME.info`.
    pub fn old_source(&self) -> Option<String> {
        let infos = self.source_files().into_iter().filter(|path| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("master"))
        });
        let mut hosts = infos.filter_map(|info| {
            fs::read_to_string(info).ok()?.lines().nth(HOST_LINE).map(str::to_owned)
        });
        hosts.find(|host| !host.is_empty())
    }

    /// Whether unmanaged data may belong to a replica. For MySQL, the files do not show this.
    pub fn may_be_replica(&self) -> bool {
        self.flavour() == Flavour::Mysql || self.old_source().is_some()
    }

    fn source_files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.layout.data_dir).into_iter().flatten().flatten();
        let is_one = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let is_ours =
                ["master", "multi-master", "relay-log"].iter().any(|p| name.starts_with(p));
            is_ours && name.ends_with(".info")
        };
        entries.map(|entry| entry.path()).filter(is_one).collect()
    }

    /// The base name of MySQL's relay logs. They can hold transactions from the group that were
    /// acknowledged but not yet applied.
    fn old_relay_log(&self, options: &Options) -> Option<String> {
        let mut files = fs::read_dir(&self.layout.data_dir).ok()?.flatten();
        let found = files.find_map(|file| {
            file.file_name().to_string_lossy().strip_suffix(FROM_GROUP).map(str::to_owned)
        });
        let named = options.get("relay_log").filter(|_| self.flavour() == Flavour::Mysql);
        found.or(named.cloned())
    }

    /// The GTID state at the end of the old binary log.
    fn old_log(&self, options: &Options) -> Result<History> {
        let Some(log) = self.old_log_path(options) else { return Ok(History::default()) };
        let unclean = "the server was not shut down cleanly: start it with its old configuration, shut it down, and try again";
        let read = |kind: &str| read_or_empty(&log.with_extension(kind));
        let index = read("index")?;
        let last = index.lines().last().map(|line| self.layout.data_dir.join(line));
        if last.map_or(Ok(false), |last| is_in_use(&last))? {
            return Err(Error::InvalidState(unclean.into()));
        }
        // MySQL has no state file.
        read("state")?.parse()
    }

    /// The path of the old binary log without its number, if the server had one.
    fn old_log_path(&self, options: &Options) -> Option<PathBuf> {
        let dir = &self.layout.data_dir;
        if let Some(named) = options.get("log_bin").filter(|name| name.contains(['/', '-', '.'])) {
            return Some(dir.join(named).with_extension(""));
        }
        let found = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
        let mut found = found.filter(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.ends_with(".index") && !name.contains("relay")
        });
        Some(found.next()?.with_extension(""))
    }
}

impl Session {
    /// Whether an account may log in over TCP by a host name. That includes `localhost`.
    pub(crate) async fn has_named_hosts(&mut self) -> Result<bool> {
        let query = "SELECT 1 FROM mysql.user WHERE Host REGEXP '[a-z]' AND Host NOT LIKE '%:%' \
            AND User NOT REGEXP '^(mysql|mariadb)[.]|^sempre' \
            AND authentication_string NOT IN ('', 'invalid')";
        Ok(!self.query(query).await?.rows.is_empty())
    }
}

impl Old {
    /// Whether an account needs name resolution.
    pub async fn has_named_hosts(&mut self) -> Result<bool> {
        self.server.session.has_named_hosts().await
    }

    /// Adopts the server: creates the agent's account, removes the old replication setup, and shuts
    /// the server down.
    pub async fn take(mut self, instance: &Instance, password: &str) -> Result<()> {
        let session = &mut self.server.session;
        if instance.flavour() == Flavour::Mysql {
            session.run(["SET GLOBAL super_read_only = 0"]).await?;
            end_old_group(session).await?;
            session.run(["RESET REPLICA ALL", FORGET_SEMISYNC]).await?;
        }
        // Loads the grant tables.
        session.run(["FLUSH PRIVILEGES".to_owned()]).await?;
        session.drop_member_accounts().await?;
        session.run(instance.admin_statements(password)).await?;
        self.server.shut_down().await?;
        if instance.flavour() == Flavour::Mariadb {
            if self.history != History::default() {
                instance.set_history(&self.history)?;
            }
            // This comes last, because only these files identify the source. An adoption that is
            // interrupted earlier starts over.
            for file in instance.source_files() {
                fs::remove_file(&file).map_err(Error::io("remove", &file))?;
            }
        }
        Ok(())
    }

    /// Shuts the server down without adopting it.
    pub async fn leave(self) -> Result<()> {
        self.server.shut_down().await
    }
}
