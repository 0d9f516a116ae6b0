//! The database watcher: asks the running database what it is and whether it answers, for as long
//! as the agent lives.
//!
//! A server is hung only if it gives no sign of life for `hang_ms`. An error that the server
//! itself returns is a sign of life, and so is a new login while a query is blocked.

use crate::{clock, executor::Executor, looper::Event, state::Report};
use anyhow::Result;
use sempre_guard::GuardStatus;
use sempre_model::{
    Topology,
    observation::{Database, Role},
};
use sempre_postgres::Session;
use std::{path::PathBuf, pin::pin, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

/// Between two observations while all is quiet.
const QUIET: Duration = Duration::from_millis(200);
/// Between two observations while something is about to change.
const LIVELY: Duration = Duration::from_millis(25);
/// Between two looks at whether a new connection is still taken.
const KNOCK_EVERY_MS: u64 = 1_000;
/// A database that has started for so long, ms, may have given up: before, its log is that of the one before it.
const STARTS_MS: u64 = 10_000;
/// The watcher reports that it has no control after it has had none for this long, ms.
const NO_CONTROL_MS: u64 = 1_000;
/// A blocked query is abandoned after this time, ms.
const BLOCKED_MAX_MS: u64 = 10_000;
/// The error of MariaDB and MySQL for a server that shuts down.
const ER_SERVER_SHUTDOWN: u16 = 1053;
/// PostgreSQL's request for TLS, which its postmaster answers with one byte and a new process:
/// a cheap proof that it still takes connections.
const KNOCK: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// The connection by which a database is asked what it is.
enum Look {
    Postgres(Box<Session>),
    MariaDb(Box<sempre_mysql::Watch>),
    Group(Box<sempre_mysql::GroupWatch>),
}

/// Watches one database.
pub struct Watcher {
    executor: Arc<Executor>,
    guard: watch::Receiver<GuardStatus>,
    hang_ms: watch::Receiver<u64>,
    events: mpsc::Sender<Event>,
    look: Option<Look>,
    answered_at: u64,
    answered_pid: Option<i32>,
    /// The database's process, and since when it is there.
    seen: (i32, u64),
    knocked_at: u64,
    /// Since when the server is alive and the watcher gets no observation.
    no_control_since: Option<u64>,
    report: Report,
}

impl Watcher {
    pub fn new(
        executor: Arc<Executor>,
        guard: watch::Receiver<GuardStatus>,
        hang_ms: watch::Receiver<u64>,
        events: mpsc::Sender<Event>,
    ) -> Self {
        Self {
            executor,
            guard,
            hang_ms,
            events,
            look: None,
            answered_at: 0,
            answered_pid: None,
            seen: (0, 0),
            knocked_at: 0,
            no_control_since: None,
            report: Report::default(),
        }
    }

    /// Watches until the loop is gone.
    pub async fn run(mut self) {
        loop {
            let process = self.guard.borrow_and_update().postmaster.clone();
            // PostgreSQL has a process for each connection, also to refuse it, and waits for its end when it shuts down.
            let leave_alone = |stops: bool| stops && self.executor.mariadb.is_none();
            match process.filter(|p| !leave_alone(p.stopping.is_some())).map(|p| p.pid) {
                None => {
                    self.look = None;
                    self.answered_pid = None;
                    if self.guard.changed().await.is_err() {
                        return;
                    }
                    continue;
                }
                Some(pid) => self.look(pid).await,
            }
            let report = Box::new(self.report.clone());
            if self.events.send(Event::Report(report)).await.is_err() {
                return;
            }
            let pause = match self.report.control_error {
                Some(_) => Duration::from_millis(NO_CONTROL_MS.min(*self.hang_ms.borrow() / 2)),
                None if self.lively() => LIVELY,
                None => QUIET,
            };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                changed = self.guard.changed() => if changed.is_err() { return },
            }
        }
    }

    fn lively(&self) -> bool {
        let record = self.executor.record();
        !self.report.answers
            || record.phase != sempre_model::Phase::Serving
            || (self.report.database.role == Role::Standby
                && self.report.database.streaming_from.is_none())
    }

    async fn look(&mut self, pid: i32) {
        let now = clock::now_ms();
        if self.seen.0 != pid {
            self.seen = (pid, now);
            self.no_control_since = None;
        }
        let limit = *self.hang_ms.borrow();
        let knocks = now.saturating_sub(self.knocked_at) >= KNOCK_EVERY_MS;
        if knocks {
            self.knocked_at = now;
        }
        let (executor, half) = (self.executor.clone(), Duration::from_millis(limit.max(100) / 2));
        let mut asked = pin!(ask(&executor, self.look.take(), knocks, limit));
        let (look, outcome) = loop {
            let probe = async {
                sleep(half).await;
                timeout(half, answers_login(&executor)).await.unwrap_or(false)
            };
            let is_alive = tokio::select! {
                answer = &mut asked => break answer,
                is_alive = probe => is_alive,
            };
            let waited_ms = clock::now_ms().saturating_sub(now);
            if is_alive {
                self.alive(
                    pid,
                    now,
                    format!("a query has been blocked for {} s", waited_ms / 1_000),
                );
                let _ = self.events.send(Event::Report(Box::new(self.report.clone()))).await;
            } else {
                self.unanswered(pid, now, limit);
            }
            if !is_alive && waited_ms >= limit || waited_ms >= BLOCKED_MAX_MS.max(limit) {
                return;
            }
        };
        self.look = look;
        match outcome {
            Ok(database) => {
                self.answered_at = clock::now_ms();
                self.answered_pid = Some(pid);
                self.no_control_since = None;
                self.report =
                    Report { asked_at: now, database, answers: true, ..Report::default() };
            }
            Err(error) => {
                tracing::debug!(error = format!("{error:#}"), "the database does not answer");
                if timeout(half, is_refusal(&executor, &error)).await.unwrap_or(false) {
                    self.alive(pid, now, format!("{error:#}"));
                } else {
                    self.unanswered(pid, now, limit);
                }
                if self.answered_pid != Some(pid) && now.saturating_sub(self.seen.1) >= STARTS_MS {
                    self.executor.end_given_up().await;
                }
            }
        }
    }

    /// The server gave a sign of life, but no observation. Its last observation stays.
    fn alive(&mut self, pid: i32, asked_at: u64, why: String) {
        let now = clock::now_ms();
        let since = *self.no_control_since.get_or_insert(asked_at);
        self.answered_at = now;
        self.report.asked_at = asked_at;
        self.report.is_old = true;
        self.report.hung = false;
        self.report.answers = self.answered_pid == Some(pid);
        self.report.control_error = (now.saturating_sub(since) >= NO_CONTROL_MS).then_some(why);
    }

    /// A database that never answered is still starting; one that did is hung after a while.
    fn unanswered(&mut self, pid: i32, now: u64, limit: u64) {
        self.report.asked_at = now;
        self.report.is_old = true;
        self.report.control_error = None;
        let did = self.answered_pid == Some(pid);
        let silent = clock::now_ms().saturating_sub(self.answered_at);
        self.report.hung = did && silent >= limit;
        self.report.answers =
            did && !self.report.hung && now.saturating_sub(self.answered_at) < limit;
    }
}

