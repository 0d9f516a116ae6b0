//! `sempre init --from-backup`: creates the first member of a new cluster from a repository and its
//! key.

use crate::{
    arguments::FromBackup,
    backup::{location, restore},
    connect::{self, GlobalOptions},
    member, privileges,
    terminal::fail::Fail,
};
use sempre_agent::setup;
use sempre_api::{apply_policy_changes, codes};
use sempre_backup::{Repository, RestoreOptions};
use sempre_backup_jobs::{
    ClusterSettings, Recovered, RepositoryLocation, RestoreRequest, new_store,
};
use sempre_backup_log::unused_generation;
use sempre_engine::RestoredCluster;
use sempre_member::{Config, MemberDir, clock::now_unix_ms};
use sempre_model::{
    Engine, Generation, MemberId, Policy,
    backup::{self as model, BackupChange, RecoveryTarget, StoreAt, TargetPoint},
    command::Change,
    policy::Durability,
    webhook::WebhookChange,
};
use sempre_postgres::ISOLATION_FILE;
use std::{fmt::Display, sync::Arc};

const NOT_MADE: &str = "no cluster was created";

/// Refuses options of a restore without `--from-backup`. The command would create an empty database.
pub fn refuse_options(global: &GlobalOptions, how: &FromBackup) -> Result<(), Fail> {
    let has_target = restore::moment(&how.target_point)? != TargetPoint::Latest.into()
        || how.target_point.to_latest;
    match has_target || how.location.read(global)?.is_some() {
        true => Err(Fail::usage(NOT_MADE, "an option names a backup", "Add --from-backup.")),
        false => Ok(()),
    }
}

/// Restores the database into the member's data directory, and creates a cluster that adopts it.
pub fn init(
    global: &GlobalOptions,
    cluster: Option<String>,
    set: &[String],
    how: &FromBackup,
) -> Result<(), Fail> {
    let config = global.read_config()?;
    // A restore takes long, so everything that can be checked is checked first.
    let place = how.location.require(global)?;
    let (moment, tablespaces) =
        (restore::moment(&how.target_point)?, restore::tablespaces(&how.tablespaces)?);
    let changes = set
        .iter()
        .filter(|text| !is_parameter(text))
        .map(|text| member::pair(text))
        .collect::<Result<Vec<_>, _>>()?;
    check(&place, how, &changes)?;
    privileges::become_member(&config)?;
    let failed = |error| Fail::agent(NOT_MADE, &error);
    setup::check_first(&config).map_err(failed)?;
    let target = MemberDir::new(&config).data();
    let threads = how.threads.map_or_else(restore::threads, usize::from);
    let name = connect::block_on_threads(async {
        let repository = place.open().await.map_err(restore::failed)?;
        let engine = repository.identity().engine;
        let driver = crate::engines::driver(engine);
        check_engine(&config, how, &moment, engine)?;
        let parameters = changed_parameters(engine, set)?;
        let unused = unused_generation(&repository).await.map_err(not_made)?;
        let request = RestoreRequest {
            repository: &repository,
            bin_dir: config.bin_dir(engine),
            target: &target,
            moment,
            options: RestoreOptions { threads, delta: how.delta, tablespaces },
            original_tablespaces: true,
            program: restore::program()?,
        };
        let mut restored = restore_first(&place, &request, &config, unused).await?;
        if how.take_over {
            let isolation = restored.isolation_note.take();
            restored.notes.retain(|note| Some(note) != isolation.as_ref());
            if target.join(ISOLATION_FILE).exists() {
                std::fs::remove_file(target.join(ISOLATION_FILE)).map_err(not_made)?;
            }
        }
        restored.notes.extend(super::abandoned::notes(&repository, &request.moment).await);
        restore::print_result(global, &request, &restored);
        let saved = restored.settings.as_ref();
        let policy = apply_policy_changes(&saved_policy(engine, saved)?, &changes)
            .map_err(|error| member::policy_error(&error))?;
        if policy.strict && policy.durability != Durability::Async {
            eprintln!(
                "warning: `strict` is set, so clients may have to wait until a standby has joined; \
                 `sempre config set strict=false` lets this member serve alone"
            );
        }
        let name =
            cluster.or(saved.map(|saved| saved.name.clone()).filter(|name| !name.is_empty()));
        let name = name.unwrap_or_else(|| repository.identity().cluster.clone());
        let mut new = RestoredCluster {
            system_identifier: repository.identity().system_identifier,
            generation: Generation(unused.unwrap_or(restored.timeline.0.into())),
            is_copy: !how.take_over,
            settings: saved.cloned().unwrap_or_default(),
        };
        new.settings.parameters.extend(parameters);
        let mut first = driver.required()?.prepare_restored(&config, &new).await.map_err(failed)?;
        setup::preview_adoption(&config, driver).await.map_err(failed)?;
        let id = setup::new_cluster_id();
        let lines = saved.map(|saved| saved.hba.clone()).filter(|lines| !lines.is_empty());
        first.extend(lines.map(|lines| Change::SetHba { lines }));
        if how.take_over {
            first.push(
                take_over(global, &repository, &place, &how.repository, &id, new.generation)
                    .await?,
            );
            let webhooks = new.settings.webhooks.clone().into_iter();
            first.extend(
                webhooks.map(|(name, url)| Change::Webhook(WebhookChange::Put { name, url })),
            );
            print_remaining_steps(&new.settings, &place);
        }
        let engine = (driver, new.settings.topology);
        setup::init(&config, (&name, id), engine, policy, first).await.map_err(failed)?;
        if driver.engine().default_topology().loads_backups() {
            eprintln!(
                "the backup is loaded when the other data members and a witness have joined; `sempre status` names them"
            );
        }
        Ok(name)
    })?;
    eprintln!(
        "cluster `{name}` was created from the backup, with {} as its first member",
        config.name
    );
    eprintln!(
        "next: `sempre run` here (or `systemctl start sempre`), then {}",
        match how.take_over {
            true => "`sempre backup run`, and `sempre token` for each further member",
            false =>
                "`sempre backup init NAME --dir PATH` for a new repository, or `sempre backup \
                 attach NAME --repository-file FILE --take-over` for this one",
        }
    );
    Ok(())
}

