//! Zone preference and failback with MariaDB and MySQL.

use crate::{
    common::zones,
    mariadb::rig::{EngineSetup, MARIADB, Writer, cluster_with, has_rows, mysql},
};

fn fails_over_and_back(make: &EngineSetup, topology: &'static str) {
    let mut cluster = cluster_with(make, topology, zones::members());
    let writer = zones::fails_over_and_back(&mut cluster, |cluster| {
        let writer = Writer::through(cluster, "m2", 0);
        writer.until_written(10);
        writer
    });
    writer.until_written(10);
    has_rows(&cluster, "m1", &writer.stop());
}

#[test]
fn mariadb_fails_over_in_its_zone_and_back() {
    fails_over_and_back(&MARIADB, "standbys");
}

#[test]
fn galera_fails_over_in_its_zone_and_back() {
    fails_over_and_back(&MARIADB, "group");
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_fails_over_in_its_zone_and_back() {
    fails_over_and_back(&mysql(), "standbys");
}

#[test]
#[ignore = "needs MySQL"]
fn group_replication_fails_over_in_its_zone_and_back() {
    fails_over_and_back(&mysql(), "group");
}
