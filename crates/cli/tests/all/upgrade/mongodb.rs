//! The clients of a MongoDB replica set during its rolling upgrade.

use crate::{
    common::cluster::data,
    mongodb::rig::{self, Load, READ_WRITE, until_loads_progress, uri},
    upgrade::released::{PROGRAM_0_4_0, upgrade},
};

#[test]
#[ignore = "needs release 0.4.0 and MongoDB"]
fn upgrade_with_mixed_failover_causes_no_client_error() {
    let mut cluster = rig::start(PROGRAM_0_4_0.members(["m1", "m2", "m3"].map(data)));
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
