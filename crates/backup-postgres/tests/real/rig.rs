//! Test fixture: a repository and the archiver of a server.

use crate::servers::{Server, secrets, temp_dir};
use anyhow::{Context, Result, ensure};
use sempre_backup::{Backup, DirStore, Identity, Repository, RestoreOptions, Secret, Store};
use sempre_backup_jobs::{
    ArchiveTask, BaseBackupTask, DrillResult, Recovered, RepositoryLocation, ServerSpec, run_drill,
};
use sempre_backup_postgres::{Archive, BaseBackup, PostgresServer, Restore, back_up};
use sempre_model::backup::{RecoveryTarget, TargetPoint};
use sempre_model::{
    Lsn,
    backup::{ArchiveView, BackupKey, StoreAt},
};
use sempre_postgres::{Instance, Session};
use std::{path::Path, process::Command, sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::{sync::watch, task::JoinHandle};

pub struct Rig {
    pub dir: TempDir,
    pub repository: Repository,
    pub location: RepositoryLocation,
    pub refuse_wrong_pages: bool,
    /// The generation of the archived primary.
    pub generation: u64,
}

/// A running archiver, which stops when this is dropped.
pub struct Archiver {
    task: JoinHandle<()>,
    archived: watch::Receiver<Option<ArchiveView>>,
}

impl Drop for Archiver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Archiver {
    /// Waits until WAL is archived up to this position.
    pub async fn until(&mut self, lsn: Lsn) -> Result<ArchiveView> {
        let reached = self.archived.wait_for(|a| a.is_some_and(|a| a.flushed >= lsn));
        let reached = tokio::time::timeout(Duration::from_secs(30), reached).await;
        Ok(reached.context("it is not archived")?.context("the archive ended")?.unwrap())
    }
}

impl Rig {
    pub async fn of(server: &Server) -> Result<Self> {
        let dir = temp_dir();
        let key = Secret::random();
        let system_identifier = server.instance.control_data()?.system_identifier;
        let folder = dir.path().join("repository");
        let (name, at) = ("main".into(), StoreAt::Folder(folder.clone()));
        let key_text = BackupKey(key.to_text());
        let location = RepositoryLocation::new(name, at, key_text);
        let store = Arc::new(DirStore::new(folder));
        let identity = Identity::new("id", "tests", system_identifier, 1);
        let repository = Repository::create(store, &key, identity).await?;
        Ok(Self { dir, repository, location, refuse_wrong_pages: false, generation: 1 })
    }

    /// The same repository, through another store.
    pub async fn through(&self, store: Arc<dyn Store>) -> Result<Repository> {
        Ok(Repository::open(store, &Secret::from_text(&self.location.key.0)?).await?)
    }

    /// The task of a synchronous archiver that flushes at once.
    pub fn archive_task(&self, instance: &Instance, name: String, slot: String) -> ArchiveTask {
        ArchiveTask {
            server: spec(instance),
            connection_name: name,
            slot,
            location: self.location.clone(),
            generation: self.generation,
            synchronous: true,
            intact_since: Some(0),
            gap_after_backup: None,
            flush_interval_ms: 0,
            partials_are_sealed: false,
            uploads: 1,
        }
    }

    /// Archives the WAL of `server`.
    pub fn archive_local(&self, server: &Server) -> Archiver {
        let (tell, archived) = watch::channel(None);
        let mut task =
            self.archive_task(&server.instance, "tests:archive".into(), "archive".into());
        task.synchronous = false;
        let repository = self.repository.clone();
        let task = tokio::spawn(async move {
            let archive = archive_of(&task, repository);
            let Err(error) = archive.run(|archived| _ = tell.send(Some(archived))).await;
            eprintln!("the archive ended: {error}");
        });
        Archiver { task, archived }
    }

    pub async fn back_up(&self, server: &Server) -> Result<Backup> {
        let task = BaseBackupTask {
            server: spec(&server.instance),
            location: self.location.clone(),
            owner: "a".into(),
            full: false,
            threads: 2,
            verifies_first: false,
            max_bytes_per_s: None,
            refuse_wrong_pages: self.refuse_wrong_pages,
            retention: Default::default(),
            mass_deletion_confirmed: false,
            previous_count: None,
            settings: Default::default(),
            primary_saves_configuration: false,
        };
        let (server, repository) = (task.server.decode()?, &self.repository);
        Ok(back_up(&BaseBackup { task: &task, server, repository }, Arc::default()).await?)
    }

    /// Restores into a new server's data directory.
    pub async fn restore(
        &self,
        to: &mut Server,
        goal: TargetPoint,
    ) -> sempre_backup_postgres::Result<Recovered> {
        self.restore_from(None, to, goal).await
    }

    async fn restore_from(
        &self,
        backup: Option<&str>,
        to: &mut Server,
        goal: TargetPoint,
    ) -> sempre_backup_postgres::Result<Recovered> {
        let restore = Restore {
            repository: &self.repository,
            installation: &to.instance.installation,
            target: &to.instance.layout.data_dir,
            moment: RecoveryTarget { backup: backup.map(str::to_owned), ..goal.into() },
            options: RestoreOptions::default(),
            original_tablespaces: false,
            fetch_command: fetch_command(),
        };
        restore.run(Arc::default()).await
    }

    /// Restores, starts the restored server, and runs a query on it.
    pub async fn restored(
        &self,
        name: &str,
        goal: TargetPoint,
        question: &str,
    ) -> Result<(String, Server)> {
        self.restored_by(None, name, goal, question).await
    }

    /// The same, from this backup.
    pub async fn restored_from(
        &self,
        backup: &str,
        name: &str,
        goal: TargetPoint,
        question: &str,
    ) -> Result<(String, Server)> {
        self.restored_by(Some(backup), name, goal, question).await
    }

    /// A restore of all archived WAL into `target`, with this server's binaries.
    pub fn latest<'a>(&'a self, server: &'a Server, target: &'a Path) -> Restore<'a> {
        Restore {
            repository: &self.repository,
            installation: &server.instance.installation,
            target,
            moment: TargetPoint::Latest.into(),
            options: RestoreOptions::default(),
            original_tablespaces: false,
            fetch_command: fetch_command(),
        }
    }

    async fn restored_by(
        &self,
        backup: Option<&str>,
        name: &str,
        goal: TargetPoint,
        question: &str,
    ) -> Result<(String, Server)> {
        let mut server = Server::empty(self.dir.path(), name);
        self.restore_from(backup, &mut server, goal).await?;
        server.start(&server.primary_settings()).await?;
        let answer = ask(&server, question).await?;
        Ok((answer, server))
    }
}

