//! Fixtures that only an agent with a running server reads.

use crate::{
    common::cluster::{Cluster, data, query},
    mariadb, mongodb,
    upgrade::released::V0_2_0,
};
use sempre_test_support::released::read_json;
use std::fs;

/// The content of a file in an archive of 0.2.0.
fn stored(archive: &str, path: &str) -> String {
    fs::read_to_string(V0_2_0.unpack(&[archive]).path().join(path)).unwrap()
}

#[test]
fn standby_drops_only_the_undeclared_slot_that_0_2_0_copied() {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    let standby = cluster.member("m2");
    for slot in ["barman", "own"] {
        let create = format!("select pg_create_physical_replication_slot('{slot}', true)");
        query(&standby.direct(), &create).unwrap();
    }
    let copies = stored("members", "members/postgresql/physical-slots.json");
    fs::write(standby.dir.join("physical-slots.json"), copies).unwrap();
    let slots = "select string_agg(slot_name, ',') from pg_replication_slots
        where slot_name in ('barman', 'own')";
    cluster.until("the copy is dropped", |_| {
        query(&standby.direct(), slots).ok().filter(|names| names == "own")
    });
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_standby_completes_a_clone_of_0_2_0() {
    let mut cluster = mariadb::rig::cluster(&mariadb::rig::mysql(), &["m1", "m2"]);
    cluster.stop("m2");
    let marker = cluster.data_dir("m2").join("sempre.cloned");
    fs::write(&marker, stored("interrupted", "mysql-clone/data/sempre.cloned")).unwrap();
    // A new clone would remove this file together with the marker.
    fs::write(marker.with_file_name("kept"), "").unwrap();
    cluster.run("m2");
    cluster.until("the marker is removed", |_| (!marker.exists()).then_some(()));
    cluster.until_healthy();
    assert!(marker.with_file_name("kept").exists());
}

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_keeps_the_running_settings_of_0_2_0_and_falls_back_to_its_working_ones() {
    let mut cluster = Cluster::configure(vec![data("m1")]);
    mongodb::rig::init(&mut cluster);
    cluster.until_primary();
    let root = &cluster.member("m1").dir;
    for file in ["mongodb/running.json", "mongodb/working.json"] {
        let text = stored("members", &format!("members/mongodb/{file}"));
        let moved = text.replace("/srv/sempre/mongodb1", root.to_str().unwrap());
        fs::write(root.join(file), moved).unwrap();
    }
    let running = || read_json(&root.join("mongodb/running.json"));
    let mut expected = running();
    expected["setParameter.cursorTimeoutMillis"] = "800000".into();
    // The server does not start with another layout of its files.
    let settings = ["mongodb.cursorTimeoutMillis=800000", "mongodb.storage.directoryPerDB=true"];
    cluster.ok(&["config", "set", settings[0], settings[1]]);
    cluster.until("one running setting changes", |_| (running() == expected).then_some(()));

    cluster.ok(&["restart", "m1"]);
    let timeout = "admin.command('getParameter', cursorTimeoutMillis=1)['cursorTimeoutMillis']";
    mongodb::rig::until_on(&cluster, "m1", timeout, 700_000);
}
