//! Recovery of clusters from their backups, compared with what clients saw acknowledged.

mod fixture;
mod in_place;
mod points;
mod rebuild;

use crate::mariadb::rig::MARIADB;
use crate::mariadb::rig::mysql;
use fixture::Setup;

#[test]
fn mariadb_restores_to_points_around_a_failover_and_is_rebuilt() {
    rebuild::from_repository(points::around_a_failover(Setup::new(MARIADB, "standbys")));
}

#[test]
fn mariadb_restores_in_place_while_a_member_is_down() {
    in_place::while_a_member_is_down(Setup::new(MARIADB, "standbys"));
}

#[test]
fn galera_restores_to_points_around_a_failover_and_is_rebuilt() {
    rebuild::from_repository(points::around_a_failover(Setup::new(MARIADB, "group")));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_restores_to_points_around_a_failover_and_is_rebuilt() {
    rebuild::from_repository(points::around_a_failover(Setup::new(mysql(), "standbys")));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_group_restores_to_points_around_a_failover_and_is_rebuilt() {
    rebuild::from_repository(points::around_a_failover(Setup::new(mysql(), "group")));
}

#[test]
fn galera_restores_in_place_while_a_member_is_down() {
    in_place::while_a_member_is_down(Setup::new(MARIADB, "group"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_restores_in_place_while_a_member_is_down() {
    in_place::while_a_member_is_down(Setup::new(mysql(), "standbys"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_group_restores_in_place_while_a_member_is_down() {
    in_place::while_a_member_is_down(Setup::new(mysql(), "group"));
}

#[test]
fn failed_or_cancelled_restore_keeps_the_data() {
    in_place::fails_and_is_cancelled(Setup::new(MARIADB, "standbys"));
}

#[test]
fn failed_or_cancelled_galera_restore_keeps_the_data() {
    in_place::fails_and_is_cancelled(Setup::new(MARIADB, "group"));
}

#[test]
fn single_member_restores_in_place_after_a_rotation() {
    in_place::single_member(Setup::with(MARIADB, "standbys", &["a"]));
}

#[test]
fn single_galera_member_restores_in_place() {
    in_place::single_member(Setup::with(MARIADB, "group", &["a"]));
}

#[test]
fn transaction_that_a_failover_discarded_is_not_restored() {
    points::without_discarded_transaction(Setup::new(MARIADB, "standbys"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_transaction_that_a_failover_discarded_is_not_restored() {
    points::without_discarded_transaction(Setup::new(mysql(), "standbys"));
}

#[test]
fn copy_runs_no_events_and_cannot_reuse_generations() {
    rebuild::as_a_copy(Setup::with(MARIADB, "standbys", &["a"]));
}
