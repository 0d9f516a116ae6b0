//! Warns of old transaction IDs on the primary, and of what holds them.

use sempre_model::{Condition, MemberId, Warning};
use sempre_postgres::Horizon;

/// An `xmin` is reported from `autovacuum_freeze_max_age` divided by this.
const HELD_DIVISOR: i64 = 10;
/// A database of this age is always reported. The server stops writes near 2.1 billion.
const AGE_MAX: i64 = 1_500_000_000;

pub(super) fn warnings(me: &MemberId, horizon: &Horizon) -> Vec<Warning> {
    let limit = horizon.freeze_max_age / HELD_DIVISOR;
    let held = horizon.holder.as_ref().filter(|(_, age)| *age > limit).map(|(holder, age)| {
        Condition::VacuumBlocked.of(me).warning(
            format!("on {me}, {holder} keeps VACUUM from removing rows"),
            format!("its xmin is {age} transactions old, so tables grow and cannot be frozen"),
            "end the transaction; for a slot, start or remove its consumer, or look for an old query or slot on that standby",
        )
    });
    let (database, age) = &horizon.database;
    let old = (*age > AGE_MAX.min(2 * horizon.freeze_max_age)).then(|| {
        Condition::TransactionIdsOld.of(me).warning(
            format!("database {database} on {me} has old transaction IDs"),
            format!("their age is {age}, and the server refuses writes near 2.1 billion"),
            "remove what holds an old xmin, and run VACUUM in that database",
        )
    });
    held.into_iter().chain(old).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_is_reported_when_autovacuum_is_far_behind_or_the_end_is_near() {
        for (freeze_max, age, count) in [(200, 300, 0), (200, 401, 1), (2_000, 1_501, 1)] {
            let database = ("shop".into(), age * 1_000_000);
            let horizon =
                Horizon { freeze_max_age: freeze_max * 1_000_000, database, holder: None };
            assert_eq!(warnings(&MemberId::new("a").unwrap(), &horizon).len(), count, "{age}");
        }
    }
}
