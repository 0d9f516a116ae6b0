//! Finds and removes what holds up replay on a standby.
//!
//! A standby is promoted, or connects to an upstream, only after it has replayed all WAL that it
//! has. Anything that stops replay therefore also stops a failover.

use crate::{Result, Session};
use sempre_model::ids::Lsn;
use std::fmt;

/// The wait event of the startup process, as `type:name`.
pub(crate) const STARTUP_WAIT: &str = "(SELECT wait_event_type || ':' || wait_event \
    FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup')";

/// The parameter that delays replay.
pub const APPLY_DELAY: &str = "recovery_min_apply_delay";

/// What replay waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayWait {
    /// `pg_wal_replay_resume()`.
    Pause,
    /// The end of a conflicting query.
    Conflict,
    /// `recovery_min_apply_delay`.
    Delay,
    /// `restore_command`.
    RestoreCommand,
}

impl ReplayWait {
    /// From the value of [`STARTUP_WAIT`].
    pub(crate) fn of_event(event: &str) -> Option<Self> {
        match event.split_once(':')? {
            (_, "RecoveryPause") => Some(Self::Pause),
            ("Lock" | "BufferPin", _) | ("Buffer", "BufferCleanup") => Some(Self::Conflict),
            (_, name) if name.starts_with("RecoveryConflict") => Some(Self::Conflict),
            (_, "RecoveryApplyDelay") => Some(Self::Delay),
            (_, "RestoreCommand") => Some(Self::RestoreCommand),
            _ => None,
        }
    }
}

impl fmt::Display for ReplayWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pause => "replay is paused",
            Self::Conflict => "replay waits for a conflicting query",
            Self::Delay => "replay waits for recovery_min_apply_delay",
            Self::RestoreCommand => "replay waits for restore_command",
        })
    }
}

/// The progress of replay on a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayState {
    /// The end of the last replayed record.
    pub replayed: Lsn,
    /// What replay waits for, other than more WAL.
    pub wait: Option<ReplayWait>,
}

impl ReplayState {
    /// Whether replay waits, or has not reached `end`.
    pub fn lags(&self, end: Lsn) -> bool {
        self.wait.is_some() || self.replayed < end
    }
}

impl Session {
    /// The progress of replay; none on a primary.
    pub async fn replay_state(&self) -> Result<Option<ReplayState>> {
        let doing = "report the state of replay";
        let sql = format!(
            "SELECT pg_last_wal_replay_lsn(), pg_is_wal_replay_paused(), {STARTUP_WAIT} \
             WHERE pg_is_in_recovery()"
        );
        let Some(row) = self.rows(doing, &sql, &[]).await?.pop() else { return Ok(None) };
        let event: Option<String> = row.get(2)?;
        // A requested pause takes effect only after a conflict is resolved.
        let paused = row.get::<bool>(1)?.then_some(ReplayWait::Pause);
        let wait = event.as_deref().and_then(ReplayWait::of_event).or(paused);
        Ok(Some(ReplayState { replayed: row.lsn(0)?, wait }))
    }

    /// Resumes paused replay.
    pub async fn resume_replay(&self) -> Result<()> {
        self.row("resume replay", "SELECT pg_wal_replay_resume()", &[]).await.map(drop)
    }

    /// Aborts the client transactions that are older than 100 ms, and returns their number. The
    /// server does not show which of them conflict with replay. A session is terminated if it is
    /// idle in its transaction, where a cancel has no effect, or if `terminate` is set.
    pub async fn abort_long_transactions(&self, terminate: bool) -> Result<i64> {
        let sql = format!(
            "SELECT count(CASE WHEN $1 OR state <> 'active' THEN pg_terminate_backend(pid) \
               ELSE pg_cancel_backend(pid) END) {} \
             AND pid IN (SELECT pid FROM pg_locks WHERE locktype = 'virtualxid') \
             AND coalesce(xact_start, '-infinity') < now() - interval '100 ms'",
            crate::server::session::CLIENTS
        );
        self.row("cancel conflicting queries", &sql, &[&terminate]).await?.get(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_for_a_buffer_pin_is_a_conflict_under_both_names() {
        for event in ["BufferPin:BufferPin", "Buffer:BufferCleanup"] {
            assert_eq!(ReplayWait::of_event(event), Some(ReplayWait::Conflict), "{event}");
        }
        assert_eq!(ReplayWait::of_event("Buffer:BufferExclusive"), None);
    }
}
