//! Starts the helper, and passes the agent's requests to it in order.

use crate::{Refusal, Request, SUBCOMMAND, capabilities};
use std::{
    io,
    os::{
        fd::OwnedFd,
        unix::{net::UnixStream, process::CommandExt},
    },
    process::{Child, Command, Stdio},
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    sync::{mpsc, oneshot},
};

/// The capacity of the request queue. Each address has one request in flight.
const QUEUE_MAX: usize = 16;
/// The longest wait for an answer. It includes the probes of all other addresses.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);

type Call = (Request, oneshot::Sender<Result<(), Refusal>>);

/// A helper that was started, or the reason why there is none.
#[derive(Debug)]
pub struct HelperProcess(Result<(Child, UnixStream), String>);

impl HelperProcess {
    /// Starts the helper, if this process has the capabilities. A helper that starts as root
    /// switches to `user` and `group`.
    pub fn spawn(user: u32, group: u32) -> Self {
        if !capabilities::are_inherited() {
            return Self(Err("the agent was started without CAP_NET_ADMIN and CAP_NET_RAW".into()));
        }
        let spawned = UnixStream::pair().and_then(|(ours, theirs)| {
            let mut command = Command::new("/proc/self/exe");
            command.arg0("sempre").args([SUBCOMMAND, &user.to_string(), &group.to_string()]);
            command.env_clear().current_dir("/").stdin(OwnedFd::from(theirs)).stdout(Stdio::null());
            Ok((command.spawn()?, ours))
        });
        Self(spawned.map_err(|error| format!("could not start the address helper: {error}")))
    }

    /// Connects to the helper, which exits when the client is dropped. Must be called inside a
    /// runtime.
    pub fn connect(self) -> Client {
        let (calls, queue) = mpsc::channel(QUEUE_MAX);
        let missing = match self.0 {
            Ok((mut child, stream)) => {
                tokio::spawn(async move {
                    // Callers learn of a failure from the closed queue.
                    let _ = forward(stream, queue).await;
                    std::thread::spawn(move || child.wait());
                });
                "the address helper has exited, and only a restart of the agent starts it".into()
            }
            Err(why) => why,
        };
        Client { calls, missing }
    }
}

async fn forward(stream: UnixStream, mut queue: mpsc::Receiver<Call>) -> io::Result<()> {
    stream.set_nonblocking(true)?;
    let mut stream = BufReader::new(tokio::net::UnixStream::from_std(stream)?);
    while let Some((request, reply)) = queue.recv().await {
        if reply.is_closed() {
            continue;
        }
        stream.write_all((serde_json::to_string(&request)? + "\n").as_bytes()).await?;
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        let _ = reply.send(serde_json::from_str(&line)?);
    }
    Ok(())
}

/// The agent's connection to the helper.
#[derive(Debug)]
pub struct Client {
    calls: mpsc::Sender<Call>,
    /// The explanation of a closed queue.
    missing: String,
}

impl Client {
    /// Sends a request and waits for its answer.
    pub async fn call(&self, request: Request) -> Result<(), Refusal> {
        let (reply, answer) = oneshot::channel();
        let call = async {
            self.calls.send((request, reply)).await.ok()?;
            answer.await.ok()
        };
        match tokio::time::timeout(ANSWER_TIMEOUT, call).await {
            Ok(Some(answer)) => answer,
            Ok(None) => Err(Refusal::Unavailable(self.missing.clone())),
            Err(_) => Err(Refusal::Unavailable("the address helper does not answer".into())),
        }
    }
}
