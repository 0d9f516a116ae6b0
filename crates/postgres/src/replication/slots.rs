//! Physical replication slots. Each member keeps one for every other member, so that any member can
//! be promoted and still have the WAL that the others need.

use crate::{Error, Result, Session};
use sempre_model::{
    ids::{Lsn, MemberId},
    incarnation::ReplicaNames,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The number of attempts to free a slot; `FREE_POLL` is the wait after each. A standby reconnects
/// after `wal_retrieve_retry_interval`, 100 ms.
const FREE_TRIES: usize = 50;
const FREE_POLL: Duration = Duration::from_millis(10);

/// A permanent physical slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    /// Its name. That of a member's slot is `sempre_<member>`.
    pub name: String,
    /// The process that uses it.
    pub active_pid: Option<i32>,
    /// The oldest WAL position that it retains, or 0.
    pub restart_lsn: Lsn,
    /// The slot was invalidated by the size limit.
    pub lost: bool,
    /// The feedback of a standby has given it an `xmin` or a `catalog_xmin`.
    pub has_horizon: bool,
}

impl Session {
    /// The slots whose names begin with `sempre_`.
    pub async fn slots(&self) -> Result<Vec<Slot>> {
        self.physical_slots(true).await
    }

    /// The other physical slots.
    pub async fn user_slots(&self) -> Result<Vec<Slot>> {
        self.physical_slots(false).await
    }

    async fn physical_slots(&self, managed: bool) -> Result<Vec<Slot>> {
        let sql = "SELECT slot_name::text, active_pid, restart_lsn::text, \
             coalesce(wal_status = 'lost', false), coalesce(xmin, catalog_xmin) IS NOT NULL \
             FROM pg_replication_slots \
             WHERE slot_type = 'physical' AND NOT temporary AND starts_with(slot_name::text, 'sempre_') = $1 \
             ORDER BY slot_name";
        let rows = self.rows("report its replication slots", sql, &[&managed]).await?;
        rows.iter()
            .map(|row| {
                Ok(Slot {
                    name: row.get(0)?,
                    active_pid: row.get(1)?,
                    restart_lsn: row.lsn(2)?,
                    lost: row.get(3)?,
                    has_horizon: row.get(4)?,
                })
            })
            .collect()
    }

    /// Creates the missing slots of `wanted` members, replaces invalidated slots, and drops all
    /// other managed slots. New slots reserve WAL immediately. Returns the names of the changed
    /// slots.
    ///
    /// If an unwanted slot is active, its connection is terminated. The former member does not know
    /// that it was removed and soon reconnects, so the slot is dropped as soon as it is free.
    pub async fn ensure_slots(&self, wanted: &BTreeSet<MemberId>) -> Result<Vec<String>> {
        self.ensure_slots_of(wanted, &ReplicaNames::default()).await
    }

    /// Like [`Session::ensure_slots`], for the incarnations in `names`. The slot of a new incarnation
    /// begins as a copy of the previous one, because a member that has moved still needs that WAL.
    pub async fn ensure_slots_of(
        &self,
        wanted: &BTreeSet<MemberId>,
        names: &ReplicaNames,
    ) -> Result<Vec<String>> {
        let mut present = self.slots().await?;
        for member in wanted {
            let name = names.slot(member);
            let find = |name: &String| present.iter().find(|slot| slot.name == *name);
            let earlier = names.earlier_slots(member).iter().find_map(find);
            if let (None, Some(earlier)) =
                (find(&name), earlier.filter(|slot| slot.restart_lsn.0 > 0))
            {
                let sql =
                    "SELECT pg_copy_physical_replication_slot($1::text::name, $2::text::name)";
                if let Err(error) =
                    self.row("copy a replication slot", sql, &[&earlier.name, &name]).await
                {
                    tracing::warn!(%error, "the member gets a new replication slot instead");
                }
                present = self.slots().await?;
            }
        }
        let wanted: BTreeSet<String> = wanted.iter().map(|member| names.slot(member)).collect();
        let mut changed = Vec::new();
        for slot in &present {
            let keep = wanted.contains(&slot.name);
            if keep && !slot.lost {
                continue;
            }
            if slot.active_pid.is_some() && (keep || !self.free_slot(slot).await?) {
                continue;
            }
            self.drop_slot(&slot.name).await?;
            changed.push(slot.name.clone());
        }
        let dropped: BTreeSet<String> = changed.iter().cloned().collect();
        for name in &wanted {
            if present.iter().any(|s| s.name == *name) && !dropped.contains(name) {
                continue;
            }
            match self.create_slot(name).await {
                // The WAL archiver creates its own slot, possibly after the slots were listed.
                Err(Error::Query { code: Some(code), .. }) if code == "42710" => continue,
                created => created?,
            }
            changed.push(name.clone());
        }
        Ok(changed)
    }

