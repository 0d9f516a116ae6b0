//! The private server from which a table or database is dumped.

use super::client::Client;
use crate::{
    PostgresServer, Restore,
    find::find,
    replay::{Mode, Replay},
    restore::Prepared,
    work::Work,
};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use sempre_backup::{Backup, Progress};
use sempre_backup_jobs::{
    Error, Result,
    undo::{Operation, Search},
};
use sempre_instant_restore::{self as instant, Instant, Options, Serving};
use sempre_model::backup::{RecoveryTarget, TargetPoint};
use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt,
    path::Path,
    sync::Arc,
};

/// The copy is thrown away, and autovacuum would fetch tables that are not needed.
const SETTINGS: &str = "autovacuum = off\nfsync = off\n";

pub(super) struct Private {
    pub client: Client,
    pub notes: Vec<String>,
    backup: Backup,
    server: Replay,
    _work: Work,
    /// The mounts, or else the bytes of a full restore.
    files: std::result::Result<Serving, u64>,
}

impl Private {
    /// Starts a server at the recovery target, in which `database` can be dumped.
    pub async fn with_database(
        restore: Restore<'_>,
        database: &str,
        progress: Arc<Progress>,
    ) -> Result<Self> {
        let mut private = Self::start(&restore, "first", &progress).await?;
        let row = format!("FROM pg_database WHERE datname::text = {}", escape_literal(database));
        let is_half_dropped =
            format!("{row} AND (datconnlimit = -2 OR pg_database_size(oid) IS NULL)");
        if private.client.exists(&is_half_dropped).await? {
            // Other transactions committed during the drop, so recovery could not stop before it.
            let before = before_drop(&restore, &private.backup, database).await?;
            private.stop().await;
            let moment = RecoveryTarget { goal: before, ..restore.moment.clone() };
            private = Self::start(&Restore { moment, ..restore }, "second", &progress).await?;
        }
        let client = &private.client;
        if !client.exists(&row).await? {
            return Err(Error::Refused(format!(
                "database `{database}` did not exist at the recovery target; check the name and the target with `sempre backup find`"
            )));
        }
        if client.exists(&format!("{row} AND NOT datallowconn")).await? {
            client
                .execute(&format!(
                    "ALTER DATABASE {} ALLOW_CONNECTIONS true;",
                    escape_identifier(database)
                ))
                .await?;
        }
        // A prepared transaction had not committed at the target, and its locks would block the dump.
        let rollback = "SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts \
            WHERE database = current_database() \\gexec";
        client.of(database).execute(rollback).await?;
        Ok(private)
    }

    async fn start(restore: &Restore<'_>, name: &str, progress: &Arc<Progress>) -> Result<Self> {
        let (mounted, copied) =
            (restore.target.join(name), restore.target.join(format!("{name}-full")));
        let instantly = Restore { target: &mounted, ..restore.clone() };
        let prepared = prepare(&instantly).await?;
        let options = Options {
            threads: restore.options.threads,
            tablespaces: prepared.options.tablespaces.clone(),
            background_fetch: false,
            ..Options::default()
        };
        let backup = prepared.plan.backup.clone();
        let why = match Instant::mount(restore.repository.clone(), backup, &mounted, options).await
        {
            Ok(serving) => return Self::recover(&instantly, prepared, Ok(serving)).await,
            Err(why @ (instant::Error::Mount { .. } | instant::Error::Io { .. })) => why,
            Err(instant::Error::Backup(error)) => return Err(error.into()),
            Err(error) => return Err(Error::engine(error)),
        };
        let fully = Restore { target: &copied, ..restore.clone() };
        let prepared = prepare(&fully).await?;
        let (backup, options) = (&prepared.plan.backup, prepared.options.clone());
        let files =
            restore.repository.restore_files(backup, &copied, options, progress.clone()).await?;
        let mut private = Self::recover(&fully, prepared, Err(files.fetched_bytes)).await?;
        private.notes.push(format!(
            "the whole backup was fetched, because an instant restore failed: {why}"
        ));
        Ok(private)
    }

    async fn recover(
        restore: &Restore<'_>,
        mut prepared: Prepared,
        files: std::result::Result<Serving, u64>,
    ) -> Result<Self> {
        let started = Self::start_server(restore, &mut prepared).await;
        let (server, work) = started.map_err(|error| explain(files.as_ref().ok(), error.into()))?;
        let (instance, admin_password) = (server.instance.clone(), String::new());
        let local = PostgresServer { instance, admin_password, primary: None };
        let client = Client::new(restore.installation, local);
        let (notes, backup) = (prepared.plan.shortfall.into_iter().collect(), prepared.plan.backup);
        Ok(Self { client, notes, backup, server, _work: work, files })
    }

    async fn start_server(
        restore: &Restore<'_>,
        prepared: &mut Prepared,
    ) -> crate::Result<(Replay, Work)> {
        restore.configure(prepared).await?;
        let settings = restore.target.join("postgresql.auto.conf");
        fs::write(&settings, SETTINGS).map_err(crate::Error::io("write", &settings))?;
        let work = Work::make(restore.target)?;
        let (server, _) = restore.recover(prepared, &work, Mode::Promote).await?;
        // Only now are the tables known for which `pg_dump` needs locks.
        server.stop().await?;
        let server =
            Replay::open(restore.installation, restore.target, &work, Mode::Promote).await?;
        Ok((server, work))
    }

    /// Replaces the error of a client by that of the mount, if there is one.
    pub fn explain(&self, error: Error) -> Error {
        explain(self.files.as_ref().ok(), error)
    }

    /// Kills the server. Returns the backup's ID and the bytes that were fetched.
    pub async fn stop(self) -> (String, u64) {
        drop(self.server);
        let fetched_bytes = match self.files {
            Ok(serving) => {
                let progress = serving.progress();
                // The caller detaches what remains when it removes the directory.
                let _ = serving.stop().await;
                progress.total_bytes.saturating_sub(progress.left_bytes)
            }
            Err(bytes) => bytes,
        };
        (self.backup.id, fetched_bytes)
    }
}

fn explain(mount: Option<&Serving>, error: Error) -> Error {
    mount.and_then(Serving::failure).map_or(error, Error::unreadable)
}

async fn prepare(restore: &Restore<'_>) -> crate::Result<Prepared> {
    let dir: &Path = restore.target;
    DirBuilder::new().mode(0o700).create(dir).map_err(crate::Error::io("create", dir))?;
    restore.prepare().await
}

/// The position before the DROP DATABASE that was in progress at the recovery target.
async fn before_drop(
    restore: &Restore<'_>,
    backup: &Backup,
    database: &str,
) -> Result<TargetPoint> {
    let moment = &restore.moment;
    let since_unix_ms = Some(match moment.goal {
        TargetPoint::Time(at) => at,
        _ => backup.ended_unix_ms,
    });
    let search = Search {
        database: Some(database.into()),
        since_unix_ms,
        min_rows: u64::MAX,
        ..Search::default()
    };
    let found = find(restore.repository, &search).await?.found.into_iter();
    let mut drops =
        found.filter(|found| found.operation == Operation::DropDatabase).map(|drop| drop.before);
    // Only a time tells which of several drops is meant, and only the current history is searched.
    let is_certain = matches!(moment.goal, TargetPoint::Time(_)) && moment.timeline.is_none();
    drops.next().filter(|_| is_certain).ok_or_else(|| {
        Error::Refused(format!(
            "DROP DATABASE had already begun on `{database}` at the recovery target; use the option that `sempre backup find` shows"
        ))
    })
}
