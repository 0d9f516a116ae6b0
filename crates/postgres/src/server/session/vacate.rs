//! Leaves database `postgres` while a client drops and creates it, as a script of
//! `pg_dumpall --clean` does.
//!
//! `DROP DATABASE` waits 5 s for other sessions to end. It also blocks logins until its checkpoint
//! is complete, which would look like a hung server. So the agent uses `template1` meanwhile.

use crate::{Result, Session};
use sempre_fs_util::locked;
use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

/// The time that the client gets to create the database again.
const GRACE: Duration = Duration::from_secs(5);

/// When a client was last seen to need the database.
static NEEDED_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// Whether this process stays out of database `postgres` on its server.
pub(crate) fn is_vacated() -> bool {
    locked(&NEEDED_AT).is_some_and(|at| at.elapsed() < GRACE)
}

impl Session {
    /// Ends sempre's other sessions in database `postgres`.
    pub async fn vacate_database(&self) -> Result<()> {
        *locked(&NEEDED_AT) = Some(Instant::now());
        let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
             WHERE datname = 'postgres' AND pid <> pg_backend_pid() \
             AND (application_name = 'sempre' OR usename = 'sempre_replication')";
        self.execute(sql).await
    }

    /// Ends sempre's sessions whose role was dropped. They stay open, but no longer see the state
    /// of replication.
    pub async fn end_sessions_without_role(&self) -> Result<()> {
        let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
             WHERE application_name = 'sempre' AND usename IS NULL";
        self.execute(sql).await
    }
}
