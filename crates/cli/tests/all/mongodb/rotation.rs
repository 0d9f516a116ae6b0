//! The rotation of secrets in a MongoDB cluster.

use crate::{
    common::cluster::data,
    mongodb::rig::{Load, READ_WRITE, eval, password, primary, start, successor, tls, uri},
};

#[test]
#[ignore = "needs MongoDB"]
fn rotation_replaces_all_but_the_key_of_the_replica_set() {
    let mut cluster = start(vec![data("a"), data("b"), data("c")]);
    let (code, _, err) = cluster.at("a", &["rotate", "--yes"]);
    assert!(code != 0 && err.contains("replication-password cannot be replaced"), "{err}");

    cluster.ok(&["rotate", "token", "ca", "--prepare"]);
    let load = Load::start(&(uri(&cluster, "c", READ_WRITE) + &tls(&cluster)));
    cluster.ok(&["rotate", "--yes"]);
    load.finish();

    let (old_uri, old) = (uri(&cluster, "c", READ_WRITE), password(&cluster));
    cluster.ok(&["rotate", "admin-password", "--yes"]);
    assert_ne!(password(&cluster), old);
    let count = "app.counters.count_documents({})";
    assert!(eval(&old_uri, count).unwrap_err().contains("Authentication failed"));
    let first = primary(&cluster);
    cluster.kill_members(&[&first]);
    let next = successor(&cluster, &first);
    eval(&(uri(&cluster, &next, READ_WRITE) + &tls(&cluster)), count).unwrap();
    cluster.run(&first);
    cluster.until_healthy();
}
