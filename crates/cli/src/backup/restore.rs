//! `sempre restore`: point-in-time recovery into a directory.

use crate::{
    arguments::{RestoreArgs, TargetArgs, parse_time},
    backup::{abandoned, binaries::Binaries, damage::DamageReport, files, in_place, location},
    connect::{self, GlobalOptions},
    engines,
    member::daemon,
    privileges,
    terminal::{Bar, fail::Fail, output},
};
use nix::unistd::Uid;
use sempre_api::{
    codes,
    units::{show_bytes, show_ms, show_time},
};
use sempre_backup::{Progress, RestoreOptions};
use sempre_backup_jobs::{Error, Recovered, RepositoryLocation, RestoreRequest};
use sempre_backup_postgres::{Listen, Phase, Restore, installation_for};
use sempre_member::clock::now_unix_ms;
use sempre_model::{
    Engine, Timeline,
    backup::{RecoveryTarget, TargetPoint},
};
use serde_json::json;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

/// The status reflects the primary's position within this time.
const STATUS_DELAY_MS: u64 = 1_000;
/// How long a restore to a time waits for the archiver.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(10);
/// The interval at which the progress bar is updated.
const DRAW_EVERY: Duration = Duration::from_millis(100);
/// The limit on files that are restored concurrently.
const THREADS_MAX: usize = 8;

/// The number of files to restore concurrently on this host.
pub fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, |n| n.get().min(THREADS_MAX))
}

impl RestoreArgs {
    /// The number of threads that `--threads` or this host allows.
    pub fn threads(&self) -> usize {
        self.threads.map_or_else(threads, usize::from)
    }
}

/// Runs the command.
pub fn run(global: &GlobalOptions, how: &RestoreArgs) -> Result<(), Fail> {
    if let Some((option, needed)) = how.misplaced_option() {
        return Err(Fail::usage(
            "nothing was restored",
            format!("{option} applies only to a restore with {needed}"),
            "Read `sempre restore --help`. A restore of a database or an image has no dry run.",
        ));
    }
    if let Some(name) = &how.files {
        return files::restore(global, how, name);
    }
    if let Some(name) = &how.image.images {
        return crate::backup::images::restore(global, how, name);
    }
    let mut moment = moment(&how.target_point)?;
    if let (TargetPoint::Time(at), false) = (&moment.goal, global.json) {
        eprintln!("the recovery target is {}", show_time(*at));
    }
    if !how.location.is_given() {
        let archived = archived_until(global, how.repository.as_deref(), &moment.goal);
        moment.archived_unix_ms = connect::block_on(async { Ok(archived.await) })?;
    }
    if let Some(database) = &how.part.database {
        return crate::backup::undo::extract(global, how, database, moment);
    }
    if how.in_place {
        return connect::block_on(in_place::run(global, how, moment));
    }
    let tablespaces = tablespaces(&how.tablespaces)?;
    // Ask before switching users, because only the current user may be able to read the token.
    let place = place(global, how)?;
    let report = DamageReport::new(global, how, &place.name);
    // Switching users changes the working directory.
    let target = std::path::absolute(how.target()).unwrap_or_else(|_| how.target().to_owned());
    let engine =
        connect::block_on(async { Ok(place.open().await.map_err(failed)?.identity().engine) })?;
    check_options(how, &moment, engine)?;
    let config = global.read_config().ok();
    let binaries = Binaries::of(config.as_ref(), engine);
    if Uid::effective().is_root() {
        let user = config.as_ref().map(|config| config.user.as_str()).or(how.user.as_deref());
        let user = privileges::find(user.unwrap_or(default_user(engine)))?;
        privileges::make(&target, &user)?;
        privileges::become_user(&user)?;
    }
    connect::block_on_threads(async {
        let repository = place.open().await.map_err(failed)?;
        let mut request = RestoreRequest {
            repository: &repository,
            bin_dir: how.bin_dir.as_deref(),
            target: &target,
            moment,
            options: RestoreOptions { threads: how.threads(), delta: how.delta, tablespaces },
            original_tablespaces: how.original_tablespaces,
            program: program()?,
        };
        binaries.choose(&mut request).await?;
        if how.instant {
            let left_out = abandoned::notes(&repository, &request.moment).await;
            left_out.iter().for_each(|note| eprintln!("note: {note}"));
            let installation = installation_for(&request).await.map_err(failed)?;
            return instantly(global, how, &Restore::of(&request, &installation)).await;
        }
        let mut restored = restore(&place, &request, &report).await?;
        restored.notes.extend(abandoned::notes(&repository, &request.moment).await);
        print_result(global, &request, &restored);
        if !global.json && engine.default_topology().loads_backups() {
            eprintln!(
                "next: load every `node-*` directory with `ndb_restore`, or let `sempre init \
                 --from-backup` create a cluster from the repository"
            );
        } else if !global.json {
            let inspect = engines::driver(engine)
                .required()?
                .tools()
                .start_command(&output::shell_word(&target));
            let init = match engine == Engine::default() {
                true => String::new(),
                false => format!(" --engine {}", engine.capabilities().key),
            };
            eprintln!(
                "next: inspect it (`{inspect}`), or create a cluster from it: set `data_dir` in a \
                 new member's config file, and run `sempre init{init}`"
            );
        }
        Ok(())
    })
}

