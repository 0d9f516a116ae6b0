//! Rolling upgrades of a running cluster under writes.

use crate::{
    common::{
        cluster::{Cluster, data, witness},
        writer::Writer,
    },
    upgrade::released::{
        CURRENT_LEVEL, POLICY, Release, V0_1_0, V0_2_0, V0_3_0, replace_binary, upgrade,
        wait_for_level, wait_for_sync_set,
    },
};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// Writes through the router of the first member that answers.
pub fn start_writer(cluster: &Cluster) -> Writer {
    let routers: Vec<_> =
        cluster.members.iter().map(|m| format!("{}:{}", m.address, m.port + 1)).collect();
    Writer::start(&format!("postgresql://postgres@{}/postgres", routers.join(",")), 0)
}

/// Kills everything on the primary, and starts it again after the failover. Returns the new primary.
fn fail_over(cluster: &mut Cluster, primary: &str, writer: &Writer) -> String {
    wait_for_sync_set(cluster, 2);
    cluster.kill_members(&[primary]);
    let successor = cluster.until_successor(primary);
    writer.goes_on();
    cluster.run(primary);
    cluster.until_healthy();
    successor
}

/// At `asked`, the level is 1, and a command of level 2 names exactly the members in `old`.
fn assert_mixed(cluster: &Cluster, asked: &str, old: &[&str]) {
    assert_eq!(cluster.status_at(asked).unwrap()["feature_level"], 1);
    let error = cluster.exits(asked, &["maintenance", "on"], 3, "feature level 2");
    for name in cluster.members.iter().map(|member| member.spec.name.as_str()) {
        assert_eq!(error.contains(name), old.contains(&name), "{name}: {error}");
    }
}

/// The content of every regular file below `directory`.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else if path.is_file() {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

fn assert_downgrade_is_refused(cluster: &mut Cluster, name: &str) {
    cluster.stop(name);
    let before = files(&cluster.member(name).dir);
    cluster.member_mut(name).spec.binary = Some(V0_1_0.binary());
    for command in [["run", "--stop-with-input"], ["recover", "--yes"]] {
        cluster.fails(name, &command, "needs a newer sempre");
    }
    assert!(files(&cluster.member(name).dir) == before, "the member directory was changed");
    cluster.member_mut(name).spec.binary = None;
    cluster.run(name);
    cluster.until_healthy();
}

fn assert_old_binary_cannot_join(cluster: &mut Cluster) {
    let token = cluster.ok(&["token"]);
    cluster.place(V0_1_0.member(data("m4")));
    cluster.fails("m4", &["join", token.trim()], "feature level");
    assert_eq!(cluster.until_healthy()["members"].as_array().unwrap().len(), 3);
}

#[test]
#[ignore = "needs release 0.1.0"]
fn upgrade_from_0_1_0_with_failovers_between_versions_loses_no_row() {
    let mut cluster = Cluster::start(V0_1_0.members(["m1", "m2", "m3"].map(data)), &POLICY);
    let writer = start_writer(&cluster);

    upgrade(&mut cluster, "m2");
    assert_mixed(&cluster, "m2", &["m1", "m3"]);

    // An old member takes over from the new one.
    wait_for_sync_set(&cluster, 2);
    cluster.switchover(&["--to", "m2"]);
    cluster.primary_is("m2");
    writer.goes_on();
    let last_old = fail_over(&mut cluster, "m2", &writer);

    // A new member takes over from the last old one, which rejoins as a standby.
    upgrade(&mut cluster, if last_old == "m1" { "m3" } else { "m1" });
    let primary = fail_over(&mut cluster, &last_old, &writer);
    assert_mixed(&cluster, &primary, &[&last_old]);

    // The old member reads the policy that a new one wrote.
    cluster.ok_at(&primary, &["config", "set", "lease_ttl_ms=9s"]);
    cluster.until("the old member has the policy", |cluster| {
        let status = cluster.status_at(&last_old)?;
        (status["answered_by"] == last_old && status["lease"]["ttl_ms"] == 9_000).then_some(())
    });

    upgrade(&mut cluster, &last_old);
    wait_for_level(&cluster, CURRENT_LEVEL);
    assert_downgrade_is_refused(&mut cluster, &last_old);
    writer.goes_on();
    cluster.has_rows(&writer.stop());
    assert_old_binary_cannot_join(&mut cluster);
}

#[test]
#[ignore = "needs release 0.2.0"]
fn upgrade_from_0_2_0_with_failovers_and_a_downgrade_loses_no_row() {
    upgrade_with_failovers_and_a_downgrade(V0_2_0);
}

#[test]
#[ignore = "needs release 0.3.0"]
fn upgrade_from_0_3_0_with_failovers_and_a_downgrade_loses_no_row() {
    upgrade_with_failovers_and_a_downgrade(V0_3_0);
}

