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
