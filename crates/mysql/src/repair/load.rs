//! Notices the load of a MySQL dump that switches the binary log off and sets `gtid_purged`.
//!
//! The dump adds its GTIDs before its rows. A clone that is taken during the load would have all of
//! the GTIDs and part of the rows. MySQL does not show which session has the binary log off, so
//! the load counts as running while any session that could have set `gtid_purged` is active.

use crate::{ADMIN, Error, History, Layout, Result, Session, Set};
use std::{fs, path::PathBuf};

/// A session that has been idle for this long is not loading a dump, seconds.
const IDLE_S: u32 = 60;
const PRIVILEGED: &str = "SELECT User FROM mysql.user WHERE Super_priv = 'Y' UNION \
    SELECT USER FROM mysql.global_grants WHERE PRIV = 'SYSTEM_VARIABLES_ADMIN' UNION \
    SELECT TO_USER FROM mysql.role_edges";

/// Watches one MySQL primary for such loads.
#[derive(Default)]
pub struct LoadWatch {
    /// `gtid_executed` at the last check.
    executed: Option<Set>,
    /// `gtid_purged` at the last check.
    purged: String,
    /// During a load, the ids of the sessions that may be running it.
    sessions: Option<Vec<String>>,
}

impl LoadWatch {
    /// The sessions that may be running a load; `None` if there is no load.
    pub fn sessions(&self) -> Option<String> {
        self.sessions.as_ref().map(|ids| ids.join(", "))
    }

    /// Begins to wait for the end of a load.
    pub async fn begin(&mut self, session: &mut Session) -> Result<()> {
        // A full dump replaces the account tables, and any session is a suspect meanwhile.
        let users = session.query(PRIVILEGED).await.unwrap_or_default();
        let users: Vec<_> = users.rows.into_iter().flatten().flatten().collect();
        let is_intact = users.iter().any(|user| user == ADMIN);
        let active = active(session).await?.into_iter();
        let suspects = active.filter(|(_, user)| !is_intact || users.contains(user));
        self.sessions = Some(suspects.map(|(id, _)| id).collect());
        Ok(())
    }

    /// Tells backups the `gtid_purged` whose rows are known to be complete. This must follow a check.
    pub fn publish(&self, layout: &Layout) -> Result<()> {
        let (path, text) =
            (published(layout), self.sessions.as_ref().map_or(&*self.purged, |_| "loading"));
        if fs::read_to_string(&path).is_ok_and(|known| known == text) {
            return Ok(());
        }
        sempre_fs_util::write_unsynced(&path, text.as_bytes(), 0o600)
            .map_err(Error::io("write", &path))
    }

    /// Whether a primary with this `gtid_purged` may be loading a dump. False if no agent watches it.
    pub fn may_be_loading(layout: &Layout, purged: &str) -> bool {
        fs::read_to_string(published(layout)).is_ok_and(|complete| complete != purged)
    }

    /// Returns whether a load has just ended.
    pub async fn check(&mut self, session: &mut Session) -> Result<bool> {
        let select = "SELECT @@global.gtid_purged AS purged, @@global.gtid_executed AS executed, @@server_uuid AS uuid";
        let now = session.query(select).await?;
        self.purged = now.get("purged").to_owned();
        let purged: History = self.purged.parse()?;
        if let Some(before) = self.executed.replace(now.get("executed").parse()?) {
            let added = purged.set().without(&before).without_after(now.get("uuid"), 0);
            if added.count() > 0 && !History::from(added).has_gap() {
                self.begin(session).await?;
            }
        }
        let Some(sessions) = &mut self.sessions else { return Ok(false) };
        let active = active(session).await?;
        sessions.retain(|id| active.iter().any(|(other, _)| other == id));
        Ok(self.sessions.take_if(|sessions| sessions.is_empty()).is_some())
    }
}

fn published(layout: &Layout) -> PathBuf {
    layout.run_dir.join("complete.gtids")
}

/// The id and the user of each client session that is not idle.
async fn active(session: &mut Session) -> Result<Vec<(String, String)>> {
    let select = format!(
        "SELECT ID, USER {} AND COMMAND NOT LIKE 'Binlog Dump%' AND (COMMAND <> 'Sleep' OR TIME < {IDLE_S})",
        crate::replication::primary::OF_CLIENTS
    );
    let rows = session.query(&select).await?.rows.into_iter();
    Ok(rows.filter_map(|row| Some((row.first()?.clone()?, row.get(1)?.clone()?))).collect())
}
