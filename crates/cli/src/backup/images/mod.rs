//! `sempre backup images`, and the parts of other commands that concern disk images.

mod instant;
mod restore;

pub use restore::{cancel_on_signal, restore};

use crate::{
    arguments::ImagesTask,
    backup::{
        files,
        requests::{self, ask},
    },
    connect::GlobalOptions,
    terminal::fail::Fail,
};
use sempre_api::{
    BackupRequest, Client,
    backup::{ImageStatus, ImagesRequest},
    units::show_ms,
};
use serde_json::json;

/// Runs a subcommand.
pub async fn run(global: &GlobalOptions, client: &Client, task: ImagesTask) -> Result<(), Fail> {
    match task {
        ImagesTask::Add { name, path, member, bitmap, interval: interval_ms, repository } => {
            let member = requests::member_or_only(client, member).await?;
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
            let repositories = client.status().await?.repositories;
            let all = Vec::from_iter(repositories.into_iter().flat_map(|it| it.images));
            let text = match all.is_empty() {
                true => "no images are backed up: `sempre backup images add NAME --path PATH --member MEMBER` adds one\n".to_owned(),
                false => String::from_iter(all.iter().map(describe)),
            };
            global.print(&json!({"images": all}), &text);
            Ok(())
        }
    }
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
