//! Replicas that are not members.

use super::outside_server;
use crate::{
    common::until,
    mariadb::{
        operations::{spelled, wait_for_value},
        rig::{EngineSetup, MARIADB, administer, cluster, mysql},
    },
};
use sempre_model::Condition;

#[test]
fn mariadb_outside_replica_is_stopped_only_if_it_acknowledges() {
    outside_replica(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_outside_replica_is_stopped_only_if_it_acknowledges() {
    outside_replica(&mysql());
}

fn outside_replica(make: &EngineSetup) {
    let cluster = cluster(make, &["a", "b"]);
    cluster.until_protected_by(1);
    administer(
        &cluster,
        "a",
        "CREATE USER report IDENTIFIED BY 'x'; GRANT REPLICATION SLAVE ON *.* TO report",
    );
    let (replica, primary) = (outside_server(&cluster, make), cluster.member("a"));
    let run = |statements: &str| replica.run(&spelled(make, statements)).unwrap();
    let change = match make.name {
        "mysql" => "CHANGE REPLICATION SOURCE TO SOURCE_AUTO_POSITION = 1, SOURCE_SSL = 1",
        _ => "CHANGE MASTER TO MASTER_USE_GTID = slave_pos",
    };
    run(&format!(
        "{change}, master_host = '{}', master_port = {}, master_user = 'report', master_password = 'x', master_connect_retry = 1",
        primary.address, primary.port
    ));
    run("SET GLOBAL rpl_semi_sync_slave_enabled = 1; START SLAVE");
    cluster.until_condition(Condition::ForeignReplicaStopped, "a has stopped the replica report@");
    until("the replica is refused", || {
        ["Access denied", "same server_uuid"]
            .iter()
            .any(|error| run("SHOW SLAVE STATUS").contains(error))
            .then_some(())
    });
    cluster.ok(&["compare", "--quick"]);
    let clients = spelled(make, "Rpl_semi_sync_master_clients");
    wait_for_value(
        &cluster,
        "a",
        &format!("SHOW STATUS LIKE '{clients}'"),
        &format!("{clients}\t1"),
    );

    run("STOP SLAVE; SET GLOBAL rpl_semi_sync_slave_enabled = 0; START SLAVE");
    if make.name == "mariadb" {
        cluster.until_warning("Then run `");
        let warnings = cluster.status().unwrap()["oddities"].to_string();
        administer(
            &cluster,
            "a",
            warnings.split("Then run `").nth(1).unwrap().split('`').next().unwrap(),
        );
    }
    cluster.until_healthy();
    // The end of a standby's connection does not make the replica a suspect.
    let connection = |user: &str| {
        administer(
            &cluster,
            "a",
            &format!(
                "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = '{user}' AND COMMAND LIKE 'Binlog%'"
            ),
        )
    };
    let before = connection("report");
    administer(&cluster, "a", &format!("KILL {}", connection("sempre_sync_b")));
    wait_for_value(
        &cluster,
        "a",
        "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE COMMAND = 'Killed'",
        "0",
    );
    assert_eq!(connection("report"), before);
    administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
    until("the row arrives", || (replica.run("SELECT id FROM t.w").ok()? == "1\n").then_some(()));

    // A later primary will have this server id.
    run("STOP SLAVE; SET GLOBAL server_id = 50; START SLAVE");
    cluster.until_condition(Condition::ReplicaServerId, "has the server id 50");
}
