//! Scheduled restarts: execution, cancellation, and persistence across agent and leader failures.

use crate::{
    cluster::switchover::after,
    common::{
        cluster::{Cluster, Spec, data},
        preload::Preload,
    },
};
use sempre_member::clock::now_unix_ms;
use serde_json::Value;

/// The start time that a member's database reports.
fn started(cluster: &Cluster, name: &str) -> Option<String> {
    cluster.try_sql(name, "select pg_postmaster_start_time()").ok()
}

/// The time of a member's scheduled restart, in ms.
fn due(cluster: &Cluster, member: usize) -> Option<u64> {
    cluster.status()?["members"][member]["scheduled_restart"]["at_unix_ms"].as_u64()
}

/// Moves the members' clock to a few seconds before a time.
fn approach(clock: &Preload, at_unix_ms: u64) {
    clock.set_clock(&format!("+{}", (at_unix_ms - now_unix_ms()) / 1_000 - 3));
}

#[test]
fn scheduled_restart_runs_unless_cancelled() {
    // No restart is due before the test moves the clock, however slow the commands are.
    let clock = Preload::fake_clock("+0", "FAKETIME_NO_CACHE=1");
    let specs = ["m1", "m2", "m3"].map(|name| Spec { binary: Some(clock.binary()), ..data(name) });
    let mut cluster = Cluster::start(specs.into(), &[]);

    // Each refusal has its own error code.
    let (tomorrow, tomorrow_ms) = after(86_400);
    cluster.refused(&["restart", "m9", "--at", &tomorrow], "SEMPRE-0020");
    cluster.refused(&["restart", "m2", "--cancel"], "SEMPRE-0025");
    for (time, why) in [("soon", "2026-01-31T03:00:00Z"), ("2020-01-31T03:00:00Z", "in the past")] {
        cluster.exits("m1", &["restart", "m2", "--at", time], 2, why);
    }
    cluster.ok(&["pause"]);
    cluster.refused(&["restart", "m2", "--at", &tomorrow], "SEMPRE-0035");
    cluster.ok(&["resume"]);

    // The status lists at most one restart per member.
    let said = cluster.ok(&["restart", "m2", "--at", &tomorrow]);
    assert!(said.contains("restart of m2 scheduled at"), "{said}");
    cluster.refused(&["restart", "m2", "--at", &tomorrow], "SEMPRE-0036");
    let shown = cluster.ok(&["status"]);
    assert!(shown.contains("a restart of m2 is scheduled for"), "{shown}");
    cluster.ok(&["restart", "m2", "--cancel"]);
    cluster.until_healthy();

    // Schedule two restarts for the same time, and cancel one.
    let before = ["m1", "m2", "m3"].map(|name| started(&cluster, name).unwrap());
    let (soon, at) = after(600);
    cluster.ok(&["restart", "m3", "--at", &soon]);
    cluster.ok(&["restart", "m2", "--at", &soon]);
    cluster.ok(&["restart", "m3", "--cancel"]);
    approach(&clock, at);
    cluster.until("m2 is restarted", |cluster| {
        let now = started(cluster, "m2")?;
        (now != before[1]).then_some(())
    });
    let events = cluster.events();
    let begun = |e: &&Value| e["text"] == "restart of m2 begins as scheduled";
    assert!(events.iter().find(begun).unwrap()["at_unix_ms"].as_u64().unwrap() >= at);
    cluster.until("m3's time is over", |cluster| {
        (cluster.status()?["at_unix_ms"].as_u64()? > at + 2_000).then_some(())
    });
    cluster.until_healthy();
    assert_eq!(started(&cluster, "m3").as_ref(), Some(&before[2]), "it was taken back");
    assert_eq!(started(&cluster, "m1").as_ref(), Some(&before[0]), "none was scheduled");

    // Kill the agent that accepted the request, the leader, and the target's agent before the
    // restart is due.
    let before = started(&cluster, "m1").unwrap();
    let (soon, at) = after(1_800);
    cluster.ok(&["restart", "m1", "--at", &soon]);
    cluster.ok(&["restart", "m2", "--at", &tomorrow]);
    for name in ["m1", "m2", "m3"] {
        cluster.kill_agent(name);
        cluster.run(name);
        cluster.until("it is back", |cluster| {
            cluster.status_at(name).filter(|status| status["writable"] == true)
        });
    }
    assert_eq!(cluster.until("it is still scheduled", |cluster| due(cluster, 1)), tomorrow_ms);
    cluster.ok(&["restart", "m2", "--cancel"]);
    approach(&clock, at);
    cluster.until("m1 is restarted", |cluster| {
        let now = started(cluster, "m1")?;
        (now != before).then_some(())
    });
    let is_on_time =
        format!("select extract(epoch from pg_postmaster_start_time()) * 1000 >= {at}");
    cluster.until_sql("m1", &is_on_time, "t");
    assert_eq!(
        cluster.until_healthy()["generation"],
        1,
        "a restart that was scheduled is no failover"
    );
}
