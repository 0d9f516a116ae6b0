//! Zone preference and failback in a replica set.

use crate::{
    common::zones,
    mongodb::rig::{self, Load, READ_WRITE, on, uri},
};

#[test]
#[ignore = "needs MongoDB"]
fn replica_set_fails_over_in_its_zone_and_back() {
    let mut cluster = rig::start(zones::members());
    let name = "initialSyncSourceReadPreference";
    let source = format!("admin.command({{'getParameter': 1, '{name}': 1}})['{name}']");
    assert_eq!(on(&cluster, "m3", &source), "nearest");
    let (_, _, refusal) = cluster.at("m1", &["config", "set", "sync_across_zones=on"]);
    assert!(refusal.contains("SEMPRE-0080"), "{refusal}");
    let load = zones::fails_over_and_back(&mut cluster, |cluster| {
        Load::start(&uri(cluster, "m2", READ_WRITE))
    });
    load.finish();
}
