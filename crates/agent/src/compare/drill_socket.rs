//! Reads the primary for the drills that run on this host, over a socket with lines of JSON.
//!
//! A request contains SQL that runs with the agent's privileges. So only the member's system user is
//! served, who can read the agent's password anyway.

use super::{
    Comparer, primary_changes,
    protocol::{Cause, Request},
    remote::{Failure, Remote},
};
use sempre_api::compare::DEFAULT_DUTY_PERCENT;
use sempre_member::clock;
use sempre_model::{Phase, backup::ArchiveView};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::{RawValue, to_raw_value};
use std::{fs, io, os::unix::fs::MetadataExt, path::Path, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    task::JoinSet,
    time::{Instant, sleep},
};

/// The name is no longer than that of the guard's socket, whose path is known to fit.
const SOCKET: &str = "data.sock";
/// The pause after the socket has failed.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// An archiver reports the primary's position within this time.
const ARCHIVER_REPORT: Duration = Duration::from_millis(1_500);
/// The wait for an archiver that does not advance, in addition to its flush interval.
const ARCHIVER_STALL: Duration = Duration::from_secs(10);
/// A read gives way to a session that waits for it. The next attempt has a new connection.
const READ_ATTEMPTS: u32 = 3;
const POLL: Duration = Duration::from_millis(50);

#[derive(Serialize, Deserialize)]
enum Question {
    Primary(Box<Request>),
    Archive(String),
}

/// The result, and how long the server worked for it.
type Answer<T> = Result<(T, Duration), Unread>;

/// Why there is no result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Unread {
    pub why: String,
    /// No later request will succeed.
    pub is_final: bool,
}

/// The end of a wait for the archiver.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Archived {
    /// The archive before the wait.
    pub view: Option<ArchiveView>,
    /// It took longer than the archiver needs to report.
    pub has_waited: bool,
    /// The repository has everything that was read before.
    pub is_current: bool,
}

impl Comparer {
    /// Answers until the future is dropped.
    pub async fn serve_drills(self: Arc<Self>) {
        while let Err(error) = self.listen().await {
            tracing::warn!(%error, "could not listen on {SOCKET}; retrying");
            sleep(RETRY_AFTER).await;
        }
    }

    async fn listen(self: &Arc<Self>) -> io::Result<()> {
        let path = self.host.dir.run().join(SOCKET);
        let _ = fs::remove_file(&path);
        let (listener, mut drills) = (UnixListener::bind(&path)?, JoinSet::new());
        let owner = fs::metadata(&path)?.uid();
        loop {
            let (stream, _) = listener.accept().await?;
            while drills.try_join_next().is_some() {}
            if stream.peer_cred().is_ok_and(|peer| peer.uid() == owner) {
                drills.spawn(self.clone().serve_drill(BufReader::new(stream)));
            }
        }
    }

    async fn serve_drill(self: Arc<Self>, mut stream: BufReader<UnixStream>) -> io::Result<()> {
        let state = self.snapshot.borrow().record.clone();
        let serves = state.phase == Phase::Serving && !state.is_standby_site();
        let remote = state.primary.clone().filter(|_| serves).map(|primary| {
            Remote::new(&self, rand::random(), (state.generation, primary), DEFAULT_DUTY_PERCENT)
        });
        let ended = |why: &str| Err(Unread { why: why.into(), is_final: true });
        loop {
            let question = receive(&mut stream).await?;
            let answer = match &remote {
                None => ended("this site has no primary"),
                Some(remote) => tokio::select! {
                    biased;
                    () = primary_changes(self.snapshot.clone(), state.generation) => {
                        ended("the primary changed during the drill")
                    }
                    answer = self.answer_drill(remote, question) => answer,
                },
            };
            send(&mut stream, &answer).await?;
        }
    }

