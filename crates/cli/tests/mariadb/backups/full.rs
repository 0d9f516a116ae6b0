//! The variants and the edge cases that only `make test-full` runs.

use super::*;

fn group(make: &EngineSetup) -> Rig<'_> {
    Rig::start(make, "group", vec![data("a"), data("b"), data("c")])
}

#[test]
fn galera_backup_restores_to_a_time_and_to_a_gtid() {
    restores_to_each_target(&group(&MARIADB));
}

#[test]
#[ignore = "needs MySQL"]
fn group_replication_backup_restores_to_a_time_and_to_a_gtid() {
    restores_to_each_target(&group(&mysql()));
}
