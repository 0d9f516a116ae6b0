//! Durability modes and their behaviour in a failover.

use crate::common::{
    cluster::{Cluster, data, signal},
    writer::Writer,
};
use nix::sys::signal::Signal;
use serde_json::json;

/// The synchronous standby setting of this member's database.
fn enforced(cluster: &Cluster, primary: &str) -> String {
    cluster.sql(primary, "show synchronous_standby_names")
}

#[test]
fn modes_can_be_changed_and_hold_through_failovers() {
    // m3 has a higher priority than the others.
    let mut cluster = Cluster::start(
        vec![data("m1"), data("m2"), data("m3").tags("priority = 7"), data("m4")],
        &["durability=sync"],
    );
    let first = cluster.until("m3 stands first", |cluster| {
        let names = enforced(cluster, "m1");
        names.contains("m3").then_some(names)
    });
    assert!(first.starts_with("FIRST 1 (\"m3\""), "{first}");
    // An administrator disables synchronous replication, and the agent reverts the change.
    for sql in ["alter system set synchronous_standby_names = ''", "select pg_reload_conf()"] {
        cluster.sql("m1", sql);
    }
    cluster.until("m3 stands first again", |cluster| {
        let own = std::fs::read_to_string(cluster.data_dir("m1").join("postgresql.auto.conf"));
        let is_back = !own.ok()?.contains("synchronous_standby_names");
        (is_back && enforced(cluster, "m1") == first).then_some(())
    });
    let sql = "select application_name from pg_stat_replication where sync_state = 'sync'";
    assert_eq!(cluster.sql("m1", sql), "m3");
    let writer = Writer::start(&cluster.member("m2").read_write(), 0);
    cluster.kill_members(&["m3"]);
    writer.goes_on();
    cluster.run("m3");
    cluster.until_healthy();
    cluster.kill_database("m1");
    cluster.kill_agent("m1");
    cluster.until_successor("m1");
    writer.goes_on();
    cluster.run("m1");
    cluster.until_healthy();
    cluster.has_rows(&writer.stop());

    // With two synchronous standbys, any two of the three copies can be lost together without data
    // loss.
    cluster.ok(&["config", "set", "durability=quorum", "sync_count=2"]);
    let status = cluster.until("commits wait for two", |cluster| {
        let status = cluster.until_healthy();
        (status["sync"]["database"]["k"] == 2).then_some(status)
    });
    let primary = status["primary"].as_str().unwrap().to_owned();
    assert!(enforced(&cluster, &primary).starts_with("ANY 2 ("));
    assert_eq!(status["sync"]["record"]["members"].as_array().unwrap().len(), 3);
    let through = cluster.members.iter().find(|m| m.spec.name != primary).unwrap().read_write();
    let writer = Writer::start(&through, 1_000_000);
    cluster.kill_members(&[&primary]);
    // The new primary may accept writes shortly before its second standby connects.
    cluster.until_status("another is primary, with two copies beside its own", |status| {
        let serves = status["primary"] != json!(primary) && status["writable"] == true;
        serves && status["sync"]["record"]["k"] == 2
    });
    writer.goes_on();
    cluster.run(&primary);
    cluster.until_healthy();
    cluster.has_rows(&writer.stop());
}

#[test]
fn asynchronous_commits_are_lost_up_to_the_limit_only() {
    let mut cluster =
        Cluster::start(vec![data("m1"), data("m2"), data("m3")], &["durability=async"]);
    let status = cluster.until_healthy();
    assert_eq!(status["sync"]["record"], json!({"members": [], "k": 0}));
    assert_eq!(enforced(&cluster, "m1"), "");
    cluster.ok(&["config", "set", "max_lag_bytes=256kB"]);

    // Both standbys exceed the lag limit when the primary is lost.
    let receivers = ["m2", "m3"].map(|name| cluster.backend(name, "walreceiver").unwrap());
    receivers.iter().for_each(|pid| signal(*pid, Signal::SIGSTOP));
    cluster.write_local("m1", 2_048);
    let rows = "insert into w select generate_series(1, 100)";
    cluster.sql("m1", rows);
    let all: Vec<i64> = (1..=100).collect();
    cluster.until("both know how far the primary is", |cluster| {
        let behind = |at: &str| {
            let status = cluster.status_at(at)?;
            let lag = |i: usize| status["members"][i]["database"]["receive_lag_bytes"].as_u64();
            (lag(1)? > 1 << 20 && lag(2)? > 1 << 20).then_some(())
        };
        behind("m2").and(behind("m3"))
    });
    cluster.kill_members(&["m1"]);
    for receiver in receivers {
        // The receiver exits without reading the WAL that is queued in its socket.
        signal(receiver, Signal::SIGTERM);
        signal(receiver, Signal::SIGCONT);
    }
    cluster.until("the cluster says why it waits", |cluster| {
        let status = cluster.status_at("m2")?;
        let notes = status["members"].to_string();
        (status["phase"] == "fencing" && notes.contains("more than max_lag_bytes (262144)"))
            .then_some(())
    });
    // Reads continue, and no standby is promoted. The old primary returns with every row.
    assert_eq!(cluster.sql("m2", "select 1"), "1");
    assert!(cluster.status_at("m2").unwrap()["primary"].is_null());
    cluster.run("m1");
    cluster.primary_is("m1");
    cluster.has_rows(&all);
    cluster.until_healthy();

    // A standby within the limit is promoted.
    cluster.kill_members(&["m1"]);
    let status = cluster.until("a standby is primary", |cluster| {
        cluster.status_at("m2").filter(|s| s["writable"] == true && s["primary"] != "m1")
    });
    assert_ne!(status["primary"], "m1");
    let evidence = cluster.last_change()["evidence"].to_string();
    assert!(evidence.contains("within max_lag_bytes"), "{evidence}");
    cluster.run("m1");
    cluster.until_healthy();
    cluster.has_rows(&all);
}