/// The description of a local server for a worker.
fn spec(instance: &Instance) -> ServerSpec {
    let (instance, admin_password) = (instance.clone(), secrets().admin);
    ServerSpec::encode(&PostgresServer { instance, admin_password, primary: None }).unwrap()
}

/// The archiver of a task, for which commits always wait.
pub fn archive_of(task: &ArchiveTask, repository: Repository) -> Archive<'_> {
    let commits_wait = watch::channel(true).1;
    Archive { task, server: task.server.decode().unwrap(), repository, commits_wait }
}

/// Runs a drill with this restore.
pub async fn drill(
    restore: &Restore<'_>,
    checks: &[String],
    keep: bool,
) -> sempre_backup_jobs::Result<DrillResult> {
    run_drill(restore.target, restore.start_scratch(Arc::default()), async |_, _| (), checks, keep)
        .await
}

/// The program for `restore_command`.
pub fn fetch_command() -> Vec<String> {
    vec![env!("CARGO_BIN_EXE_sempre-fetch-wal").into()]
}

/// Runs a query that returns one value.
pub async fn ask(server: &Server, question: &str) -> Result<String> {
    let mut config = tokio_postgres::Config::new();
    config.host_path(&server.instance.layout.run_dir).port(server.instance.port);
    config.user("sempre").password(secrets().admin).dbname("postgres");
    let (client, connection) = config.connect(tokio_postgres::NoTls).await?;
    let connection = tokio::spawn(connection);
    let mut answer = String::new();
    for message in client.simple_query(question).await? {
        if let tokio_postgres::SimpleQueryMessage::Row(row) = message {
            answer = row.get(0).unwrap_or("null").to_owned();
        }
    }
    drop(client);
    connection.await??;
    Ok(answer)
}

/// Checks that every index matches its table, in all databases.
pub async fn amcheck(server: &Server) -> Result<()> {
    let there = "select count(*) from pg_available_extensions where name = 'amcheck'";
    ensure!(ask(server, there).await? != "0", "amcheck is missing; install PostgreSQL's contrib");
    let output = Command::new(server.instance.installation.program("pg_amcheck"))
        .args(["--all", "--install-missing", "--heapallindexed"])
        .env("PGHOST", &server.instance.layout.run_dir)
        .env("PGPORT", server.instance.port.to_string())
        .envs([("PGUSER", "sempre"), ("PGDATABASE", "postgres")])
        .env("PGPASSWORD", secrets().admin)
        .output()?;
    let said = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "pg_amcheck: {}", String::from_utf8_lossy(&said));
    Ok(())
}

/// Runs statements; returns how far WAL is flushed then.
pub async fn run(session: &Session, sql: &str) -> Result<Lsn> {
    session.execute(sql).await?;
    Ok(session.flush_lsn().await?)
}

/// Writes continuously until it is stopped.
pub async fn keep_busy(
    instance: Instance,
    mut stopped: tokio::sync::oneshot::Receiver<()>,
) -> Result<()> {
    let session = instance.session(&secrets().admin).await?;
    while stopped.try_recv() == Err(tokio::sync::oneshot::error::TryRecvError::Empty) {
        run(&session, "update public.busy set i = i + 1 where i % 7 = 0").await?;
        run(&session, "vacuum public.busy").await?;
        run(&session, "checkpoint").await?;
    }
    Ok(())
}
