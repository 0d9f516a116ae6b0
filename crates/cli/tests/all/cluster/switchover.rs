//! Manual changes of primary: immediate, scheduled and refused switchovers, and forced failovers.

use crate::common::{
    cluster::{Cluster, data, signal, witness},
    until,
    writer::Writer,
};
use jiff::Timestamp;
use nix::sys::signal::Signal;

/// A future time, in the format of `--at` and in Unix ms.
pub fn after(seconds: i64) -> (String, u64) {
    let at = Timestamp::from_second(Timestamp::now().as_second() + seconds).unwrap();
    (at.to_string(), at.as_millisecond().cast_unsigned())
}

#[test]
fn switchover_is_validated_scheduled_and_executed() {
    let cluster =
        Cluster::start(vec![data("m1"), data("m2"), data("m3").tags("never_primary = true")], &[]);
    let writer = Writer::start(&cluster.member("m3").read_write(), 0);

    // Each refusal has its own error code.
    let switchover = |to: &'static str| ["switchover", "--to", to, "--yes"];
    cluster.refused(&switchover("m9"), "SEMPRE-0020");
    cluster.refused(&switchover("m3"), "SEMPRE-0021");
    cluster.refused(&switchover("m1"), "SEMPRE-0022");
    cluster.refused(&["switchover", "--cancel", "--yes"], "SEMPRE-0025");
    let (tomorrow, _) = after(86_400);
    let later = |to: &'static str| ["switchover", "--to", to, "--at", &tomorrow, "--yes"];
    cluster.refused(&later("m9"), "SEMPRE-0020");
    cluster.refused(&later("m3"), "SEMPRE-0021");
    cluster.refused(&later("m1"), "SEMPRE-0022");
    cluster.exits("m1", &["switchover", "--at", "soon", "--yes"], 2, "2026-01-31T03:00:00Z");

    // A lagging target.
    cluster.ok(&["config", "set", "switchover_max_lag_bytes=64kB"]);
    // Otherwise the primary disconnects the stopped receiver, and the refusal has another reason.
    cluster.ok(&["config", "set", "postgresql.wal_sender_timeout=0"]);
    cluster.until("the timeout is off", |cluster| {
        let shown = cluster.try_sql("m1", "show wal_sender_timeout").ok()?;
        let sql = "select conninfo !~ 'wal_sender_timeout' from pg_stat_wal_receiver \
             where status = 'streaming'";
        let has_reconnected = cluster.try_sql("m2", sql).ok()? == "t";
        (shown == "0" && has_reconnected).then_some(())
    });
    let receiver = cluster.backend("m2", "walreceiver").unwrap();
    signal(receiver, Signal::SIGSTOP);
    cluster.write_local("m1", 1_024);
    cluster.until("m2 is seen to be behind", |cluster| {
        let lag = cluster.status()?["members"][1]["database"]["receive_lag_bytes"].as_u64()?;
        (lag > 64 << 10).then_some(())
    });
    let said = cluster.refused(&switchover("m2"), "SEMPRE-0023");
    signal(receiver, Signal::SIGCONT);
    assert!(said.contains("switchover_max_lag_bytes (65536)"), "{said}");
    cluster.ok(&["config", "set", "switchover_max_lag_bytes=16MB"]);
    assert_eq!(cluster.until_healthy()["primary"], "m1");

    // A switchover is scheduled, listed and cancelled.
    let said = cluster.ok(&["switchover", "--to", "m2", "--at", &tomorrow, "--yes"]);
    assert!(said.contains("scheduled"), "{said}");
    let status = cluster.status().unwrap();
    assert_eq!(status["switchover"]["to"], "m2");
    assert!(status["switchover"]["at_unix_ms"].as_u64() > status["at_unix_ms"].as_u64());
    let shown = cluster.ok(&["status"]);
    assert!(shown.contains("a switchover to m2 is scheduled"), "{shown}");
    cluster.ok(&["switchover", "--cancel", "--yes"]);
    assert!(cluster.until_healthy()["switchover"].is_null());

    // A scheduled switchover runs at its time, and not earlier.
    let (soon, due) = after(3);
    cluster.ok(&["switchover", "--to", "m2", "--at", &soon, "--yes"]);

    cluster.primary_is("m2");
    let change = cluster.last_change();
    assert!(change["at_unix_ms"].as_u64().unwrap() >= due, "{change}");
    assert_eq!((&change["cause"], &change["from"]), (&"switchover".into(), &"m1".into()));
    writer.goes_on();
    cluster.until_healthy();

    // Without a target, the best eligible standby is chosen. Only one is eligible.
    let said = cluster.switchover(&[]);
    assert!(said.contains("m1 is the primary of generation 3"), "{said}");
    writer.goes_on();
    assert_eq!(cluster.until_healthy()["primary"], "m1");
    cluster.has_rows(&writer.stop());
}

