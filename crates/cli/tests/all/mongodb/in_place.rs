//! In-place restores of a replica set.

use crate::{
    common::{
        cluster::{Cluster, data, witness},
        held::{Held, files},
    },
    mongodb::{
        backups::{Plain, alone, defaults, restore, run, until_archived},
        ledger::{STORED, Target, Writers},
        rig::{self, READ_WRITE, on, until_on, uri},
    },
};
use sempre_member::clock::now_unix_ms;
use serde_json::{Value, json};
use std::{fs, thread};

const ROWS: &str = "sorted(app.rows.distinct('_id'))";
const TERM: &str = "admin.command('replSetGetStatus')['term']";

fn in_place(cluster: &Cluster, options: &[&str]) -> Value {
    cluster.json(&[&["restore", "--in-place", "--yes"], options].concat())
}

/// Takes a backup, inserts rows 1 to 3, and then deletes two of them by mistake. Returns the oplog
/// timestamp before the mistake.
fn make_mistake(cluster: &Cluster) -> String {
    let primary = uri(cluster, &cluster.until_primary(), 0);
    cluster.add_repository();
    cluster.ok(&["backup", "run"]);
    run(&primary, &["app.rows.insert_many({'_id': i} for i in (1, 2, 3))"]);
    let before = until_archived(cluster, &primary);
    run(
        &primary,
        &["app.rows.delete_many({'_id': {'$lt': 3}})", "app.rows.insert_one({'_id': 4})"],
    );
    until_archived(cluster, &primary);
    before
}

fn until_rows(cluster: &Cluster, rows: &Value) {
    rig::until_electable(cluster);
    for member in cluster.members.iter().filter(|member| !member.spec.witness) {
        until_on(cluster, &member.spec.name, ROWS, rows.clone());
        assert!(!member.dir.join("data.sempre-restore").exists());
    }
}

/// When the servers were stopped for the last restore, Unix ms.
fn stopped_ms(cluster: &Cluster) -> u64 {
    let is_fence = |event: &Value| event["text"].to_string().contains("stopping all servers");
    cluster.events().into_iter().rfind(is_fence).unwrap()["at_unix_ms"].as_u64().unwrap()
}

#[test]
#[ignore = "needs MongoDB"]
fn restore_in_place_is_not_undone_by_a_member_that_missed_it() {
    let mut cluster = rig::start(rig::three());
    let writers = Writers::start(&uri(&cluster, "m1", READ_WRITE));
    let before = make_mistake(&cluster);
    let (seconds, counter) = before.split_once(':').unwrap();
    let target = Target::Oplog((seconds.parse().unwrap(), counter.parse().unwrap()));
    until_on(&cluster, "m3", ROWS, json!([3, 4]));

    // The server of m3 keeps running with the old data, and keeps asking for votes.
    cluster.kill_agent("m3");
    let result = in_place(&cluster, &["--to-oplog", &before, "--member", "m2"]);
    let resumed = (stopped_ms(&cluster), now_unix_ms());
    assert_eq!(result["primary"], "m2");
    assert_eq!(cluster.last_change()["cause"], "restored_in_place");
    until_on(&cluster, "m1", ROWS, json!([1, 2, 3]));
    rig::fails(&uri(&cluster, "m3", 0), "admin.command('replSetStepUp')", "CommandFailed");
    assert!(on(&cluster, "m3", TERM).as_u64() < result["generation"].as_u64());
    writers.until_progress();

    // It returns after a power failure, with the cluster state from before the restore.
    cluster.kill_members(&["m3"]);
    cluster.run("m3");
    cluster.until_event("m3 discarded its data from before the restore");
    until_rows(&cluster, &json!([1, 2, 3]));
    let ledger = writers.finish();
    let m2 = uri(&cluster, "m2", 0);
    ledger.expect(&on(&cluster, "m2", STORED), target, Some(resumed));

    // The repository continues with the restored history.
    cluster.ok(&["backup", "run"]);
    run(&m2, &["app.rows.insert_one({'_id': 5})"]);
    until_archived(&cluster, &m2);
    let dir = cluster.shared_dir("restores").join("data");
    restore(&cluster, &dir, &[]);
    let plain = Plain::start(&dir, &[]);
    assert_eq!(plain.eval(ROWS), json!([1, 2, 3, 5]));
    ledger.expect(&plain.eval(STORED), target, Some(resumed));
}