/// Restores into a directory, with a progress bar.
async fn restore(
    place: &RepositoryLocation,
    request: &RestoreRequest<'_>,
    report: &DamageReport,
) -> Result<Recovered, Fail> {
    let (engine, progress) = (location::engine(request.repository)?, Arc::new(Progress::default()));
    let what = format!("{} → {}", place.name, request.target.display());
    let restored =
        with_progress_bar(what, &progress, engine.restore(request, progress.clone())).await;
    if let Err(error) = &restored {
        report.of_database(engine, request, error).await;
    }
    restored.map_err(|error| match error {
        Error::Replay(why) if matches!(*why, Error::Partial(_)) => {
            Fail::coded(codes::NOT_RESTORED, "the restore is incomplete", why.to_string())
                .next("The directory is usable, except for the named objects.")
        }
        error => failed(error),
    })
}

/// Refuses options that do not apply to the repository's engine.
fn check_options(how: &RestoreArgs, moment: &RecoveryTarget, engine: Engine) -> Result<(), Fail> {
    moment.goal.check_engine(engine).map_err(|why| failed(Error::Refused(why)))?;
    let backups = location::backup_engine(engine)?;
    let options = [
        ("--instant", how.instant && !backups.restores_instantly()),
        ("--tablespace", !how.tablespaces.is_empty() && !backups.relocates_tablespaces()),
        ("--original-tablespaces", how.original_tablespaces && !backups.relocates_tablespaces()),
    ];
    match options.iter().find(|(_, is_refused)| *is_refused) {
        None => Ok(()),
        Some((option, _)) => Err(Fail::usage(
            "nothing was restored",
            format!("{option} does not apply to backups of {}", engine.name()),
            "Remove the option.",
        )),
    }
}

/// The system user that the engine's packages create.
pub fn default_user(engine: Engine) -> &'static str {
    engines::driver(engine).0.map_or(sempre_member::config::OWN_USER, |it| it.tools().system_user())
}

/// The repository that the options select.
pub fn place(global: &GlobalOptions, how: &RestoreArgs) -> Result<RepositoryLocation, Fail> {
    match how.location.read(global)? {
        Some(place) => Ok(place),
        None => connect::block_on(location::from_cluster(global, how.repository.clone())),
    }
}

