//! Administrative changes that would break a MariaDB or MySQL cluster are refused, reverted or
//! reported.

use crate::{
    common::{
        cluster::{Cluster, Spec, data},
        until,
    },
    mariadb::{
        old::Old,
        operations::wait_for_value,
        rig::{
            EngineSetup, MARIADB, administer, cluster, connect, has_code, mysql, routed, trust,
            try_to_administer,
        },
    },
    scenario::database::found,
};
use sempre_model::Condition;
use sempre_mysql::Error;

#[test]
fn essential_mariadb_settings_are_enforced() {
    settings_stay(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn essential_mysql_settings_are_enforced() {
    settings_stay(&mysql());
}

/// Checks the settings for binary logging and the server id.
fn settings_stay(make: &EngineSetup) {
    let cluster = cluster(make, &["a", "b"]);
    for setting in ["binlog_format=STATEMENT", "server_id=1"] {
        cluster.exits(
            "a",
            &["config", "set", &format!("postgresql.{setting}")],
            2,
            "managed by sempre",
        );
    }
    // These change quoting and clone compatibility. The clone below must work with them.
    for setting in ["sql_mode=NO_BACKSLASH_ESCAPES,ANSI_QUOTES", "collation_server=utf8mb4_bin"] {
        cluster.ok(&["config", "set", &format!("postgresql.{setting}")]);
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut client = runtime.block_on(connect(&routed(&cluster, "a"), &trust(&cluster))).unwrap();
    has_code(runtime.block_on(client.query("SET SESSION binlog_format = STATEMENT")), 1227);
    drop(client);

    administer(&cluster, "a", "SET GLOBAL binlog_format = STATEMENT");
    wait_for_value(&cluster, "a", "SELECT @@global.binlog_format", "ROW");

    // Settings that allow commits without a standby or without a disk sync.
    let waits = match make.name {
        "mariadb" => "rpl_semi_sync_master_enabled",
        _ => "rpl_semi_sync_source_enabled",
    };
    let patience = waits.replace("enabled", "timeout");
    let disk = "innodb_flush_log_at_trx_commit";
    let mut changed = vec![(waits, 0), (&patience, 10), (disk, 2)];
    if make.name == "mysql" {
        changed.push(("rpl_semi_sync_source_wait_for_replica_count", 2));
    }
    for (setting, bad) in changed {
        let ask = format!("SELECT @@global.{setting}");
        let due = administer(&cluster, "a", &ask);
        administer(&cluster, "a", &format!("SET GLOBAL {setting} = {bad}"));
        wait_for_value(&cluster, "a", &ask, due.trim_end());
    }

    // A standby gets the primary's server id.
    let id = administer(&cluster, "a", "SELECT @@global.server_id");
    administer(&cluster, "b", &format!("SET GLOBAL server_id = {id}"));
    until("b has a number of its own", || {
        let now = try_to_administer(&cluster, "b", "SELECT @@global.server_id").ok()?;
        (now != id).then_some(())
    });
    // The standby may have skipped transactions undetectably, so the log gives advice.
    cluster.until_logged("b", "sempre reinit");
    cluster.until_healthy();
    cluster.ok(&["reinit", "b", "--yes"]);
    administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
    wait_for_value(&cluster, "b", "SELECT id FROM t.w", "1");
    cluster.until_healthy();
}

#[test]
fn required_tls_that_the_router_does_not_offer_is_reported() {
    let cluster = cluster(&MARIADB, &["a"]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let log_in = || runtime.block_on(connect(&routed(&cluster, "a"), &trust(&cluster)));
    cluster.ok(&["config", "set", "mariadb.require_secure_transport=ON"]);
    cluster.until_condition(Condition::TlsNotOffered, "refuses routed clients");
    // MariaDB 10.11 has no code of its own for this refusal.
    let error = log_in().err();
    assert!(matches!(error, Some(Error::Server { code: 1045 | 3159, .. })), "{error:?}");
    cluster.ok(&["config", "set", "client_tls=true"]);
    cluster.until_condition_ends(Condition::TlsNotOffered);
    until("a routed client logs in", || log_in().ok());
}

#[test]
fn unsupported_tables_are_reported() {
    let cluster = cluster(&MARIADB, &["a", "b"]);
    administer(&cluster, "a", "CREATE TABLE t.old (id INT PRIMARY KEY) ENGINE = MyISAM");
    let status = cluster.until_condition(Condition::UnsupportedTables, "t.old");
    assert!(!status.to_string().contains("t.w"), "{status:#}");
}

/// A replica of a server outside the cluster cannot be adopted as an independent database.
#[test]
fn replica_of_external_server_is_not_adopted() {
    let mut cluster = Cluster::configure(Vec::new());
    let mut old = Old::make(&cluster.folder.path().join("old"), &MARIADB);
    let options = old.home.join("my.cnf");
    std::fs::write(&options, "[mysqld]\nskip-networking\nskip-slave-start\nlog-bin=binlog")
        .unwrap();
    let mut alone = |statement: &str| {
        old.start(&options);
        old.run(statement).unwrap();
        old.stop();
        old.data_dir()
    };
    let data_dir = alone("CHANGE MASTER TO MASTER_HOST = 'elsewhere.example', MASTER_USER = 'x'");
    let more = format!("[mariadb]\ndata_dir = \"{}\"", data_dir.display());
    cluster.place(Spec { more, ..data("a") });
    found(&mut cluster, &["--engine", "mariadb"]);
    cluster.until("it is said why", |cluster| {
        let status = cluster.status()?.to_string();
        (status.contains("elsewhere.example") && status.contains("RESET SLAVE ALL")).then_some(())
    });

    cluster.stop("a");
    alone("RESET SLAVE ALL");
    cluster.run("a");
    cluster.primary_is("a");
}
