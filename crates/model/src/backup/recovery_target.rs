//! Recovery targets for point-in-time recovery.

use crate::{
    engine::{Engine, Positions},
    ids::{Lsn, Timeline},
};
use serde::{Deserialize, Serialize};

/// The point at which a restore stops.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TargetPoint {
    /// The end of the archive.
    Latest,
    /// The end of the base backup, which is the earliest point that it can restore.
    Backup,
    /// A time, Unix ms. Later commits are not restored.
    Time(u64),
    /// A WAL position.
    Lsn(Lsn),
    /// A restore point made with `pg_create_restore_point`.
    Name(String),
    /// A transaction, inclusive.
    Transaction(u64),
    /// A transaction, exclusive.
    BeforeTransaction(u64),
    /// A transaction of MariaDB or MySQL, inclusive.
    Gtid(String),
    /// The same, exclusive.
    BeforeGtid(String),
    /// An oplog timestamp of MongoDB, inclusive: seconds since 1970, and the counter.
    Oplog(u32, u32),
    /// The same, exclusive.
    BeforeOplog(u32, u32),
}

impl TargetPoint {
    /// The option of `sempre restore` that selects this point, and its value. A time has its value
    /// in ms since 1970.
    pub fn option(&self) -> (&'static str, Option<String>) {
        match self {
            Self::Latest => ("--to-latest", None),
            Self::Backup => ("--to-backup", None),
            Self::Time(at) => ("--to-time", Some(at.to_string())),
            Self::Lsn(lsn) => ("--to-lsn", Some(lsn.to_string())),
            Self::Name(name) => ("--to-name", Some(name.clone())),
            Self::Transaction(id) => ("--to-transaction", Some(id.to_string())),
            Self::BeforeTransaction(id) => ("--before-transaction", Some(id.to_string())),
            Self::Gtid(gtid) => ("--to-gtid", Some(gtid.clone())),
            Self::BeforeGtid(gtid) => ("--before-gtid", Some(gtid.clone())),
            Self::Oplog(seconds, n) => ("--to-oplog", Some(format!("{seconds}:{n}"))),
            Self::BeforeOplog(seconds, n) => ("--before-oplog", Some(format!("{seconds}:{n}"))),
        }
    }

    /// Refuses a kind of target that the engine's log does not have.
    pub fn check_engine(&self, engine: Engine) -> Result<(), String> {
        if !engine.has_database() {
            return Err("the repository has no database; name a file set with --files, or an image with --images".into());
        }
        let capabilities = engine.capabilities();
        if !capabilities.log_archive && !matches!(self, Self::Latest | Self::Backup) {
            return Err(format!(
                "{} has no point-in-time recovery, because its log is not archived. Remove {}, and choose a backup with --backup ID",
                capabilities.name,
                self.option().0
            ));
        }
        let needed = match self {
            Self::Latest | Self::Backup | Self::Time(_) => return Ok(()),
            Self::Lsn(_) | Self::Name(_) | Self::Transaction(_) | Self::BeforeTransaction(_) => {
                Positions::Bytes
            }
            Self::Gtid(_) | Self::BeforeGtid(_) => Positions::Transactions,
            Self::Oplog(..) | Self::BeforeOplog(..) => Positions::Timestamps,
        };
        let others = match capabilities.positions {
            positions if positions == needed => return Ok(()),
            Positions::Bytes => "--to-lsn, --to-name, --to-transaction or --before-transaction",
            Positions::Transactions => "--to-gtid or --before-gtid",
            Positions::Timestamps => "--to-oplog or --before-oplog",
        };
        let (option, name) = (self.option().0, capabilities.name);
        Err(format!("{option} does not apply to backups of {name}. Use --to-time, {others}"))
    }
}

/// A recovery target, with the options for reaching it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RecoveryTarget {
    /// The recovery target.
    pub goal: TargetPoint,
    /// The base backup to start from. If absent, the last one before the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The timeline to follow, for a history that a failover or an earlier restore abandoned. If
    /// absent, the newest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline: Option<Timeline>,
    /// Stop at a gap in the WAL, instead of rejecting a target beyond the gap.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stop_at_gap: bool,
    /// The cluster confirms that the repository has every commit up to this time, ms since 1970.
    /// Without it, the time of the last write to the archive counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived_unix_ms: Option<u64>,
}

impl From<TargetPoint> for RecoveryTarget {
    fn from(goal: TargetPoint) -> Self {
        Self { goal, backup: None, timeline: None, stop_at_gap: false, archived_unix_ms: None }
    }
}