/// Asks for an observation. Returns the connection too, if it can be used again.
async fn ask(
    executor: &Arc<Executor>,
    look: Option<Look>,
    knocks: bool,
    hang_ms: u64,
) -> (Option<Look>, Result<Database>) {
    let look = match look {
        Some(look) => Ok(look),
        None => connect(executor, hang_ms).await,
    };
    let mut look = match look {
        Ok(look) => look,
        Err(error) => return (None, Err(error)),
    };
    if knocks && let Err(error) = accepts_connections(executor).await {
        return (None, Err(error));
    }
    let observed: Result<Database> = match &mut look {
        Look::Postgres(session) => session.observe().await.map_err(Into::into),
        Look::MariaDb(watch) => watch.observe().await.map_err(Into::into),
        Look::Group(watch) => watch.observe().await.map_err(Into::into),
    };
    // A catalog lock that cancels the query would also block a new login.
    let was_cancelled = |error: &anyhow::Error| {
        use sempre_postgres::Error::Query;
        matches!(error.downcast_ref(), Some(Query { code: Some(code), .. }) if code == "57014")
    };
    (observed.as_ref().err().is_none_or(was_cancelled).then_some(look), observed)
}

async fn connect(executor: &Arc<Executor>, hang_ms: u64) -> Result<Look> {
    Ok(match executor.mariadb {
        None => {
            let session = executor.session().await?;
            // The server cancels a query that waits for a lock, which shows that it is alive.
            session.execute(&format!("SET statement_timeout = {}", hang_ms / 3)).await?;
            Look::Postgres(Box::new(session))
        }
        Some(_) if executor.record().topology() == Topology::Group => {
            Look::Group(Box::new(executor.group_watch().await?))
        }
        Some(_) => Look::MariaDb(Box::new(executor.mariadb_watch().await?)),
    })
}

async fn accepts_connections(executor: &Arc<Executor>) -> Result<()> {
    match executor.mariadb {
        None => knock(executor.socket()).await?,
        Some(_) => executor.knock_at_mariadb().await?,
    }
    Ok(())
}

/// Whether the server accepts or refuses a new login.
async fn answers_login(executor: &Arc<Executor>) -> bool {
    let login = async {
        accepts_connections(executor).await?;
        match executor.mariadb {
            None => executor.session().await.map(drop),
            Some(_) => executor.mariadb_session().await.map(drop),
        }
    };
    match login.await {
        Ok(()) => true,
        Err(error) => is_refusal(executor, &error).await,
    }
}

/// Whether a server that is neither starting nor stopping returned this error.
async fn is_refusal(executor: &Arc<Executor>, error: &anyhow::Error) -> bool {
    if let Some(sempre_mysql::Error::Server { code, .. }) = error.downcast_ref() {
        return *code != ER_SERVER_SHUTDOWN;
    }
    if error.downcast_ref().is_none_or(sempre_postgres::Error::is_timeout) {
        return false;
    }
    // The eighth line is the postmaster's status. Unlike an error message, it is not translated.
    let pid_file = tokio::fs::read_to_string(executor.dir.data().join("postmaster.pid")).await;
    let is_ready = pid_file.is_ok_and(|text| text.lines().nth(7).map(str::trim) == Some("ready"));
    is_ready && accepts_connections(executor).await.is_ok()
}

async fn knock(socket: PathBuf) -> std::io::Result<()> {
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_all(&KNOCK).await?;
    let mut answer = [0];
    stream.read_exact(&mut answer).await?;
    Ok(())
}
