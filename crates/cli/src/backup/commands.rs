//! `sempre backup`: manages repositories and base backups through the REST API.

use crate::{
    arguments::{BackupTask, Location},
    backup::{
        copies, files, images,
        listed::{Listed, find},
        location,
        requests::{self, REQUEST_TIMEOUT, ask, back_up, send},
        retention,
    },
    connect::GlobalOptions,
    terminal::{self, fail::Fail, output},
};
use sempre_api::{
    BackupRequest, Client, ClientError, Status,
    backup::{
        Listing,
        responses::{BackupList, Forgotten, JobStarted},
    },
    codes,
    render::render_backups,
};
use sempre_backup_jobs::{RepositoryKey, RepositoryLocation};
use sempre_member::clock::now_unix_ms;
use sempre_model::backup::{OnMember, SourceId, StoreAt};
use serde_json::json;

/// Runs a subcommand.
pub async fn run(global: &GlobalOptions, task: BackupTask) -> Result<(), Fail> {
    if let BackupTask::Files { task } = task {
        return files::run(global, task).await;
    }
    let client = match &task {
        BackupTask::List { repository, location } => {
            list(global, &listings(global, repository.clone(), location).await?);
            return Ok(());
        }
        BackupTask::Show { backup, repository, location } => {
            let listings = listings(global, repository.clone(), location).await?;
            let (place, found) = find(&listings, backup)?;
            global.print(&found, &found.describe(place));
            return Ok(());
        }
        _ => global.client()?,
    };
    match task {
        BackupTask::Init { name, folder, on, copy_of, bucket, members } => {
            let store = bucket.read()?.unwrap_or(StoreAt::Folder(folder.unwrap_or_default()));
            let store = served_by(on, store);
            match copy_of {
                Some(from) => {
                    copies::add(global, &client, (name, from), (store, None), members).await
                }
                None => {
                    let message = format!("repository {name} was created in {store}");
                    let request = BackupRequest::Init { name, store, members };
                    ask(global, &client, &request, &message).await?;
                    requests::warn_if_unrestorable(&client).await;
                    output::advise(
                        "next: `sempre backup run` takes the first backup; `sempre backup key` \
                         prints the key, which you should store off-site",
                    );
                    Ok(())
                }
            }
        }
        BackupTask::Attach { name, on, members, take_over, copy_of, location } => {
            // A machine takes an attached repository back from its clone.
            let attached = take_over && !location.is_given() && location.key_file.is_none();
            let attached = match attached {
                true => location::from_cluster(global, Some(name.clone())).await.ok(),
                false => None,
            };
            let RepositoryLocation { store, key, .. } =
                attached.map_or_else(|| location.require(global), Ok)?;
            let store = location::as_served(global, served_by(on, store));
            if let Some(from) = copy_of {
                return copies::add(global, &client, (name, from), (store, Some(key)), members)
                    .await;
            }
            let message = format!("repository {name} in {store} is attached");
            let request = BackupRequest::Attach { name, store, key, members, take_over };
            ask(global, &client, &request, &message).await?;
            requests::warn_if_unrestorable(&client).await;
            let has_nothing = |it: Status| {
                !it.engine.has_database() && it.sources().all(|it| it.id.is_database())
            };
            match client.status().await.is_ok_and(has_nothing) {
                true => eprintln!("next: `sempre backup files add NAME --path PATH`"),
                false => eprintln!("next: `sempre backup run`"),
            }
            Ok(())
        }
        BackupTask::Credentials { repository, server_token, credentials } => {
            let RepositoryLocation { name, mut store, .. } =
                location::from_cluster(global, repository).await?;
            match server_token {
                Some(file) => store = crate::backup::stores::read_server_token(&file)?,
                None => credentials.apply_to(&mut store)?,
            }
            let message = format!(
                "the credentials of {name} are replaced; a saved repository file has the old ones"
            );
            ask(global, &client, &BackupRequest::Credentials { name, store }, &message).await
        }
        BackupTask::Detach { name, yes } => {
            terminal::confirm(yes, &format!("Stop archiving and backing up to {name}?"))?;
            let mut message = format!("{name} is no longer used; its contents are kept");
            let all = client.status().await.map(|it| it.repositories).unwrap_or_default();
            if all.iter().any(|it| it.name == name && it.files.len() + it.images.len() > 0) {
                message += ". Its file sets and images are removed, and `attach --take-over` brings them back";
            }
            ask(global, &client, &BackupRequest::Detach { name }, &message).await
        }
        BackupTask::Run { files: Some(name), full, .. } => {
            back_up(global, &client, SourceId::Files(name), full).await
        }
        BackupTask::Copy(how) => copies::run(global, &client, how).await,
        BackupTask::Retention { name, rules } => {
            retention::run(global, &client, name, &rules.join(" ")).await
        }
        BackupTask::Run { images: Some(name), full, .. } => {
            back_up(global, &client, SourceId::Image(name), full).await
        }
        BackupTask::Images { task } => images::run(global, &client, task).await,
        BackupTask::Run { repository, member, full, .. } => match client.status().await {
            Ok(status) if !status.engine.has_database() => {
                make_all(global, &client, status, repository, full).await
            }
            _ => {
                let request = BackupRequest::Run { repository, member, full };
                let started: JobStarted = client.backups(&request, REQUEST_TIMEOUT).await?;
                let source = SourceId::Database(started.repository.clone());
                requests::follow(global, &client, &source, started).await
            }
        },
        BackupTask::Cancel { repository, files, images, drill } => {
            let message = format!("the {} was cancelled", if drill { "drill" } else { "backup" });
            let request = BackupRequest::Cancel { repository, files, images, drill };
            ask(global, &client, &request, &message).await
        }
        BackupTask::Forget { backup, repository, yes } => {
            forget(global, &client, repository, &backup, yes).await
        }
        BackupTask::Unforget { backup, repository } => {
            let message =
                format!("{backup} is available again; check it with `sempre backup verify`");
            let request = BackupRequest::Unforget { repository, backup };
            ask(global, &client, &request, &message).await
        }
        BackupTask::Hold { backup, repository, reason, release } => {
            let message = match release {
                true => format!("{backup} is no longer held"),
                false => format!("{backup} is kept until `--release`"),
            };
            let request = BackupRequest::Hold { repository, backup, release, reason };
            ask(global, &client, &request, &message).await
        }
        // They are dispatched earlier.
        BackupTask::List { .. }
        | BackupTask::Show { .. }
        | BackupTask::Verify { .. }
        | BackupTask::Find(_)
        | BackupTask::Files { .. }
        | BackupTask::Machines { .. }
        | BackupTask::Prune { .. } => Ok(()),
        BackupTask::Accept { backup, repository } => {
            let message = format!("the alarms of {backup} are accepted");
            ask(global, &client, &BackupRequest::Accept { repository, backup }, &message).await
        }
        BackupTask::Key { repository, rotate } => {
            let request = match rotate {
                true => BackupRequest::RotateKey { repository },
                false => BackupRequest::Key { repository },
            };
            let key = |it: &RepositoryKey| it.location.key.0.clone();
            let RepositoryKey { location, warning } = send(global, &client, &request, key).await?;
            if rotate {
                eprintln!("the key was replaced: the previous key no longer opens the repository");
            }
            warning.iter().for_each(|warning| eprintln!("warning: {warning}"));
            if global.json {
                return Ok(());
            }
            eprintln!("next: store the key off-site. The repository cannot be read without it.");
            if let Some(place) = files::restic_repository(&location.store) {
                eprintln!(
                    "restic can read the file backups (`backup files`), with the key in a file: \
                     `restic -r {place} --password-file FILE snapshots`"
                );
            }
            Ok(())
        }
    }
}

