//! Logical replication slots that survive a failover.
//!
//! PostgreSQL 17 and later synchronize slots that were created with `failover`. [`crate::Settings`]
//! enables `sync_replication_slots` if the cluster's parameters have `wal_level = logical`. With
//! older versions, a stopped standby gets a copy of the slot ([`crate::SlotCopy`]), which then
//! tracks the primary's slot ([`Session::advance_logical_slot`]). The settings also enable
//! `hot_standby_feedback`; without it, vacuum removes catalog rows that a slot still needs.

use crate::{Error, Instance, Result, Session};
use sempre_model::ids::Lsn;

/// The maximum length of a slot name in bytes.
const NAME_MAX: usize = 63;

/// A transaction ID. IDs wrap around, so only nearby values can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Xid(pub u32);

impl Xid {
    /// Whether this ID equals or follows `other`.
    pub fn is_at_least(self, other: Xid) -> bool {
        self.0.wrapping_sub(other.0) < 1 << 31
    }
}

/// A logical replication slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogicalSlot {
    /// Its name.
    pub name: String,
    /// Its output plugin.
    pub plugin: String,
    /// Its database.
    pub database: String,
    /// It decodes prepared transactions.
    pub two_phase: bool,
    /// A consumer is connected.
    pub active: bool,
    /// The oldest WAL position that it retains.
    pub restart_lsn: Lsn,
    /// The position that its consumer has confirmed.
    pub confirmed_lsn: Lsn,
    /// Catalog rows deleted by this or a later transaction are retained.
    pub catalog_xmin: Option<Xid>,
    /// The slot has been invalidated.
    pub lost: bool,
    /// PostgreSQL 17 and later: the server synchronizes the slot to standbys.
    pub failover: bool,
    /// PostgreSQL 17 and later: the slot is a synchronized copy.
    pub synced: bool,
}

impl LogicalSlot {
    /// Whether both slots have the same definition, so that one can be a copy of the other.
    pub fn is_like(&self, other: &LogicalSlot) -> bool {
        let key =
            |s: &LogicalSlot| (s.name.clone(), s.plugin.clone(), s.database.clone(), s.two_phase);
        key(self) == key(other)
    }
}

/// The columns of later versions are null in earlier ones.
const SLOTS: &str = "SELECT slot_name::text, plugin::text, database::text, active, \
     restart_lsn::text, confirmed_flush_lsn::text, coalesce(wal_status = 'lost', false), \
     catalog_xmin::text, coalesce(two_phase, false), \
     coalesce((to_jsonb(s)->>'failover')::boolean, false), \
     coalesce((to_jsonb(s)->>'synced')::boolean, false) \
     FROM pg_replication_slots s WHERE slot_type = 'logical' AND NOT temporary \
     ORDER BY slot_name";

impl Session {
    /// The permanent logical slots.
    pub async fn logical_slots(&self) -> Result<Vec<LogicalSlot>> {
        let rows = self.rows("report its logical slots", SLOTS, &[]).await?;
        rows.iter()
            .map(|row| {
                Ok(LogicalSlot {
                    name: row.get(0)?,
                    plugin: row.get(1)?,
                    database: row.get(2)?,
                    active: row.get(3)?,
                    restart_lsn: row.lsn(4)?,
                    confirmed_lsn: row.lsn(5)?,
                    lost: row.get(6)?,
                    catalog_xmin: xid(row.get(7)?),
                    two_phase: row.get(8)?,
                    failover: row.get(9)?,
                    synced: row.get(10)?,
                })
            })
            .collect()
    }

    /// The `catalog_xmin` of a standby's physical slot.
    pub async fn held_catalog_xmin(&self, slot: &str) -> Result<Option<Xid>> {
        let sql = "SELECT catalog_xmin::text FROM pg_replication_slots \
             WHERE slot_name = $1::text::name AND slot_type = 'physical'";
        let rows = self.rows("report a slot's catalog_xmin", sql, &[&slot]).await?;
        rows.first().map_or(Ok(None), |row| Ok(xid(row.get(0)?)))
    }

    /// Advances a standby's logical slot to the position confirmed on the primary, for versions
    /// before 17. The slot never moves backward or past the replay position. The session must be in
    /// the slot's database ([`Instance::session_in`]). The call decodes all WAL from the slot's
    /// `restart_lsn`.
    pub async fn advance_logical_slot(&self, name: &str, to: Lsn) -> Result<()> {
        check_name(name)?;
        let sql = "SELECT count(pg_replication_slot_advance(slot_name, \
             least($2::text::pg_lsn, pg_last_wal_replay_lsn()))) FROM pg_replication_slots \
             WHERE slot_name = $1::text::name AND slot_type = 'logical' AND NOT active \
             AND confirmed_flush_lsn < least($2::text::pg_lsn, pg_last_wal_replay_lsn())";
        self.row("advance a logical slot", sql, &[&name, &to.to_string()]).await.map(|_| ())
    }

    /// Drops a logical slot if it is inactive. Returns whether the slot is gone.
    pub async fn drop_logical_slot(&self, name: &str) -> Result<bool> {
        check_name(name)?;
        let doing = "drop a logical slot";
        let sql = "SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots \
             WHERE slot_name = $1::text::name AND slot_type = 'logical' AND NOT active";
        self.row(doing, sql, &[&name]).await?;
        let sql = "SELECT count(*) = 0 FROM pg_replication_slots WHERE slot_name = $1::text::name";
        self.row(doing, sql, &[&name]).await?.get(0)
    }
}

impl Instance {
    /// Connects to one database of the running server. The statement timeout is 5 minutes, because
    /// advancing a logical slot decodes all WAL since the last advance.
    pub async fn session_in(&self, admin_password: &str, database: &str) -> Result<Session> {
        let session = self.session_of(admin_password, database).await?;
        session.execute("SET statement_timeout = '5min'").await?;
        Ok(session)
    }
}

fn xid(text: Option<String>) -> Option<Xid> {
    text.and_then(|t| t.parse().ok()).map(Xid)
}

/// Accepts only valid slot names. Any other name could escape the slot directory.
pub(crate) fn check_name(name: &str) -> Result<()> {
    let right = !name.is_empty()
        && name.len() <= NAME_MAX
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    if right {
        return Ok(());
    }
    Err(Error::format(
        format!("the slot name `{name}`"),
        "it may contain only lower-case letters, digits and `_`",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_are_compared_across_the_wrap() {
        assert!(Xid(5).is_at_least(Xid(5)) && Xid(6).is_at_least(Xid(5)));
        assert!(!Xid(4).is_at_least(Xid(5)));
        assert!(Xid(3).is_at_least(Xid(u32::MAX)) && !Xid(u32::MAX).is_at_least(Xid(3)));
    }
}
