//! Rolling upgrades of MariaDB and MySQL clusters, whose servers the old agents configured.

use crate::{
    common::cluster::{Cluster, data},
    mariadb::{
        operations::wait_for_value,
        rig::{self, EngineSetup, MARIADB, Writer},
    },
    upgrade::released::{
        CURRENT_LEVEL, POLICY, Release, V0_1_0, V0_2_0, V0_3_0, replace_binary, upgrade,
        wait_for_level, wait_for_sync_set,
    },
};
use sempre_model::Condition;

#[test]
#[ignore = "needs release 0.1.0"]
fn upgrade_from_0_1_0_with_mixed_failover_loses_no_row() {
    upgrade_with_mixed_failover(&MARIADB, V0_1_0);
}

#[test]
#[ignore = "needs release 0.2.0"]
fn upgrade_from_0_2_0_with_mixed_failover_loses_no_row() {
    upgrade_with_mixed_failover(&MARIADB, V0_2_0);
}

#[test]
#[ignore = "needs release 0.3.0"]
fn upgrade_from_0_3_0_with_mixed_failover_loses_no_row() {
    upgrade_with_mixed_failover(&MARIADB, V0_3_0);
}

#[test]
#[ignore = "needs release 0.2.0 and MySQL"]
fn mysql_upgrade_from_0_2_0_with_mixed_failover_loses_no_row() {
    upgrade_with_mixed_failover(&rig::mysql(), V0_2_0);
}

#[test]
#[ignore = "needs release 0.3.0 and MySQL"]
fn mysql_upgrade_from_0_3_0_with_mixed_failover_loses_no_row() {
    upgrade_with_mixed_failover(&rig::mysql(), V0_3_0);
}

fn upgrade_with_mixed_failover(engine: &EngineSetup, release: Release) {
    let members = ["m1", "m2", "m3"];
    let mut cluster = rig::cluster_with(engine, "standbys", release.members(members.map(data)));
    cluster.ok(&["config", "set", POLICY[0], POLICY[1]]);
    let writer = Writer::start(&cluster, 1);
    writer.goes_on(10);

    upgrade(&mut cluster, "m2");
    upgrade(&mut cluster, "m3");
    wait_for_sync_set(&cluster, 2);
    cluster.kill_members(&["m1"]);
    writer.goes_on(10);

    // The old member rejoins below a new primary.
    cluster.run("m1");
    cluster.until_healthy();
    upgrade(&mut cluster, "m1");
    wait_for_level(&cluster, CURRENT_LEVEL);

    // The accounts that the old release created get the password of a new incarnation.
    cluster.stop("m1");
    cluster.relocate("m1");
    cluster.run("m1");
    cluster.until("m1 has moved", |c| {
        c.status().filter(|s| s["members"][0]["paths"][0]["host"] == c.member("m1").address)
    });
    wait_for_sync_set(&cluster, 2);
    writer.goes_on(10);
    let written = writer.stop();
    for name in members {
        rig::has_rows(&cluster, name, &written);
    }
}

#[test]
#[ignore = "needs release 0.1.0"]
fn galera_group_of_0_1_0_is_backed_up_after_a_restart() {
    let members = ["m1", "m2", "m3"];
    let mut cluster = rig::cluster_with(&MARIADB, "group", V0_1_0.members(members.map(data)));
    for name in members {
        upgrade(&mut cluster, name);
    }
    wait_for_level(&cluster, CURRENT_LEVEL);
    cluster.add_repository();
    // The servers still run without a binary log.
    cluster.fails("m1", &["backup", "run"], "restart");

    let writer = Writer::start(&cluster, 1);
    for name in members {
        writer.goes_on(10);
        cluster.ok(&["restart", name]);
    }
    writer.goes_on(10);
    cluster.ok(&["backup", "run"]);
    assert_members_and_restore_have_rows(&cluster, writer);
}

#[test]
#[ignore = "needs release 0.2.0"]
fn galera_upgrade_from_0_2_0_continues_the_log_archive() {
    upgrade_galera_while_it_archives(V0_2_0);
}

#[test]
#[ignore = "needs release 0.3.0"]
fn galera_upgrade_from_0_3_0_continues_the_log_archive() {
    upgrade_galera_while_it_archives(V0_3_0);
}

#[test]
#[ignore = "needs release 0.3.0"]
fn stored_parameter_that_keeps_ddl_local_is_ignored_and_reported() {
    let mut cluster = rig::cluster_with(&MARIADB, "group", V0_3_0.members([data("m1")]));
    let method = "SELECT @@global.wsrep_osu_method";
    cluster.ok(&["config", "set", "mariadb.wsrep_osu_method=RSU"]);
    wait_for_value(&cluster, "m1", method, "RSU");
    replace_binary(&mut cluster, "m1", None, |cluster| {
        cluster.until_condition(Condition::ParameterRefused, "wsrep_osu_method")
    });
    wait_for_value(&cluster, "m1", method, "TOI");
    let options = cluster.member("m1").dir.join("mariadb/sempre.cnf");
    assert!(!std::fs::read_to_string(options).unwrap().contains("RSU"));
    cluster.ok(&["config", "set", "mariadb.wsrep_osu_method="]);
    cluster.until_condition_ends(Condition::ParameterRefused);
}

fn upgrade_galera_while_it_archives(release: Release) {
    let members = ["m1", "m2", "m3"];
    let mut cluster = rig::cluster_with(&MARIADB, "group", release.members(members.map(data)));
    cluster.ok(&["config", "set", POLICY[0], POLICY[1]]);
    cluster.add_repository();
    cluster.ok(&["backup", "run"]);
    let writer = Writer::start(&cluster, 1);
    for name in members.into_iter().rev() {
        writer.goes_on(10);
        upgrade(&mut cluster, name);
    }
    assert_members_and_restore_have_rows(&cluster, writer);
}

fn assert_members_and_restore_have_rows(cluster: &Cluster, writer: Writer) {
    writer.goes_on(10);
    let written = writer.stop();
    for name in &cluster.names() {
        rig::has_rows(cluster, name, &written);
    }
    let dump = cluster.folder.path().join("w.sql");
    let restore = ["--json", "restore", "--database", "t", "--table", "w", "--dump"];
    let done = cluster.ok(&[&restore[..], &[dump.to_str().unwrap()]].concat());
    let done: serde_json::Value = serde_json::from_str(&done).unwrap();
    let rows = rig::administer(cluster, "m1", "SELECT COUNT(*) FROM t.w");
    assert_eq!(done["rows"].to_string(), rows.trim());
}
