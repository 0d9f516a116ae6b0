//! Base backups: the steps that MariaDB and MySQL share.

use crate::{
    clone, galera,
    omissions::{Uncopied, csv_note, keys_note},
    options::{self, Description, Options},
    server::{MysqlServer, query},
    staging::Staging,
    state::{self, State},
    xbstream,
};
use sempre_backup::{Backup, Progress, Repository, Writing};
use sempre_backup_jobs::{BaseBackupTask, Error, Result};
use sempre_backup_log::{BaseBackup, Copied};
use sempre_mysql::{Flavour, Installation, Session};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// A backup fails if a standby that is behind the archive's start makes no progress for this long.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(50);

/// What the copy of either flavour needs.
pub(crate) struct Source<'a> {
    pub task: &'a BaseBackupTask,
    pub server: &'a MysqlServer,
    pub installation: Installation,
    pub session: Session,
    pub options: Options,
    pub staging: Staging,
    pub progress: Arc<Progress>,
}

/// The result of the copy.
pub(crate) struct Files {
    /// The transactions that the files have.
    pub state: State,
    pub sorted_segments: u32,
    pub late_segments: u32,
    pub alarms: Vec<String>,
}

/// Takes a backup of the local server.
pub(crate) async fn back_up(
    task: &BaseBackupTask,
    repository: &Repository,
    progress: Arc<Progress>,
) -> Result<Backup> {
    let server: &MysqlServer = &task.server.decode()?;
    let installation = Installation::find(server.flavour(), server.bin_dir.as_deref());
    let installation = installation.map_err(Error::engine)?;
    let staging = Staging::lock(&server.layout).await?;
    let mut session = server.connect_local().await?;
    let options = options::read(&mut session, &task.settings).await?;
    if server.is_galera() {
        galera::check(&mut session, &server.me).await?;
    }
    let configuration = options::configuration(server, task.settings.clone());
    let me = server.me.clone();
    let mut base = BaseBackup::begin(task, repository, me, configuration, progress.clone()).await?;
    let source = Source { task, server, installation, session, options, staging, progress };
    let copied = source.copy(&base.log_start.state, &mut base.writing).await;
    base.finish(copied).await
}

impl Source<'_> {
    async fn copy(mut self, log_start: &str, writing: &mut Writing) -> Result<Copied> {
        if self.server.is_galera() {
            galera::compare_numbers(self.server, &mut self.session).await?;
        }
        self.wait_for(&State::parse(log_start)?).await?;
        let version = query(&mut self.session, "SELECT @@version").await?;
        let uncopied = Uncopied::read(&mut self.session).await?.note(self.server.flavour());
        let keys = keys_note(&mut self.session, &self.options).await?;
        let csv = csv_note(&mut self.session).await?;
        let files = match self.server.flavour() {
            Flavour::Mariadb => xbstream::copy(&mut self, writing).await?,
            Flavour::Mysql => clone::copy(&mut self, writing).await?,
        };
        let state = files.state.to_string();
        let description = Description { state: state.clone(), options: self.options };
        Ok(Copied {
            state,
            contains: state::contains,
            from_standby: self.server.primary.is_some(),
            version_num: sempre_mysql::version(version.value()).unwrap_or_default(),
            sorted_segments: files.sorted_segments,
            late_segments: files.late_segments,
            engine: serde_json::to_value(description)?,
            notes: files.alarms.iter().cloned().chain(uncopied).chain(keys).chain(csv).collect(),
            alarms: files.alarms,
        })
    }

    /// The transactions that the server has committed.
    pub async fn committed(&mut self) -> Result<State> {
        State::parse(&self.session.committed().await.map_err(Error::engine)?.to_string())
    }

    /// Waits until the server has the transactions before the archived log.
    async fn wait_for(&mut self, start: &State) -> Result<()> {
        let (mut last, mut since) = (None, Instant::now());
        loop {
            let now = self.committed().await?;
            if now.contains(start) {
                return Ok(());
            }
            // One statement, such as `ALTER TABLE`, can take any time.
            let is_applying = async {
                let is_busy = self.session.stays_busy(Duration::ZERO).await?;
                sempre_mysql::Result::Ok(is_busy && !self.session.is_blocked(false).await?)
            };
            if last.replace(now.lsn()) != Some(now.lsn())
                || is_applying.await.map_err(Error::engine)?
            {
                since = Instant::now();
            }
            if since.elapsed() > CATCH_UP_TIMEOUT {
                return Err(Error::Refused(format!(
                    "{} is at {now} and does not advance, but the archived log begins after \
                     {start}. `sempre status` shows why it is behind",
                    self.server.me
                )));
            }
            sleep(POLL).await;
        }
    }
}
