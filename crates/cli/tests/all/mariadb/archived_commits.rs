//! Commits that only a repository has, when an operator gives up the primary.

use crate::{
    common::cluster::{Cluster, data, witness},
    mariadb::rig::{MARIADB, administer, cluster_with, log_end},
};
use std::{fs, path::PathBuf};

const ROWS: &str = "SELECT COUNT(*) FROM t.w";

/// A stopped cluster whose standby `b` lacks an archived row, and the repository's directory.
fn with_archived_row() -> (Cluster, PathBuf) {
    let mut cluster = cluster_with(&MARIADB, "standbys", vec![data("a"), data("b"), witness("w")]);
    let repository = cluster.add_repository();
    cluster.ok(&["backup", "run"]);
    cluster.kill_members(&["b"]);
    cluster.until_field("/sync/record/k", 0);
    administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
    cluster.until_flushed(log_end(&cluster, &MARIADB, "a"));
    cluster.kill_members(&["a", "w"]);
    (cluster, repository)
}

#[test]
fn recover_replays_the_transactions_that_only_the_repository_has() {
    let (mut cluster, _) = with_archived_row();
    cluster.exits("b", &["recover", "--yes"], 0, "sempre restore --repository main --timeline");
    cluster.run("b");
    cluster.primary_is("b");
    assert_eq!(administer(&cluster, "b", ROWS), "1\n");
}

#[test]
fn transactions_of_an_abandoned_timeline_are_named_afterwards() {
    let (mut cluster, repository) = with_archived_row();
    let aside = repository.with_extension("aside");
    fs::rename(&repository, &aside).unwrap();
    cluster.exits("b", &["recover", "--yes"], 0, "repository main could not be checked");
    cluster.run("b");
    cluster.primary_is("b");
    assert_eq!(administer(&cluster, "b", ROWS), "0\n");

    fs::rename(&aside, &repository).unwrap();
    cluster.until_event("which the primary lacks; `sempre restore --repository main --timeline");
}
