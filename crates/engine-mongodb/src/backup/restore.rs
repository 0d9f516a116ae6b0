//! Restores a backup and the archived oplog into a directory.

use super::{
    catalog::stored_collections,
    replay,
    scratch::{Files, Scratch},
    spec::OWN_FILE,
    validate::recount,
};
use crate::{
    cursor::Cursor, data_dir::INCOMPLETE_FILE, installation::Installation, settings::Settings,
};
use anyhow::{Result, anyhow, ensure};
use bson::{Bson, doc};
use sempre_backup::{Progress, Restored, check_target};
use sempre_backup_jobs::{Recovered, RestoreRequest};
use sempre_backup_log::Plan;
use sempre_member::member_dir::write_file;
use std::{
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

/// The copy of the member's own `config_file` in a restored directory. No server reads it.
pub const SAVED_FILE: &str = "mongod.conf.from-backup";
/// The collection in `config` that lists the index builds in progress.
const INDEX_BUILDS: &str = "system.indexBuilds";
/// The settings without which a server does not open the files, with their options.
pub const LAYOUT: [(&str, &str); 2] = [
    ("storage.directoryPerDB", "--directoryperdb"),
    ("storage.wiredTiger.engineConfig.directoryForIndexes", "--wiredTigerDirectoryForIndexes"),
];

/// Plans a restore, and finds its server. It writes nothing.
pub async fn prepare(request: &RestoreRequest<'_>) -> Result<(Plan, Files)> {
    let installation = Installation::in_dir(request.bin_dir).map_err(|error| {
        anyhow!("the restore needs MongoDB: {error:#}. Install it, or name the directory of `mongod` with --bin-dir")
    })?;
    let plan = Plan::to(request.repository, &request.moment).await?;
    let (found, needed) = (installation.version_num() / 100, plan.backup.version_num / 100);
    let release = |number: u32| format!("MongoDB {}.{}", number / 100, number % 100);
    // A later release opens the files if their feature compatibility version allows it.
    ensure!(
        found >= needed,
        "backup {} is from {}, but {} is {}. Name the directory of the right `mongod` with --bin-dir",
        plan.backup.id,
        release(needed),
        installation.program.display(),
        release(found)
    );
    let storage = serde_json::from_value(plan.label.engine.clone())?;
    Ok((plan, Files { program: installation.program, dir: request.target.to_owned(), storage }))
}

/// Data at the end of a plan, with a writable stand-alone server. The database `local` is that of
/// the member that was backed up, and its oplog ends at the end of the plan.
pub struct Replayed {
    pub server: Scratch,
    pub plan: Plan,
    /// The storage settings of the server that was backed up.
    pub storage: Settings,
    target: PathBuf,
    files: Restored,
    files_took: Duration,
    replay_began: Instant,
}

/// Restores the files, and replays the oplog.
pub async fn replay(request: &RestoreRequest<'_>, progress: Arc<Progress>) -> Result<Replayed> {
    let target = request.target;
    check_target(target, request.options.delta)?;
    refuse_running(target)?;
    let (mut plan, files) = prepare(request).await?;
    let began = Instant::now();
    if target.join(super::checkpoint::TURTLE).exists() {
        // No server may start on a mixture of old and new files.
        fs::remove_file(target.join(super::checkpoint::TURTLE))?;
    }
    let options = request.options.clone();
    let restored =
        request.repository.restore_files(&plan.backup, target, options, progress).await?;
    write_file(&target.join(INCOMPLETE_FILE), b"The oplog was not replayed. Restore again.\n")?;
    let (files_took, replay_began) = (began.elapsed(), Instant::now());
    let (mut server, resized) = replay::run(&files, &plan).await?;
    plan.notes.extend(recount(&mut server.private.connection, &resized).await?);
    let (storage, target) = (files.storage, target.to_owned());
    Ok(Replayed { server, plan, storage, target, files: restored, files_took, replay_began })
}

fn refuse_running(target: &Path) -> Result<()> {
    let lock = File::open(target.join("mongod.lock"));
    ensure!(
        !lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock))),
        "a server is running in {}: stop it first",
        target.display()
    );
    Ok(())
}

impl Replayed {
    /// Makes the data that of a stand-alone server, which knows nothing of the replica set.
    pub async fn leave_set(&mut self) -> Result<()> {
        self.drop_unfinished_indexes().await?;
        self.server.private.connection.run("local", doc! { "dropDatabase": 1 }).await?;
        self.write_own_file()?;
        for (name, option) in LAYOUT {
            if self.storage.get(name).is_some_and(|value| value == "true") {
                self.plan.notes.push(format!("the files need the setting {name} ({option})"));
            }
        }
        Ok(())
    }

    /// Writes the saved `config_file` into the target, if there is one.
    pub fn write_own_file(&mut self) -> Result<()> {
        let own = self.plan.configuration.as_ref().and_then(|saved| saved.files.get(OWN_FILE));
        if let Some(text) = own {
            write_file(&self.target.join(SAVED_FILE), text.as_bytes())?;
            self.plan.notes.push(format!("the server's configuration file is in {SAVED_FILE}"));
        }
        Ok(())
    }

    /// Only a replica set finishes the index builds that were in progress at the target.
    async fn drop_unfinished_indexes(&mut self) -> Result<()> {
        let connection = &mut self.server.private.connection;
        let builds = Cursor::all(connection, "config", doc! { "find": INDEX_BUILDS }).await?;
        if builds.is_empty() {
            return Ok(());
        }
        for collection in stored_collections(connection).await? {
            let is_its = |build: &bson::Document| match build.get("collectionUUID") {
                Some(Bson::Binary(uuid)) => uuid.bytes == collection.uuid,
                _ => false,
            };
            if !builds.iter().any(is_its) {
                continue;
            }
            let command = doc! { "listIndexes": &collection.name, "includeBuildUUIDs": true };
            let indexes = Cursor::all(connection, &collection.database, command).await?;
            for spec in indexes.iter().filter_map(|index| index.get_document("spec").ok()) {
                let name = spec.get_str("name")?;
                let command = doc! { "dropIndexes": &collection.name, "index": name };
                connection.run(&collection.database, command).await?;
                self.plan.notes.push(format!(
                    "the index {name} of {} was still being built at the target, and is not restored",
                    collection.namespace()
                ));
            }
        }
        let command = doc! { "delete": INDEX_BUILDS, "deletes": [{ "q": {}, "limit": 0 }] };
        connection.run("config", command).await.map(drop)
    }

    /// Shuts the server down cleanly, and ends the restore.
    pub async fn finish(self) -> Result<Recovered> {
        self.server.stop().await?;
        mark_complete(&self.target)?;
        Ok(self.plan.recovered(self.files, self.files_took, self.replay_began.elapsed()))
    }

    /// Ends the restore, and returns its server.
    pub fn keep_running(self) -> Result<(Recovered, Scratch)> {
        mark_complete(&self.target)?;
        let took = self.replay_began.elapsed();
        Ok((self.plan.recovered(self.files, self.files_took, took), self.server))
    }
}

fn mark_complete(target: &Path) -> Result<()> {
    fs::remove_file(target.join(INCOMPLETE_FILE))?;
    Ok(File::open(target)?.sync_all()?)
}
