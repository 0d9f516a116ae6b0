//! Members whose data is rolled back, too old, or gone.

use crate::{
    common::{cluster::Cluster, conditions::warning},
    mongodb::rig::{self, on, standbys, stop_replication, until_on},
};
use sempre_model::Condition;
use serde_json::json;
use std::{fs, os::fd::AsRawFd};

const KEPT: &str = "app.rows.count_documents({'_id': 'kept'})";

#[test]
#[ignore = "needs MongoDB"]
fn rolled_back_emptied_and_stale_members_are_repaired() {
    // The oplog is truncated only up to the last checkpoint.
    let own = json!({
        "replication": { "oplogSizeMB": 5 },
        "storage": { "syncPeriodSecs": 1 },
        "setParameter": { "enableTestCommands": 1 },
    });
    let mut cluster = rig::start_with(rig::three(), &own);
    on(&cluster, "m1", "app.rows.insert_one({'_id': 'kept'}).acknowledged");
    rolled_back_write_is_salvaged(&mut cluster);
    emptied_member_waits_for_a_primary(&mut cluster);
    stale_member_is_cloned(&mut cluster);
}

#[test]
#[ignore = "needs MongoDB"]
fn member_that_cannot_roll_back_is_named_with_the_cause_and_reinitialized() {
    let own = json!({ "setParameter": { "enableTestCommands": 1, "rollbackTimeLimitSecs": 1 } });
    let mut cluster = rig::start_with(rig::three(), &own);
    on(&cluster, "m1", "app.rows.insert_one({'_id': 'kept'}).acknowledged");
    stop_replication(&cluster, "alwaysOn");
    let write = "app.rows.with_options(write_concern=pymongo.WriteConcern(1, \
         j=True)).insert_one({}).inserted_id.generation_time.timestamp()";
    let first = on(&cluster, "m1", write).as_f64().unwrap();
    cluster.until("the writes that only m1 has span more than the limit", |cluster| {
        (on(cluster, "m1", write).as_f64()? >= first + 4.0).then_some(())
    });
    cluster.kill_members(&["m1"]);
    stop_replication(&cluster, "off");
    cluster.until_successor("m1");
    cluster.run("m1");
    let status =
        cluster.until_condition(Condition::DatabaseKeepsExiting, "not willing to roll back");
    assert!(status["oddities"].to_string().contains("`sempre reinit m1`"), "{status}");
    cluster.ok_at("m2", &["reinit", "m1", "--yes"]);
    cluster.until_healthy();
    until_on(&cluster, "m1", "app.rows.count_documents({})", 1);
}

fn rolled_back_write_is_salvaged(cluster: &mut Cluster) {
    stop_replication(cluster, "alwaysOn");
    let local = "app.rows.with_options(write_concern=pymongo.WriteConcern(1, j=True))";
    on(cluster, "m1", &format!("{local}.insert_one({{'_id': 'unreplicated'}}).acknowledged"));
    cluster.kill_members(&["m1"]);
    stop_replication(cluster, "off");
    cluster.until_successor("m1");
    cluster.run("m1");
    let event = cluster.until_event("were rolled back");
    let dir = event.split(' ').find(|word| word.contains("/salvage/")).unwrap();
    let collection = fs::read_dir(dir).unwrap().next().unwrap().unwrap().path();
    let file = fs::read_dir(collection).unwrap().next().unwrap().unwrap().path();
    assert!(String::from_utf8_lossy(&fs::read(file).unwrap()).contains("unreplicated"));
    cluster.until_healthy();
}

/// The first member is the one that may form a set.
fn emptied_member_waits_for_a_primary(cluster: &mut Cluster) {
    cluster.kill_members(&["m1", "m2", "m3"]);
    fs::remove_dir_all(cluster.data_dir("m1")).unwrap();
    cluster.run("m1");
    cluster.run("m2");
    cluster.until_condition(
        Condition::NoCloneSource,
        "m1 has no data, and there is no primary to clone",
    );
    cluster.until_field("/members/1/role", "standby");
    assert!(!cluster.data_dir("m1").exists());
    cluster.run("m3");
    cluster.until_healthy();
    until_on(cluster, "m1", KEPT, 1);

    let standby = standbys(cluster).remove(1);
    let data = cluster.data_dir(&standby);
    // A descriptor still shows the last path of a file after its removal.
    let old = fs::File::open(data.join("WiredTiger")).unwrap();
    cluster.ok_at("m1", &["reinit", &standby, "--yes"]);
    cluster.until_event(&format!("{standby} was reinitialized"));
    let moved = fs::read_link(format!("/proc/self/fd/{}", old.as_raw_fd())).unwrap();
    assert!(moved.starts_with(sempre_fs_util::beside(&data, "old")), "not set aside: {moved:?}");
    until_on(cluster, &standby, KEPT, 1);
    cluster.until_old_data_are_removed(&standby);
    cluster.until_healthy();
}

fn stale_member_is_cloned(cluster: &mut Cluster) {
    let (primary, standbys) = (cluster.until_primary(), standbys(cluster));
    let oldest = "client.local['oplog.rs'].find_one()['ts'].time";
    let newest = "client.local['oplog.rs'].find_one(sort=[('$natural', -1)])['ts'].time";
    let local = "client.local.notes.with_options(write_concern=pymongo.WriteConcern(1))";
    on(cluster, &standbys[1], &format!("{local}.insert_one({{'_id': 'only here'}}).acknowledged"));
    cluster.stop(&standbys[1]);
    let stopped_at = on(cluster, &primary, newest).as_u64();
    cluster.until("the oplogs are short, and do not reach back to the stopped member", |cluster| {
        let filler = "[app.filler.replace_one({}, {'x': str(i) * 500000}, True).acknowledged for i in range(4)]";
        on(cluster, &primary, filler);
        let is_past = |name: &String| on(cluster, name, oldest).as_u64() > stopped_at;
        let warns = warning(&cluster.status()?, Condition::OplogShort, "").is_some();
        (warns && [&primary, &standbys[0]].into_iter().all(is_past)).then_some(())
    });
    cluster.run(&standbys[1]);
    let event = cluster.until_event("cloning it again");
    let saved = fs::read(format!("{}/notes.bson", event.rsplit(' ').next().unwrap())).unwrap();
    assert!(String::from_utf8_lossy(&saved).contains("only here"));
    until_on(cluster, &standbys[1], "app.filler.count_documents({})", 1);
    until_on(cluster, &standbys[1], KEPT, 1);
}