    async fn answer_drill(&self, remote: &Remote<'_>, question: Question) -> Answer<Box<RawValue>> {
        let answer = async {
            match question {
                Question::Primary(request) => {
                    for _ in 1..READ_ATTEMPTS {
                        match read_primary(remote, (*request).clone()).await {
                            Err(failure) if failure.cause == Cause::Statement => {}
                            result => return result,
                        }
                    }
                    read_primary(remote, *request).await
                }
                Question::Archive(repository) => {
                    remote.position(true).await?;
                    Ok(to_raw_value(&self.wait_for_archive(&repository).await).unwrap_or_default())
                }
            }
        };
        match answer.await {
            Ok(value) => Ok((value, remote.last_duration())),
            Err(failure) => Err(Unread {
                why: format!("{} could not be read: {}", failure.member, failure.why),
                is_final: failure.cause == Cause::Unavailable,
            }),
        }
    }

    /// Waits while the archiver advances toward the primary's present position.
    async fn wait_for_archive(&self, repository: &str) -> Archived {
        let since = clock::now_ms();
        let view = || {
            let snapshot = self.snapshot.borrow();
            let heard = snapshot.heard.values().filter(|heard| heard.at >= since);
            heard
                .filter_map(|heard| heard.observation.archives.get(repository).copied())
                .max_by_key(|view| view.server)
        };
        sleep(ARCHIVER_REPORT).await;
        let Some(first) = view() else { return Archived::default() };
        let interval = self.snapshot.borrow().record.policy.archive_flush_interval_ms;
        let (began, limit) = (Instant::now(), ARCHIVER_STALL + Duration::from_millis(interval));
        let (mut last, mut advanced) = (first, began);
        // An archiver that hangs keeps its positions, and only its lag grows.
        let is_current = |view: &ArchiveView| {
            view.flushed >= first.server
                && Duration::from_millis(view.behind_ms) <= began.elapsed() + ARCHIVER_REPORT
        };
        while !is_current(&last) && advanced.elapsed() < limit {
            sleep(POLL).await;
            let now = view().unwrap_or(last);
            if now.flushed > last.flushed {
                advanced = Instant::now();
            }
            last = now;
        }
        Archived {
            view: Some(first),
            has_waited: began.elapsed() > ARCHIVER_REPORT,
            is_current: is_current(&last),
        }
    }
}

async fn read_primary(remote: &Remote<'_>, mut request: Request) -> Result<Box<RawValue>, Failure> {
    remote.throttle().await;
    if let Request::Read(read) = &mut request {
        read.position = remote.position(false).await?;
    }
    remote.ask(&remote.primary, None, request).await
}

/// A drill's connection to the agent of its host.
pub(crate) struct Primary(Result<BufReader<UnixStream>, Unread>);

impl Primary {
    pub async fn connect(run_dir: &Path) -> Self {
        Self(UnixStream::connect(run_dir.join(SOCKET)).await.map(BufReader::new).map_err(silent))
    }

    /// Sends a request to the primary's reader. It must not be cancelled.
    pub async fn ask<T: DeserializeOwned>(&mut self, request: Request) -> Answer<T> {
        self.exchange(&Question::Primary(Box::new(request))).await
    }

    /// Waits until the repository has everything that was read so far.
    pub async fn wait_for_archive(&mut self, repository: &str) -> Result<Archived, Unread> {
        self.exchange(&Question::Archive(repository.to_owned())).await.map(|(archived, _)| archived)
    }

    async fn exchange<T: DeserializeOwned>(&mut self, question: &Question) -> Answer<T> {
        let stream = self.0.as_mut().map_err(|unread| unread.clone())?;
        send(stream, question).await.map_err(silent)?;
        receive(stream).await.map_err(silent)?
    }
}

fn silent(error: io::Error) -> Unread {
    let why = format!(
        "the agent of this host did not answer; it serves only its own system user ({error})"
    );
    Unread { why, is_final: true }
}

async fn send(stream: &mut BufReader<UnixStream>, value: &impl Serialize) -> io::Result<()> {
    let line = serde_json::to_string(value)? + "\n";
    stream.write_all(line.as_bytes()).await
}

async fn receive<T: DeserializeOwned>(stream: &mut BufReader<UnixStream>) -> io::Result<T> {
    let mut line = String::new();
    match stream.read_line(&mut line).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(serde_json::from_str(&line)?),
    }
}
