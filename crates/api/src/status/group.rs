//! Warnings about replication groups, and about unsupported MariaDB and MySQL tables.

use crate::snapshot::Snapshot;
use sempre_model::{
    Condition, Phase, Warning,
    observation::{ProcessState, Role},
};

/// The share of time under flow control above which a warning is raised.
const FLOW_CONTROL_WARNING_PERMILLE: u64 = 100;

pub(super) fn warnings(snapshot: &Snapshot, found: &mut Vec<Warning>) {
    found.extend(without_majority(snapshot).or_else(|| stalled(snapshot)));
    for member in snapshot.record.data_members().filter(|m| snapshot.is_left_out(&m.name)) {
        found.push(Condition::ExpelledFromGroup.of(&member.name).warning(
            format!("the replication group has expelled the database of {}", member.name),
            "the other databases formed a smaller group, and this one has not detected it yet",
            "do not stop another member; this one rejoins automatically",
        ));
    }
    let members = snapshot.record.data_members();
    let Some(appliers) = snapshot.record.capabilities().apply_threads_parameter else { return };
    for database in members.filter_map(|member| snapshot.database(&member.name)) {
        let unsupported = database.unfit_tables.join(", ");
        let Some(group) = &database.group else {
            if database.role == Role::Primary && !unsupported.is_empty() {
                found.push(Condition::UnsupportedTables.warning(
                    format!("tables that do not use InnoDB: {unsupported}"),
                    "writes to them are not rolled back and do not wait for a standby, so a \
                     failover can lose them or leave members with different data",
                    "run `ALTER TABLE ... ENGINE = InnoDB`",
                ));
            }
            continue;
        };
        if database.role == Role::Primary && !unsupported.is_empty() {
            found.push(Condition::UnsupportedTables.warning(
                format!("tables that a replication group does not support: {unsupported}"),
                "tables without a primary key can differ between members, and tables that do not use InnoDB are not replicated",
                "run `ALTER TABLE ... ADD PRIMARY KEY` or `ALTER TABLE ... ENGINE = InnoDB`",
            ));
        }
        if database.role == Role::Primary && group.held_up > FLOW_CONTROL_WARNING_PERMILLE {
            found.push(Condition::FlowControl.warning(
                format!("flow control delays commits for {} % of the time", group.held_up / 10),
                "a member applies transactions more slowly than the others write them, and the group waits for it",
                format!("check the disk and load of the lagging member; raise `{appliers}` to apply more transactions in parallel"),
            ));
        }
    }
}

/// The warning for a primary that the agents elected but whose database has lost its group's
/// quorum.
fn without_majority(snapshot: &Snapshot) -> Option<Warning> {
    let record = &snapshot.record;
    let primary = record.primary.as_ref().filter(|name| !snapshot.is_silent(name))?;
    let database = snapshot.database(primary)?;
    let group = database.group.as_ref().filter(|group| !group.ready)?;
    if record.phase != Phase::Serving || database.process != ProcessState::Running {
        return None;
    }
    let all = record.data_members().count();
    Some(Condition::GroupWithoutQuorum.of(primary).warning(
        format!("writes are unavailable: the database of {primary} has lost its group's quorum"),
        format!("it is connected to {} of {all} databases, including itself", group.size),
        "restore the other databases or their network; if a member is permanently lost, run \
         `sempre failover --to MEMBER --allow-data-loss`",
    ))
}

/// The warning for a primary that is in its group, but completes no commit.
fn stalled(snapshot: &Snapshot) -> Option<Warning> {
    let primary = snapshot.record.primary.as_ref()?;
    let group = super::observed::in_group(snapshot, primary).filter(|group| group.stalled)?;
    Some(Condition::GroupStalled.of(primary).warning(
        format!("writes are unavailable: commits on {primary} do not complete"),
        format!(
            "they wait for the group, a disk or a large transaction; the database is connected to {} databases, including itself",
            group.size
        ),
        format!("check the disk and the load of each member; if this persists, run `sempre restart {primary}`"),
    ))
}
