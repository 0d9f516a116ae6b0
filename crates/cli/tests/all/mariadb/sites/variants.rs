//! The longer tests of a pair of sites.

use super::{
    databases, fail_over, lose_primary_site, members, primary, return_old_site, saved_rows,
    switch_over_and_back, two_sites, until_equal,
};
use crate::{
    common::cluster::Cluster,
    mariadb::rig::{
        EngineSetup, MARIADB, Writer, administer, cluster, cluster_of, has_rows, log_end, mysql,
        purge_logs,
    },
};
use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt};

fn leader(site: &Cluster) -> String {
    site.until_following()["site"]["leader"].as_str().unwrap().to_owned()
}

fn until_streams(site: &Cluster, name: &str, from: &str) {
    site.until(&format!("{name} streams from {from}"), |site| {
        let status = site.status()?;
        let member = status["members"].as_array()?.iter().find(|m| m["name"] == name)?;
        (member["database"]["streaming_from"] == from).then_some(())
    });
}

/// Changes the primary of a site that warns of the unreachable other site.
fn switch_over_within(site: &Cluster) {
    let from = primary(site);
    until_streams(site, databases(site).find(|name| *name != from).unwrap(), &from);
    site.switchover(&[]);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_sessions_survive_a_site_switchover_and_back() {
    let make = mysql();
    let (east, west) = two_sites(&make, &["a1", "a2"], &["b1", "b2"]);
    switch_over_and_back(&make, &east, &west);
}

#[test]
fn mariadb_standby_site_survives_failovers_at_both_sites() {
    failovers_at_both_sites(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_standby_site_survives_failovers_at_both_sites() {
    failovers_at_both_sites(&mysql());
}

fn failovers_at_both_sites(make: &EngineSetup) {
    let (mut east, mut west) = two_sites(make, &["a1", "a2", "aw"], &["b1", "b2", "bw"]);
    let id = |site: &Cluster, name| administer(site, name, "SELECT @@server_id");
    let ids = [id(&east, "a1"), id(&east, "a2"), id(&west, "b1"), id(&west, "b2")];
    assert_eq!(BTreeSet::from(ids).len(), 4);
    // The other site cannot acknowledge a commit.
    let locked =
        administer(&east, "a1", "SHOW CREATE USER sempre_sync_b1; SHOW CREATE USER sempre_sync_b2");
    assert_eq!(locked.matches("ACCOUNT LOCK").count(), 2, "{locked}");
    let clients = administer(&east, "a1", "SHOW STATUS LIKE 'Rpl_semi_sync_%_clients'");
    assert!(clients.ends_with("\t1\n"), "{clients}");

    let writer = Writer::through(&east, "a2", 0);
    writer.until_written(20);
    east.kill_members(&["a1"]);
    east.primary_is("a2");
    writer.until_written(20);
    west.until_field("/site/other/leader", "a2");
    let first = leader(&west);
    let second = if first == "b1" { "b2" } else { "b1" };
    until_streams(&west, &first, "a2");
    until_streams(&west, second, &first);
    west.kill_members(&[&first]);
    until_streams(&west, second, "a2");
    writer.until_written(20);
    let written = writer.stop();
    east.run("a1");
    west.run(&first);
    east.until_healthy();
    until_streams(&west, &first, second);
    has_rows(&east, "a2", &written);
    until_equal(&east, &west);
}

#[test]
fn mariadb_site_that_missed_several_primaries_saves_what_diverged() {
    missed_primaries(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_site_that_missed_several_primaries_saves_what_diverged() {
    missed_primaries(&mysql());
}

fn missed_primaries(make: &EngineSetup) {
    let (mut east, mut west) = two_sites(make, &["a1", "a2"], &["b1", "b2"]);
    administer(&east, "a1", "INSERT INTO t.w VALUES (1)");
    west.refused(&["site", "failover", "--yes"], "SEMPRE-0013");
    lose_primary_site(&mut east, &mut west);
    // The positions of the new site pass those of the old one before its last primary begins.
    for rows in [10..15, 20..25] {
        let inserts: String = rows.map(|row| format!("INSERT INTO t.w VALUES ({row});")).collect();
        administer(&west, &primary(&west), &inserts);
        switch_over_within(&west);
    }
    return_old_site(&mut east, &west);

    // The failback follows a change of primary that the standby site has missed.
    east.kill_site();
    switch_over_within(&west);
    administer(&west, &primary(&west), "INSERT INTO t.w VALUES (30)");
    east.run_site();
    until_equal(&west, &east);
    east.until_following();
    west.until_healthy();
    assert_eq!(west.site(&["switchover", "--yes"])["epoch"], 3);
    west.until_following();
    assert_eq!(administer(&east, &primary(&east), "SELECT COUNT(*), MIN(id) FROM t.w"), "12\t1\n");
    until_equal(&east, &west);
    assert_eq!(east.events_of(&["rejoin"]).len(), 2);
}

#[test]
fn errant_transactions_of_a_mariadb_standby_leader_leave_all_members() {
    errant_leader(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn errant_transactions_of_a_mysql_standby_leader_leave_all_members() {
    errant_leader(&mysql());
}

fn errant_leader(make: &EngineSetup) {
    let (east, west) = two_sites(make, &["a1"], &["b1", "b2"]);
    let leader = leader(&west);
    let unlock = if make.name == "mysql" { "super_read_only" } else { "read_only" };
    administer(&west, &leader, &format!("SET GLOBAL {unlock} = 0; INSERT INTO t.w VALUES (66)"));
    // The primary is idle, so no conflict can reveal the transaction.
    until_equal(&east, &west);
    assert!(saved_rows(&west, &leader).contains(&66));
    administer(&east, "a1", "INSERT INTO t.w VALUES (1)");
    until_equal(&east, &west);
    west.until_following();
}

#[test]
fn purged_mariadb_logs_cause_a_clone_but_never_discard_diverged_commits() {
    purged_logs(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn purged_mysql_logs_cause_a_clone_but_never_discard_diverged_commits() {
    purged_logs(&mysql());
}

fn purged_logs(make: &EngineSetup) {
    let (mut east, mut west) = two_sites(make, &["a1"], &["b1"]);
    west.kill_site();
    administer(&east, "a1", "INSERT INTO t.w VALUES (1)");
    purge_logs(&east, "a1");
    west.run_site();
    until_equal(&east, &west);

    west.kill_site();
    administer(&east, "a1", "INSERT INTO t.w VALUES (-1)");
    purge_logs(&east, "a1");
    east.kill_site();
    west.run_site();
    fail_over(&west);
    east.run_site();
    east.until_status_says("no longer in its binary logs");
    assert_eq!(administer(&east, "a1", "SELECT id FROM t.w ORDER BY id"), "-1\n1\n");
    east.ok(&["reinit", "a1", "--yes"]);
    until_equal(&west, &east);
}

#[test]
fn mariadb_standby_with_errant_transactions_does_not_hold_up_a_site_failover() {
    let (mut east, west) = two_sites(&MARIADB, &["a1"], &["b1", "b2"]);
    let leader = leader(&west);
    let other = databases(&west).find(|name| *name != leader).unwrap();
    administer(&east, "a1", "INSERT INTO t.w VALUES (1)");
    until_equal(&east, &west);
    east.kill_site();
    administer(&west, other, "INSERT INTO t.w VALUES (66)");
    fail_over(&west);
    assert_eq!(primary(&west), leader);
    assert_eq!(administer(&west, &leader, "SELECT id FROM t.w"), "1\n");
    until_equal(&west, &west);
}

#[test]
fn group_cannot_have_a_standby_site() {
    let group = cluster_of(&MARIADB, "group", &["a"]);
    group.refused(&["site", "token"], "one primary with standbys");
}

#[test]
fn standby_site_of_another_mariadb_version_is_refused() {
    let east = cluster(&MARIADB, &["a1"]);
    let token = east.site_token();
    // `init` runs the server only to ask for its version.
    let bin = east.folder.path().join("bin");
    fs::create_dir(&bin).unwrap();
    for tool in ["mariadb-install-db", "mariadb", "mariadb-binlog", "mariadb-backup", "mbstream"] {
        fs::write(bin.join(tool), "").unwrap();
    }
    fs::write(bin.join("mariadbd"), "#!/bin/sh\necho 'mariadbd  Ver 99.1.0-MariaDB'\n").unwrap();
    fs::set_permissions(bin.join("mariadbd"), fs::Permissions::from_mode(0o755)).unwrap();
    let config = format!("[mariadb]\nbin_dir = \"{}\"", bin.display());
    let newer = Cluster::configure(members(&EngineSetup { config, ..MARIADB }, &["b1"]));
    let (code, _, error) = newer.at("b1", &["init", "--cluster", "west", "--standby-of", &token]);
    assert!(
        code != 0 && error.contains("SEMPRE-0052") && error.contains("MariaDB 99.1"),
        "{error}"
    );
    // The token is still valid.
    let west = Cluster::configure(members(&MARIADB, &["b1"]));
    west.ok_at("b1", &["init", "--cluster", "west", "--standby-of", &token]);
}

#[test]
fn mariadb_standby_site_catches_up_from_a_shared_repository() {
    let (east, mut west) = two_sites(&MARIADB, &["a1"], &["b1"]);
    east.share_repository(&west);
    // The archive has no transaction from before its start.
    east.until_flushed(1);
    west.kill_site();
    administer(&east, "a1", "INSERT INTO t.w VALUES (1)");
    east.ok(&["backup", "run"]);
    purge_logs(&east, "a1");
    administer(&east, "a1", "INSERT INTO t.w VALUES (2)");
    west.run_site();
    until_equal(&east, &west);
    let events = west.until("the rejoin is recorded", |west| {
        Some(west.events_of(&["rejoin"])).filter(|events| !events.is_empty())
    });
    let is_expected = |text: &String| text.ends_with("took them from the repository main");
    assert!(matches!(&events[..], [text] if is_expected(text)), "{events:?}");
}

#[test]
#[ignore = "needs MySQL"]
fn name_that_is_too_long_for_a_mysql_account_is_refused() {
    let (make, long) = (mysql(), "twenty-letters-named");
    let east = cluster(&make, &["a1"]);
    let west = Cluster::configure(members(&make, &[long]));
    let (site, join) = (east.site_token(), east.ok(&["token"]));
    for arguments in
        [&["init", "--cluster", "west", "--standby-of", &site][..], &["join", join.trim()]]
    {
        west.fails(long, arguments, "at most 19 characters");
    }
}

#[test]
fn mariadb_site_failover_keeps_the_archived_commits() {
    keeps_archived_commits(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_site_failover_keeps_the_archived_commits() {
    keeps_archived_commits(&mysql());
}

fn keeps_archived_commits(make: &EngineSetup) {
    let (mut east, mut west) = two_sites(make, &["a1", "a2"], &["b1", "b2"]);
    east.share_repository(&west);
    east.ok(&["backup", "run"]);
    administer(&east, "a1", "INSERT INTO t.w VALUES (1)");
    until_equal(&east, &west);
    west.kill_site();
    administer(&east, "a1", "INSERT INTO t.w VALUES (2)");
    switch_over_within(&east);
    administer(&east, "a2", "INSERT INTO t.w VALUES (3)");
    east.until_flushed(log_end(&east, make, "a2"));
    east.kill_site();
    west.run_site();
    fail_over(&west);
    let rows =
        administer(&west, &primary(&west), "INSERT INTO t.w VALUES (4); SELECT SUM(id) FROM t.w");
    assert_eq!(rows.trim(), "10");
    east.run_site();
    east.until_following();
    until_equal(&west, &east);
}
