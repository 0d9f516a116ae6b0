//! Two members with a bucket as their tie-breaker.

mod failures;
mod operations;
mod refusals;
mod smoke;
mod stores;

use crate::common::{
    bucket::Bucket,
    cluster::{Cluster, Spec, data},
};

const SET: [&str; 3] = ["tie-breaker", "set", "main"];

/// The primary `a` and the standby `b`, with the repository `main` but without a tie-breaker.
fn two_members(run_options: &'static [&'static str]) -> (Cluster, Bucket) {
    let cluster = Cluster::start(
        ["a", "b"].map(|name| Spec { run_options, ..data(name) }).into(),
        &["startup_grace_ms=4s"],
    );
    let bucket = Bucket::init(&cluster);
    (cluster, bucket)
}

fn paired() -> (Cluster, Bucket) {
    paired_with(&[])
}

fn paired_with(run_options: &'static [&'static str]) -> (Cluster, Bucket) {
    let (cluster, bucket) = two_members(run_options);
    cluster.ok(&SET);
    until_paired(&cluster);
    (cluster, bucket)
}

fn until_paired(cluster: &Cluster) {
    for member in ["a", "b"] {
        cluster.until("either member may fail", |cluster| {
            cluster.status_at(member).filter(|it| {
                it["tie_breaker"]["state"] == "ready" && it["survives"]["any_member"] == true
            })
        });
    }
}

/// The status has no answer while the lease of the primary is not confirmed.
fn survives_any_member(cluster: &Cluster) -> bool {
    cluster.until("the status has an answer", |it| it.status()?["survives"]["any_member"].as_bool())
}

/// Waits until the only running member says why it does not continue.
fn stays_standby(cluster: &Cluster, member: &str, why: &str) {
    let status = cluster.until_condition(sempre_model::Condition::TieBreakerWaiting, why);
    assert_eq!(
        (&status["raft"]["voters"], &status["tie_breaker"]["state"]),
        (&2.into(), &"waiting".into())
    );
    cluster.refuses_write(member, "insert into w values (-1)");
}