/// Turns a directory into one that `member` serves, if a member is named.
fn served_by(member: Option<sempre_model::MemberId>, store: StoreAt) -> StoreAt {
    match (member, store) {
        (Some(member), StoreAt::Folder(folder)) => StoreAt::Member(OnMember { member, folder }),
        (_, store) => store,
    }
}

/// Backs up every file set and image. A failure does not stop the others.
async fn make_all(
    global: &GlobalOptions,
    client: &Client,
    status: Status,
    only: Option<String>,
    full: bool,
) -> Result<(), Fail> {
    let mut results = Vec::new();
    for source in status.sources().filter(|it| only.iter().all(|name| name == it.repository)) {
        if !source.id.is_database() {
            results.push(back_up(global, client, source.id, full).await);
        }
    }
    if results.is_empty() {
        return Err(Fail::coded(
            codes::REFUSED,
            "nothing was backed up",
            "there is no file set and no image",
        )
        .next("Run `sempre backup files add NAME --path PATH`."));
    }
    let mut failures = Vec::from_iter(results.into_iter().filter_map(Result::err));
    let last = failures.pop();
    failures.iter().for_each(|it| it.print(global.json));
    last.map_or(Ok(()), Err)
}

/// The listing of the repository at this location, or else those of the cluster.
async fn listings(
    global: &GlobalOptions,
    repository: Option<String>,
    location: &Location,
) -> Result<Vec<Listing>, Fail> {
    match location.read(global)? {
        Some(place) => {
            let repository = sempre_agent::backups::open(&place).await;
            let engine = location::optional_engine(&repository.map_err(ClientError::Refused)?);
            let listing = sempre_agent::backups::listing(engine, &place, false).await;
            Ok(vec![listing.map_err(ClientError::Refused)?])
        }
        None => cluster_listings(&global.client()?, repository).await,
    }
}

async fn cluster_listings(
    client: &Client,
    repository: Option<String>,
) -> Result<Vec<Listing>, Fail> {
    let listed: BackupList =
        client.backups(&BackupRequest::List { repository }, REQUEST_TIMEOUT).await?;
    Ok(listed.repositories)
}

fn list(global: &GlobalOptions, listings: &[Listing]) {
    let text = match listings {
        [] => "the cluster has no repository: `sempre backup init NAME --dir PATH` creates one\n"
            .into(),
        _ => render_backups(listings, now_unix_ms(), terminal::colours(), terminal::width()),
    };
    global.print(&json!({"repositories": listings}), &text);
}

async fn forget(
    global: &GlobalOptions,
    client: &Client,
    repository: Option<String>,
    wanted: &str,
    yes: bool,
) -> Result<(), Fail> {
    let listings = cluster_listings(client, repository).await?;
    // A backup whose manifest is damaged is not listed.
    let damaged = listings.iter().find(|place| place.damaged.contains(wanted));
    let (repository, id, lost) = match (find(&listings, wanted), damaged) {
        (Ok((_, Listed::Database(_))) | Err(_), Some(place)) => {
            (place.repository.clone(), wanted.to_owned(), "it is damaged".to_owned())
        }
        (found, _) => {
            let (place, found) = found?;
            (place.repository.clone(), found.id().to_owned(), found.loss(place))
        }
    };
    eprintln!("{id}: {lost}");
    terminal::confirm(yes, &format!("Forget {id}?"))?;
    let request = BackupRequest::Forget { repository: Some(repository), backup: id.clone() };
    let response: Forgotten =
        send(global, client, &request, |_| format!("{id} is forgotten")).await?;
    if let Some(held) = response.held {
        eprintln!(
            "note: its alarm was not accepted, so the backup before it is kept until `sempre backup hold {held} --release`"
        );
    }
    Ok(())
}
