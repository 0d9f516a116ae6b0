//! Exports diverged transactions as SQL before a clone replaces the data.

use crate::{
    Error, Flavour, History, Instance, Result, Session, replication::binlog,
    server::instance::finish,
};
use sempre_fs_util::run_blocking;
use std::{
    fs::{self, File},
    hash::{DefaultHasher, Hasher},
    io::{self, BufRead, BufReader},
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::task::spawn_blocking;

impl Instance {
    /// Exports MariaDB's transactions after `gtid`, in any domain, as input for `mariadb`. Returns
    /// `None` if there are none, or if the server has since replicated from a later primary. The
    /// server may be running.
    pub async fn save_after(&self, gtid: &str) -> Result<Option<PathBuf>> {
        let (logs, history) = (self.binary_logs()?, gtid.parse::<History>()?);
        let last = (history.end().0.0, history.count());
        let behind = spawn_blocking(move || binlog::logs_after(logs, last)).await;
        let behind = behind.map_err(|e| Error::InvalidState(e.to_string()))??;
        let Some((logs, at)) = behind else { return Ok(None) };
        let only = format!("--start-position={at}");
        self.save(&format!("behind-{gtid}"), &only, &logs).await.map(Some)
    }

    /// Exports the errant transactions of a MariaDB standby with this history. They may be
    /// interleaved with the primary's transactions.
    pub async fn save_errant(&self, history: &History) -> Result<PathBuf> {
        let ids: Vec<_> = history.standbys().iter().map(u32::to_string).collect();
        let name = format!("written-until-{}", history.last_gtid());
        self.save(&name, &format!("--do-server-ids={}", ids.join(",")), &self.binary_logs()?).await
    }

    /// Exports the MySQL transactions that `theirs` lacks, as input for `mysql`.
    pub async fn save_beyond(&self, theirs: &History) -> Result<PathBuf> {
        let (timeline, end) = theirs.end();
        let name = format!("beyond-{timeline}-{}", end.0);
        self.save(&name, &format!("--exclude-gtids={theirs}"), &self.binary_logs()?).await
    }

    /// Exports the transactions that a Group Replication member has received beyond `applied`.
    pub async fn save_unapplied(&self, applied: &History) -> Result<PathBuf> {
        let dir = &self.layout.data_dir;
        let index = dir.join("relay-group_replication_applier.index");
        let text = fs::read_to_string(&index).map_err(Error::io("read", &index))?;
        let logs: Vec<_> = text.lines().map(|line| dir.join(line)).collect();
        let name = format!("unapplied-after-{}", applied.count());
        self.save(&name, &format!("--exclude-gtids={applied}"), &logs).await
    }

    /// Exports the transactions at the end of this server's history `own` that `theirs` lacks,
    /// whichever primaries wrote them. Returns `None` if MariaDB's binary logs end with none.
    pub async fn save_diverged(&self, own: &History, theirs: &History) -> Result<Option<PathBuf>> {
        let name = format!("diverged-until-{}-{}", own.end().0, own.count());
        let logs = self.binary_logs()?;
        if self.flavour() == Flavour::Mysql {
            return self.save(&name, &format!("--exclude-gtids={theirs}"), &logs).await.map(Some);
        }
        let theirs = theirs.clone();
        let is_known = move |domain, id, sequence| theirs.contains(domain, id, sequence);
        let found = spawn_blocking(move || binlog::logs_after_known(logs, is_known)).await;
        let found = found.map_err(|e| Error::InvalidState(e.to_string()))??;
        let Some((logs, at)) = found else { return Ok(None) };
        self.save(&name, &format!("--start-position={at}"), &logs).await.map(Some)
    }

    /// Exports the binary logs of a server that ran outside sempre.
    pub async fn save_outside_run(&self, logs: &[PathBuf]) -> Result<PathBuf> {
        self.save("outside-run", "--start-position=4", logs).await
    }

    /// The history up to the beginning of the oldest binary log. It cannot be exported.
    pub async fn purged(&self, session: &mut Session) -> Result<History> {
        match self.flavour() {
            Flavour::Mariadb => self.purged_in_files(),
            Flavour::Mysql => session.query("SELECT @@global.gtid_purged").await?.value().parse(),
        }
    }

    /// [`Instance::purged`] for MariaDB. The server need not be running.
    pub fn purged_in_files(&self) -> Result<History> {
        let oldest = self.binary_logs()?.into_iter().next().unwrap_or_default();
        crate::repair::harmless::state_before(&oldest)
            .map(History::without_ancestors)
            .map_err(Error::io("read", &oldest))
    }

    /// Writes the events of `logs` that the option `only` selects to a file.
    async fn save(&self, name: &str, only: &str, logs: &[PathBuf]) -> Result<PathBuf> {
        let path = self.layout.salvage_dir.join("transactions.unfinished");
        let reader = self.flavour().log_reader();
        let mut read = self.installation.command(reader)?;
        read.args(["--no-defaults", "--verbose", only]);
        read.arg(format!("--result-file={}", path.display()));
        read.args(logs).stdin(Stdio::null());
        finish(reader, read).await?;
        run_blocking(|| keep(&path, name)).map_err(Error::io("save", &path))
    }
}

/// Gives an export its final name, durably. A position can recur after a clone, so the name includes
/// a hash of the content.
fn keep(export: &Path, name: &str) -> io::Result<PathBuf> {
    let (file, mut hash) = (File::open(export)?, DefaultHasher::new());
    for line in BufReader::new(&file).split(b'\n') {
        hash.write(&line?);
    }
    sempre_fs_util::sync(export)?;
    let path = export.with_file_name(format!("{name}-{:016x}.sql", hash.finish()));
    fs::rename(export, &path)?;
    sempre_fs_util::sync(&path.with_file_name("."))?;
    Ok(path)
}