/// Asks the cluster up to which time its repository has every commit, ms since 1970. The repository
/// alone cannot tell an idle database from one whose archiver has stopped.
pub async fn archived_until(
    global: &GlobalOptions,
    repository: Option<&str>,
    goal: &TargetPoint,
) -> Option<u64> {
    let TargetPoint::Time(target) = *goal else { return None };
    let client = global.client().ok()?;
    let look = async || {
        let mut all = client.status().await.ok()?.repositories.into_iter();
        let known = all.find(|known| repository.is_none_or(|name| name == known.name))?;
        Some((known.archive?.flushed.0, known.primary_position?.0, known.rpo_ms?))
    };
    let wait_ms = target.saturating_add(STATUS_DELAY_MS).saturating_sub(now_unix_ms());
    tokio::time::sleep(Duration::from_millis(wait_ms.min(2 * STATUS_DELAY_MS))).await;
    let (asked, began) = (now_unix_ms() - STATUS_DELAY_MS, Instant::now());
    let (_, primary, _) = look().await?;
    while began.elapsed() < CATCH_UP_WITHIN {
        let (now, _, behind_ms) = look().await?;
        if now >= primary && Duration::from_millis(behind_ms) < CATCH_UP_WITHIN {
            return Some(asked);
        }
        tokio::time::sleep(DRAW_EVERY).await;
    }
    // The archive is behind, so only its own commits count.
    Some(0)
}

/// Runs `work` with a progress bar.
pub async fn with_progress_bar<T>(
    what: String,
    progress: &Progress,
    work: impl Future<Output = T>,
) -> T {
    let bar = Bar::start(what);
    tokio::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return done,
            () = tokio::time::sleep(DRAW_EVERY) => {
                let now = progress.snapshot();
                bar.at(now.done_bytes, now.total_bytes);
            }
        }
    }
}

/// `--instant`: starts a server before the files are copied.
async fn instantly(
    global: &GlobalOptions,
    how: &RestoreArgs,
    restore: &Restore<'_>,
) -> Result<(), Fail> {
    let listen = Listen { addresses: how.listen_addresses.clone(), port: how.port };
    eprintln!("starting a server in {} on the mounted backup", restore.target.display());
    let server = restore.run_instantly(&listen).await.map_err(failed)?;
    let ms = u64::try_from(server.answered.as_millis()).unwrap_or(u64::MAX);
    if global.json {
        output::print_json(&json!({
            "backup": server.backup.id, "answered_ms": ms, "port": how.port, "target": restore.target,
        }));
    } else {
        output::print(&format!(
            "backup {} accepts clients on port {} ({}) after {}\n",
            server.backup.id,
            how.port,
            how.listen_addresses,
            show_ms(ms)
        ));
    }
    server.notes.iter().for_each(|note| eprintln!("note: {note}"));
    let bar = Bar::start("copying the files");
    loop {
        let now = server.progress();
        bar.at(now.total_bytes.saturating_sub(now.left_bytes), now.total_bytes);
        if now.phase != Phase::Fetching {
            break;
        }
        tokio::select! {
            () = tokio::time::sleep(DRAW_EVERY) => {}
            () = daemon::signalled() => {
                drop(bar);
                server.stop().await.map_err(failed)?;
                eprintln!("stopped; run the same command again to resume");
                return Ok(());
            }
        }
    }
    drop(bar);
    server.finish().await.map_err(failed)?;
    let text = "all files are copied; the server now runs on the local files\n";
    global.print(&json!({"local": true}), text);
    Ok(())
}

/// `sempre restore-wal`. PostgreSQL takes exit status 1 for a missing file, and aborts recovery
/// above 125.
pub fn serve(spool: &Path, file: &str, target: &Path) -> Result<(), Fail> {
    match sempre_backup_postgres::serve_segment(spool, file, target) {
        Ok(true) => Ok(()),
        Ok(false) => std::process::exit(1),
        Err(error) => {
            eprintln!("{error}");
            std::process::exit(126)
        }
    }
}

pub fn failed(error: impl Into<Error>) -> Fail {
    use sempre_backup_postgres::Error::Postgres;
    let error = error.into();
    let cause = match &error {
        Error::Engine(cause) => cause.downcast_ref(),
        _ => None,
    };
    let code = match cause {
        Some(Postgres(sempre_postgres::Error::WalDisk { .. })) => codes::WAL_DISK,
        _ => codes::NOT_RESTORED,
    };
    Fail::coded(code, "nothing was restored", error.to_string())
}

