//! A test application that inserts numbered rows into any engine, and records the acknowledged ones.

use anyhow::{Result, anyhow};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_postgres::{Client, NoTls};

/// The delay after a failure, and between two rows of PostgreSQL.
const PAUSE: Duration = Duration::from_millis(10);
/// The application reconnects after this time without a response. It outlasts a failover.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A session, and the task of its connection, which ends when it is dropped.
type Postgresql = (Client, JoinSet<Result<(), tokio_postgres::Error>>);

/// Opens a PostgreSQL session, whose connection runs as a task of the current runtime.
pub async fn connect(dsn: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(dsn, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// The results of a writer.
#[derive(Default)]
pub struct Written {
    /// The acknowledged rows, in order.
    pub rows: Vec<i64>,
    /// The rows that failed or whose response was lost, with their errors.
    pub errors: Vec<(i64, String)>,
}

#[derive(Default)]
struct Shared {
    written: Mutex<Written>,
    stop: AtomicBool,
}

/// The application; stopped when dropped.
pub struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// Writes the rows after `first` to PostgreSQL's table `w`, and waits for the first ones.
    pub fn start(dsn: &str, first: i64) -> Self {
        let dsn = dsn.to_owned();
        let connect = async move || -> Result<Postgresql> {
            let (client, connection) = tokio_postgres::connect(&dsn, NoTls).await?;
            let mut task = JoinSet::new();
            task.spawn(connection);
            Ok((client, task))
        };
        let insert = async |session: &mut Postgresql, row: i64| -> Result<()> {
            session.0.execute("insert into w values ($1)", &[&row]).await?;
            Ok(())
        };
        let writer = Self::spawn(first + 1, PAUSE, connect, insert);
        writer.goes_on();
        writer
    }

    /// Inserts the rows from `first` on, with a pause after each. It connects again after a failure.
    pub fn spawn<Session>(
        first: i64,
        pause: Duration,
        connect: impl AsyncFnMut() -> Result<Session> + Send + 'static,
        insert: impl AsyncFn(&mut Session, i64) -> Result<()> + Send + 'static,
    ) -> Self {
        let shared = Arc::new(Shared::default());
        let seen = shared.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(seen.write(first, pause, connect, insert));
        });
        Self { shared, thread: Some(thread) }
    }

    /// Rows acknowledged so far.
    pub fn count(&self) -> usize {
        self.shared.written.lock().unwrap().rows.len()
    }

    /// Waits until a few more rows are acknowledged.
    pub fn goes_on(&self) {
        self.until_written(3);
    }

    /// Waits until this many more rows are acknowledged.
    pub fn until_written(&self, rows: usize) {
        let wanted = self.count() + rows;
        super::until("writes go on", || (self.count() >= wanted).then_some(()));
    }

    /// Stops the application and returns the acknowledged rows.
    pub fn stop(self) -> Vec<i64> {
        self.finish().rows
    }

    /// Like `stop`, and asserts that the application has seen no error.
    #[track_caller]
    pub fn stop_without_errors(self) -> Vec<i64> {
        let Written { rows, errors } = self.finish();
        assert!(errors.is_empty(), "{errors:?}");
        rows
    }

    /// Like `stop`, with the errors.
    pub fn finish(mut self) -> Written {
        self.end();
        std::mem::take(&mut *self.shared.written.lock().unwrap())
    }

    fn end(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.end();
    }
}

impl Shared {
    async fn write<Session>(
        &self,
        first: i64,
        pause: Duration,
        mut connect: impl AsyncFnMut() -> Result<Session>,
        insert: impl AsyncFn(&mut Session, i64) -> Result<()>,
    ) {
        let mut session = None;
        // Never retry a row: without a response, its outcome is unknown.
        for row in (first..).take_while(|_| !self.stop.load(Ordering::Relaxed)) {
            let attempt = async {
                let mut open = match session.take() {
                    Some(open) => open,
                    None => connect().await?,
                };
                insert(&mut open, row).await.map(|()| open)
            };
            match timeout(TIMEOUT, attempt).await.unwrap_or_else(|_| Err(anyhow!("no answer"))) {
                Ok(open) => {
                    session = Some(open);
                    self.written.lock().unwrap().rows.push(row);
                }
                Err(error) => self.note_failure(row, format!("{error:#}")),
            }
            sleep(if session.is_some() { pause } else { PAUSE }).await;
        }
    }

    fn note_failure(&self, row: i64, error: String) {
        let mut written = self.written.lock().unwrap();
        if written.errors.last().is_none_or(|(_, last)| *last != error) {
            eprintln!("row {row}: {error}");
        }
        written.errors.push((row, error));
    }
}
