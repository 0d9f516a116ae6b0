//! The scenario on a slow disk: each flush takes 20 ms longer, and a thread writes 20 MB/s. The
//! agents and their Raft logs are as slow as the databases.

use super::{MEMBERS, database::Database, run_on};
use crate::{
    common::{preload::Preload, processes_below},
    mariadb::rig::{MARIADB, mysql},
};
use std::fs;

const SERVERS: [&str; 4] = ["postgres", "mariadbd", "mysqld", "mongod"];

fn run(database: &Database) {
    let disk = Preload::slow_disk();
    let cluster = database.cluster_running(&disk.binary(), &MEMBERS);
    for member in &cluster.members {
        let processes = processes_below(&member.dir);
        let mut pids = processes.iter().filter_map(|line| line.split(' ').next());
        let is_slow = pids.any(|pid| is_server(pid) && disk.slows(pid));
        assert!(is_slow, "no server has loaded the library: {processes:?}");
    }
    run_on(database, cluster);
}

fn is_server(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| SERVERS.contains(&name.trim()))
}

#[test]
fn postgresql_standbys_fail_over_and_restore() {
    run(&Database::Postgresql);
}

#[test]
fn mariadb_standbys_fail_over_and_restore() {
    run(&Database::Mysql(MARIADB, "standbys"));
}

#[test]
fn mariadb_group_fails_over_and_restores() {
    run(&Database::Mysql(MARIADB, "group"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_standbys_fail_over_and_restore() {
    run(&Database::Mysql(mysql(), "standbys"));
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_group_fails_over_and_restores() {
    run(&Database::Mysql(mysql(), "group"));
}

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_replica_set_fails_over_and_restores() {
    run(&Database::Mongodb);
}