/// The recovery target that the options select.
pub fn moment(how: &TargetArgs) -> Result<RecoveryTarget, Fail> {
    let (backup, timeline) = (how.backup.clone(), how.timeline.map(Timeline));
    Ok(RecoveryTarget { backup, timeline, stop_at_gap: how.stop_at_gap, ..goal(how)?.into() })
}

pub fn goal(how: &TargetArgs) -> Result<TargetPoint, Fail> {
    Ok(if let Some(time) = &how.to_time {
        TargetPoint::Time(parse_time(time, "--to-time")?)
    } else if let Some(lsn) = how.to_lsn {
        TargetPoint::Lsn(lsn)
    } else if let Some(name) = &how.to_name {
        TargetPoint::Name(name.clone())
    } else if let Some(id) = how.to_transaction {
        TargetPoint::Transaction(id)
    } else if let Some(id) = how.before_transaction {
        TargetPoint::BeforeTransaction(id)
    } else if let Some(gtid) = &how.to_gtid {
        TargetPoint::Gtid(gtid.clone())
    } else if let Some(gtid) = &how.before_gtid {
        TargetPoint::BeforeGtid(gtid.clone())
    } else if let Some((seconds, counter)) = how.to_oplog {
        TargetPoint::Oplog(seconds, counter)
    } else if let Some((seconds, counter)) = how.before_oplog {
        TargetPoint::BeforeOplog(seconds, counter)
    } else if how.to_backup {
        TargetPoint::Backup
    } else {
        TargetPoint::Latest
    })
}

/// The directories that `--tablespace` names.
pub fn tablespaces(pairs: &[String]) -> Result<BTreeMap<String, PathBuf>, Fail> {
    let pair = |text: &String| match text.split_once('=') {
        Some((oid, dir)) if oid.bytes().all(|b| b.is_ascii_digit()) && dir.starts_with('/') => {
            Ok((oid.to_owned(), PathBuf::from(dir)))
        }
        _ => Err(Fail::usage(
            format!("`{text}` cannot be used as --tablespace"),
            "it is not OID=DIR",
            "Write it like 16400=/mnt/other.",
        )),
    };
    pairs.iter().map(pair).collect()
}

/// The path of this binary.
pub fn program() -> Result<PathBuf, Fail> {
    std::env::current_exe().map_err(|error| {
        let why = format!("could not find the path of the sempre binary: {error}");
        Fail::new("nothing was restored", why, "")
    })
}

/// Prints what was restored.
pub fn print_result(global: &GlobalOptions, request: &RestoreRequest<'_>, restored: &Recovered) {
    let (target, engine) = (request.target, request.repository.identity().engine);
    let (log, end) = (engine.capabilities().log_name, engine.position_text(restored.end));
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let (files, replay) = (ms(restored.files_took), ms(restored.replay_took));
    if global.json {
        output::print_json(&json!({
            "target": target,
            "backup": restored.backup.id,
            "timeline": restored.timeline,
            "end": end,
            "files": restored.files.files,
            "bytes": restored.files.bytes,
            "fetched_bytes": restored.files.fetched_bytes,
            "files_ms": files,
            "replay_ms": replay,
            "notes": restored.notes,
        }));
        return;
    }
    if engine.capabilities().log_archive {
        output::print(&format!(
            "restored backup {} and its {log} up to {end}, into {}\n{} in {} ({} fetched), {log} in {}; timeline {}\n",
            restored.backup.id,
            target.display(),
            show_bytes(restored.files.bytes),
            show_ms(files),
            show_bytes(restored.files.fetched_bytes),
            show_ms(replay),
            restored.timeline,
        ));
    } else {
        let (backup, size) = (&restored.backup, show_bytes(restored.files.bytes));
        output::print(&format!(
            "restored the files of backup {} ({size}), with the data of {}, into {}\n",
            backup.id,
            show_time(backup.ended_unix_ms),
            target.display()
        ));
    }
    restored.notes.iter().for_each(|note| eprintln!("note: {note}"));
}
