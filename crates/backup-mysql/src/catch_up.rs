//! Gives a running standby the archived transactions that its upstream has purged.
//!
//! The standby's own applier executes them, so its data and its binary log stay consistent if the
//! work is interrupted.

use crate::{
    replay::{self, RelayDir, UNAPPLIED},
    state::{self, State},
};
use sempre_backup::Repository;
use sempre_backup_jobs::{Error, Result, Seeded};
use sempre_backup_log::Missing;
use sempre_mysql::{ADMIN, Session};
use serde::{Deserialize, Serialize};
use std::{
    fmt, fs,
    path::{Path, PathBuf},
};

/// A running standby whose replication is reset.
#[derive(Clone, Serialize, Deserialize)]
pub struct CatchUp {
    /// The server's socket.
    pub socket: PathBuf,
    /// The password of the agent's account.
    pub password: String,
    /// The standby's GTIDs.
    pub own: String,
    /// The GTIDs of its upstream. `None` if that is unreachable.
    pub upstream: Option<String>,
}

impl fmt::Debug for CatchUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CatchUp").field("own", &self.own).finish_non_exhaustive()
    }
}

impl CatchUp {
    pub(crate) async fn run(&self, repository: &Repository, data_dir: &Path) -> Result<Seeded> {
        let states = (self.own.as_str(), self.upstream.as_deref());
        let Missing { replay, end, timeline } =
            Missing::find(repository, states, state::contains).await?;
        let session = Session::connect(&self.socket, ADMIN, &self.password).await;
        let mut session = session.map_err(Error::engine)?;
        session.set_up().await.map_err(Error::engine)?;
        let dir = RelayDir { path: data_dir, is_private: false };
        let own = State::parse(&self.own)?;
        let applied = replay::apply(&mut session, dir, replay, &own, None).await;
        let _ = fs::remove_file(data_dir.join(UNAPPLIED));
        applied?;
        Ok(Seeded { backup: String::new(), bytes: 0, fetched_bytes: 0, timeline, end: end.lsn })
    }
}
