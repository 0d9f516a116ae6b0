//! A rolling restart under a routed client.

use crate::{
    common::cluster::data,
    mongodb::rig::{self, Load, READ_WRITE, server, uri},
};

#[test]
#[ignore = "needs MongoDB"]
fn rolling_restart_causes_no_client_error() {
    let names = ["m1", "m2", "m3"];
    let cluster = rig::start(names.map(data).into());
    let before = names.map(|name| server(&cluster, name));
    let load = Load::start(&uri(&cluster, "m2", READ_WRITE));
    cluster.ok(&["restart", "--rolling"]);
    load.finish();
    for (name, old) in names.into_iter().zip(before) {
        assert_ne!(server(&cluster, name), old, "{name}");
    }
}