#[test]
#[ignore = "needs MongoDB"]
fn set_with_an_arbiter_is_restored_and_the_restore_is_undone() {
    let cluster = rig::start(vec![data("m1"), data("m2"), witness("w1")]);
    let before = make_mistake(&cluster);
    let result = in_place(&cluster, &["--to-oplog", &before]);
    eprintln!("the cluster had no primary for {} ms", result["stall_ms"]);
    until_rows(&cluster, &json!([1, 2, 3]));
    until_on(&cluster, "m2", "len(admin.command('hello').get('arbiters', []))", 1);
    let m2 = uri(&cluster, "m2", 0);
    run(&m2, &["app.rows.insert_one({'_id': 5})"]);
    until_archived(&cluster, &m2);

    let timeline = result["previous_timeline"].to_string();
    let result = in_place(&cluster, &["--timeline", &timeline, "--to-latest"]);
    until_rows(&cluster, &json!([3, 4]));
    let primary = uri(&cluster, result["primary"].as_str().unwrap(), 0);
    run(&primary, &["app.rows.insert_one({'_id': 6})"]);
    until_archived(&cluster, &primary);
    let dir = cluster.shared_dir("restores").join("data");
    restore(&cluster, &dir, &[]);
    assert_eq!(Plain::start(&dir, &[]).eval(ROWS), json!([3, 4, 6]));
}

#[test]
#[ignore = "needs MongoDB"]
fn cancelled_or_failed_restore_leaves_the_old_data_serving() {
    let mut cluster = alone(defaults(), "");
    let before = make_mistake(&cluster);
    let generation = cluster.status().unwrap()["generation"].clone();
    let request = ["restore", "--in-place", "--yes", "--to-oplog"];

    // The servers are not stopped during a pause.
    cluster.ok(&["pause"]);
    let (code, _, error) = thread::scope(|scope| {
        let waiting =
            scope.spawn(|| cluster.at("m1", &[&request[..], &[before.as_str()]].concat()));
        let marker = cluster.member("m1").dir.join("data.sempre-restore/sempre.json");
        cluster.until("the data are restored", |_| marker.exists().then_some(()));
        cluster.ok(&["restore", "--in-place", "--cancel", "--yes"]);
        waiting.join().unwrap()
    });
    assert!(code != 0 && error.contains("cancelled the restore"), "{error}");
    cluster.ok(&["resume"]);
    let staging = cluster.member("m1").dir.join("data.sempre-restore");
    cluster.until("the restored files are removed", |_| (!staging.exists()).then_some(()));

    cluster.fails(
        "m1",
        &[&request[..], &["4000000000:1"]].concat(),
        "after the end of the archived log",
    );
    until_rows(&cluster, &json!([3, 4]));
    assert_eq!(cluster.status().unwrap()["generation"], generation);

    // The only copy of the data is lost.
    cluster.kill_members(&["m1"]);
    fs::remove_dir_all(cluster.data_dir("m1")).unwrap();
    cluster.run("m1");
    cluster.until_warning("m1 has no data");
    in_place(&cluster, &["--to-latest"]);
    until_rows(&cluster, &json!([3, 4]));
}

#[test]
#[ignore = "needs MongoDB"]
fn restore_continues_after_a_power_failure_in_each_stage() {
    const ALL: [&str; 3] = ["m1", "m2", "m3"];
    let mut cluster = rig::start(ALL.map(data).into());
    let before = make_mistake(&cluster);
    let mut command = cluster.member("m1").command();
    command.args(["restore", "--in-place", "--yes", "--to-oplog", &before, "--member", "m2"]);
    let held = Held::packs(&cluster.folder.path().join("repository"));
    let mut waiting = command.spawn().unwrap();
    let staged = cluster.member("m2").dir.join("data.sempre-restore");
    cluster.until("files are restored", |_| {
        (staged.exists() && !files(&staged).is_empty()).then_some(())
    });
    cluster.kill_members(&["m2"]);
    drop(held);
    cluster.run("m2");
    // A server that is killed now reports no configuration, so all members must confirm.
    cluster.until_event("stopping all servers");
    cluster.kill_members(&ALL);
    ALL.iter().for_each(|name| cluster.run(name));
    cluster.until_event("forms the replica set again");
    // The two members with the old data are a majority of the old set.
    cluster.kill_members(&ALL);
    ["m1", "m3"].iter().for_each(|name| cluster.run(name));
    cluster.until("m3 knows of the restore", |cluster| {
        let status = cluster.status_at("m3")?;
        status.to_string().contains("restored").then_some(())
    });
    cluster.run("m2");
    until_rows(&cluster, &json!([1, 2, 3]));
    assert_eq!(cluster.until_primary(), "m2");
    let _ = (waiting.kill(), waiting.wait());
}
