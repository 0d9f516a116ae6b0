//! A member of 0.3.0 that is down while the other members are upgraded.

use crate::{
    common::{
        cluster::{Cluster, data},
        writer::Writer,
    },
    upgrade::released::{
        CURRENT_LEVEL, PROGRAM_0_3_0, PROGRAM_0_4_0, wait_for_level, wait_for_sync_set,
    },
};
use sempre_model::Condition;

/// The status of this member. While its agent starts, the command asks another one.
fn own_status(cluster: &Cluster, name: &str) -> Option<serde_json::Value> {
    cluster.status_at(name).filter(|status| status["answered_by"] == name)
}

#[test]
#[ignore = "needs release 0.3.0 and release 0.4.0"]
fn majority_raises_the_level_and_refuses_the_old_member_until_it_is_upgraded() {
    let mut cluster = Cluster::start(PROGRAM_0_3_0.members(["m1", "m2", "m3"].map(data)), &[]);
    wait_for_level(&cluster, 3);
    wait_for_sync_set(&cluster, 2);
    let writer = Writer::start(&cluster.member("m1").direct(), 0);

    // 0.4.0 alone would wait for m3. It may be the Raft leader.
    cluster.stop("m3");
    cluster.ok(&["maintenance", "on"]);
    for (name, binary) in [("m1", None), ("m2", Some(PROGRAM_0_4_0.binary()))] {
        cluster.stop_agent(name);
        cluster.member_mut(name).spec.binary = binary;
    }
    for name in ["m1", "m2"] {
        cluster.run(name);
    }
    for name in ["m1", "m2"] {
        cluster.until("the level rises without m3", |cluster| {
            own_status(cluster, name).filter(|status| status["feature_level"] == CURRENT_LEVEL)
        });
    }
    cluster.stop_agent("m2");
    cluster.member_mut("m2").spec.binary = None;
    cluster.run("m2");
    cluster.until("m2 is back", |cluster| {
        own_status(cluster, "m2").filter(|status| status["raft"]["quorum"] == true)
    });
    cluster.ok(&["maintenance", "off"]);
    writer.goes_on();

    cluster.run("m3");
    cluster.until_condition(Condition::AgentTooOld, "m3");
    cluster.ok(&["config", "set", "route_hold_max=9999"]);
    writer.goes_on();
    cluster.stop("m3");
    let stored = sempre_consensus::inspect(&cluster.member("m3").dir.join("record")).unwrap();
    assert_eq!(stored.record_with_log.feature_level.0, 3, "the old member has received the log");

    cluster.member_mut("m3").spec.binary = None;
    cluster.run("m3");
    cluster.until_condition_ends(Condition::AgentTooOld);
    wait_for_level(&cluster, CURRENT_LEVEL);
    wait_for_sync_set(&cluster, 2);
    cluster.has_rows(&writer.stop());
}