    /// Creates a physical slot that reserves WAL immediately.
    pub async fn create_slot(&self, name: &str) -> Result<()> {
        let sql = "SELECT pg_create_physical_replication_slot($1::text::name, true)";
        self.row("create a replication slot", sql, &[&name]).await.map(drop)
    }

    /// Drops an inactive slot.
    pub async fn drop_slot(&self, name: &str) -> Result<()> {
        let sql = "SELECT pg_drop_replication_slot($1::text::name)";
        self.row("drop a replication slot", sql, &[&name]).await.map(drop)
    }

    /// Advances an inactive slot of a standby to `to`, but not past the replay position.
    pub async fn advance_copy(&self, name: &str, to: Lsn) -> Result<()> {
        let sql = "SELECT pg_replication_slot_advance(slot_name, target) FROM pg_replication_slots, \
             least($2::text::pg_lsn, pg_last_wal_replay_lsn()) target \
             WHERE slot_name = $1::text::name AND NOT active AND restart_lsn < target";
        self.rows("advance a replication slot", sql, &[&name, &to.to_string()]).await.map(drop)
    }

    /// Terminates the connection that uses a slot. Returns whether the slot exists and is free.
    async fn free_slot(&self, slot: &Slot) -> Result<bool> {
        let mut user = slot.active_pid;
        for _ in 0..FREE_TRIES {
            let sql = "SELECT pg_terminate_backend($1)";
            self.row("free a replication slot", sql, &[&user]).await?;
            tokio::time::sleep(FREE_POLL).await;
            let slots = self.slots().await?;
            let Some(now) = slots.iter().find(|now| now.name == slot.name) else { break };
            user = now.active_pid;
            if user.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Advances inactive slots to their members' flush `positions`, so that they do not retain WAL
    /// forever. This is for a standby, whose slots have no consumers. No slot moves backward or
    /// past the local replay position. Returns the number of slots that moved.
    pub async fn advance_slots(
        &self,
        positions: &BTreeMap<MemberId, Lsn>,
        names: &ReplicaNames,
    ) -> Result<usize> {
        let doing = "advance a replication slot";
        let by_name: BTreeMap<String, Lsn> =
            positions.iter().map(|(member, lsn)| (names.slot(member), *lsn)).collect();
        let sql = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
             ELSE pg_current_wal_flush_lsn() END::text";
        let reached = self.row(doing, sql, &[]).await?.lsn(0)?;
        let mut moved = 0;
        for slot in self.slots().await? {
            let Some(to) = by_name.get(&slot.name).map(|lsn| (*lsn).min(reached)) else { continue };
            let idle = slot.active_pid.is_none() && !slot.lost && slot.restart_lsn.0 > 0;
            if !idle || to <= slot.restart_lsn {
                continue;
            }
            let sql = "SELECT pg_replication_slot_advance($1::text::name, $2::text::pg_lsn)";
            match self.row(doing, sql, &[&slot.name, &to.to_string()]).await {
                Ok(_) => moved += 1,
                // The member may just have connected, and then advances the slot itself.
                Err(error) => {
                    tracing::debug!(slot = slot.name, %error, "could not advance a replication slot")
                }
            }
        }
        Ok(moved)
    }
}
