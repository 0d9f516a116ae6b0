//! Reads a snapshot for the console. A worker does it, because the index can be large. The content of
//! a file follows the worker's only message.

use crate::{
    Error, Job, JobResult, RepositoryLocation, Result, WorkerMessage, files::FileBackups, worker,
};
use sempre_model::backup::browse::{BrowseRequest, SnapshotEntry};
use std::sync::mpsc;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader, join};

/// The number of entries of a directory that are returned.
const ENTRIES_MAX: usize = 5_001;

/// Runs a [`Task::Browse`](crate::Task::Browse). Dropping the reader ends the worker.
pub async fn start(
    job: &Job,
) -> Result<(Vec<SnapshotEntry>, impl AsyncRead + Send + Unpin + use<>)> {
    let died = |error: std::io::Error| Error::WorkerDied(error.to_string());
    let mut child = worker::spawn(job).await.map_err(died)?;
    let (output, input) = child
        .stdout
        .take()
        .zip(child.stdin.take())
        .ok_or_else(|| died(std::io::ErrorKind::BrokenPipe.into()))?;
    tokio::spawn(async move { child.wait().await });
    let (mut output, mut line) = (BufReader::new(output), String::new());
    output.read_line(&mut line).await.map_err(died)?;
    match serde_json::from_str(&line) {
        Ok(WorkerMessage::Done(JobResult::Entries(entries))) => Ok((entries, join(output, input))),
        Ok(WorkerMessage::Failed(why)) => Err(Error::JobFailed(why.text)),
        _ => Err(Error::WorkerDied("the worker process exited".into())),
    }
}

pub(crate) async fn answer(
    location: &RepositoryLocation,
    request: BrowseRequest,
    send: fn(WorkerMessage),
) -> Result<JobResult> {
    let FileBackups { files, snapshots, .. } = FileBackups::open(location).await?;
    let snapshot = snapshots.select(&request.set, Some(&request.snapshot))?.clone();
    if !request.with_content {
        return Ok(JobResult::Entries(
            files
                .list(snapshot, request.path.into())
                .await?
                .into_iter()
                .take(ENTRIES_MAX)
                .collect(),
        ));
    }
    let (begin, begun) = mpsc::sync_channel(1);
    let open = move |entry| {
        send(WorkerMessage::Done(JobResult::Entries(vec![entry])));
        let _ = begin.send(());
        std::io::stdout()
    };
    match files.read(snapshot, request.path.into(), open).await {
        Err(error) if begun.try_recv().is_err() => return Err(error.into()),
        Err(error) => tracing::warn!("a download is incomplete: {error}"),
        Ok(()) => {}
    }
    // Another message would be taken for content.
    std::process::exit(0)
}
