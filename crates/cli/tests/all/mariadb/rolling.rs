//! Rolling restarts under a routed client.

use crate::mariadb::rig::{MARIADB, Writer, cluster_of, has_rows};

fn restarts_every_server(topology: &'static str) {
    let cluster = cluster_of(&MARIADB, topology, &["a", "b", "c"]);
    let before = cluster.status().unwrap();
    let writer = Writer::through(&cluster, "b", 0);
    writer.until_written(10);
    cluster.ok(&["restart", "--rolling"]);
    writer.until_written(10);
    let written = writer.stop_without_errors();
    let after = cluster.until_healthy();
    assert_ne!(after["primary"], "a");
    for (index, name) in ["a", "b", "c"].into_iter().enumerate() {
        let [old, new] = [&before, &after].map(|s| &s["members"][index]["database"]["pid"]);
        assert_ne!(old, new, "{name}");
        has_rows(&cluster, name, &written);
    }
}

#[test]
fn rolling_restart_of_standbys_causes_no_client_error() {
    restarts_every_server("standbys");
}

#[test]
fn rolling_restart_of_a_group_causes_no_client_error() {
    restarts_every_server("group");
}
