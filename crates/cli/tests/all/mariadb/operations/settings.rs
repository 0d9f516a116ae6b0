//! Settings, parameters and scheduled events. The primary is `a` until the switchover.

use super::{spelled, wait_for_event, wait_for_value};
use crate::{
    common::{cluster::Cluster, until},
    mariadb::rig::{EngineSetup, administer},
};
use sempre_model::Condition;
use std::process::Command;

pub fn changed_settings_are_set_back_or_reported(cluster: &Cluster, make: &EngineSetup) {
    let persist = if make.name == "mysql" { "PERSIST" } else { "GLOBAL" };
    let changes = [
        ("a", "sync_binlog", "0", "`sync_binlog`"),
        ("a", "rpl_semi_sync_master_enabled", "0", "semi-synchronous"),
        ("b", "sync_relay_log", "0", "`sync_relay_log`"),
        ("b", "rpl_semi_sync_slave_enabled", "0", "_enabled`"),
        ("b", "read_only", "0", "read_only`"),
    ];
    for (member, name, value, _) in changes {
        administer(cluster, member, &spelled(make, &format!("SET {persist} {name} = {value}")));
    }
    for (member, name, _, event) in changes {
        wait_for_value(cluster, member, &spelled(make, &format!("SELECT @@global.{name}")), "1");
        wait_for_event(cluster, member, event);
    }
    cluster.until_healthy();
}

pub fn parameters_are_checked_and_reset(cluster: &Cluster) {
    let refused = [
        ("max_conections=10", "no parameter"),
        ("sql_mode=LENIENT", "LENIENT"),
        ("collation_server=latin1_bin", "latin1_bin"),
        ("default_storage_engine=paper", "paper"),
    ];
    for (parameter, why) in refused {
        cluster.fails("a", &["config", "set", &format!("postgresql.{parameter}")], why);
    }

    // These would break the agent's sessions if they inherited them. The later checks run with them.
    let hostile = ["postgresql.max_join_size=100000", "postgresql.sql_safe_updates=ON"];
    cluster.ok(&[&["config", "set", "postgresql.net_retry_count=7"], &hostile[..]].concat());
    let query = "SELECT @@global.net_retry_count";
    wait_for_value(cluster, "b", query, "7");
    administer(cluster, "b", "SET GLOBAL net_retry_count = 8");
    cluster.until_condition(Condition::ParameterOverridden, "`net_retry_count` is overridden on b");
    cluster.ok(&["config", "set", "postgresql.net_retry_count="]);
    wait_for_value(cluster, "b", query, "10");
    cluster.until_healthy();
}

pub fn member_parameters_override_the_cluster(cluster: &mut Cluster) {
    let query = "SELECT @@global.net_retry_count * 10 + @@global.slow_query_log";
    let reload = |cluster: &mut Cluster, tags: &str, lines: &str| {
        let spec = &mut cluster.member_mut("b").spec;
        (spec.tags, spec.more) = (tags.into(), format!("[parameters]\n{lines}"));
        cluster.rewrite_config("b");
        cluster.at("b", &["reload"]).2
    };
    cluster.ok(&["config", "set", "mariadb.net_retry_count=7"]);
    assert_eq!(reload(cluster, "", "net-retry-count = 8\nslow_query_log = true"), "");
    wait_for_value(cluster, "b", query, "81");
    wait_for_value(cluster, "a", query, "70");
    cluster.until_healthy();
    for (tags, lines, why) in [
        ("", "max_conections = 10", "no parameter"),
        ("", "server_id = 9", "managed"),
        ("", "lower_case_table_names = 1", "same on all members"),
        ("replay_delay_ms = 1000", "", "cannot keep a MariaDB standby delayed"),
    ] {
        let error = reload(cluster, tags, lines);
        assert!(error.contains(why), "{error}");
    }
    assert_eq!(reload(cluster, "", ""), "");
    wait_for_value(cluster, "b", query, "70");
    assert!(
        cluster.at("a", &["config", "set", "physical_slots=a"]).2.contains("no replication slots")
    );
}

/// The page size is a valid option that does not fit the data.
pub fn last_working_parameters_are_kept(cluster: &Cluster) {
    cluster.ok(&["config", "set", "postgresql.innodb_page_size=4096"]);
    // Whether the command reports the failed start is not the subject here.
    cluster.at("a", &["restart", "b"]);
    let saved =
        ["mariadb", "mysql"].map(|dir| cluster.member("b").dir.join(dir).join("parameters.json"));
    until("the start has failed", || {
        let text = saved.iter().find_map(|file| std::fs::read_to_string(file).ok())?;
        text.contains("ERROR").then_some(())
    });
    wait_for_value(cluster, "b", "SELECT @@global.innodb_page_size", "16384");
    cluster.ok(&["config", "set", "postgresql.innodb_page_size="]);
    cluster.until_healthy();
}

pub fn events_follow_a_switchover(cluster: &Cluster) {
    cluster.ok(&["config", "set", "postgresql.event_scheduler=ON"]);
    let event = |name: &str, status: &str| {
        format!(
            "CREATE DEFINER = app@'%' EVENT t.{name} ON SCHEDULE EVERY 1 SECOND {status} DO INSERT INTO t.ticks VALUES (NULL, '{name}');"
        )
    };
    administer(cluster, "a", "CREATE TABLE t.ticks (id SERIAL PRIMARY KEY, event CHAR(9))");
    administer(cluster, "a", &[event("runs", "ENABLE"), event("stopped", "DISABLE")].concat());
    wait_for_value(cluster, "a", "SELECT COUNT(*) > 0 FROM t.ticks", "1");
    let definitions = "SELECT EVENT_NAME, STATUS, DEFINER, CHARACTER_SET_CLIENT, COLLATION_CONNECTION FROM \
         information_schema.EVENTS ORDER BY 1";
    // The switchover follows immediately, so the audit has not recorded this event.
    administer(cluster, "a", &event("late", "DISABLE"));
    let before = administer(cluster, "a", definitions);

    cluster.switchover(&["--to", "b"]);
    cluster.primary_is("b");
    let last = administer(cluster, "b", "SELECT MAX(id) FROM t.ticks");
    wait_for_value(cluster, "b", &format!("SELECT MAX(id) > {last} FROM t.ticks"), "1");
    assert_eq!(administer(cluster, "b", definitions), before);
    assert_eq!(administer(cluster, "b", "SELECT DISTINCT event FROM t.ticks"), "runs\n");
    cluster.until_healthy();
    assert_eq!(administer(cluster, "a", "SELECT @@global.event_scheduler"), "OFF\n");
}

/// `b` is the primary of a MariaDB cluster, and runs events.
pub fn events_run_after_mariadb_upgrade(cluster: &Cluster) {
    let socket = cluster.member("b").dir.join("run/mariadb.sock");
    let mut upgrade = Command::new("mariadb-upgrade");
    upgrade.args(["--no-defaults", "--force", "--upgrade-system-tables", "--socket"]).arg(socket);
    // The program logs in as `root` unless it is told otherwise.
    let user = administer(cluster, "b", "SELECT SUBSTRING_INDEX(USER(), '@', 1)");
    let output = upgrade.arg(format!("--user={}", user.trim_end())).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    wait_for_value(cluster, "b", "SELECT @@global.event_scheduler", "ON");
}
