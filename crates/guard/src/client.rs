//! The agent's client for the guard. It connects to or starts the guard, sends requests, and
//! publishes the guard's status in a watch channel.

use crate::{
    error::{GuardError, SOCKET_PATH_MAX},
    protocol::{
        ClientLine, GuardLine, GuardStatus, Handshake, Lease, PROTOCOL, REQUEST_MAX, Refusal,
        Request, Role, StartRequest, StopMode,
    },
    spawn::{SpawnBinary, spawn_detached},
};
use sempre_fs_util::locked;
use sempre_model::Generation;
use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{
        UnixStream,
        unix::{OwnedReadHalf, pipe},
    },
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, timeout},
};

/// The socket's name in the guard's directory.
pub const SOCKET_NAME: &str = "guard.sock";
/// The limit on unanswered requests. An agent sends one request at a time, plus lease renewals.
const WAITING_MAX: usize = 64;
/// The longest line accepted from the guard, in bytes. A status is about 1 kB.
const LINE_MAX: u64 = 1024 * 1024;
/// How long a new guard may take to listen. It allows for a slow disk.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a competing guard that started first may take to listen.
const OTHER_GUARD_TIMEOUT: Duration = Duration::from_millis(500);
/// How many bytes of a guard's startup error are read.
const REASON_MAX: u64 = 4096;
/// Timeout of the handshake. The guard does nothing slow that could delay it.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between connection attempts to a new guard.
const CONNECT_INTERVAL: Duration = Duration::from_millis(5);

type Answer = Result<GuardStatus, Refusal>;

/// A connection to the guard of one directory. Cheap to clone; clones share the connection.
#[derive(Clone)]
pub struct GuardClient {
    shared: Arc<Shared>,
}

struct Shared {
    dir: PathBuf,
    binary: SpawnBinary,
    role: Role,
    status: watch::Sender<GuardStatus>,
    link: Mutex<ConnectionState>,
    /// Serializes connection attempts.
    connecting: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct ConnectionState {
    /// Counts connections, so that closing an old one does not affect a new one.
    epoch: u64,
    lines: Option<mpsc::Sender<String>>,
    waiting: HashMap<u64, oneshot::Sender<Answer>>,
    last_id: u64,
    pid: i32,
}

impl Shared {
    fn link(&self) -> MutexGuard<'_, ConnectionState> {
        // No code panics in the middle of an update, so a poisoned lock is still consistent.
        locked(&self.link)
    }

    fn lost(&self, epoch: u64) {
        let mut link = self.link();
        if link.epoch == epoch {
            link.lines = None;
            link.waiting.clear();
            self.status.send_modify(|s| s.connected = false);
        }
    }
}

impl GuardClient {
    /// Connects to the guard of `dir`. If there is none, starts one with `binary` first.
    pub async fn connect_or_spawn(
        dir: &Path,
        binary: SpawnBinary,
    ) -> Result<GuardClient, GuardError> {
        let client = Self::new(dir, binary, Role::Agent);
        client.reconnect_or_spawn().await?;
        Ok(client)
    }

    /// Connects to a running guard with read-only access. Never starts a guard.
    pub async fn observe(dir: &Path) -> Result<GuardClient, GuardError> {
        let client = Self::new(dir, SpawnBinary::this_program(dir), Role::Observer);
        let path = client.socket_path()?;
        let stream = UnixStream::connect(&path)
            .await
            .map_err(|source| GuardError::Connect { path, source })?;
        client.adopt(stream).await?;
        Ok(client)
    }

    /// Kills the guard of `dir`, and with it the database. This is the last resort for a guard that
    /// is stopped or hung ([`GuardError::NoAnswer`]). Returns its pid, or `None` if there is no
    /// guard.
    pub async fn kill_guard(dir: &Path) -> Result<Option<i32>, GuardError> {
        let path = Self::new(dir, SpawnBinary::this_program(dir), Role::Observer).socket_path()?;
        // The kernel reports the listener's pid. The connection stays open until the kill, and the
        // check below runs while the pid cannot be reused.
        let stream = match UnixStream::connect(&path).await {
            Ok(stream) => stream,
            Err(e) if is_not_listening(&e) => return Ok(None),
            Err(source) => return Err(GuardError::Connect { path, source }),
        };
        let credentials = stream
            .peer_cred()
            .map_err(|source| GuardError::Connect { path: path.clone(), source })?;
        let Some(pid) = credentials.pid() else { return Ok(None) };
        // A guard that has exited in the meantime has closed the connection.
        let open = || !matches!(stream.try_read(&mut [0; 1]), Ok(0));
        crate::processes::kill_if(pid, |_| open());
        Ok(Some(pid))
    }

