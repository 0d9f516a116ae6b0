//! Upgrades from 0.3.0 that skip 0.4.0.

use crate::{
    common::{
        cluster::{Cluster, data, witness},
        writer::Writer,
    },
    mariadb::{
        operations::wait_for_value,
        rig::{self, MARIADB},
    },
    upgrade::released::{
        CURRENT_LEVEL, PROGRAM_0_3_0, replace_binary, wait_for_level, wait_for_sync_set,
    },
};
use sempre_model::Condition;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::SystemTime,
};

fn start() -> Cluster {
    let members = PROGRAM_0_3_0.members([data("m1"), data("m2"), witness("w1")]);
    let cluster = Cluster::start(members, &[]);
    wait_for_level(&cluster, 3);
    wait_for_sync_set(&cluster, 1);
    cluster
}

/// The modification time and the content of everything below `directory`, except below `skipped`.
fn files(directory: &Path, skipped: &[PathBuf]) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let mut found = BTreeMap::new();
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    for path in paths.filter(|path| !skipped.contains(path)) {
        if path.is_dir() {
            found.extend(files(&path, skipped));
        }
        let content = if path.is_file() { fs::read(&path).unwrap() } else { Vec::new() };
        found.insert(path.clone(), (fs::metadata(path).unwrap().modified().unwrap(), content));
    }
    found
}

/// Starts the binary under test on a member whose agent is stopped, and then that of 0.3.0.
fn assert_refusal_and_return(cluster: &mut Cluster, name: &str, older: &str, skipped: &[PathBuf]) {
    let dir = cluster.member(name).dir.clone();
    let before = files(&dir, skipped);
    let old = cluster.member_mut(name).spec.binary.take();
    let error = cluster.fails(name, &["run", "--stop-with-input"], "SEMPRE-0058");
    assert!(error.contains(&format!("runs on: {older}\n")), "{error}");
    let after = files(&dir, skipped);
    let paths = before.keys().chain(after.keys());
    let changed = Vec::from_iter(paths.filter(|path| before.get(*path) != after.get(*path)));
    assert!(changed.is_empty(), "{changed:?}");

    cluster.member_mut(name).spec.binary = old;
    cluster.run(name);
    cluster.until("the old agent is back", |cluster| {
        cluster.status_at(name).filter(|status| status["answered_by"] == name)
    });
    wait_for_sync_set(cluster, 1);
}

#[test]
#[ignore = "needs release 0.3.0"]
fn agent_changes_no_file_among_members_of_0_3_0_and_the_old_binary_returns() {
    let mut cluster = start();
    let writer = Writer::start(&cluster.member("m1").direct(), 0);
    let (database, generation) =
        (cluster.postmaster("m1"), cluster.last_change()["generation"].take());

    cluster.stop("m2");
    assert_refusal_and_return(&mut cluster, "m2", "m1, w1", &[]);

    // The primary's database keeps running, and writes its own files.
    cluster.stop_agent("m1");
    writer.goes_on();
    let written = ["data", "log"].map(|name| cluster.member("m1").dir.join(name));
    assert_refusal_and_return(&mut cluster, "m1", "m2, w1", &written);
    writer.goes_on();
    assert_eq!(cluster.postmaster("m1"), database);
    assert_eq!(cluster.last_change()["generation"], generation);
    cluster.has_rows(&writer.stop());
}

/// The binary of the guard, which is the parent of the database.
fn guard_binary(cluster: &Cluster, name: &str) -> Option<PathBuf> {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.postmaster(name)?)).ok()?;
    let guard = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim();
    fs::read_link(format!("/proc/{guard}/exe")).ok()
}

#[test]
#[ignore = "needs release 0.3.0"]
fn stop_of_all_agents_loses_no_row_and_the_guards_of_0_3_0_renew_fence_promote_and_hold() {
    let mut cluster = start();
    let (writer, old) =
        (Writer::start(&cluster.member("m1").direct(), 0), Some(PROGRAM_0_3_0.binary()));
    let databases = |cluster: &Cluster| ["m1", "m2"].map(|name| cluster.postmaster(name).unwrap());
    let before = databases(&cluster);

    cluster.ok(&["maintenance", "on"]);
    for name in cluster.names() {
        cluster.stop_agent(&name);
        cluster.member_mut(&name).spec.binary = None;
        writer.goes_on();
    }
    cluster.run_site();
    wait_for_level(&cluster, CURRENT_LEVEL);
    cluster.ok(&["maintenance", "off"]);
    wait_for_sync_set(&cluster, 1);
    writer.goes_on();
    assert_eq!(databases(&cluster), before);
    assert_eq!(guard_binary(&cluster, "m1"), old);
    let mut rows = writer.stop();
    cluster.has_rows(&rows);

    // Without renewals the old guard stops the primary. The standby is promoted under its old guard.
    let writer = Writer::start(&cluster.member("m2").read_write(), 1_000_000);
    cluster.kill_agent("m1");
    cluster.primary_is("m2");
    assert_eq!(cluster.postmaster("m1"), None, "two primaries run");
    writer.goes_on();
    cluster.run("m1");
    cluster.until_healthy();
    cluster.ok(&["maintenance", "on"]);
    cluster.ok(&["maintenance", "off"]);
    assert_eq!(guard_binary(&cluster, "m2"), old);
    writer.goes_on();
    rows.extend(writer.stop());
    cluster.has_rows(&rows);
}

#[test]
#[ignore = "needs release 0.3.0"]
fn stored_parameter_that_keeps_ddl_local_is_ignored_and_reported() {
    let mut cluster = rig::cluster_with(&MARIADB, "group", PROGRAM_0_3_0.members([data("m1")]));
    let method = "SELECT @@global.wsrep_osu_method";
    cluster.ok(&["config", "set", "mariadb.wsrep_osu_method=RSU"]);
    wait_for_value(&cluster, "m1", method, "RSU");
    replace_binary(&mut cluster, "m1", None, |cluster| {
        cluster.until_condition(Condition::ParameterRefused, "wsrep_osu_method")
    });
    wait_for_value(&cluster, "m1", method, "TOI");
    let options = cluster.member("m1").dir.join("mariadb/sempre.cnf");
    assert!(!fs::read_to_string(options).unwrap().contains("RSU"));
    cluster.ok(&["config", "set", "mariadb.wsrep_osu_method="]);
    cluster.until_condition_ends(Condition::ParameterRefused);
}
