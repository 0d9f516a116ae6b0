//! Reports the users' slots that remain on a standby after a change of roles, and retain WAL there.
//!
//! A former primary's physical slot is not dropped, because its consumer can also read from a
//! standby. A file lists the slots that the member had as the primary, because a user may also
//! create a slot on a standby.

use super::warnings::list;
use crate::{PostgresServer, logical_slots::SLOTS_ON_STANDBYS_FROM};
use anyhow::Result;
use sempre_member::member_dir::{read_json, write_json};
use sempre_model::{ClusterState, Condition, Lsn, Warning};
use sempre_postgres::Session;
use std::{collections::BTreeSet, path::Path};

/// The file in the member directory that lists the slots.
const FILE: &str = "primary-slots.json";

fn read(member_dir: &Path) -> Result<BTreeSet<String>> {
    Ok(read_json(&member_dir.join(FILE))?.unwrap_or_default())
}

/// Stores the names of the physical slots that this member has, or had, as the primary.
pub(super) fn remember(server: &PostgresServer, names: &BTreeSet<String>) -> Result<()> {
    if read(server.dir.root())? != *names {
        write_json(&server.dir.root().join(FILE), names)?;
    }
    Ok(())
}

/// The warning about the physical slots of a standby's time as the primary that no consumer has used
/// since. `has_own_warning` says whether a slot with an `xmin` is reported elsewhere.
pub(super) async fn physical(
    server: &PostgresServer,
    own: &Session,
    maintained: &[&str],
    has_own_warning: bool,
) -> Result<Option<Warning>> {
    let (me, former) = (&server.instance.me, read(server.dir.root())?);
    if former.is_empty() {
        return Ok(None);
    }
    let mut slots = own.user_slots().await?;
    slots.retain(|slot| former.contains(&slot.name) && slot.active_pid.is_none());
    remember(server, &slots.iter().map(|slot| slot.name.clone()).collect())?;
    slots.retain(|slot| {
        let is_known =
            maintained.contains(&slot.name.as_str()) || slot.has_horizon && has_own_warning;
        !is_known && !slot.lost && slot.restart_lsn > Lsn(0)
    });
    Ok(list(slots.into_iter().map(|slot| slot.name)).map(|names| {
        Condition::SlotLeftBehind.of_part(me, "physical").warning(
            format!("the unused physical slot {names} retains WAL on the standby {me}"),
            format!("it remains from the time when {me} was the primary"),
            format!("start its consumer, or run pg_drop_replication_slot() on {me}"),
        )
    }))
}

/// The warning about the unused logical slots that a member of a standby site keeps from its time at
/// the primary site. Older versions cannot read them on a standby, and drop them.
pub(super) async fn logical(server: &PostgresServer, own: &Session) -> Result<Option<Warning>> {
    if server.instance.installation.major < SLOTS_ON_STANDBYS_FROM {
        return Ok(None);
    }
    let (me, notes) = (&server.instance.me, server.slot_notes());
    let mut slots = own.logical_slots().await?;
    slots.retain(|slot| {
        let is_left = slot.failover || notes.slots.contains_key(&slot.name);
        is_left && !slot.active && !slot.synced && !slot.lost
    });
    Ok(list(slots.into_iter().map(|slot| slot.name)).map(|names| {
        Condition::SlotLeftBehind.of_part(me, "logical").warning(
            format!("the unused logical slot {names} retains WAL on the standby {me}"),
            "it remains from the time when this site was the primary site",
            format!(
                "let its consumer read what it still needs from {me}, and run pg_drop_replication_slot() there"
            ),
        )
    }))
}

/// The warning about logical slots that the server synchronized before its site became the standby
/// site. PostgreSQL synchronizes only from a primary, and refuses to drop such a slot on a standby.
pub(super) async fn synchronized(
    server: &PostgresServer,
    own: &Session,
    record: &ClusterState,
) -> Result<Option<Warning>> {
    let me = &server.instance.me;
    if record.standby_leader().is_none_or(|leader| leader == me) {
        return Ok(None);
    }
    let mut slots = own.logical_slots().await?;
    slots.retain(|slot| slot.synced && !slot.lost);
    Ok(list(slots.into_iter().map(|slot| slot.name)).map(|names| {
        Condition::SlotLeftBehind.of_part(me, "synchronized").warning(
            format!("the copy of the logical slot {names} retains WAL on the standby {me}"),
            "it is no longer synchronized, and PostgreSQL cannot drop it on a standby",
            format!("run `sempre reinit {me}`"),
        )
    }))
}

#[cfg(test)]
mod tests {
    #[test]
    fn file_of_release_0_4_0_names_its_slots() {
        let names =
            super::read(&sempre_test_support::released::fixture("d69220ca", "state")).unwrap();
        assert_eq!(Vec::from_iter(names), ["barman", "receiver"]);
    }
}
