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

#[test]
#[ignore = "needs MongoDB"]
fn zones_are_the_sites_of_a_replica_set() {
    let mut cluster = rig::start(zones::members());
    let load = Load::start(&uri(&cluster, "m2", READ_WRITE));
    cluster.refused(&["site", "failover", "--yes"], "accepts writes");
    for _ in 0..2 {
        assert_eq!(cluster.site(&["switchover", "--to", "west", "--yes"])["site"], "west");
        assert_eq!(cluster.until_primary(), "m2");
    }
    cluster.until_healthy();
    cluster.site(&["switchover", "--yes"]);
    load.finish();
    let rows = "sum(app[name].count_documents({}) for name in app.list_collection_names())";
    let written = on(&cluster, &cluster.until_primary(), rows);
    rig::until_on(&cluster, "m2", rows, written.clone());

    cluster.kill_members(&["m1", "m3"]);
    cluster.until("the loss is known", |cluster| {
        let site = cluster.site(&["status"]);
        let is_lost = site["other"]["reachable"] == false && site["other"]["writable"] == false;
        (is_lost && site["leader"] == "m2").then_some(())
    });
    let shown = cluster.ok_at("m2", &["site", "status"]);
    assert!(shown.contains("East: primary site, UNREACHABLE"), "{shown}");
    cluster.fails("m2", &["site", "failover", "--yes"], "`sempre recover` on m2");
    cluster.stop("m2");
    cluster.ok_at("m2", &["recover", "--yes"]);
    cluster.run("m2");
    assert_eq!((cluster.until_primary(), on(&cluster, "m2", rows)), ("m2".into(), written));
}
