//! `sempre backup images`, and the parts of other commands that concern disk images.

mod instant;
mod listed;
mod restore;

pub use listed::{find, loss, show};
pub use restore::{cancel_on_signal, restore};

use crate::{
    arguments::ImagesTask,
    backup_requests::{self, REQUEST_TIMEOUT, RequestState, ask},
    connect::GlobalOptions,
    fail::Fail,
    files, show,
};
use sempre_api::{
    BackupRequest, Client, Status,
    backup::{ImageStatus, ImagesRequest, responses::JobStarted},
    codes,
    units::{show_bytes, show_ms},
};
use serde_json::json;

/// Runs a subcommand.
pub async fn run(global: &GlobalOptions, client: &Client, task: ImagesTask) -> Result<(), Fail> {
    match task {
        ImagesTask::Add { name, path, member, bitmap, interval: interval_ms, repository } => {
            let member = backup_requests::member_or_only(client, member).await?;
            let message = format!("image {name} on {member} was added");
            let next = format!("next: `sempre backup run --images {name}` takes the first backup");
            let request =
                ImagesRequest::Add { name, repository, member, path, bitmap, interval_ms };
            ask(global, client, &BackupRequest::Images(request), &message).await?;
            eprintln!("{next}");
            Ok(())
        }
        ImagesTask::Remove { name } => {
            let message = format!("image {name} was removed; its backups are kept");
            let request = BackupRequest::Images(ImagesRequest::Remove { name });
            ask(global, client, &request, &message).await
        }
        ImagesTask::List => {
            let all = Vec::from_iter(all(client.status().await?));
            match (global.json, all.is_empty()) {
                (true, _) => show::print_json(&json!({"images": all})),
                (false, true) => show::print(
                    "no images are backed up: `sempre backup images add NAME --path PATH --member MEMBER` adds one\n",
                ),
                (false, false) => show::print(&String::from_iter(all.iter().map(describe))),
            }
            Ok(())
        }
    }
}

fn all(status: Status) -> impl Iterator<Item = ImageStatus> {
    status.repositories.into_iter().flat_map(|repository| repository.images)
}

fn named(status: Status, name: &str) -> Option<ImageStatus> {
    all(status).find(|image| image.name == name)
}

fn describe(status: &ImageStatus) -> String {
    let ImageStatus { name, image, .. } = status;
    let state = files::state(status.order.is_some(), status.ended.as_ref(), status.newest_unix_ms);
    let bitmap = image.bitmap.as_ref().map(|bitmap| format!("dirty bitmap {bitmap}"));
    let interval = image.interval_ms.map(|ms| match ms {
        0 => "not scheduled".to_owned(),
        ms => format!("every {}", show_ms(ms)),
    });
    let drill = status.proved.as_ref().map(|proved| match proved {
        Ok(report) => format!("the last drill restored it in {}", show_ms(report.rto_ms)),
        Err(_) => "the last drill failed".to_owned(),
    });
    let lines = [Some(image.path.clone()), bitmap, interval, drill].into_iter().flatten();
    let lines = String::from_iter(lines.chain(status.notes.clone()).map(|l| format!("  {l}\n")));
    format!("{name}  {} → {}  {state}\n{lines}", image.member, image.repository)
}

/// `sempre backup run --images NAME`.
pub async fn back_up(
    global: &GlobalOptions,
    client: &Client,
    name: String,
    full: bool,
) -> Result<(), Fail> {
    let request = BackupRequest::Images(ImagesRequest::Run { name: name.clone(), full });
    let JobStarted { version, .. } = client.backups(&request, REQUEST_TIMEOUT).await?;
    let look = |status| -> Result<RequestState, Fail> {
        let ImageStatus { order, progress, ended, .. } = named(status, &name).ok_or_else(|| {
            let why = "the image was removed during the backup";
            Fail::coded(codes::NOT_BACKED_UP, "the backup failed", why)
        })?;
        Ok(RequestState { order: order.map(|order| order.version), progress, ended })
    };
    let made = backup_requests::made(client, version, format!("image {name}"), look).await?;
    match global.json {
        true => show::print_json(&made),
        false => show::print(&format!(
            "backup {} of image {name}: {} in {}, {} stored\n",
            made.id,
            show_bytes(made.bytes),
            show_ms(made.took_ms),
            show_bytes(made.stored_bytes)
        )),
    }
    let status = client.status().await.ok().and_then(|status| named(status, &name));
    status.iter().flat_map(|status| &status.notes).for_each(|note| eprintln!("note: {note}"));
    backup_requests::print_findings(&made);
    Ok(())
}
