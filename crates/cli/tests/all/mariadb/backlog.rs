//! A standby that returns while many clients write, on a disk whose flushes take 20 ms.

use crate::{
    common::{
        cluster::{Cluster, Spec, data, witness},
        preload::Preload,
    },
    mariadb::{
        operations::{count_events, wait_for_value},
        rig::{MARIADB, Writer, cluster_with, has_rows},
    },
};

const WRITERS: i64 = 12;

fn until_synchronous(cluster: &Cluster, count: usize) {
    cluster.until(&format!("commits wait for {count} standbys"), |cluster| {
        let status = cluster.status_at("a")?;
        (status["sync"]["record"]["members"].as_array()?.len() == count).then_some(())
    });
}

#[test]
fn mariadb_standby_enters_the_sync_set_under_concurrent_writes() {
    let disk = Preload::slow_disk();
    let slow = |name| Spec { binary: Some(disk.binary()), ..data(name) };
    let members = vec![slow("a"), slow("b"), witness("w")];
    let mut cluster = cluster_with(&MARIADB, "standbys", members);
    cluster.stop("b");
    until_synchronous(&cluster, 0);
    let writers = Vec::from_iter((0..WRITERS).map(|n| Writer::only(&cluster, "a", n << 32)));
    writers[0].until_written(50);

    let removals = |cluster: &Cluster| count_events(cluster, "", "commits wait for 0 of {}");
    let before = removals(&cluster);
    cluster.run("b");
    until_synchronous(&cluster, 1);
    wait_for_value(&cluster, "b", "SELECT @@global.sync_relay_log", "1");
    writers[0].until_written(10);
    assert_eq!((before > 0, removals(&cluster)), (true, before), "b has left the set again");
    let written = Vec::from_iter(writers.into_iter().map(Writer::stop));
    cluster.kill_members(&["a"]);
    cluster.primary_is("b");
    for written in &written {
        has_rows(&cluster, "b", written);
    }
}