fn is_parameter(setting: &str) -> bool {
    setting.split('=').next().is_some_and(|key| key.contains('.'))
}

/// The database parameters among `set`. Only an NDB Cluster loads its backup after they apply.
fn changed_parameters(engine: Engine, set: &[String]) -> Result<Vec<(String, String)>, Fail> {
    let named = Vec::from_iter(set.iter().filter(|text| is_parameter(text)).cloned());
    if !engine.default_topology().loads_backups() {
        return member::policy(engine, &named).map(|_| Vec::new());
    }
    Ok(match member::settings(engine, &named)?.1 {
        Some(Change::SetParameters { parameters }) => {
            parameters.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
        }
        _ => Vec::new(),
    })
}

/// Names what the old cluster had, and what needs a member, its files or a key first.
fn print_remaining_steps(saved: &ClusterSettings, place: &RepositoryLocation) {
    for (name, store) in saved.repositories.iter().filter(|(_, s)| **s != place.store.to_string()) {
        eprintln!(
            "note: the old cluster also had repository {name} in {store}; `sempre backup attach {name} --repository-file FILE` adds it"
        );
    }
    for (name, model::FileSet { member, paths, excludes, .. }) in &saved.files {
        eprintln!(
            "note: file set {name} ({paths:?} on {member}, excluding {excludes:?}) is not backed \
             up until you restore it and run `sempre backup files add {name} --member MEMBER \
             --path PATH`"
        );
    }
    for (name, model::DiskImage { member, path, .. }) in &saved.images {
        eprintln!(
            "note: image {name} ({path} on {member}) is not backed up until you restore it and run \
             `sempre backup images add {name} --member MEMBER --path PATH`"
        );
    }
}

async fn restore_first(
    place: &RepositoryLocation,
    request: &RestoreRequest<'_>,
    config: &Config,
    unused: Option<u64>,
) -> Result<Recovered, Fail> {
    let (engine, progress) = (location::engine(request.repository)?, Arc::default());
    let (member, generation) = (config.member(1), Generation(unused.unwrap_or_default()));
    let what = format!("{} → {}", place.name, request.target.display());
    let work = engine.restore_first_member(request, &member, generation, Arc::clone(&progress));
    restore::with_progress_bar(what, &progress, work).await.map_err(restore::failed)
}

