//! Clients of PostgreSQL: the test application, and single sessions.

use crate::scenario::writer;
use tokio_postgres::{Client, NoTls};

/// The test application on PostgreSQL; stopped when dropped.
pub struct Writer(writer::Writer);

impl Writer {
    /// Writes the rows after `first` to table `w` through this address, and waits for the first ones.
    pub fn start(dsn: &str, first: i64) -> Self {
        let writer = Self(writer::Writer::postgresql(dsn, first + 1));
        writer.goes_on();
        writer
    }

    /// Rows acknowledged so far.
    pub fn count(&self) -> usize {
        self.0.count()
    }

    /// Waits until more rows are acknowledged.
    pub fn goes_on(&self) {
        self.0.until_progress();
    }

    /// Stops the application and returns the acknowledged rows, in order.
    pub fn stop(self) -> Vec<i64> {
        Vec::from_iter(self.0.stop())
    }
}

/// Opens a session, whose connection runs as a task of the current runtime.
pub async fn connect(dsn: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(dsn, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

#[derive(Default)]
struct Shared {
    acknowledged: Mutex<Vec<i64>>,
    stop: AtomicBool,
}

/// The application; stopped when dropped.
pub struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// Writes to table `w` through this address, beginning with row `first`.
    pub fn start(dsn: &str, first: i64) -> Self {
        let shared = Arc::new(Shared::default());
        let (dsn, seen) = (dsn.to_owned(), shared.clone());
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(write(&dsn, first, &seen));
        });
        let writer = Self { shared, thread: Some(thread) };
        writer.goes_on();
        writer
    }

    /// Rows acknowledged so far.
    pub fn count(&self) -> usize {
        self.shared.acknowledged.lock().unwrap().len()
    }

    /// Waits until more rows are acknowledged.
    pub fn goes_on(&self) {
        let before = self.count();
        super::until("writes go on", || (self.count() > before + 2).then_some(()));
    }

    /// Stops the application and returns the acknowledged rows.
    pub fn stop(mut self) -> Vec<i64> {
        self.end();
        std::mem::take(&mut self.shared.acknowledged.lock().unwrap())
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

async fn write(dsn: &str, first: i64, shared: &Shared) {
    let mut row = first;
    while !shared.stop.load(Ordering::Relaxed) {
        let connected = tokio::time::timeout(TIMEOUT, tokio_postgres::connect(dsn, NoTls)).await;
        let Ok(Ok((client, connection))) = connected else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        let connection = tokio::spawn(connection);
        while !shared.stop.load(Ordering::Relaxed) {
            // Never retry a row: without a response, its outcome is unknown.
            row += 1;
            let insert = async { client.execute("insert into w values ($1)", &[&row]).await };
            match tokio::time::timeout(TIMEOUT, insert).await {
                Ok(Ok(_)) => shared.acknowledged.lock().unwrap().push(row),
                _ => break,
            }
            tokio::time::sleep(PAUSE).await;
        }
        connection.abort();
    }
}
