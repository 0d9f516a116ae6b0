//! The same of a MariaDB: what is wrong is named, nothing is lost by it, and it goes on once that is put right.

use crate::{
    data_dir::{
        are_mixed_up, are_somebodys, is_another_users, is_whole, port_is_taken, with_a_row_in,
    },
    disk::{fills_up, is_a_volume},
    rig,
};
use sempre_model::Engine::Mariadb;

#[test]
fn data_directories_of_two_clusters_are_mixed_up() {
    are_mixed_up(Mariadb);
}

#[test]
fn somebodys_files_are_left_alone() {
    are_somebodys(Mariadb, "no database of MariaDB");
}

#[test]
#[ignore = "needs root: gives a directory to another user"]
fn of_another_user() {
    is_another_users(Mariadb);
}

#[test]
fn the_database_port_is_in_use() {
    port_is_taken(Mariadb);
}

/// A value that cannot be read is refused. One that does not fit the data shows only at a start.
#[test]
fn mariadb_that_does_not_start_falls_back_to_its_last_parameters() {
    let folder = rig::folder();
    let mut member = with_a_row_in(Mariadb, folder.path(), "m1");
    for name in ["max_connections", "innodb_buffer_pool_size"] {
        let set = format!("postgresql.{name}=lots");
        member.sempre(&["config", "set", &set]).refused(2, "SEMPRE-0033", &["'lots'"]);
    }
    member.sempre(&["config", "set", "postgresql.innodb_page_size=8k"]).ok();
    member.stop();
    member.start();
    member.until_odd(&[
        "m1 did not start with the current configuration",
        "uses page size 16384, but the innodb_page_size",
        "correct it with `sempre config`",
    ]);
    member.sempre(&["config", "set", "postgresql.innodb_page_size="]).ok();
    is_whole(&member);
}

#[test]
#[ignore = "needs root: mounts a small file system"]
fn a_full_disk_is_named_and_nothing_is_lost() {
    // A log of 96 MiB, and tables that grow by 64.
    fills_up(Mariadb, 300);
}

#[test]
#[ignore = "needs root: mounts a small file system"]
fn a_volume_of_its_own_gets_copies() {
    // There is no room for two of them.
    is_a_volume(Mariadb, 600);
}