    fn new(dir: &Path, binary: SpawnBinary, role: Role) -> Self {
        Self {
            shared: Arc::new(Shared {
                dir: dir.to_owned(),
                binary,
                role,
                status: watch::Sender::new(GuardStatus::default()),
                link: Mutex::default(),
                connecting: tokio::sync::Mutex::default(),
            }),
        }
    }

    /// Reconnects, or starts a new guard, after [`GuardStatus::connected`] became false. Existing
    /// status receivers remain valid. Does nothing while connected.
    pub async fn reconnect_or_spawn(&self) -> Result<(), GuardError> {
        let _one = self.shared.connecting.lock().await;
        if self.shared.link().lines.is_some() {
            return Ok(());
        }
        let path = self.socket_path()?;
        let began = Instant::now();
        let mut failed: Option<(Instant, String)> = None;
        let mut spawned = false;
        loop {
            match UnixStream::connect(&path).await {
                Ok(stream) => match self.adopt(stream).await {
                    // An exiting guard closes connections that it has not accepted; retry.
                    Err(GuardError::Disconnected { .. }) if began.elapsed() < LISTEN_TIMEOUT => {}
                    other => return other,
                },
                Err(e) if is_not_listening(&e) && !spawned => {
                    spawned = true;
                    failed = self.spawn().await?.map(|reason| (Instant::now(), reason));
                    continue;
                }
                Err(e) if is_not_listening(&e) => {
                    // The start may have failed because another guard is about to listen; use that
                    // one.
                    if let Some((_, reason)) =
                        failed.take_if(|(at, _)| at.elapsed() > OTHER_GUARD_TIMEOUT)
                    {
                        return Err(GuardError::NotListening { path, reason });
                    }
                    if began.elapsed() > LISTEN_TIMEOUT {
                        let reason = format!(
                            "timed out after {LISTEN_TIMEOUT:?}; see guard.log in that directory"
                        );
                        return Err(GuardError::NotListening { path, reason });
                    }
                }
                Err(source) => return Err(GuardError::Connect { path, source }),
            }
            sleep(CONNECT_INTERVAL).await;
        }
    }

    fn socket_path(&self) -> Result<PathBuf, GuardError> {
        let path = self.shared.dir.join(SOCKET_NAME);
        let length = path.as_os_str().len();
        if length > SOCKET_PATH_MAX {
            return Err(GuardError::PathTooLong { path, length });
        }
        Ok(path)
    }

    /// Starts a guard and waits until it listens. Returns its startup error, if it reports one.
    async fn spawn(&self) -> Result<Option<String>, GuardError> {
        let binary = self.shared.binary.clone();
        let program = binary.program.clone();
        let failed = |source| GuardError::Spawn { program, source };
        let spawning = tokio::task::spawn_blocking(move || spawn_detached(&binary));
        let stderr = match spawning.await.map_err(io::Error::other).and_then(|spawned| spawned) {
            Ok(stderr) => stderr,
            Err(source) => return Err(failed(source)),
        };
        let stderr = pipe::Receiver::from_owned_fd(stderr).map_err(failed)?;
        let mut output = Vec::new();
        // On a timeout, the caller's loop detects the failure.
        let _ = timeout(LISTEN_TIMEOUT, stderr.take(REASON_MAX).read_to_end(&mut output)).await;
        let output = String::from_utf8_lossy(&output).trim().to_owned();
        Ok((!output.is_empty()).then_some(output))
    }

