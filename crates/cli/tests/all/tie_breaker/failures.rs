//! The loss of a member, and failures in which the other must not win.

use super::{SET, paired, stays_standby, until_paired};
use crate::{
    common::{bucket::Bucket, cluster::Cluster, copy_dir, http_get, writer::Writer},
    upgrade::rolling::start_writer,
};
use sempre_model::Condition;
use sempre_test_support::s3::Fault;
use std::{fs, thread::sleep, time::Duration};

/// Commits a row that only `a` has.
fn commit_alone(cluster: &Cluster, row: i64) {
    cluster.until_condition(Condition::OnlyVoter, "a is the only voter");
    cluster.primary_is("a");
    cluster.sql("a", &format!("insert into w values ({row})"));
}

/// Kills the machine of `a`. The winner `b` then no longer needs the bucket.
pub fn b_serves_alone(cluster: &mut Cluster, bucket: &Bucket, writer: &Writer) {
    cluster.kill_members(&["a"]);
    cluster.primary_is("b");
    cluster.until_condition(Condition::OnlyVoter, "b is the only voter");
    assert!(!super::survives_any_member(cluster));
    bucket.server.always(Some(Fault::Busy));
    writer.goes_on();
    let console = http_get(&cluster.member("b").rest(), "/ui").unwrap();
    assert!(console.contains("Does not survive the loss of b: it is the only voter"), "{console}");
    bucket.server.always(None);
}

#[test]
fn either_member_serves_alone_and_the_other_rejoins() {
    let (mut cluster, bucket) = paired();
    let writer = start_writer(&cluster);
    // The lost member is first the primary, then the standby.
    for _ in 0..2 {
        b_serves_alone(&mut cluster, &bucket, &writer);
        cluster.run("a");
        until_paired(&cluster);
    }
    cluster.has_rows(&writer.stop());
}

#[test]
fn loser_does_not_replace_a_dead_winner_even_if_the_claims_vanish() {
    let (mut cluster, _bucket) = paired();
    cluster.ok(&["backup", "run"]);
    cluster.kill_members(&["b"]);
    commit_alone(&cluster, 1);
    cluster.ok(&["backup", "prune", "--yes"]);
    cluster.kill_members(&["a"]);
    cluster.run("b");
    stays_standby(&cluster, "b", "the other member has continued");
    cluster.kill_members(&["b"]);
    assert!(cluster.at("b", &["recover"]).2.contains("the other member has won the tie-breaker"));

    fs::remove_dir_all(cluster.folder.path().join("s3/bucket/here/tie")).unwrap();
    cluster.run("b");
    stays_standby(&cluster, "b", "its claim failed");
    cluster.run("a");
    cluster.primary_is("a");
    cluster.until_warning("lifecycle rule");
    cluster.ok(&SET);
    until_paired(&cluster);
    cluster.has_rows(&[1]);
}

#[test]
fn expired_key_shows_and_stops_writes_only_with_a_lost_member() {
    let (mut cluster, bucket) = paired();
    let writer = start_writer(&cluster);
    cluster.ok(&["tie-breaker", "check"]);
    cluster.until("the requests of the pairing have ended, and no others follow", |_| {
        sleep(Duration::from_secs(6));
        bucket.server.take_log().iter().all(|it| !it.uri.contains("tie")).then_some(())
    });

    bucket.server.always(Some(Fault::Code(403)));
    cluster.until_condition(Condition::TieBreakerFailing, "b cannot use the tie-breaker");
    assert!(!super::survives_any_member(&cluster));
    cluster.fails("a", &["tie-breaker", "check"], "SEMPRE-0071");
    writer.goes_on();
    cluster.kill_members(&["a"]);
    stays_standby(&cluster, "b", "its claim failed");
    // The claim is stored, but its answer is lost.
    bucket.server.faults([Fault::DoneBusy; 8]);
    bucket.server.always(None);
    cluster.primary_is("b");
    writer.goes_on();
    cluster.has_rows(&writer.stop());
}

#[test]
fn standby_outside_the_sync_set_wins_only_if_an_operator_accepts_the_loss() {
    let (mut cluster, _bucket) = paired();
    cluster.stop("b");
    cluster.member_mut("b").spec.tags = "no_sync = true".into();
    cluster.rewrite_config("b");
    cluster.run("b");
    cluster.until("b votes outside the sync set", |cluster| {
        cluster.status_at("b").filter(|it| {
            it["answered_by"] == "b"
                && it["tie_breaker"]["state"] == "ready"
                && it["sync"]["record"]["k"] == 0
        })
    });
    cluster.kill_members(&["a"]);
    stays_standby(&cluster, "b", "b may lack acknowledged commits");
    cluster.ok(&["failover", "--to", "b", "--allow-data-loss", "--yes"]);
    cluster.primary_is("b");
}

#[test]
fn member_from_a_snapshot_neither_claims_an_old_pairing_nor_stays_the_only_voter() {
    let (mut cluster, bucket) = paired();
    let [a, b, old_a, old_b] =
        ["a", "b", "old-a", "old-b"].map(|it| cluster.folder.path().join(it));
    cluster.kill_members(&["a", "b"]);
    copy_dir(&b, &old_b);
    cluster.run("b");
    cluster.run("a");
    until_paired(&cluster);
    cluster.kill_members(&["b"]);
    commit_alone(&cluster, 1);
    cluster.kill_members(&["a"]);
    copy_dir(&a, &old_a);
    copy_dir(&old_b, &b);
    cluster.run("b");
    stays_standby(&cluster, "b", "the other member has continued");

    cluster.run("a");
    until_paired(&cluster);
    cluster.sql("a", "insert into w values (2)");
    cluster.kill_members(&["a"]);
    cluster.primary_is("b");
    cluster.ok(&["tie-breaker", "check"]);
    // First the other member tells it, then the repository.
    for refusals in [1, 2] {
        bucket.server.always((refusals == 1).then_some(Fault::Busy));
        copy_dir(&old_a, &a);
        cluster.run("a");
        cluster.until("a stops", |cluster| {
            (cluster.member("a").log().matches("but b has continued the cluster").count()
                == refusals)
                .then_some(())
        });
        assert_eq!(cluster.postmaster("a"), None);
        cluster.kill_members(&["a", "b"]);
    }
    cluster.run("b");
    cluster.primary_is("b");
    assert_eq!(
        cluster.sql("b", "insert into w values (3); select sum(id) from w").lines().last(),
        Some("6")
    );
}
