//! Commits that wait for an acknowledgement.

use crate::{
    common::cluster::data,
    mariadb::rig::{MARIADB, Writer, cluster_with, has_rows},
};
use sempre_model::Condition;

#[test]
fn commits_that_no_connected_standby_acknowledges_are_reported() {
    let members = vec![data("a"), data("b"), data("c").tags("no_sync = true")];
    let mut cluster = cluster_with(&MARIADB, "standbys", members);
    cluster.ok(&["config", "set", "strict=true"]);
    let writer = Writer::only(&cluster, "a", 1);
    writer.goes_on(10);
    cluster.stop("b");
    cluster.until_condition(Condition::StatementsBlocked, "a/commits");
    cluster.run("b");
    cluster.until_healthy();
    writer.goes_on(10);
    has_rows(&cluster, "b", &writer.stop());
}
