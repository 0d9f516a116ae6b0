//! Restores one collection or database, from a private server on the mounted backup.

use super::{
    MongoServer,
    catalog::{Collection, collections},
    import::Import,
    replay, restore,
    scratch::{Files, Scratch},
};
use crate::client::number;
use anyhow::{Context, Result, anyhow, bail, ensure};
use bson::doc;
use sempre_backup::Progress;
use sempre_backup_jobs::undo::{Destination, Extracted, Extraction};
use sempre_backup_log::Plan;
use sempre_instant_restore::{Instant, Options, Serving};
use std::{
    env,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};
use tokio::{process::Command, time::timeout};

/// The databases that hold the state of the server.
pub const INTERNAL: [&str; 3] = ["admin", "config", "local"];
const DATA: &str = "data";
/// How long the detached mount may stay in use.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// The checked destination.
enum Output<'a> {
    /// The path of `mongodump`, and the file.
    Dump(PathBuf, &'a Path),
    Import(Box<Import>),
}

pub async fn extract(request: &Extraction<'_>, progress: Arc<Progress>) -> Result<Extracted> {
    let Extraction { restore: options, database, table, .. } = request;
    ensure!(
        !INTERNAL.contains(database),
        "the database {database} holds the state of the server. Restore it with --target"
    );
    let (mut plan, mut files) = restore::prepare(options).await?;
    let output = match &request.destination {
        Destination::Dump(file) => Output::Dump(find_mongodump(&files.program)?, file),
        Destination::Into { name, server } => {
            let server: MongoServer = server.decode()?;
            Output::Import(Box::new(Import::check(&server, database, *table, name).await?))
        }
    };
    let mut notes = std::mem::take(&mut plan.notes);
    let mount = Options {
        background_fetch: false,
        mount_above_bytes: 0,
        subdirectory: Some(DATA.to_owned()),
        ..Options::default()
    };
    let (mounted, repository) = (options.target.join("mounted"), options.repository);
    let serving = Instant::mount(repository.clone(), plan.backup.clone(), &mounted, mount).await;
    let (serving, mut fetched_bytes): (Option<Serving>, _) = match serving {
        Ok(serving) => {
            files.dir = mounted.join(DATA);
            (Some(serving), 0)
        }
        Err(error) => {
            notes.push(format!(
                "all files were restored, because the backup was not mounted: {error}"
            ));
            files.dir = options.target.join(DATA);
            let restored = repository.restore_files(
                &plan.backup,
                &files.dir,
                options.options.clone(),
                progress,
            );
            (None, restored.await?.fetched_bytes)
        }
    };
    let mut rows = copy(request, &plan, &files, output, &mut notes).await;
    if let Some(serving) = serving {
        let failure = serving.failure().map(sempre_backup_jobs::Error::unreadable);
        rows = rows.map_err(|error| failure.map_or(error, Into::into));
        fetched_bytes = serving.progress().waited_for_bytes;
        // A mount namespace that was created meanwhile keeps its copy of the mount in use.
        if let Ok(Err(error)) = timeout(UNMOUNT_TIMEOUT, serving.stop()).await {
            notes.push(format!("the backup was not unmounted: {error}"));
        }
    }
    Ok(Extracted { backup: plan.backup.id, rows: Some(rows?), fetched_bytes, notes })
}

/// Replays the oplog, and writes the output. Returns the number of documents.
async fn copy(
    request: &Extraction<'_>,
    plan: &Plan,
    files: &Files,
    output: Output<'_>,
    notes: &mut Vec<String>,
) -> Result<u64> {
    let (mut server, _) = replay::run(files, plan).await?;
    let copied = async {
        let selected = select(&mut server, request).await?;
        let mut rows = 0;
        for collection in selected.iter().filter(|collection| collection.kind != "view") {
            rows += count(&mut server, collection).await?;
        }
        match output {
            Output::Dump(program, file) => dump(&program, &server, request, file).await?,
            Output::Import(import) => {
                import.run(&mut server.private.connection, &selected, notes).await?
            }
        }
        Ok(rows)
    };
    let copied = copied.await;
    let _ = server.private.kill().await;
    copied
}

async fn select(server: &mut Scratch, request: &Extraction<'_>) -> Result<Vec<Collection>> {
    let mut all = collections(&mut server.private.connection, request.database).await?;
    // These hold the definitions of the views and the buckets of the time series.
    all.retain(|found| !found.name.starts_with("system.") || found.name == "system.js");
    all.retain(|found| request.table.is_none_or(|name| name == found.name));
    if all.is_empty() {
        let what = match request.table {
            Some(name) => format!("the collection {}.{name}", request.database),
            None => format!("the database {}", request.database),
        };
        bail!("{what} did not exist at the target. `sempre backup find` lists the times of drops");
    }
    Ok(all)
}

/// Counts the documents. The stored count is wrong after a replay.
async fn count(server: &mut Scratch, collection: &Collection) -> Result<u64> {
    let command =
        doc! { "aggregate": &collection.name, "pipeline": [{ "$count": "n" }], "cursor": {} };
    let reply =
        crate::cursor::Cursor::all(&mut server.private.connection, &collection.database, command);
    let count = reply.await?.first().and_then(|result| number(result, "n"));
    Ok(count.unwrap_or_default().unsigned_abs())
}

fn find_mongodump(mongod: &Path) -> Result<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let dirs = mongod.parent().map(PathBuf::from).into_iter().chain(env::split_paths(&path));
    dirs.map(|dir| dir.join("mongodump")).find(|program| program.is_file()).context(
        "--dump needs `mongodump`, which is neither beside `mongod` nor in PATH. Install the MongoDB Database Tools, or use --into",
    )
}

/// Writes an archive for `mongorestore --archive`. The file appears only when it is complete.
async fn dump(
    program: &Path,
    server: &Scratch,
    request: &Extraction<'_>,
    file: &Path,
) -> Result<()> {
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(".".as_ref());
    let partial = tempfile::Builder::new().prefix(".sempre-dump-").tempfile_in(dir);
    let partial = partial.with_context(|| format!("cannot create a file in {}", dir.display()))?;
    let mut command = Command::new(program);
    command.arg(format!("--uri={}", server.uri())).arg(format!("--db={}", request.database));
    command.args(request.table.map(|name| format!("--collection={name}"))).arg("--archive");
    command.stdin(Stdio::null()).stdout(partial.as_file().try_clone()?).stderr(Stdio::piped());
    let child = command.kill_on_drop(true).spawn();
    let child = child.with_context(|| format!("cannot run {}", program.display()))?;
    let output = child.wait_with_output().await?;
    let log = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "mongodump failed: {}",
        log.lines().last().unwrap_or_default()
    );
    partial.as_file().sync_all()?;
    let kept = partial.persist_noclobber(file);
    kept.map(drop).map_err(|failed| anyhow!("cannot create {}: {}", file.display(), failed.error))
}
