//! The data directory and disk cases for MariaDB. Each problem is reported, no data is lost, and
//! the member recovers once the problem is fixed.

use crate::bad_input::{
    data_dir::{
        foreign_owner_is_refused, is_whole, port_is_taken, swapped_directories_are_refused,
        unrelated_files_are_kept, with_a_row_in,
    },
    disk::{fills_up, is_a_volume},
};
use sempre_model::Engine::Mariadb;

#[test]
fn data_directory_of_another_cluster_is_refused() {
    swapped_directories_are_refused(Mariadb);
}

#[test]
fn unrelated_files_in_data_directory_are_kept() {
    unrelated_files_are_kept(Mariadb, "not a MariaDB data directory");
}

#[test]
#[ignore = "needs root: gives a directory to another user"]
fn data_directory_of_another_user_is_refused() {
    foreign_owner_is_refused(Mariadb);
}

#[test]
fn database_starts_once_its_port_is_free() {
    port_is_taken(Mariadb);
}

/// An unparsable value is refused. A value that is incompatible with the data fails only at
/// startup.
#[test]
fn mariadb_that_does_not_start_falls_back_to_its_last_parameters() {
    let mut member = with_a_row_in(Mariadb, "m1");
    for name in ["max_connections", "innodb_buffer_pool_size"] {
        let set = format!("postgresql.{name}=lots");
        member.sempre(&["config", "set", &set]).refused(2, "SEMPRE-0033", &["'lots'"]);
    }
    member.sempre(&["config", "set", "postgresql.innodb_page_size=8k"]).ok();
    member.stop();
    member.start();
    member.until_warning(&[
        "m1 did not start with the current configuration",
        "uses page size 16384, but the innodb_page_size",
        "correct it with `sempre config edit`",
    ]);
    member.sempre(&["config", "set", "postgresql.innodb_page_size="]).ok();
    is_whole(&member);
}

#[test]
#[ignore = "needs root: mounts a small file system"]
fn full_disk_is_reported_without_data_loss() {
    // The redo log takes 96 MiB, and tables grow by 64 MiB.
    fills_up(Mariadb, 300);
}

#[test]
#[ignore = "needs root: mounts a small file system"]
fn mount_point_data_directory_can_be_cloned() {
    // The volume is too small for two copies.
    is_a_volume(Mariadb, 600);
}
