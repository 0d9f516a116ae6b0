//! Stores that become unsuitable after `set`.

use super::{SET, paired, stays_standby, until_paired};
use crate::common::cluster::{Cluster, data};
use sempre_model::Condition;
use sempre_test_support::s3::Behaviour;
use std::{fs, os::unix::fs::PermissionsExt, process::Command};

#[test]
fn no_member_wins_in_a_store_that_has_begun_to_ignore_conditions() {
    let (mut cluster, bucket) = paired();
    bucket.server.behave(Behaviour { ignores_conditions: true, ..Behaviour::default() });
    cluster.kill_members(&["a"]);
    stays_standby(&cluster, "b", "its claim failed");
    cluster.until_warning("ignores the conditions");
}

#[test]
fn revoked_key_is_replaced_without_the_other_member() {
    let (mut cluster, bucket) = paired();
    bucket.server.behave(Behaviour { required_token: Some("new"), ..Behaviour::default() });
    cluster.kill_members(&["a"]);
    stays_standby(&cluster, "b", "its claim failed");
    let file = cluster.folder.path().join("s3-credentials");
    fs::write(&file, fs::read_to_string(&file).unwrap() + "aws_session_token = new\n").unwrap();
    cluster.ok(&["backup", "credentials", "--s3-credentials", file.to_str().unwrap()]);
    cluster.primary_is("b");
}

fn sh(cluster: &Cluster, script: &str) {
    assert!(
        Command::new("sh")
            .args(["-ec", script])
            .current_dir(&cluster.folder)
            .status()
            .unwrap()
            .success(),
        "{script}"
    );
}

#[test]
#[ignore = "needs root"]
fn copy_of_a_directory_on_one_member_is_noticed() {
    let mut cluster = Cluster::start(vec![data("a"), data("b")], &[]);
    let [dir, wrapper] = ["shared", "on-copy"].map(|name| cluster.folder.path().join(name));
    sh(&cluster, "mkdir -m 777 shared");
    cluster.ok(&["backup", "init", "main", "--dir", dir.to_str().unwrap()]);
    cluster.ok(&SET);
    until_paired(&cluster);
    cluster.kill_members(&["a", "b"]);
    sh(&cluster, "cp -a shared shared.copy");
    let (dir, binary) = (dir.display(), crate::common::binary());
    fs::write(
        &wrapper,
        format!(
            "#!/bin/sh\nexec unshare -m sh -ec 'mount --bind {dir}.copy {dir}; exec \"$0\" \"$@\"' \
         {binary} \"$@\"\n"
        ),
    )
    .unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
    cluster.member_mut("b").spec.binary = Some(wrapper);
    cluster.run("a");
    cluster.run("b");
    // A member compares its store only with one that it hears.
    let is_heard =
        |member: &serde_json::Value| member["state"] != "silent" && member["state"] != "never seen";
    for member in ["a", "b"] {
        cluster.until("the members hear each other", |cluster| {
            let status = cluster.status_at(member).filter(|it| it["answered_by"] == member)?;
            let hears_all = status["members"].as_array()?.iter().all(is_heard);
            (hears_all && status["raft"]["quorum"] == true).then_some(())
        });
    }
    cluster.fails("a", &["tie-breaker", "check"], "different copies");
    cluster.until_warning("different copies");
    cluster.refused(&SET, "the members have different stores");
    // At least one member can no longer claim, even after a restart.
    sh(&cluster, "test $(ls shared*/tie/*/anchor | wc -l) -lt 2");
}

#[test]
fn second_winner_stops_when_it_meets_the_first() {
    let (mut cluster, _bucket) = paired();
    cluster.kill_members(&["a", "b"]);
    sh(&cluster, "cp -a s3/bucket/here saved");
    cluster.run("a");
    cluster.until_condition(Condition::OnlyVoter, "a is the only voter");
    cluster.kill_members(&["a"]);
    sh(&cluster, "rm -r s3/bucket/here; mv saved s3/bucket/here");
    cluster.run("b");
    cluster.primary_is("b");
    cluster.run("a");
    cluster.until_logged("b", "but a has continued the cluster");
    assert_eq!(cluster.postmaster("b"), None);
}
