//! The settings that an adopted or a new server keeps, and the list of those that change.

use crate::{
    common::{
        cluster::{Cluster, Spec, data},
        doctor::Report,
    },
    mariadb::{
        old::{Old, place},
        operations::wait_for_value,
        rig::{EngineSetup, MARIADB, administer, mysql},
    },
    scenario::database::found,
};
use sempre_model::Condition;
use std::fs;

const OF_MYSQL: &str = "SELECT CONCAT_WS(' ', @@global.binlog_transaction_compression, \
    @@performance_schema, @@binlog_expire_logs_seconds)";

#[test]
fn adopted_mariadb_keeps_its_built_in_defaults() {
    let query = "SELECT CONCAT_WS(' ', @@global.character_set_server, @@global.collation_server, \
        @@binlog_expire_logs_seconds, @@max_binlog_size, @@tcp_keepalive_time)";
    let (cluster, before) = adopt(&MARIADB, "log_bin = old-bin", query);
    for member in ["a", "b"] {
        wait_for_value(&cluster, member, query, before.trim_end());
    }
    Report::at(&cluster, "b", &[]).has("settings", "advice", "parameters.tcp_keepalive_time=10");

    let utf8 =
        ["parameters.character_set_server=utf8mb4", "parameters.collation_server=utf8mb4_bin"];
    cluster.ok(&[&["config", "set"], &utf8[..]].concat());
    let ascii = ["config", "set", "parameters.character_set_server=ascii"];
    cluster.fails("a", &ascii, "utf8mb4_bin");
}

#[test]
#[ignore = "needs MySQL"]
fn adopted_mysql_keeps_its_built_in_defaults() {
    let (cluster, _) = adopt(&mysql(), "secure_file_priv = NULL", OF_MYSQL);
    for member in ["a", "b"] {
        wait_for_value(&cluster, member, OF_MYSQL, "0 1 2592000");
    }
}

#[test]
#[ignore = "needs MySQL"]
fn new_mysql_has_its_own_defaults_and_starts_without_its_file_directory() {
    let mut cluster = Cluster::configure(vec![Spec { more: mysql().config, ..data("a") }]);
    let missing = cluster.folder.path().join("missing");
    let files = format!("parameters.secure_file_priv={}", missing.display());
    found(&mut cluster, &["--engine", "mysql", "--set", &files]);
    cluster.primary_is("a");
    assert_eq!(administer(&cluster, "a", OF_MYSQL), "0 1 2592000\n");
    cluster.until_condition(Condition::ParameterRefused, "`secure_file_priv`");
    let advice = "parameters.binlog_transaction_compression=ON";
    Report::at(&cluster, "a", &[]).has("settings", "advice", advice);
}

/// Adopts a stopped server as `a`, and joins `b`. Returns the old server's answer to `query`.
fn adopt(make: &EngineSetup, options: &str, query: &str) -> (Cluster, String) {
    let mut cluster = Cluster::configure(Vec::new());
    let home = place(&mut cluster, make, "a");
    let (mut old, file) = (Old::make(&home, make), home.join("my.cnf"));
    let (port, address) = (cluster.member("a").port, cluster.member("a").address.clone());
    let text = format!(
        "[mysqld]\n{options}\nport = {port}\nbind-address = {address}\nsocket = {0}/socket\n\
         tmpdir = {0}\nskip-name-resolve\nsync_binlog = 7\n",
        home.display()
    );
    fs::write(&file, text).unwrap();
    old.start(&file);
    let before = old.run(query).unwrap();
    old.stop();

    let change = "changed: sync_binlog from 7 to 1: acknowledged commits";
    let listed = cluster.ok_at("a", &["init", "--engine", make.name, "--dry-run"]);
    assert!(listed.contains(change) && !listed.contains("cannot have this setting"), "{listed}");
    // MySQL's default name of the binary log is that of a member.
    assert_eq!(listed.contains("error 1236"), options.contains("log_bin"), "{listed}");
    assert!(!cluster.member("a").dir.exists(), "the dry run created the member directory");
    let printed = found(&mut cluster, &["--engine", make.name]);
    assert!(printed.contains(change), "{printed}");
    cluster.primary_is("a");
    cluster.place(Spec { more: make.config.clone(), ..data("b") });
    cluster.join("b");
    (cluster, before)
}
