//! Adoption of existing MariaDB and MySQL servers with their data.

use crate::{
    common::{cluster::Cluster, copy_dir},
    mariadb::{
        old::{Old, place},
        operations::wait_for_value,
        rig::{EngineSetup, MARIADB, administer, mysql},
    },
    scenario::database::found,
};
use sempre_test_support::user::give;
use std::fs;

#[test]
fn replicating_mariadb_servers_are_adopted() {
    adopted(&MARIADB, "log_bin = old-bin\ngtid_strict_mode = 1");
}

#[test]
#[ignore = "needs MySQL"]
fn replicating_mysql_servers_are_adopted() {
    let gtid =
        "gtid_mode = ON\nenforce_gtid_consistency = ON\nlog_bin = old-bin\nsecure_file_priv = NULL";
    adopted(&mysql(), gtid);
}

/// Adopts a running primary and its replica, and tries a replica with errant transactions.
fn adopted(make: &EngineSetup, log: &str) {
    let mut cluster = Cluster::configure(Vec::new());
    let [of_a, of_b, of_c] = ["a", "b", "c"].map(|name| place(&mut cluster, make, name));
    let start = |cluster: &Cluster, old: &mut Old, name: &str, id: u32| {
        let member = cluster.member(name);
        let text = format!(
            "[mysqld]\n{log}\nserver-id = {id}\nport = {}\nbind-address = {}\nsocket = \
             {}/socket\nmax_connections = 77\nskip-name-resolve\n",
            member.port,
            member.address,
            old.home.display()
        );
        let file = old.home.join("my.cnf");
        fs::write(&file, text).unwrap();
        old.start(&file);
    };
    let mut a = Old::make(&of_a, make);
    start(&cluster, &mut a, "a", 7);
    a.run(
        "CREATE USER r@'%' IDENTIFIED BY 'x'; GRANT REPLICATION SLAVE ON *.* TO r@'%'; CREATE \
         DATABASE t; CREATE TABLE t.w (id INT PRIMARY KEY); INSERT INTO t.w VALUES (1), (2)",
    )
    .unwrap();
    if make.name == "mysql" {
        // `INSTALL PLUGIN` records this in MySQL 8.4, which then refuses to load the successor
        // plugin.
        let old = "INSERT INTO mysql.plugin VALUES ('rpl_semi_sync_master', 'semisync_master.so')";
        a.run(old).unwrap();
    }
    let mut b = Old::make(&of_b, make);
    start(&cluster, &mut b, "b", 8);
    let from = cluster.member("a");
    let (host, port) = (&from.address, from.port);
    b.run(&match make.name {
        "mariadb" => format!(
            "CHANGE MASTER TO MASTER_HOST = '{host}', MASTER_PORT = {port}, MASTER_USER = 'r', \
             MASTER_PASSWORD = 'x', MASTER_USE_GTID = slave_pos; START SLAVE"
        ),
        _ => format!(
            "RESET BINARY LOGS AND GTIDS; CHANGE REPLICATION SOURCE TO SOURCE_HOST = '{host}', \
             SOURCE_PORT = {port}, SOURCE_USER = 'r', SOURCE_PASSWORD = 'x', SOURCE_AUTO_POSITION \
             = 1, GET_SOURCE_PUBLIC_KEY = 1; START REPLICA"
        ),
    })
    .unwrap();
    cluster.until("b replicates", |_| {
        (b.run("SELECT COUNT(*) FROM t.w").ok()? == "2\n").then_some(())
    });
    b.stop();
    copy_dir(&of_b, &of_c);
    let mut c = Old::there(&of_c, make);
    let _ = fs::remove_file(c.data_dir().join("auto.cnf"));
    start(&cluster, &mut c, "c", 9);
    c.run("INSERT INTO t.w VALUES (99)").unwrap();
    c.stop();
    start(&cluster, &mut b, "b", 8);

    a.run("SET GLOBAL net_retry_count = 7").unwrap();

    // The first member adopts the running primary.
    found(&mut cluster, &["--engine", make.name]);
    cluster.primary_is("a");
    assert!(a.has_ended());
    assert_eq!(administer(&cluster, "a", "SELECT SUM(id) FROM t.w"), "3\n");
    assert_eq!(administer(&cluster, "a", "SELECT @@global.max_connections"), "77\n");
    let semisync = "SELECT name FROM mysql.plugin WHERE name LIKE 'rpl_semi_sync%'";
    assert_eq!(administer(&cluster, "a", semisync), "", "sempre loads it");

    // The running replica is adopted too. A clone would replace its directory.
    assert!(!b.has_ended());
    let witness = of_b.join("data/witness");
    fs::write(&witness, "").unwrap();
    give(&witness, "postgres");
    cluster.join("b");
    cluster.until_healthy();
    assert!(b.has_ended());
    assert_eq!(administer(&cluster, "b", "SELECT @@global.net_retry_count"), "7\n");
    administer(&cluster, "a", "INSERT INTO t.w VALUES (3)");
    wait_for_value(&cluster, "b", "SELECT SUM(id) FROM t.w", "6");
    assert!(witness.exists());

    cluster.join("c");
    cluster.until("it is said why c is not used", |cluster| {
        let status = cluster.status()?.to_string();
        (status.contains("has transactions that a lacks") && status.contains("left untouched"))
            .then_some(())
    });
    // A running server is not shut down either. It cannot start while the agent examines its files.
    cluster.stop("c");
    start(&cluster, &mut c, "c", 9);
    let refused = |cluster: &Cluster| cluster.member("c").log().matches("left untouched").count();
    let before = refused(&cluster);
    cluster.run("c");
    cluster.until("it is looked at again", |cluster| (refused(cluster) > before).then_some(()));
    assert_eq!(c.run("SELECT MAX(id) FROM t.w").unwrap(), "99\n");
}
