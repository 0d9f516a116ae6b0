//! A delayed standby keeps its delay, and nothing waits for it.

use crate::common::{
    cluster::{Cluster, data, query, signal},
    has_no_warnings,
    writer::Writer,
};
use nix::{sys::signal::Signal, unistd::Pid};

fn until_received(cluster: &Cluster) {
    let end = cluster.sql("m1", "select pg_current_wal_flush_lsn()");
    cluster.until_sql("m3", &format!("select pg_last_wal_receive_lsn() >= '{end}'"), "t");
}

fn is_still_delayed(cluster: &Cluster) {
    cluster.until_status("m3 is delayed, without a warning", |s| {
        has_no_warnings(s) && s["members"][2]["state"] == "delayed"
    });
    assert_eq!(cluster.sql("m3", "select n from precious"), "42");
}

/// A cluster whose delayed standby `m3` still has a table that the others have dropped.
fn after_a_mistake() -> Cluster {
    let mut cluster = Cluster::configure(vec![
        data("m1"),
        data("m2"),
        data("m3").tags("replay_delay_ms = 3_600_000"),
    ]);
    cluster.form(&["route_max_lag_bytes=1MB", "sync_timeout_ms=1min"]);
    cluster.sql("m1", "create table precious as select 42 n");
    cluster.join("m3");
    until_received(&cluster);
    cluster.join("m2");
    cluster.until_healthy();
    assert!(!cluster.member("m2").log().contains("from: m3"), "m3 is no clone source");

    // The mistake, and more lag than other standbys may have. Replay stops at the earlier commit,
    // before the lock of DROP TABLE.
    cluster.sql("m1", "insert into w values (-2)");
    cluster.sql("m1", "drop table precious");
    cluster.write_local("m1", 3_000);
    until_received(&cluster);
    assert_eq!(cluster.until_healthy()["sync"]["record"]["members"], serde_json::json!(["m2"]));
    assert!(cluster.ok(&["status"]).contains("delay"));
    for _ in 0..6 {
        let port = query(&cluster.member("m3").read_only(), "show port").unwrap();
        assert_ne!(port, cluster.member("m3").port.to_string());
    }
    for command in ["switchover", "failover"] {
        cluster.exits("m1", &[command, "--to", "m3", "--yes"], 3, "replay_delay_ms");
    }

    cluster
}

#[test]
fn delayed_standby_keeps_its_delay_through_failover_switchover_and_restart() {
    let mut cluster = after_a_mistake();

    // Only the delayed standby receives the last WAL of the primary.
    let sender = "select pid from pg_stat_replication where application_name = 'm2'";
    signal(Pid::from_raw(cluster.sql("m1", sender).parse().unwrap()), Signal::SIGSTOP);
    cluster.write_local("m1", 6_000);
    until_received(&cluster);
    cluster.kill_members(&["m1"]);
    cluster.primary_is("m2");
    cluster.until_event("and keeps its delay");
    cluster.run("m1");
    is_still_delayed(&cluster);

    let writer = Writer::start(&cluster.member("m2").read_write(), 0);
    cluster.switchover(&[]);
    cluster.primary_is("m1");
    cluster.ok(&["restart", "m3"]);
    is_still_delayed(&cluster);
    let rows = writer.stop();
    cluster.has_rows(&rows);

    cluster.sql("m3", "alter system set recovery_min_apply_delay = '2h'");
    cluster.until_event("set recovery_min_apply_delay back");
    cluster.until_sql("m3", "show recovery_min_apply_delay", "1h");

    // With a short delay, it follows both new timelines without a clone.
    cluster.member_mut("m3").spec.tags = "replay_delay_ms = 200".into();
    cluster.rewrite_config("m3");
    cluster.stop_agent("m3");
    cluster.run("m3");
    cluster.sql("m1", "insert into w values (-1)");
    let state =
        "select (select count(*) from w), (select count(*) from filler), to_regclass('precious')";
    cluster.until_sql("m3", state, &cluster.sql("m1", state));
    cluster.until_healthy();
    assert_eq!(cluster.member("m3").log().matches("step=Clone").count(), 1);
}

mod smoke {
    use super::*;

    #[test]
    fn delayed_standby_keeps_a_dropped_table_and_gets_no_role() {
        let cluster = after_a_mistake();
        assert_eq!(cluster.sql("m3", "select n from precious"), "42");
    }
}
