//! Describes the local server to commands that run on this host as the member's system user.
//!
//! The description contains the agent's database password, so the REST API does not offer it. The
//! system user can read that password in the member directory anyway.

use sempre_backup_jobs::ServerSpec;
use sempre_engine::{AgentSnapshot, Instance};
use sempre_member::MemberDir;
use sempre_model::Phase;
use std::{fs, io, os::unix::fs::MetadataExt, path::PathBuf, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    sync::watch,
    time::{sleep, timeout},
};

/// The time limit for one answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after the socket has failed.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The name is no longer than that of the guard's socket, whose path is known to fit.
fn path(dir: &MemberDir) -> PathBuf {
    dir.run().join("spec.sock")
}

/// Answers until the future is dropped.
pub(crate) async fn serve_spec(
    dir: MemberDir,
    server: Arc<dyn Instance>,
    snapshot: watch::Receiver<Arc<AgentSnapshot>>,
) {
    let listen = async || -> io::Result<()> {
        let path = path(&dir);
        let _ = fs::remove_file(&path);
        let listener = UnixListener::bind(&path)?;
        let owner = fs::metadata(&path)?.uid();
        loop {
            let (mut stream, _) = listener.accept().await?;
            if stream.peer_cred().is_ok_and(|peer| peer.uid() == owner) {
                let snapshot = snapshot.borrow().clone();
                let answer = serde_json::to_vec(&describe(&*server, &snapshot))?;
                let _ = timeout(ANSWER_TIMEOUT, stream.write_all(&answer)).await;
            }
        }
    };
    while let Err(error) = listen().await {
        tracing::warn!(%error, "could not listen on {}; retrying", path(&dir).display());
        sleep(RETRY_AFTER).await;
    }
}

fn describe(server: &dyn Instance, snapshot: &AgentSnapshot) -> Result<ServerSpec, String> {
    let state = &snapshot.record;
    let primary = state.primary.as_ref().filter(|_| state.phase == Phase::Serving);
    let primary = primary.ok_or("the cluster has no primary that accepts writes")?;
    let remote = Some(primary).filter(|name| **name != snapshot.me);
    server.backup_spec(state, remote, true).ok_or("this member cannot describe its server".into())
}

/// The process ID of the agent of a member directory, if one listens.
pub async fn local_agent_pid(dir: &MemberDir) -> Option<i32> {
    UnixStream::connect(path(dir)).await.ok()?.peer_cred().ok()?.pid()
}

/// Asks the agent of a member directory for its server and the current primary. The error says why
/// there is no answer.
pub async fn local_server_spec(dir: &MemberDir) -> Result<ServerSpec, String> {
    let (path, mut answer) = (path(dir), Vec::new());
    let read = async { UnixStream::connect(&path).await?.read_to_end(&mut answer).await };
    let failed = |why: &dyn std::fmt::Display| {
        format!("the agent of this host did not answer on {}: {why}", path.display())
    };
    timeout(ANSWER_TIMEOUT, read).await.map_err(|e| failed(&e))?.map_err(|e| failed(&e))?;
    serde_json::from_slice(&answer).map_err(|_| failed(&"it answers only its own system user"))?
}