fn upgrade_with_failovers_and_a_downgrade(release: Release) {
    let mut cluster = Cluster::start(release.members(["m1", "m2", "m3"].map(data)), &POLICY);
    wait_for_level(&cluster, release.level);
    let writer = start_writer(&cluster);

    // The old agent holds the lease, and the new one takes it over.
    let generation = cluster.last_change()["generation"].clone();
    upgrade(&mut cluster, "m1");
    assert_eq!(cluster.last_change()["generation"], generation);

    // An old member takes over from the new one, and a new one from the last old one.
    let last_old = fail_over(&mut cluster, "m1", &writer);
    upgrade(&mut cluster, if last_old == "m2" { "m3" } else { "m2" });
    let primary = fail_over(&mut cluster, &last_old, &writer);

    // The feature level has not risen yet, so the old binary can return and can join.
    replace_binary(&mut cluster, &primary, Some(release), Cluster::until_healthy);
    cluster.place(release.member(data("m4")));
    cluster.join("m4");
    cluster.until("m4 streams", |cluster| {
        (cluster.until_healthy()["members"].as_array()?.len() == 4).then_some(())
    });

    // With the last upgrade, the standbys keep their names and their slots.
    for name in [&last_old, &primary, "m4"] {
        upgrade(&mut cluster, name);
    }
    wait_for_level(&cluster, CURRENT_LEVEL);
    let migrated = "select count(*) from pg_stat_replication join pg_replication_slots \
        on active_pid = pid where 'sempre_' || application_name = slot_name";
    cluster.until("every standby streams as its first incarnation", |cluster| {
        cluster.try_sql(&primary, migrated).ok().filter(|count| count == "3")
    });
    fail_over(&mut cluster, &primary, &writer);
    writer.goes_on();
    cluster.has_rows(&writer.stop());
}

/// The binary of the guard, which is the parent of the database.
fn guard_binary(cluster: &Cluster, name: &str) -> Option<PathBuf> {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.postmaster(name)?)).ok()?;
    let guard = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim();
    fs::read_link(format!("/proc/{guard}/exe")).ok()
}

/// Upgrades every agent, and fails over to m2. Its database stays under the old guard.
fn promote_through_old_guard(release: Release) -> (Cluster, Writer) {
    let members = [data("m1"), data("m2"), witness("w1")];
    let mut cluster = Cluster::start(release.members(members), &POLICY);
    let writer = start_writer(&cluster);
    let old = Some(release.binary());

    for name in ["w1", "m2", "m1"] {
        upgrade(&mut cluster, name);
    }
    wait_for_level(&cluster, CURRENT_LEVEL);
    cluster.primary_is("m1");
    assert_eq!(guard_binary(&cluster, "m1"), old);

    // Without renewals the old guard stops the primary. The standby is promoted under its old guard.
    wait_for_sync_set(&cluster, 1);
    cluster.kill_agent("m1");
    cluster.primary_is("m2");
    assert_eq!(cluster.postmaster("m1"), None, "two primaries run");
    assert_eq!(guard_binary(&cluster, "m2"), old);
    writer.goes_on();
    cluster.run("m1");
    cluster.until_healthy();
    (cluster, writer)
}

#[test]
#[ignore = "needs release 0.2.0"]
fn new_agent_renews_fences_promotes_and_holds_through_guard_of_0_2_0() {
    promote_and_hold_through_old_guard(V0_2_0);
}

#[test]
#[ignore = "needs release 0.3.0"]
fn new_agent_renews_fences_promotes_and_holds_through_guard_of_0_3_0() {
    promote_and_hold_through_old_guard(V0_3_0);
}

fn promote_and_hold_through_old_guard(release: Release) {
    let (cluster, writer) = promote_through_old_guard(release);
    cluster.ok(&["maintenance", "on"]);
    cluster.ok(&["maintenance", "off"]);
    assert_eq!(guard_binary(&cluster, "m2"), Some(release.binary()));
    writer.goes_on();
    cluster.has_rows(&writer.stop());
}

#[test]
#[ignore = "needs release 0.1.0"]
fn new_agent_renews_fences_and_promotes_through_guard_of_0_1_0() {
    let (cluster, writer) = promote_through_old_guard(V0_1_0);

    // Maintenance mode needs the new guard, which a restart of the database brings.
    let error = cluster.refused(&["maintenance", "on"], "older release");
    assert!(error.contains("sempre restart m2"), "{error}");
    cluster.ok(&["restart", "m2"]);
    cluster.primary_is("m2");
    assert!(guard_binary(&cluster, "m2").is_some_and(|binary| binary != V0_1_0.binary()));
    cluster.ok(&["maintenance", "on"]);
    cluster.ok(&["maintenance", "off"]);
    writer.goes_on();
    cluster.has_rows(&writer.stop());
}
