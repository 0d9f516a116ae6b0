//! The check of zone preference and failback that all engines share.

use super::cluster::{Cluster, Spec, data};

/// `m1` and `m3` share a zone. Without zones, the order of names would select `m2`.
pub fn members() -> Vec<Spec> {
    [("m1", "East"), ("m2", "west"), ("m3", "East")].map(|(m, zone)| data(m).zone(zone)).into()
}

/// Kills the idle primary `m1`. Its neighbor takes over, and hands the role back once `m1` has
/// returned and the cluster is not paused. `before_failback` starts the clients.
pub fn fails_over_and_back<T>(
    cluster: &mut Cluster,
    before_failback: impl FnOnce(&Cluster) -> T,
) -> T {
    cluster.until("m3 has the whole log, and m1 may be lost", |cluster| {
        let status = cluster.status()?;
        let lsn = |index: usize| &status["members"][index]["database"]["lsn"];
        // The primary reports the size of a group a moment after its last member has joined.
        let size = status["members"][0]["database"]["group"]["size"].as_u64().unwrap_or(3);
        (size == 3 && lsn(0) == lsn(2) && status["survives"]["any_member"] == true).then_some(())
    });
    let shown = cluster.ok(&["status"]);
    assert!(shown.contains("does not survive the loss of zone East: 1 of 3"), "{shown}");
    cluster.kill_members(&["m1"]);
    cluster.primary_is("m3");

    cluster.ok(&["config", "set", "preferred_member=m1", "failback_after_ms=1s"]);
    cluster.ok(&["pause"]);
    cluster.run("m1");
    let status = cluster.until("the failback is overdue", |cluster| {
        cluster.status().filter(|s| s["failback"]["healthy_ms"].as_u64() > Some(2_000))
    });
    assert_eq!(status["primary"], "m3");
    assert_eq!(status["failback"]["obstacle"], "the cluster is paused");
    let clients = before_failback(cluster);
    cluster.ok(&["resume"]);
    cluster.primary_is("m1");
    assert_eq!(cluster.last_change()["cause"], "switchover");
    cluster.until_healthy();
    clients
}
