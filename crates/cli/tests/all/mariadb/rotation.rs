//! The rotation of secrets in MariaDB and MySQL clusters.

use crate::{
    common::{
        cluster::{Spec, data},
        rotation::secrets,
    },
    mariadb::rig::{
        EngineSetup, MARIADB, Writer, administer, cluster, cluster_of, has_rows, mysql,
    },
};
use sempre_mysql::Session;

#[test]
fn mariadb_rotation_causes_no_client_error() {
    rotates(&MARIADB);
}

#[test]
fn group_replaces_only_the_token() {
    let cluster = cluster_of(&MARIADB, "group", &["a"]);
    let token = || crate::common::rotation::read(&cluster, "a", "rest.token");
    let old = token();
    let (code, _, err) = cluster.at("a", &["rotate", "--yes"]);
    assert!(code != 0 && err.contains("ca cannot be replaced") && token() == old, "{err}");
    cluster.ok(&["rotate", "token", "--yes"]);
    assert_ne!(token(), old);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_rotation_causes_no_client_error() {
    rotates(&mysql());
}

fn rotates(make: &EngineSetup) {
    let mut cluster = cluster(make, &["a", "b"]);
    let old = secrets(&mut cluster, "b");
    let accounts = "SELECT HEX(authentication_string) FROM mysql.user WHERE User LIKE 'sempre_%'";
    let before = administer(&cluster, "b", accounts);
    let socket = cluster.member("a").dir.join(format!("run/{}.sock", make.name));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let logs_in =
        |password: &str| runtime.block_on(Session::connect(&socket, "sempre", password)).is_ok();
    assert!(logs_in(&old.admin));

    cluster.ok(&["rotate", "--prepare"]);
    let writer = Writer::through(&cluster, "b", 0);
    writer.until_written(20);
    cluster.ok(&["rotate", "--yes"]);
    writer.until_written(20);
    let written = writer.stop_without_errors();
    assert!(!logs_in(&old.admin));
    for member in ["a", "b"] {
        let after = administer(&cluster, member, accounts);
        assert!(after.lines().all(|hash| !before.contains(hash)), "{member}: {after}");
    }

    cluster.place(Spec { more: make.config.clone(), ..data("c") });
    cluster.join("c");
    cluster.until_healthy();
    cluster.kill_members(&["a"]);
    let writer = Writer::through(&cluster, "b", 1_000_000);
    writer.until_written(20);
    writer.stop();
    has_rows(&cluster, cluster.last_change()["primary"].as_str().unwrap(), &written);
}

#[test]
fn mariadb_sites_rotate_together() {
    rotates_with_a_standby_site(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_sites_rotate_together() {
    rotates_with_a_standby_site(&mysql());
}

fn rotates_with_a_standby_site(make: &EngineSetup) {
    let east = cluster(make, &["a"]);
    let spec = |name| Spec { more: make.config.clone(), ..data(name) };
    let west = east.standby_site(vec![spec("x"), spec("y")], &[]);
    // No standby slows this primary down. A writer without pauses would outrun the other site, and
    // would wait in the switchover until that has caught up.
    let writer = Writer::paced(&east, "a", 0);
    east.ok(&["rotate", "--yes"]);
    west.until_following();
    east.site(&["switchover", "--yes"]);
    writer.until_written(20);
    let written = writer.stop_without_errors();
    east.until_following();
    has_rows(&east, "a", &written);
    has_rows(&west, "y", &written);
}