#[test]
fn manual_failover_reports_possible_data_loss() {
    let mut cluster = Cluster::start(
        vec![data("m1"), data("m2"), data("m3"), witness("w1"), witness("w2")],
        &["sync_timeout_ms=5s"],
    );
    cluster.refused(&["failover", "--to", "w1", "--yes"], "SEMPRE-0021");
    cluster.refused(&["failover", "--to", "m1", "--yes"], "SEMPRE-0022");
    cluster.refused(&["failover", "--to", "m9", "--yes"], "SEMPRE-0020");

    // The primary is reachable, so this loses nothing.
    let writer = Writer::start(&cluster.member("w1").read_write(), 0);
    cluster.ok(&["failover", "--to", "m2", "--yes"]);
    writer.goes_on();
    assert_eq!(cluster.until_healthy()["primary"], "m2");
    let kept = writer.stop();
    cluster.has_rows(&kept);

    // m3 misses some commits, and both members that have them are lost.
    let receiver = cluster.backend("m3", "walreceiver").unwrap();
    signal(receiver, Signal::SIGSTOP);
    cluster.sql("m2", "insert into w select 2000000 + i from generate_series(1, 5000) i");
    let end = cluster.sql("m2", "select pg_current_wal_flush_lsn()");
    cluster.until("m3 has heard how far m2 is", |cluster| {
        let sql = format!(
            "select '{}'::pg_lsn >= '{end}'",
            cluster.status_at("m3")?["members"][1]["database"]["lsn"].as_str()?
        );
        (cluster.try_sql("m3", &sql).ok()? == "t").then_some(())
    });
    cluster.kill_members(&["m1", "m2"]);
    // The receiver exits without reading the WAL that is queued in its socket.
    signal(receiver, Signal::SIGTERM);
    signal(receiver, Signal::SIGCONT);
    cluster.until_field("/phase", "fencing");
    let refusal = cluster.exits("m3", &["failover", "--to", "m3", "--yes"], 3, "SEMPRE-0026");
    let words: Vec<_> = refusal.split_whitespace().collect();
    let at = words.iter().position(|word| *word == "bytes").expect(&refusal);
    let bytes: u64 = words[at - 1].parse().expect(&refusal);
    assert!(bytes > 100_000, "5000 rows are more: {refusal}");
    assert!(refusal.contains("--allow-data-loss"), "{refusal}");
    assert_eq!(cluster.status_at("m3").unwrap()["phase"], "fencing", "nothing was done");

    // With --allow-data-loss, the cluster continues with the older rows.
    cluster.ok_at("m3", &["failover", "--to", "m3", "--allow-data-loss", "--yes"]);
    cluster.run("m1");
    cluster.primary_is("m3");
    cluster.has_rows(&kept);
    let lost = "select count(*) from w where id > 2000000";
    assert_eq!(cluster.sql("m3", lost), "0");
    let evidence = cluster.last_change()["evidence"].to_string();
    assert!(evidence.contains("data loss accepted"), "{evidence}");

    // A member that had the lost rows rejoins and salvages them.
    cluster.run("m2");
    cluster.until_healthy();
    assert_eq!(cluster.sql("m2", lost), "0");
    until("the diverged WAL is kept", || {
        let salvage = std::fs::read_dir(cluster.member("m2").dir.join("salvage")).ok()?;
        (salvage.count() > 0).then_some(())
    });
}
