//! `sempre restore --database`: restores one table, collection or database.

use super::{dump_file::DumpFile, print_notes, printable, scratch::Scratch};
use crate::{
    arguments::RestoreArgs,
    backup::{abandoned, binaries::Binaries, damage::DamageReport, location, restore},
    connect::{self, GlobalOptions},
    privileges,
    terminal::{self, fail::Fail, output},
};
use nix::unistd::Uid;
use sempre_agent::backups::local_server_spec;
use sempre_api::{
    codes,
    units::{show_bytes, show_ms},
};
use sempre_backup::Progress;
use sempre_backup_jobs::{
    RestoreRequest, ServerSpec,
    undo::{Destination, Extracted, Extraction},
};
use sempre_member::{Config, MemberDir};
use sempre_model::{Engine, backup::RecoveryTarget};
use serde_json::json;
use std::{
    path::{self, Path, PathBuf},
    sync::Arc,
    time::Instant,
};
use tokio::signal::unix::{SignalKind, signal};

/// The directory for temporary files that are too large for memory.
const VAR_TMP: &str = "/var/tmp";

pub(super) fn refused(why: impl Into<String>, next: &str) -> Fail {
    Fail::coded(codes::NOT_RESTORED, "nothing was restored", why).next(next)
}

/// The default advice is about a restored directory, and this command leaves none.
fn failed(error: impl Into<sempre_backup_jobs::Error>) -> Fail {
    restore::failed(error).next("")
}

/// Runs the command.
pub fn extract(
    global: &GlobalOptions,
    how: &RestoreArgs,
    database: &str,
    moment: RecoveryTarget,
) -> Result<(), Fail> {
    let (part, place) = (&how.part, restore::place(global, how)?);
    let damage = DamageReport::new(global, how, &place.name);
    let config = match part.into {
        Some(_) => Some(global.read_config()?),
        None => global.read_config().ok(),
    };
    // Switching users changes the working directory.
    let absolute = |path: &PathBuf| path::absolute(path).unwrap_or_else(|_| path.clone());
    let [dump, scratch_dir, bin_dir] =
        [&part.dump, &part.scratch_dir, &how.bin_dir].map(|path| path.as_ref().map(absolute));
    let dump = dump.as_deref().map(DumpFile::create).transpose()?;
    let engine =
        connect::block_on(async { Ok(place.open().await.map_err(failed)?.identity().engine) })?;
    moment.goal.check_engine(engine).map_err(|why| refused(why, ""))?;
    if Uid::effective().is_root() {
        let user = config.as_ref().map(|config| config.user.as_str()).or(how.user.as_deref());
        privileges::become_user(&privileges::find(user.unwrap_or(restore::default_user(engine)))?)?;
    }
    let backups = location::backup_engine(engine)?;
    let left_out = connect::block_on(async {
        let repository = place.open().await.map_err(failed)?;
        backups.check_recovery_target(&repository, &moment).await.map_err(failed)?;
        Ok(abandoned::notes(&repository, &moment).await)
    })?;
    let what = printable(&match &part.table {
        Some(table) => format!("`{table}` of database `{database}`"),
        None => format!("database `{database}`"),
    });
    let into = part.into.as_ref().zip(config.as_ref());
    if let Some((name, config)) = into {
        connect::block_on(server(config, engine))?;
        let name = printable(name);
        terminal::confirm(how.yes, &format!("Restore {what} as `{name}` in the running cluster?"))?;
    }
    let began = Instant::now();
    let scratch =
        Scratch::create(&scratch_dir.map_or_else(|| parents(config.as_ref()), |dir| vec![dir]))?;
    let (target, staged) = (scratch.target(), scratch.dump());
    let mut extracted = connect::block_on_threads(async {
        let interrupted = interrupted()?;
        let repository = place.open().await.map_err(failed)?;
        let binaries = Binaries::of(config.as_ref(), engine);
        let mut restore = RestoreRequest {
            bin_dir: bin_dir.as_deref(),
            moment,
            ..RestoreRequest::new(&repository, &target, how.threads(), restore::program()?)
        };
        binaries.choose(&mut restore).await?;
        let destination = match into {
            // The primary may have changed during the prompt.
            Some((name, config)) => {
                Destination::Into { name: name.clone(), server: server(config, engine).await? }
            }
            None => Destination::Dump(staged.clone()),
        };
        let extraction =
            Extraction { restore, database, table: part.table.as_deref(), destination };
        let progress = Arc::new(Progress::default());
        let work = backups.extract(&extraction, progress.clone());
        tokio::select! {
            biased;
            () = interrupted => Err(refused("the command was interrupted", "")),
            done = restore::with_progress_bar(format!("restoring {what}"), &progress, work) => {
                if let Err(error) = &done {
                    damage.of_database(backups, &extraction.restore, error).await;
                }
                done.map_err(failed)
            }
            full = scratch.runs_out_of_space() => Err(full),
        }
    })?;
    if let Some(dump) = dump {
        let (from, to) = (staged.to_string_lossy(), dump.path().to_string_lossy());
        extracted.notes.iter_mut().for_each(|note| *note = note.replace(&*from, &to));
        dump.fill(&staged)?;
    }
    drop(scratch);
    extracted.notes.extend(left_out);
    report(global, how, &what, &extracted, began);
    Ok(())
}

