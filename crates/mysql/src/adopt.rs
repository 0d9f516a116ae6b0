//! Servers that ran without sempre: one goes on as the first member, its replicas as the others.
//!
//! Such a server is asked while it runs for this agent alone. Its binary log had a name of its own: a new one
//! begins, at the same transaction.

use crate::{
    Error, Flavour, History, Instance, Options, Result,
    disk::is_in_use,
    group_replication::{end_old_group, with_received},
    private::Private,
};
use nix::{
    fcntl::{FcntlArg, fcntl},
    libc,
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File},
    io::ErrorKind,
    path::PathBuf,
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// Recovery after a crash may take long. It ends by itself if it fails.
const STARTS_WITHIN: Duration = Duration::from_secs(24 * 3_600);
/// A server that is told to end writes its changed pages first.
const ENDS_WITHIN: Duration = Duration::from_secs(600);
/// Between two looks at whether it has ended.
const POLL: Duration = Duration::from_millis(50);

/// In the files that say from where a MariaDB replicates: behind their length, the log and the position.
const HOST_LINE: usize = 3;
/// The same of MySQL. The channels of a group lead to nobody, and say so by another word than an empty one.
const SOURCE: &str = "SELECT Host FROM mysql.slave_master_info WHERE Host <> '' AND Channel_name NOT LIKE 'group_replication%'";
/// MySQL 8.4 has the plugins of semi-synchronous commit by two names each, and loads neither where both are asked for.
const FORGET_SEMISYNC: &str = "DELETE FROM mysql.plugin WHERE name LIKE 'rpl_semi_sync%'";
/// Names the logs of what a MySQL received from its group, behind the name of its relay logs.
const FROM_GROUP: &str = "-group_replication_applier.index";

/// A server that sempre never ran. It runs for this agent alone.
pub struct Old {
    server: Private,
    /// The transactions that it has.
    pub history: History,
    /// The address of the server that it replicates from.
    pub source: Option<String>,
}

impl Instance {
    /// Ends the server that still runs on these data, as `systemctl stop` would.
    pub async fn end_old(&self) -> Result<()> {
        let ends = Instant::now() + ENDS_WITHIN;
        let mut told = None;
        while let Some(pid) = self.runs_old()? {
            if told != Some(pid) {
                tracing::info!(%pid, "the server that ran before sempre is shut down");
                kill(pid, Signal::SIGTERM).map_err(|e| Error::io("end", "the server")(e.into()))?;
                told = Some(pid);
            }
            if Instant::now() >= ends {
                let within = ENDS_WITHIN.as_secs();
                return Err(Error::Unfit(format!("process {pid} does not end within {within} s")));
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// The process that has these data open.
    pub fn runs_old(&self) -> Result<Option<Pid>> {
        let path = self.layout.data_dir.join("ibdata1");
        let file = File::open(&path).map_err(Error::io("open", &path))?;
        let mut lock = libc::flock {
            l_type: libc::F_WRLCK as libc::c_short,
            l_whence: libc::SEEK_SET as libc::c_short,
            l_start: 0,
            l_len: 0,
            l_pid: 0,
        };
        fcntl(&file, FcntlArg::F_GETLK(&mut lock))
            .map_err(|e| Error::io("look at the lock of", &path)(e.into()))?;
        let is_free = lock.l_type == libc::F_UNLCK as libc::c_short;
        Ok((!is_free).then(|| Pid::from_raw(lock.l_pid)))
    }

    /// Starts a server that sempre never ran, and asks it. Its configuration must be written.
    pub async fn open_old(&self, options: &Options) -> Result<Old> {
        let logged = self.old_log(options)?;
        let socket = self.layout.run_dir.join("old.sock");
        let log = self.layout.log_file.with_file_name("adopt.log");
        let mut command = self.installation.command(self.flavour().server())?;
        command
            .arg(format!("--defaults-file={}", self.config_file().display()))
            .arg(self.tmp_dir_option())
            .args(["--skip-grant-tables", "--skip-log-bin"]);
        if let Some(name) = self.old_relay_log(options) {
            command.arg(format!("--relay-log={name}"));
        }
        let mut server =
            Private::start(command, &socket, &log, ("root", ""), STARTS_WITHIN).await?;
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

    /// From where a MariaDB replicates that does not run; the files say so, one for each source:
    /// `master.info`, `master-NAME.info`.
    pub fn old_source(&self) -> Option<String> {
        let infos = self.source_files().into_iter().filter(|path| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("master"))
        });
        let mut hosts = infos.filter_map(|info| {
            fs::read_to_string(info).ok()?.lines().nth(HOST_LINE).map(str::to_owned)
        });
        hosts.find(|host| !host.is_empty())
    }

    /// A server that sempre never ran: are these perhaps the data of a replica? MySQL's files do not say.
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

    /// The name of a MySQL's relay logs. What it received from its group was acknowledged, and may not be applied yet.
    fn old_relay_log(&self, options: &Options) -> Option<String> {
        let mut files = fs::read_dir(&self.layout.data_dir).ok()?.flatten();
        let found = files.find_map(|file| {
            file.file_name().to_string_lossy().strip_suffix(FROM_GROUP).map(str::to_owned)
        });
        let named = options.get("relay_log").filter(|_| self.flavour() == Flavour::Mysql);
        found.or(named.cloned())
    }

    /// Where the old binary log ended.
    fn old_log(&self, options: &Options) -> Result<History> {
        let Some(log) = self.old_log_path(options) else { return Ok(History::default()) };
        let unclean =
            "the server was not shut down cleanly: start it as before, stop it, and try again";
        let read = |kind| {
            let path = log.with_extension(kind);
            match fs::read_to_string(&path) {
                Err(e) if e.kind() == ErrorKind::NotFound => Ok(String::new()),
                read => read.map_err(Error::io("read", path)),
            }
        };
        let index = read("index")?;
        let last = index.lines().last().map(|line| self.layout.data_dir.join(line));
        if last.map_or(Ok(false), |last| is_in_use(&last))? {
            return Err(Error::Unfit(unclean.into()));
        }
        // MySQL has none.
        read("state")?.parse()
    }

    /// Its path without a number; none: it had none.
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

impl Old {
    /// It is to be sempre's: with an account for the agent, and without the replication that it had. It has ended
    /// then.
    pub async fn take(mut self, instance: &Instance, password: &str) -> Result<()> {
        let session = &mut self.server.session;
        if instance.flavour() == Flavour::Mysql {
            session.run(["SET GLOBAL super_read_only = 0"]).await?;
            end_old_group(session).await?;
            session.run(["RESET REPLICA ALL", FORGET_SEMISYNC]).await?;
        }
        // From here on there are accounts.
        session.run(["FLUSH PRIVILEGES".to_owned()]).await?;
        session.run(instance.admin_statements(password)).await?;
        self.server.shut_down().await?;
        if instance.flavour() == Flavour::Mariadb {
            if self.history != History::default() {
                instance.set_history(&self.history)?;
            }
            // Last, as only they say whose replica it was: an adoption that is interrupted before this begins again.
            for file in instance.source_files() {
                fs::remove_file(&file).map_err(Error::io("remove", &file))?;
            }
        }
        Ok(())
    }

    /// It stays as it is.
    pub async fn leave(self) -> Result<()> {
        self.server.shut_down().await
    }
}
