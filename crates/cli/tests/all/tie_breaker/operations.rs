//! The other commands on a cluster with a tie-breaker.

use super::{paired, stays_standby, until_paired};
use crate::{
    common::{cluster::witness, demo::Demo, sempre},
    upgrade::rolling::start_writer,
};
use sempre_model::Condition;
use std::{fs, process::Command};

#[test]
fn third_member_joins_and_leaves_without_a_restart_of_the_primary() {
    let (mut cluster, _bucket) = paired();
    let (writer, database) = (start_writer(&cluster), cluster.postmaster("a"));

    cluster.place(witness("c"));
    cluster.join("c");
    assert_eq!(cluster.until_healthy()["tie_breaker"]["state"], "unused");
    cluster.refused(&super::SET, "is for two voters");
    cluster.ok(&["remove", "--yes", "c"]);
    until_paired(&cluster);
    assert_eq!(cluster.postmaster("a"), database);
    assert!(!cluster.ok(&["events"]).contains("does not renew the lease"));
    cluster.kill_members(&["a", "c"]);
    cluster.primary_is("b");
    writer.goes_on();
    cluster.has_rows(&writer.stop());
}

#[test]
fn maintenance_a_pause_and_a_rolling_restart_keep_their_meaning() {
    let (mut cluster, _bucket) = paired();
    let writer = start_writer(&cluster);
    cluster.ok(&["maintenance", "on"]);
    cluster.stop_agent("a");
    stays_standby(&cluster, "b", "paused or in maintenance mode");
    writer.goes_on();
    cluster.kill_members(&["a"]);
    cluster.ok(&["maintenance", "off", "--force"]);
    cluster.primary_is("b");
    cluster.run("a");
    until_paired(&cluster);

    cluster.ok(&["pause"]);
    cluster.kill_members(&["b"]);
    stays_standby(&cluster, "a", "paused or in maintenance mode");
    cluster.ok(&["resume"]);
    cluster.primary_is("a");
    cluster.run("b");
    until_paired(&cluster);

    cluster.ok(&["restart", "--rolling"]);
    until_paired(&cluster);
    writer.goes_on();
    cluster.has_rows(&writer.stop());
}

#[test]
fn recover_claims_the_tie_breaker_and_keeps_it() {
    let (mut cluster, _bucket) = paired();
    cluster.kill_members(&["a", "b"]);
    cluster.ok_at("b", &["recover", "--yes"]);
    cluster.run("a");
    stays_standby(&cluster, "a", "the other member has continued");
    cluster.kill_members(&["a"]);
    fs::remove_dir_all(&cluster.member("a").dir).unwrap();
    cluster.run("b");
    cluster.primary_is("b");
    cluster.join("a");
    until_paired(&cluster);
}

#[test]
fn demo_shows_a_takeover() {
    let demo =
        Demo::with_default_timers(&mut sempre(), "demo", &["--members", "2", "--tie-breaker"]);
    demo.console_shows("", "Tie-breaker main: ready");
    let suggested = demo.ready["commands"]
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["title"].to_string().contains("tie-breaker"));
    assert!(
        Command::new("sh")
            .args(["-c", suggested.unwrap()["command"].as_str().unwrap()])
            .status()
            .unwrap()
            .success()
    );
    demo.console_shows("", "Accepting writes on m2");
    demo.console_shows("", "Survives the loss of any member");
}

#[test]
fn clean_stops_in_quick_succession_need_no_repository() {
    let (mut cluster, bucket) = super::paired_with(&["--stop-database"]);
    let writer = start_writer(&cluster);
    bucket.server.always(Some(sempre_test_support::s3::Fault::Busy));
    let until_synchronous = |cluster: &crate::common::cluster::Cluster| {
        cluster.until_status("commits wait for the standby", |it| {
            it["sync"]["record"]["k"] == 1 && it["raft"]["voters"] == 2
        })
    };
    for (stopped, other) in [("b", "a"), ("a", "b")] {
        cluster.stop_agent(stopped);
        cluster.until_condition(Condition::OnlyVoter, &format!("{other} is the only voter"));
        cluster.primary_is(other);
        writer.goes_on();
        cluster.until_silent(stopped);
        cluster.refused(
            &["failover", "--to", stopped, "--allow-data-loss", "--yes"],
            "is unreachable",
        );
        cluster.run(stopped);
        until_synchronous(&cluster);
    }
    // The winner does not come to depend on a repository that the standby cannot use.
    cluster.until_condition(Condition::TieBreakerFailing, "a cannot use the tie-breaker");
    cluster.kill_members(&["a"]);
    cluster.until_condition(Condition::OnlyVoter, "b is the only voter");
    writer.goes_on();
    cluster.has_rows(&writer.stop());
}

#[test]
fn recover_on_the_loser_stops_the_winner() {
    let (mut cluster, _bucket) = paired();
    cluster.kill_members(&["b"]);
    cluster.until_condition(Condition::OnlyVoter, "a is the only voter");
    cluster.kill_members(&["a"]);
    cluster.ok_at("b", &["recover", "--yes"]);
    cluster.run("a");
    cluster.until_logged("a", "but b has continued the cluster");
    cluster.kill_members(&["a"]);
    cluster.run("b");
    assert!(cluster.primary_is("b")["tie_breaker"].is_null());
    cluster.ok(&["backup", "detach", "main", "--yes"]);
}

#[test]
fn restore_in_place_from_a_distant_bucket_keeps_the_tie_breaker() {
    let (mut cluster, bucket) = paired();
    let rows = start_writer(&cluster).stop();
    cluster.ok(&["backup", "run"]);
    let latency = std::time::Duration::from_millis(200);
    bucket.server.behave(sempre_test_support::s3::Behaviour { latency, ..Default::default() });
    cluster.ok(&["restore", "--in-place", "--to-latest", "--yes"]);
    until_paired(&cluster);
    cluster.kill_members(&["b"]);
    cluster.primary_is("a");
    cluster.has_rows(&rows);
}

#[test]
fn switchover_to_a_new_clone_waits_for_the_archiver() {
    let (cluster, bucket) = paired();
    cluster.ok(&["backup", "run"]);
    let archived =
        || cluster.status().and_then(|it| it["repositories"][0]["archive"]["flushed"].as_u64());
    bucket.server.always(Some(sempre_test_support::s3::Fault::Code(403)));
    cluster.write_local("a", 100);
    cluster.ok(&["reinit", "--wait", "--yes", "b"]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            cluster.until_logged("a", "the switchover waits for an archiver");
            let change = cluster.last_change();
            bucket.server.always(None);
            assert_eq!(change["primary"], "a", "the switchover did not wait");
        });
        cluster.switchover(&[]);
    });
    let promoted_at = cluster.last_change()["lsn"].as_u64().unwrap();
    cluster.until("the new timeline is archived", |_| archived().filter(|it| *it > promoted_at));
    cluster.ok(&["backup", "verify"]);
}
