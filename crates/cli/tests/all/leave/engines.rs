//! Members of MariaDB, MySQL and MongoDB leave.

use super::{Standalone, leave, listed};
use crate::{
    common::{
        cluster::{Cluster, Spec, data},
        until, words,
    },
    mariadb::{
        old::{Old, place},
        operations::wait_for_value,
        rig::{EngineSetup, MARIADB, administer, mysql},
    },
    mongodb::rig as mongodb,
};

fn adopted_server_returns(make: &EngineSetup, topology: &str) {
    let mut cluster = Cluster::configure(Vec::new());
    let home = place(&mut cluster, make, "a");
    cluster.place(Spec { more: make.config.clone(), ..data("b") });
    let (mut old, file) = (Old::make(&home, make), home.join("my.cnf"));
    let (address, port) = (cluster.member("a").address.clone(), cluster.member("a").port);
    let options = format!(
        "[mysqld]\nport = {port}\nbind-address = {address}\nsocket = {0}/socket\ntmpdir = {0}\n\
         log_bin = old-bin\nserver-id = 7\nmax_connections = 77\nloose_secure_file_priv = {0}\n",
        home.display()
    );
    std::fs::write(&file, options).unwrap();
    old.start(&file);
    old.run("CREATE DATABASE t; CREATE TABLE t.w (id INT PRIMARY KEY); INSERT INTO t.w VALUES (1)")
        .unwrap();
    cluster.init("a", &["--engine", make.name, "--topology", topology]);
    cluster.run("a");
    cluster.primary_is("a");
    assert!(old.has_ended());
    cluster.join("b");
    if topology == "group" {
        cluster.until("both members vote and are in the group", |cluster| {
            let status = cluster.status()?;
            let is_joined = |it: &serde_json::Value| {
                let group = &it["database"]["group"];
                group["ready"] == true && group["size"] == 2
            };
            let are_joined = status["members"].as_array()?.iter().all(is_joined);
            (are_joined && status["raft"]["voters"] == 2).then_some(())
        });
    } else {
        cluster.until_protected_by(1);
    }
    cluster.ok(&words("config set parameters.net_retry_count=7"));
    administer(&cluster, "a", "INSERT INTO t.w VALUES (2)");
    wait_for_value(&cluster, "b", "SELECT SUM(id) FROM t.w", "3");

    let copy = leave(&cluster, "b");
    assert_eq!(listed(&copy, "read_only"), Some("1"), "{copy}");
    administer(&cluster, "a", "INSERT INTO t.w VALUES (3)");
    let report = leave(&cluster, "a");
    assert_eq!(listed(&report, "net_retry_count"), Some("7"), "{report}");
    for name in ["max_connections", "character_set_server", "binlog_expire_logs_seconds"] {
        assert_eq!(listed(&report, name), None, "{report}");
    }

    old.start(&file);
    let state = "INSERT INTO t.w VALUES (4); SELECT SUM(id), @@global.max_connections, \
        @@global.net_retry_count, @@global.server_id FROM t.w; \
        SELECT User FROM mysql.user WHERE User LIKE 'sempre%'";
    assert_eq!(old.run(state).unwrap(), "10\t77\t7\t7\n");
}

#[test]
fn adopted_mariadb_server_returns_to_its_option_file() {
    adopted_server_returns(&MARIADB, "standbys");
}

#[test]
#[ignore = "needs MySQL"]
fn adopted_mysql_server_returns_to_its_option_file() {
    adopted_server_returns(&mysql(), "standbys");
}

#[test]
fn adopted_mariadb_server_returns_from_a_group() {
    adopted_server_returns(&MARIADB, "group");
}

#[test]
#[ignore = "needs MySQL"]
fn adopted_mysql_server_returns_from_a_group() {
    adopted_server_returns(&mysql(), "group");
}

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_set_shrinks_to_a_standalone_server_with_its_last_writes() {
    let mut cluster = mongodb::start(vec![data("m1"), data("m2"), data("m3")]);
    cluster.primary_is("m1");
    leave(&cluster, "m3");
    let size = "len(admin.command('replSetGetConfig')['config']['members'])";
    mongodb::until_on(&cluster, "m1", size, 2);
    cluster.exits("m2", &words("leave --yes"), 3, "`sempre recover` on the primary");
    // As with `systemctl stop`, the servers keep running.
    cluster.stop_agent("m2");
    cluster.stop_agent("m1");
    cluster.ok_at("m1", &words("recover --yes"));
    cluster.run("m1");
    cluster.primary_is("m1");
    cluster.run("m2");
    cluster.until("m2 learns of its removal", |cluster| {
        cluster.member("m2").log().contains("SEMPRE-0110").then_some(())
    });
    assert_eq!(leave(&cluster, "m2")["is_copy"], true);

    let create = "admin.command('createUser', 'owner', pwd='x', roles=['root'])['ok']";
    mongodb::until_on(&cluster, "m1", "app.rows.count_documents({})", 0);
    mongodb::on(&cluster, "m1", create);
    cluster.ok(&words("config set parameters.setParameter.cursorTimeoutMillis=123456"));
    mongodb::on(&cluster, "m1", "app.rows.insert_one({}).acknowledged");

    let report = leave(&cluster, "m1");
    let _server = Standalone::start(&report, &["--nounixsocket"]);
    let host = mongodb::host(&cluster, "m1");
    let uri = format!("mongodb://owner:x@{host}/?directConnection=true");
    let value =
        |expression: &str| until("the server runs", || mongodb::eval(&uri, expression).ok());
    assert_eq!(value("app.rows.count_documents({})"), 1);
    assert_eq!(value("app.rows.insert_one({}).acknowledged"), true);
    assert_eq!(
        value("admin.command('getParameter', cursorTimeoutMillis=1)['cursorTimeoutMillis']"),
        123_456
    );
    assert_eq!(value("len(admin.command('usersInfo', 'sempre')['users'])"), 0);
    let anonymous = format!("mongodb://{host}/?directConnection=true");
    mongodb::fails(&anonymous, "app.rows.count_documents({})", "requires authentication");
}
