//! The rolling upgrade of a MongoDB replica set.

use crate::{
    common::cluster::data,
    mongodb::rig::{self, Load, READ_WRITE, until_loads_progress, uri},
    upgrade::released::{Release, V0_2_0, V0_3_0, upgrade},
};

#[test]
#[ignore = "needs release 0.2.0 and MongoDB"]
fn upgrade_from_0_2_0_with_mixed_failover_causes_no_client_error() {
    upgrade_with_mixed_failover(V0_2_0);
}

#[test]
#[ignore = "needs release 0.3.0 and MongoDB"]
fn upgrade_from_0_3_0_with_mixed_failover_causes_no_client_error() {
    upgrade_with_mixed_failover(V0_3_0);
}

fn upgrade_with_mixed_failover(release: Release) {
    let mut cluster = rig::start(release.members(["m1", "m2", "m3"].map(data)));
    let old_primary = cluster.until_primary();
    let [first, second] = &rig::standbys(&cluster)[..] else { panic!("two standbys") };

    // An agent that stops closes its router's connections, so each load uses another member.
    let load = Load::start(&uri(&cluster, second, READ_WRITE));
    upgrade(&mut cluster, first);
    load.finish();
    rig::on(&cluster, &old_primary, "client.drop_database(app)");

    let routed = uri(&cluster, first, READ_WRITE);
    let load = Load::start(&routed);
    upgrade(&mut cluster, second);
    rig::until_electable(&cluster);
    until_loads_progress(&routed);
    cluster.kill_members(&[&old_primary]);
    cluster.until_successor(&old_primary);
    until_loads_progress(&routed);

    // The old member rejoins below a new primary.
    cluster.run(&old_primary);
    cluster.until_healthy();
    upgrade(&mut cluster, &old_primary);
    until_loads_progress(&routed);
    load.finish();
}
