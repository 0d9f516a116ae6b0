//! Adoption of an existing group. The last server keeps its data, and the others are cloned.

use crate::{
    common::{cluster::Cluster, copy_dir, until},
    mariadb::{
        old::{Old, place},
        operations::wait_for_value,
        rig::{EngineSetup, MARIADB, administer, mysql},
    },
    scenario::database::found,
};
use std::fs;

/// Only the last server to leave has all transactions, and Galera records which one that was.
#[test]
fn galera_cluster_is_adopted_from_its_last_server() {
    let mut cluster = Cluster::configure(Vec::new());
    let mut a = last_of_two(&mut cluster, &MARIADB, &[]);
    a.stop();
    let state = a.data_dir().join("grastate.dat");
    let last = fs::read_to_string(&state).unwrap();
    let early = last.replace("safe_to_bootstrap: 1", "safe_to_bootstrap: 0");
    assert_ne!(early, last);
    fs::write(&state, early).unwrap();
    found(&mut cluster, &["--engine", "mariadb", "--topology", "group"]);
    cluster.until_status_says("not the last to leave");

    fs::write(&state, last).unwrap();
    goes_on(&mut cluster);
}

/// The plugin and its settings are stored in the database itself.
#[test]
#[ignore = "needs MySQL"]
fn mysql_group_is_adopted_from_its_last_server() {
    let make = mysql();
    let mut cluster = Cluster::configure(Vec::new());
    let form = [
        "INSTALL PLUGIN group_replication SONAME 'group_replication.so'",
        "SET PERSIST group_replication_group_name = '01234567-89ab-4def-8000-000000000000'",
        "SET PERSIST group_replication_local_address = '127.0.0.1:PORT'",
        "SET PERSIST group_replication_bootstrap_group = ON",
        "START GROUP_REPLICATION",
    ];
    let mut a = last_of_two(&mut cluster, &make, &form);
    // The server is still a member of its group.
    found(&mut cluster, &["--engine", "mysql", "--topology", "group"]);
    goes_on(&mut cluster);
    assert!(a.has_ended());
}

/// Leaves the server of `a` running in a group that the statements `form`, or its options, create.
/// It has rows 1 and 2. The data of `b` is from the same group, but older.
fn last_of_two(cluster: &mut Cluster, make: &EngineSetup, form: &[&str]) -> Old {
    let [of_a, of_b] = ["a", "b"].map(|name| place(cluster, make, name));
    let member = cluster.member("a");
    let (address, port) = (&member.address, member.port);
    // Between the ports of `a` and those of `b`.
    let group_port = port + 5;
    let group = match make.name {
        "mariadb" => format!(
            "[galera]\nwsrep_on = ON\nwsrep_provider = \
             /usr/lib/galera/libgalera_smm.so\nwsrep_cluster_address = \
             gcomm://\nwsrep_node_address = {address}\nwsrep_provider_options = \
             gmcast.listen_addr=tcp://{address}:{group_port}\nbinlog_format = \
             ROW\ninnodb_autoinc_lock_mode = 2"
        ),
        _ => "gtid_mode = ON\nenforce_gtid_consistency = ON\nlog_bin = old-bin\nsecure_file_priv = NULL".into(),
    };
    let mut a = Old::make(&of_a, make);
    let file = of_a.join("my.cnf");
    let text = format!(
        "[mysqld]\nserver-id = 7\nport = {port}\nbind-address = {address}\n{group}\nmax_connections = 77\n"
    );
    fs::write(&file, text).unwrap();
    a.start(&file);
    for statement in form {
        a.run(&statement.replace("PORT", &group_port.to_string())).unwrap();
    }
    until("its group takes writes", || a.run("CREATE DATABASE IF NOT EXISTS t").ok());
    a.run("CREATE TABLE t.w (id INT PRIMARY KEY); INSERT INTO t.w VALUES (1)").unwrap();
    a.stop();
    copy_dir(&of_a, &of_b);
    a.start(&file);
    until("its group takes writes again", || a.run("REPLACE INTO t.w VALUES (2)").ok());
    a
}

/// `a` becomes the first member. `b` gets a clone only after an operator has moved its data
/// away.
fn goes_on(cluster: &mut Cluster) {
    cluster.primary_is("a");
    assert_eq!(administer(cluster, "a", "SELECT SUM(id) FROM t.w"), "3\n");
    assert_eq!(administer(cluster, "a", "SELECT @@global.max_connections"), "77\n");

    cluster.join("b");
    cluster.until_status_says("left untouched");
    administer(cluster, "a", "INSERT INTO t.w VALUES (3)");
    let home = cluster.folder.path().join("old-b");
    fs::rename(home.join("data"), home.join("away")).unwrap();
    assert!(home.join("away/t").is_dir());
    wait_for_value(cluster, "b", "SELECT SUM(id) FROM t.w", "6");
    cluster.primary_is("a");
}
