//! Loading the dump of another server.

use super::{fail_over, outside_server};
use crate::{
    common::{cluster::Cluster, told, until},
    mariadb::{
        operations::{LockHolder, wait_for_event, wait_for_value},
        rig::{EngineSetup, MARIADB, Writer, administer, cluster, cluster_of, mysql},
    },
};
use sempre_model::Condition;
use std::{fs::File, process::Command};

/// The statements with which `mysqldump` begins by default.
const WITH_GTIDS: &str =
    "SET sql_log_bin = 0; SET GLOBAL gtid_purged = '+3e11fa47-71ca-11e1-9e33-c80aa9429562:1-3'";

#[test]
fn mariadb_full_dump_leaves_the_agents_in_control() {
    full_dump(&MARIADB, "standbys");
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_full_dump_leaves_the_agents_in_control() {
    full_dump(&mysql(), "standbys");
}

#[test]
fn mariadb_full_dump_leaves_the_agents_of_a_group_in_control() {
    full_dump(&MARIADB, "group");
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_full_dump_leaves_the_agents_of_a_group_in_control() {
    full_dump(&mysql(), "group");
}

fn full_dump(make: &EngineSetup, topology: &'static str) {
    let cluster = cluster_of(make, topology, &["a", "b", "c"]);
    load_full_dump(&cluster, make);
    if (make.name, topology) == ("mysql", "standbys") {
        // A clone starts with the loaded accounts, and is compared with the primary.
        wait_for_event(&cluster, "a", "missing from the account tables");
        administer(&cluster, "a", "FLUSH PRIVILEGES");
    }
    for member in ["a", "b", "c"] {
        // A MySQL standby cannot apply the replacement of the system tables.
        let is_cloned = make.name == "mysql" && topology == "standbys" && member != "a";
        wait_for_event(
            &cluster,
            member,
            if is_cloned { "cloned again" } else { "missing from the account tables" },
        );
    }
    if (make.name, topology) == ("mysql", "group") {
        // A member that restarts uses the loaded accounts, and is compared with the primary.
        administer(&cluster, "a", "FLUSH PRIVILEGES");
    }
    cluster.until_healthy();
    cluster.ok(&["restart", "b"]);
    cluster.until_healthy();
    cluster.switchover(&["--to", "b"]);
    accepts_writes(&cluster, "b");
    cluster.until_healthy();
}

#[test]
fn mariadb_account_is_restored_after_a_crash_during_a_full_dump() {
    crash_before_repair(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_account_is_restored_after_a_crash_during_a_full_dump() {
    crash_before_repair(&mysql());
}

fn crash_before_repair(make: &EngineSetup) {
    let mut cluster = cluster(make, &["a"]);
    let table = if make.name == "mysql" { "user" } else { "global_priv" };
    administer(
        &cluster,
        "a",
        &format!(
            "DELETE FROM mysql.{table} WHERE User NOT IN ('app', 'mariadb.sys') AND User NOT LIKE 'mysql.%'; FLUSH TABLES"
        ),
    );
    cluster.kill_members(&["a"]);
    cluster.run("a");
    accepts_writes(&cluster, "a");
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_dump_with_gtids_is_cloned_after_its_load_and_survives_a_failover() {
    let mut cluster = cluster(&mysql(), &["a", "b", "c"]);
    cluster.until_protected_by(2);
    let load = LockHolder::start(
        &cluster,
        &mysql(),
        "a",
        &format!("{WITH_GTIDS}; INSERT INTO t.w VALUES (1)"),
    );
    cluster.until_condition(Condition::DumpLoading, "a dump is being loaded into a");
    cluster.fails("a", &["switchover", "--to", "b", "--yes"], "loaded");
    load.release(&cluster, "a");
    for standby in ["b", "c"] {
        wait_for_value(&cluster, standby, "SELECT id FROM t.w", "1");
    }
    cluster.until_protected_by(2);

    let second = format!("{}; INSERT INTO t.w VALUES (2)", WITH_GTIDS.replace("1-3", "4-6"));
    let _load = LockHolder::start(&cluster, &mysql(), "a", &second);
    fail_over(&mut cluster, "a");
    cluster.run("a");
    cluster.until_warning("its data are kept");
    until("a has both rows", || {
        (administer(&cluster, "a", "SELECT id FROM t.w") == "1\n2\n").then_some(())
    });
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_backup_is_refused_during_a_load_with_gtids() {
    let cluster = cluster(&mysql(), &["a"]);
    cluster.add_repository();
    cluster.ok(&["backup", "run"]);
    let load = LockHolder::start(&cluster, &mysql(), "a", WITH_GTIDS);
    cluster.fails("a", &["backup", "run"], "a dump is being loaded");
    load.release(&cluster, "a");
    wait_for_event(&cluster, "a", "a dump was loaded");
    cluster.ok(&["backup", "run"]);
}

fn accepts_writes(cluster: &Cluster, member: &str) {
    let writer = Writer::only(cluster, member, 100);
    writer.until_written(3);
    writer.stop();
}

/// Loads the dump of a server that admits no operating system user into `a`.
fn load_full_dump(cluster: &Cluster, make: &EngineSetup) {
    let source = outside_server(cluster, make);
    if make.name == "mysql" {
        // The dump replaces `mysql.plugin`, and the status reports members with different plugins.
        source.run("INSTALL PLUGIN auth_socket SONAME 'auth_socket.so'").unwrap();
    }
    source.run("CREATE USER app IDENTIFIED BY 'x'; GRANT ALL ON t.* TO app; ALTER USER root@localhost IDENTIFIED BY 'made-up'").unwrap();
    let client = |name: &str, of_mysql: &str| {
        let mut client = Command::new(
            make.programs.as_ref().map_or(name.into(), |dir| dir.join("../bin").join(of_mysql)),
        );
        client.args(["--no-defaults", "--socket"]);
        client
    };
    let (file, socket) = (cluster.folder.path().join("all.sql"), source.home.join("socket"));
    let mut dump = client("mariadb-dump", "mysqldump");
    dump.arg(&socket).args(["-uroot", "-pmade-up", "--all-databases"]);
    dump.args((make.name == "mysql").then_some("--set-gtid-purged=OFF"));
    dump.stdout(File::create(&file).unwrap());
    let mut stop = client("mariadb", "mysql");
    stop.arg(&socket).args(["-uroot", "-pmade-up", "-e", "SHUTDOWN"]);
    let mut load = client("mariadb", "mysql");
    load.arg(cluster.member("a").dir.join(format!("run/{}.sock", make.name)));
    load.stdin(File::open(&file).unwrap());
    for (code, _, error) in [dump, stop, load].map(|mut step| told(step.output().unwrap())) {
        assert_eq!(code, 0, "{error}");
    }
}