    async fn adopt(&self, stream: UnixStream) -> Result<(), GuardError> {
        const REQUEST: &str = "hello";
        let pid = stream.peer_cred().ok().and_then(|c| c.pid()).unwrap_or(0);
        let (read, mut write) = stream.into_split();
        let mut read = BufReader::new(read);
        let hello = ClientLine {
            hello: Some(Handshake { protocol: PROTOCOL, role: self.shared.role }),
            id: None,
            request: None,
        };
        let hello = encode(REQUEST, &hello)?;
        let exchange = async {
            write.write_all(hello.as_bytes()).await.ok()?;
            read_line(&mut read).await
        };
        let first = timeout(HANDSHAKE_TIMEOUT, exchange)
            .await
            .map_err(|_| GuardError::NoAnswer { pid, request: REQUEST, within: HANDSHAKE_TIMEOUT })?
            .ok_or(GuardError::Disconnected { request: REQUEST })?;
        if let Some(refusal) = first.refused {
            return Err(GuardError::Refused { request: REQUEST, refusal });
        }
        match first.protocol {
            Some(PROTOCOL) => {}
            theirs => {
                let theirs = theirs.unwrap_or(0);
                return Err(GuardError::Protocol { theirs, ours: PROTOCOL });
            }
        }
        let (lines, mut to_send) = mpsc::channel::<String>(WAITING_MAX);
        let epoch = {
            let mut link = self.shared.link();
            link.epoch += 1;
            link.lines = Some(lines);
            link.waiting.clear();
            link.pid = pid;
            self.publish(first.status);
            link.epoch
        };
        // The task holds a weak reference. Dropping the last client drops `lines`, which ends the
        // writer and closes the connection.
        let weak = Arc::downgrade(&self.shared);
        tokio::spawn(async move {
            let writing = async {
                while let Some(line) = to_send.recv().await {
                    if write.write_all(line.as_bytes()).await.is_err() {
                        break;
                    }
                }
            };
            let reading = async {
                while let Some(line) = read_line(&mut read).await {
                    let Some(shared) = weak.upgrade() else { break };
                    GuardClient { shared }.take(epoch, line);
                }
            };
            tokio::select! { () = writing => {}, () = reading => {} }
            if let Some(shared) = weak.upgrade() {
                shared.lost(epoch);
            }
        });
        Ok(())
    }

    fn publish(&self, mut status: GuardStatus) {
        status.connected = true;
        self.shared.status.send_if_modified(|old| {
            // A renewal notifies no receiver: only the requester needs it, and it has the response.
            if let (Some(old), Some(new)) = (&mut old.postmaster, &status.postmaster) {
                old.deadline = new.deadline;
            }
            let changed = *old != status;
            *old = status;
            changed
        });
    }

    fn take(&self, epoch: u64, line: GuardLine) {
        let mut link = self.shared.link();
        if link.epoch != epoch {
            return;
        }
        self.publish(line.status.clone());
        let Some(waiting) = line.id.and_then(|id| link.waiting.remove(&id)) else { return };
        let mut status = line.status;
        status.connected = true;
        // The receiver is gone if the request timed out.
        let _ = waiting.send(match line.refused {
            Some(refusal) => Err(refusal),
            None => Ok(status),
        });
    }

    /// The guard's status, which the guard pushes on every change. `connected` becomes false as
    /// soon as the guard is gone. A lease renewal does not notify receivers.
    pub fn status(&self) -> watch::Receiver<GuardStatus> {
        self.shared.status.subscribe()
    }

