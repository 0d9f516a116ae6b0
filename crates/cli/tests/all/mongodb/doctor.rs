//! `sempre doctor` with MongoDB.

use crate::{
    common::{
        cluster::{Cluster, data},
        doctor::passes_before_and_after_init,
    },
    mongodb::rig,
};

#[test]
#[ignore = "needs MongoDB: scripts/mongodb.sh installs it"]
fn doctor_checks_a_mongodb_member() {
    let mut cluster = Cluster::configure(vec![data("m1")]);
    passes_before_and_after_init(&mut cluster, ("mongodb", "MongoDB"), |cluster| {
        rig::init(cluster);
    });
}
