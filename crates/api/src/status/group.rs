//! What is odd about databases that form a group, and about tables of MariaDB and MySQL.

use super::oddities::{Oddity, odd};
use crate::snapshot::Snapshot;
use sempre_model::{
    Engine, Phase,
    observation::{ProcessState, Role},
};

/// Commits that are held up for more than this, parts of 1,000, are worth a word.
const HELD_UP_MUCH: u64 = 100;

pub(super) fn oddities(snapshot: &Snapshot, found: &mut Vec<Oddity>) {
    found.extend(without_majority(snapshot));
    for member in snapshot.record.data_members().filter(|m| snapshot.is_left_out(&m.name)) {
        found.push(odd(
            format!("the group goes on without the database of {}", member.name),
            "the others have taken it out, and it has not noticed yet",
            "take no other member down; it comes in again by itself",
        ));
    }
    let members = snapshot.record.data_members();
    let appliers = match snapshot.record.engine() {
        Engine::Mysql => "replica_parallel_workers",
        _ => "wsrep_slave_threads",
    };
    for database in members.filter_map(|member| snapshot.database(&member.name)) {
        let unfit = database.unfit_tables.join(", ");
        let Some(group) = &database.group else {
            if database.role == Role::Primary && !unfit.is_empty() {
                found.push(odd(
                    format!("tables that are not InnoDB's: {unfit}"),
                    "what is written to them is not rolled back, and no commit waits until a standby has it: a failover may lose it, or leave members with different data",
                    "`ALTER TABLE ... ENGINE = InnoDB`",
                ));
            }
            continue;
        };
        if database.role == Role::Primary && !unfit.is_empty() {
            found.push(odd(
                format!("tables that do not fit a group: {unfit}"),
                "those without a primary key cannot be relied on to be the same everywhere, and those of other engines than InnoDB are not copied at all",
                "`ALTER TABLE ... ADD PRIMARY KEY` or `ENGINE = InnoDB`",
            ));
        }
        if database.role == Role::Primary && group.held_up > HELD_UP_MUCH {
            found.push(odd(
                format!("commits are held up for {} % of the time", group.held_up / 10),
                "a member applies more slowly than the others write, and the group waits for it",
                format!("look for the member that lags, its disk and its load; `{appliers}` applies more at once"),
            ));
        }
    }
}

/// The agents agree on a primary whose database the group does not let go on.
fn without_majority(snapshot: &Snapshot) -> Option<Oddity> {
    let record = &snapshot.record;
    let primary = record.primary.as_ref().filter(|name| !snapshot.is_silent(name))?;
    let database = snapshot.database(primary)?;
    let group = database.group.as_ref().filter(|group| !group.ready)?;
    if record.phase != Phase::Serving || database.process != ProcessState::Running {
        return None;
    }
    let all = record.data_members().count();
    Some(odd(
        format!("no writes: the database of {primary} is in no majority of its group"),
        format!("it is in touch with {} of {all} databases, itself among them", group.size),
        "wait: the group goes on by itself, or is formed again; if it lasts, bring the other databases or their network back",
    ))
}
