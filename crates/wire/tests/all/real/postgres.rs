//! A private PostgreSQL server for tests.

use sempre_test_support::postgres::{Server, command};
use std::{process::Command, time::Duration};

/// Timeout for a test condition. It is generous, because test machines can stall.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// A server. Stopped and removed when dropped.
pub struct Postgres {
    pub port: u16,
    _server: Server,
}

impl Postgres {
    /// Starts a server with these lines as its pg_hba.conf.
    pub fn start(hba: &str) -> Self {
        let server =
            Server::with("wire", &["max_prepared_transactions=4"], &[("pg_hba.conf", hba)]);
        Self { port: server.port, _server: server }
    }

    /// Runs psql as `postgres` and returns its output.
    pub fn psql(&self, text: &str) -> String {
        let out = psql(self.port, "postgres", "").args(["-c", text]).output().unwrap();
        assert!(out.status.success(), "{out:?}");
        String::from_utf8(out.stdout).unwrap().trim().to_owned()
    }
}

/// psql, not started yet.
pub fn psql(port: u16, user: &str, password: &str) -> Command {
    let mut command = command("psql");
    command
        .args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-h", "127.0.0.1", "-p", &port.to_string()])
        .args(["-U", user, "-d", "postgres"])
        .env("PGPASSWORD", password)
        .env("PGCONNECT_TIMEOUT", "30");
    command
}
