//! Starts and stops a non-exclusive base backup. Recovery makes the files that are copied in
//! between consistent.

use crate::{Error, Result, Session};
use sempre_model::ids::{Lsn, Timeline};

/// PostgreSQL 15 renamed the backup functions.
const NEW_NAMES: u32 = 150_000;

/// The result of starting a base backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupStart {
    /// The position at which recovery starts.
    pub start: Lsn,
    /// Whether the server is a standby.
    pub on_standby: bool,
    /// The server's version, such as 150018.
    pub version_num: u32,
    /// The database system identifier.
    pub system_identifier: u64,
    /// The object ID and location of each tablespace.
    pub tablespaces: Vec<(String, String)>,
}

/// The result of stopping a base backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupEnded {
    /// The position that recovery must reach.
    pub stop: Lsn,
    /// The timeline on which the backup started.
    pub timeline: Timeline,
    /// The content of the backup's `backup_label` file.
    pub label: String,
}

impl Session {
    /// Starts a base backup. It is aborted when this session closes, so use a dedicated session.
    pub async fn begin_backup(&self, label: &str) -> Result<BackupStart> {
        let doing = "start a backup";
        self.execute("SET statement_timeout = 0").await?;
        let on_standby = !self.is_primary().await?;
        let sql = "SELECT oid::text, pg_tablespace_location(oid) FROM pg_tablespace \
                   WHERE pg_tablespace_location(oid) <> ''";
        let rows = self.rows(doing, sql, &[]).await?;
        let tablespaces = rows.iter().map(|row| Ok((row.get(0)?, row.get(1)?)));
        let tablespaces = tablespaces.collect::<Result<_>>()?;
        let sql = match self.version_num >= NEW_NAMES {
            true => "SELECT pg_backup_start($1, true)::text",
            false => "SELECT pg_start_backup($1, true, false)::text",
        };
        let start = self.row(doing, sql, &[&label]).await?.get(0)?;
        Ok(BackupStart {
            start,
            on_standby,
            version_num: self.version_num,
            system_identifier: self.system_identifier,
            tablespaces,
        })
    }

    /// The replay position of a standby.
    pub async fn replay_lsn(&self) -> Result<Lsn> {
        let sql = "SELECT coalesce(pg_last_wal_replay_lsn(), '0/0')::text";
        self.row("report its replay position", sql, &[]).await?.get(0)
    }

    /// Whether any database has an enabled subscription.
    pub async fn has_subscriptions(&self) -> Result<bool> {
        let sql = "SELECT EXISTS (SELECT FROM pg_subscription WHERE subenabled)";
        self.row("report its subscriptions", sql, &[]).await?.get(0)
    }

    /// Stops the base backup without waiting for WAL archiving.
    pub async fn end_backup(&self) -> Result<BackupEnded> {
        let sql = match self.version_num >= NEW_NAMES {
            true => "SELECT lsn::text, labelfile FROM pg_backup_stop(false)",
            false => "SELECT lsn::text, labelfile FROM pg_stop_backup(false, false)",
        };
        let row = self.row("stop a backup", sql, &[]).await?;
        let (stop, label): (Lsn, String) = (row.get(0)?, row.get(1)?);
        let timeline = label.lines().find_map(|line| line.strip_prefix("START TIMELINE: "));
        let timeline = timeline.and_then(|number| number.trim().parse().ok()).map(Timeline);
        let timeline = timeline.ok_or_else(|| {
            Error::format("the timeline of the backup", "the server's response is malformed")
        })?;
        Ok(BackupEnded { stop, timeline, label })
    }
}
