//! The rotation of secrets in a MongoDB cluster.

use crate::{
    common::cluster::data,
    mongodb::rig::{Load, READ_WRITE, eval, fails, password, start, tls, uri},
};

#[test]
#[ignore = "needs MongoDB"]
fn rotation_replaces_all_but_the_key_of_the_replica_set() {
    let mut cluster = start(vec![data("a"), data("b"), data("c")]);
    cluster.fails("a", &["rotate", "--yes"], "replication-password cannot be replaced");

    cluster.ok(&["rotate", "token", "ca", "--prepare"]);
    let load = Load::start(&(uri(&cluster, "c", READ_WRITE) + &tls(&cluster)));
    cluster.ok(&["rotate", "--yes"]);
    load.finish();

    let (old_uri, old) = (uri(&cluster, "c", READ_WRITE), password(&cluster));
    cluster.ok(&["rotate", "admin-password", "--yes"]);
    assert_ne!(password(&cluster), old);
    let count = "app.counters.count_documents({})";
    fails(&old_uri, count, "Authentication failed");
    let first = cluster.until_primary();
    cluster.kill_members(&[&first]);
    let next = cluster.until_successor(&first);
    eval(&(uri(&cluster, &next, READ_WRITE) + &tls(&cluster)), count).unwrap();
    cluster.run(&first);
    cluster.until_healthy();
}