/// The local server and the primary.
async fn server(config: &Config, engine: Engine) -> Result<ServerSpec, Fail> {
    let dir = MemberDir::new(config);
    if let Some(own) = dir.identity().ok().flatten().filter(|own| own.engine != engine) {
        let (theirs, ours) = (engine.name(), own.engine.name());
        let why = format!("the repository has backups of {theirs}, but the cluster runs {ours}");
        return Err(refused(why, "Name a repository of this cluster, or use --dump."));
    }
    let next = format!(
        "Run the command as root or as `{}` on the host of a running member, or use --dump.",
        config.user
    );
    local_server_spec(&dir).await.map_err(|why| refused(why, &next))
}

/// The default parents of the scratch directory.
fn parents(config: Option<&Config>) -> Vec<PathBuf> {
    let member = config
        .map(MemberDir::new)
        .into_iter()
        .flat_map(|dir| [Some(dir.root().to_owned()), dir.data().parent().map(Path::to_owned)]);
    member.flatten().chain([VAR_TMP.into()]).collect()
}

/// Handles SIGINT, SIGTERM and SIGHUP from now on. The future returns at the first of them.
fn interrupted() -> Result<impl Future<Output = ()>, Fail> {
    let handle =
        |kind| signal(kind).map_err(|e| refused(format!("cannot handle signals: {e}"), ""));
    let (mut interrupt, mut terminate) =
        (handle(SignalKind::interrupt())?, handle(SignalKind::terminate())?);
    // Without a terminal the command may run under `nohup`, which a handler would defeat.
    let on_terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let mut hangup =
        handle(if on_terminal { SignalKind::hangup() } else { SignalKind::terminate() })?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

fn report(global: &GlobalOptions, how: &RestoreArgs, what: &str, done: &Extracted, began: Instant) {
    let (part, ms) = (&how.part, u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX));
    let dump = part.dump.as_ref().map(|file| file.to_string_lossy());
    if global.json {
        return output::print_json(&json!({
            "database": part.database, "table": part.table, "into": part.into, "dump": dump,
            "backup": done.backup, "rows": done.rows, "fetched_bytes": done.fetched_bytes,
            "took_ms": ms, "notes": done.notes,
        }));
    }
    let destination = match &part.into {
        Some(name) => format!("as `{name}`"),
        None => format!("into {}", dump.unwrap_or_default()),
    };
    output::print(&format!(
        "restored {what} {}{} in {}, from backup {} ({} fetched)\n",
        printable(&destination),
        done.rows.map(|rows| format!(" with {rows} rows")).unwrap_or_default(),
        show_ms(ms),
        done.backup,
        show_bytes(done.fetched_bytes),
    ));
    print_notes(&done.notes);
}