fn not_made(why: impl Display) -> Fail {
    Fail::coded(codes::NOT_RESTORED, NOT_MADE, why.to_string())
}

fn check(
    place: &RepositoryLocation,
    how: &FromBackup,
    changes: &[(String, String)],
) -> Result<(), Fail> {
    // Whether the keys contradict each other depends on the saved policy.
    match apply_policy_changes(&Policy::default(), changes) {
        Ok(_) | Err(sempre_model::policy::PolicyError::Contradiction(_)) => {}
        Err(error) => return Err(member::policy_error(&error)),
    }
    if matches!(place.store, StoreAt::Member(_)) {
        let why = format!("{} is on a member of the old cluster", place.store);
        return Err(Fail::usage(
            NOT_MADE,
            why,
            "Make its directory available on this host, and name it with --dir.",
        ));
    }
    if how.repository.len() > model::NAME_MAX || MemberId::new(how.repository.as_str()).is_err() {
        let why = format!("`{}` is not a valid repository name", how.repository);
        return Err(Fail::usage(
            NOT_MADE,
            why,
            format!("Use up to {} lowercase letters, digits and `-`.", model::NAME_MAX),
        ));
    }
    Ok(())
}

/// Refuses options and keys of the config file that do not suit the repository's engine.
fn check_engine(
    config: &Config,
    how: &FromBackup,
    moment: &RecoveryTarget,
    engine: Engine,
) -> Result<(), Fail> {
    moment.goal.check_engine(engine).map_err(not_made)?;
    if !how.tablespaces.is_empty() && !location::backup_engine(engine)?.relocates_tablespaces() {
        let why = format!("--tablespace does not apply to backups of {}", engine.name());
        return Err(Fail::usage(NOT_MADE, why, "Remove the option."));
    }
    if config.postgres.config_file.is_some() || config.postgres.hba_file.is_some() {
        let why = "the config file names `config_file` or `hba_file`, which would replace the saved configuration";
        return Err(Fail::usage(NOT_MADE, why, "Remove both keys from [postgres]."));
    }
    if config.mariadb.config_file.is_some() {
        let why =
            "the config file names `config_file`, which would replace the saved configuration";
        return Err(Fail::usage(NOT_MADE, why, "Remove the key from [mariadb]."));
    }
    Ok(())
}

fn saved_policy(engine: Engine, saved: Option<&ClusterSettings>) -> Result<Policy, Fail> {
    match saved.filter(|saved| !saved.policy.is_empty()) {
        Some(saved) => serde_json::from_value(saved.policy.clone().into()).map_err(|error| {
            not_made(format!("the saved policy cannot be read: {error}"))
                .next("Use the release of sempre that took the backup, or run `sempre init` on the restored data directory.")
        }),
        None => member::policy(engine, &[]),
    }
}

/// Fences the old cluster out of the repository. Returns the change that attaches it.
async fn take_over(
    global: &GlobalOptions,
    repository: &Repository,
    place: &RepositoryLocation,
    name: &str,
    cluster_id: &str,
    Generation(generation): Generation,
) -> Result<Change, Fail> {
    let unused = match unused_generation(repository).await.map_err(not_made)? {
        Some(unused) => unused,
        None => repository.highest_generation().await.map_err(not_made)? + 1,
    };
    if unused > generation {
        let why = "the old cluster had a failover during the restore, so it is still running";
        return Err(not_made(why).next("Stop it, and run this command again with --delta."));
    }
    new_store(&place.store, None).await.map_err(not_made)?;
    repository.take_over(cluster_id, generation).await.map_err(not_made)?;
    // A rotation that was interrupted may have left only the next key valid.
    let opens = RepositoryLocation { next_key: None, ..place.clone() }.open().await.is_ok();
    let key = place.next_key.clone().filter(|_| !opens).unwrap_or_else(|| place.key.clone());
    let (store, made_unix_ms) =
        (crate::backup::location::as_served(global, place.store.clone()), now_unix_ms());
    let repository = model::Repository { store, members: Default::default(), key, made_unix_ms };
    Ok(Change::Backup(Box::new(BackupChange::PutRepository { name: name.to_owned(), repository })))
}
