//! `sempre restore --images NAME --instant`: serves a backup as a file until it is stopped.

use crate::{
    arguments::LogFormat,
    backup::restore::failed,
    connect::GlobalOptions,
    logs,
    terminal::{fail::Fail, notice},
};
use sempre_api::units::{show_bytes, show_time};
use sempre_image_backup::{ImageBackup, ImageReader, InstantImage};
use serde_json::json;
use std::{path::Path, time::Duration};
use tokio::{
    runtime::Handle,
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    task::block_in_place,
};

/// The interval between checks whether the file is unmounted, or no longer in use.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Mounts the backup at `path`. The first signal unmounts it when it is no longer in use, and the
/// second one immediately.
pub async fn serve(
    global: &GlobalOptions,
    backup: ImageBackup,
    name: &str,
    path: &Path,
) -> Result<(), Fail> {
    logs::start_with(LogFormat::Text, &format!("{},fuser=error", logs::QUIET));
    let mut signals = signals();
    let (id, at, bytes) = (backup.id().to_owned(), backup.manifest.began_unix_ms, backup.bytes());
    let reader = ImageReader::new(backup, Handle::current());
    let image = block_in_place(|| InstantImage::mount(reader, path)).map_err(failed)?;
    let shown = image.path().display();
    let result = json!({
        "target": shown.to_string(), "image": name, "backup": id, "at_unix_ms": at, "bytes": bytes,
    });
    let text = format!(
        "{shown} is ready: backup {id} of image {name}, as of {}, {}\n\
         Writes go to a temporary overlay. To keep the image, copy the file with `cp --sparse=always`.\n\
         Keep this command running. Ctrl-C removes the file and discards the overlay.\n",
        show_time(at),
        show_bytes(bytes)
    );
    global.print(&result, &text);
    let mut received = 0;
    loop {
        let is_new = tokio::time::timeout(POLL_INTERVAL, signals.recv()).await.is_ok();
        received += usize::from(is_new);
        if (received > 0 || image.has_ended()) && image.unmount(received > 1).map_err(failed)? {
            break;
        }
        if is_new {
            notice(&format!(
                "{shown} is in use; it is removed when its guest has stopped and its loop devices \
                 are detached. A second Ctrl-C removes it immediately"
            ));
        }
    }
    let written = show_bytes(image.written_bytes());
    notice(&format!("{shown} was removed, and its overlay of {written} was discarded"));
    Ok(())
}

/// Receives the signals that stop the command. `nohup` keeps its effect.
fn signals() -> mpsc::Receiver<()> {
    let (sender, receiver) = mpsc::channel(1);
    let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let hangup = is_terminal.then(SignalKind::hangup);
    for kind in [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup) {
        let (Ok(mut signals), sender) = (signal(kind), sender.clone()) else { continue };
        tokio::spawn(async move {
            while signals.recv().await.is_some() && sender.send(()).await.is_ok() {}
        });
    }
    receiver
}
