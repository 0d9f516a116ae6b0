//! `sempre drill`: runs a restore drill and records its result in the cluster.

use crate::{
    arguments::DrillTask,
    backup::{
        binaries::Binaries,
        location, restore,
        source_drill::{self, Options},
    },
    connect::{self, GlobalOptions},
    privileges,
    terminal::{fail::Fail, output},
};
use sempre_agent::drill::Drill;
use sempre_api::{BackupRequest, backup::responses::Changed, codes, units::show_ms};
use sempre_backup::{Progress, check_target};
use sempre_backup_jobs::{RestoreRequest, expect_room};
use sempre_member::MemberDir;
use sempre_model::{backup::SourceId, engine::Positions};
use serde_json::json;
use std::{
    hash::{BuildHasher, RandomState},
    path::Path,
    sync::Arc,
    time::Duration,
};

/// The timeout for recording the result.
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the command.
pub fn run(global: &GlobalOptions, task: DrillTask) -> Result<(), Fail> {
    let (target, repository, check, keep, threads, bin_dir, images, files) = match task {
        DrillTask::Failover(how) => {
            return connect::block_on(crate::cluster::failover_drill::run(global, &how));
        }
        DrillTask::Boot(how) => {
            return connect::block_on_threads(source_drill::run(global, (*how).into()));
        }
        DrillTask::Restore { target, repository, check, keep, threads, bin_dir, images, files } => {
            (target, repository, check, keep, threads, bin_dir, images, files)
        }
    };
    let threads = threads.map_or_else(restore::threads, usize::from);
    let parent = target.as_deref().unwrap_or(Path::new("/var/tmp")).to_owned();
    if let Some(source) = images.map(SourceId::Image).or(files.map(SourceId::Files)) {
        let (location, directory, checks) = (Default::default(), parent, check);
        let how = Options {
            source,
            repository,
            location,
            directory,
            threads,
            checks,
            keep,
            boots: false,
            snapshot: None,
        };
        return connect::block_on_threads(source_drill::run(global, how));
    }
    let config = global.read_config()?;
    let place = connect::block_on(location::from_cluster(global, repository))?;
    let client = global.client()?;
    let is_default = target.is_none();
    let unique = RandomState::new().hash_one(std::process::id());
    let target = target.unwrap_or_else(|| parent.join(format!("sempre-drill-{unique:016x}")));
    if is_default && keep {
        eprintln!("the restored files are kept in {}", target.display());
    }
    // Switching users changes the working directory.
    let target = std::path::absolute(&target).unwrap_or(target);
    if nix::unistd::Uid::effective().is_root() {
        let user = privileges::find(&config.user)?;
        privileges::make(&target, &user)?;
        privileges::become_user(&user)?;
    }
    // A typo in the target says nothing about the repository, so the cluster is not told.
    check_target(&target, false).map_err(|_| {
        let why = format!("{} is not an empty directory", target.display());
        Fail::coded(codes::NOT_RESTORED, "no drill was run", why)
            .next("Name an empty or absent directory.")
    })?;
    let tried = connect::block_on_threads(async {
        let repository = place.open().await.map_err(restore::failed)?;
        let engine = repository.identity().engine;
        let binaries = Binaries::of(Some(&config), engine);
        let mut request = RestoreRequest {
            bin_dir: bin_dir.as_deref(),
            ..RestoreRequest::new(&repository, &target, threads, restore::program()?)
        };
        binaries.choose(&mut request).await?;
        // Missing binaries say nothing about the repository, so the cluster is not told.
        let backups = location::engine(&repository)?;
        backups.check_binaries(&request).await.map_err(restore::failed)?;
        if is_default {
            expect_room(&repository, &target).await.map_err(|error| {
                Fail::coded(codes::NOT_RESTORED, "no drill was run", error.to_string())
                    .next("Name another directory with --target.")
            })?;
        }
        let progress = Arc::new(Progress::default());
        // The primary's current position. WAL up to there that is not restored would be lost.
        let known = client.status().await.ok().map(|status| status.repositories);
        let known = known.into_iter().flatten().find(|known| known.name == place.name);
        let primary = known.and_then(|k| Some((k.archive?.server, k.rpo_ms.unwrap_or_default())));
        let what = format!("{} → {}", place.name, target.display());
        let drill = Drill {
            driver: crate::engines::driver(engine).required()?,
            engine: backups,
            request: &request,
            repository: &place.name,
            run_dir: &MemberDir::new(&config).run(),
            primary,
            checks: &check,
            keep,
        };
        let work = drill.run(progress.clone());
        let result = restore::with_progress_bar(what, &progress, work).await;
        let outcome = match &result {
            Ok((_, report)) => Ok(report.clone()),
            Err(error) => Err(error.to_string()),
        };
        let recorded = BackupRequest::drill_result(SourceId::Database(place.name.clone()), outcome);
        let recorded: Result<Changed, _> = client.backups(&recorded, REPORT_TIMEOUT).await;
        Ok((result, recorded, engine))
    });
    if is_default {
        // It is still empty if no drill was run.
        let _ = std::fs::remove_dir(&target);
    }
    let (result, recorded, engine) = tried?;
    let log = engine.capabilities().log_name;
    let scope = if engine.capabilities().log_archive {
        format!("and all later {log} were")
    } else {
        "was".into()
    };
    let (recovered, summary) = result.map_err(|error| {
        Fail::coded(codes::NOT_RESTORED, "the restore drill failed", error.to_string())
    })?;
    if global.json {
        output::print_json(&json!({
            "repository": place.name,
            "backup": summary.backup,
            "rto_ms": summary.rto_ms,
            "files_ms": u64::try_from(recovered.files_took.as_millis()).unwrap_or(u64::MAX),
            "replay_ms": u64::try_from(recovered.replay_took.as_millis()).unwrap_or(u64::MAX),
            "bytes": summary.bytes,
            "checks": summary.checks,
            "lost_bytes": summary.lost_bytes,
            "rpo_ms": summary.rpo_ms,
            "comparison": summary.comparison,
        }));
    } else {
        output::print(&format!(
            "drill passed: backup {} {scope} restored and accepted connections after {}{}; checked by {}\n",
            summary.backup,
            show_ms(summary.rto_ms),
            match (summary.lost_bytes, summary.rpo_ms) {
                (Some(0), _) => format!(", with all {log} that the primary had at the start"),
                (_, Some(ms)) if engine.capabilities().positions != Positions::Bytes => {
                    format!(", without the commits of the last {}", show_ms(ms))
                }
                (Some(bytes), Some(ms)) => {
                    format!(", without the last {bytes} bytes of WAL ({})", show_ms(ms))
                }
                _ => String::new(),
            },
            if summary.checks.is_empty() {
                "nothing".to_owned()
            } else {
                summary.checks.join(", ")
            }
        ));
        for line in summary.comparison.iter().flat_map(|comparison| comparison.lines()) {
            output::print(&format!("  {line}\n"));
        }
    }
    recorded.map(|_| ()).map_err(Fail::from)
}