    /// The guard's directory.
    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    /// Sends one request and waits up to `within` for the response, which is the resulting status.
    pub async fn request(
        &self,
        request: Request,
        within: Duration,
    ) -> Result<GuardStatus, GuardError> {
        let name = request.name();
        let value = serde_json::to_value(&request)
            .map_err(|e| GuardError::NotEncodable { request: name, reason: e.to_string() })?;
        let (sender, answer) = oneshot::channel();
        let (id, pid) = {
            let mut link = self.shared.link();
            link.waiting.retain(|_, waiting| !waiting.is_closed());
            let waiting = link.waiting.len();
            let Some(lines) = link.lines.clone() else {
                return Err(GuardError::Disconnected { request: name });
            };
            if waiting >= WAITING_MAX {
                return Err(GuardError::TooManyRequests { request: name, waiting });
            }
            let id = link.last_id + 1;
            let line = ClientLine { hello: None, id: Some(id), request: Some(value) };
            let line = encode(name, &line)?;
            if line.len() > REQUEST_MAX {
                return Err(GuardError::TooLong { request: name, length: line.len() });
            }
            // Send under the lock, so that requests reach the guard in the order of their ids.
            lines.try_send(line).map_err(|e| match e {
                mpsc::error::TrySendError::Full(_) => {
                    GuardError::TooManyRequests { request: name, waiting: WAITING_MAX }
                }
                mpsc::error::TrySendError::Closed(_) => GuardError::Disconnected { request: name },
            })?;
            link.last_id = id;
            link.waiting.insert(id, sender);
            (id, link.pid)
        };
        match timeout(within, answer).await {
            Ok(Ok(Ok(status))) => Ok(status),
            Ok(Ok(Err(refusal))) => Err(GuardError::Refused { request: name, refusal }),
            Ok(Err(_)) => Err(GuardError::Disconnected { request: name }),
            Err(_) => {
                self.shared.link().waiting.remove(&id);
                Err(GuardError::NoAnswer { pid, request: name, within })
            }
        }
    }

    /// Starts the database.
    pub async fn start(
        &self,
        start: StartRequest,
        within: Duration,
    ) -> Result<GuardStatus, GuardError> {
        self.request(Request::Start(Box::new(start)), within).await
    }

    /// Starts enforcing a lease, because the running standby becomes the primary.
    pub async fn arm(&self, lease: Lease, within: Duration) -> Result<GuardStatus, GuardError> {
        self.request(Request::Arm(lease), within).await
    }

    /// Extends the lease of the armed generation.
    pub async fn renew(&self, lease: Lease, within: Duration) -> Result<GuardStatus, GuardError> {
        self.request(Request::Renew(lease), within).await
    }

    /// Stops enforcing the lease, because the database is a standby.
    pub async fn disarm(&self, within: Duration) -> Result<GuardStatus, GuardError> {
        self.request(Request::Disarm, within).await
    }

    /// Makes the database reload its configuration.
    pub async fn reload(&self, within: Duration) -> Result<GuardStatus, GuardError> {
        self.request(Request::Reload, within).await
    }

    /// Stops the database. Returns immediately; watch the status for [`GuardStatus::nothing_runs`].
    pub async fn stop(&self, mode: StopMode, within: Duration) -> Result<GuardStatus, GuardError> {
        self.request(Request::Stop { mode }, within).await
    }

    /// Fences all generations below `below`. `Ok` means that none of them is serving and that the
    /// fence is durable. After a timeout, the guard still completes the fence.
    pub async fn fence(
        &self,
        below: Generation,
        within: Duration,
    ) -> Result<GuardStatus, GuardError> {
        self.request(Request::Fence { below }, within).await
    }

    /// Makes the guard exit. With `kill`, it kills its database first.
    pub async fn quit(&self, kill: bool, within: Duration) -> Result<GuardStatus, GuardError> {
        self.request(Request::Quit { kill }, within).await
    }
}

/// Whether the error means that no guard is listening. A guard that exits resets new connections.
fn is_not_listening(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, ConnectionReset, NotFound};
    matches!(error.kind(), NotFound | ConnectionRefused | ConnectionReset)
}

fn encode(request: &'static str, line: &ClientLine) -> Result<String, GuardError> {
    let mut text = serde_json::to_string(line)
        .map_err(|e| GuardError::NotEncodable { request, reason: e.to_string() })?;
    text.push('\n');
    Ok(text)
}

/// Reads the next line. `None` if the connection closed or the line is invalid.
async fn read_line(read: &mut BufReader<OwnedReadHalf>) -> Option<GuardLine> {
    let mut line = Vec::new();
    let n = (&mut *read).take(LINE_MAX).read_until(b'\n', &mut line).await.ok()?;
    if n == 0 || line.last() != Some(&b'\n') {
        return None;
    }
    match serde_json::from_slice(&line) {
        Ok(line) => Some(line),
        Err(e) => {
            tracing::warn!(error = %e, "the guard sent an invalid line");
            None
        }
    }
}
