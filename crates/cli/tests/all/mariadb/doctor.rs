//! `sempre doctor` with MariaDB and MySQL.

use crate::{
    common::{
        cluster::{Cluster, Spec, data},
        doctor::passes_before_and_after_init,
    },
    mariadb::rig::{self, EngineSetup},
    scenario::database::found,
};

fn check(setup: &EngineSetup, product: &str) {
    let mut cluster = Cluster::configure(vec![Spec { more: setup.config.clone(), ..data("m1") }]);
    passes_before_and_after_init(&mut cluster, (setup.name, product), |cluster| {
        found(cluster, &["--engine", setup.name]);
    });
}

#[test]
fn doctor_checks_a_mariadb_member() {
    check(&rig::MARIADB, "MariaDB");
}

#[test]
#[ignore = "needs MySQL: scripts/mysql.sh installs it"]
fn doctor_checks_a_mysql_member() {
    check(&rig::mysql(), "MySQL");
}
