//! Member tags: promotion priority, cascading replication and load balancing.

use crate::common::{
    cluster::{Cluster, data, query},
    writer::Writer,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The upstream of a member.
fn upstream(status: &Value, name: &str) -> Value {
    let members = status["members"].as_array().unwrap();
    members.iter().find(|m| m["name"] == name).unwrap()["database"]["streaming_from"].clone()
}

/// Waits until both databases report that a member streams from `from`.
fn streams(cluster: &Cluster, name: &str, from: &str) {
    cluster.until(&format!("{name} streams from {from}"), |cluster| {
        let sql = "select string_agg(application_name, ' ') from pg_stat_replication";
        let attached = cluster.try_sql(from, sql).ok()?;
        let receives = "select status from pg_stat_wal_receiver";
        let received = cluster.try_sql(name, receives).ok()?;
        (attached.split(' ').any(|who| who == name)
            && received == "streaming"
            && upstream(&cluster.status()?, name) == from)
            .then_some(())
    });
}

#[test]
fn tags_control_promotion_and_replication_sources() {
    let mut cluster = Cluster::configure(vec![
        data("m1"),
        data("m2"),
        data("m3").tags("priority = 5\nclone_from = true"),
        data("m4").tags("never_primary = true\npriority = 9\nno_route = true"),
        data("m5").tags("replicate_from = \"m4\"\nno_sync = true"),
    ]);
    cluster.form(&[]);
    for name in ["m2", "m3", "m4"] {
        cluster.join(name);
    }
    cluster.until_healthy();
    // Without its tag, m4 would be the clone source, because no commit waits for it.
    cluster.join("m5");
    cluster.until_healthy();
    let log = cluster.member("m5").log();
    let copied: Vec<_> = log.lines().filter(|line| line.contains("step=Clone")).collect();
    assert!(!copied.is_empty() && copied.iter().all(|l| l.contains("from: m3")), "{copied:?}");
    streams(&cluster, "m4", "m1");
    streams(&cluster, "m5", "m4");
    let writer = Writer::start(&cluster.member("m2").read_write(), 0);

    // The intermediate standby fails and returns.
    cluster.kill_members(&["m4"]);
    streams(&cluster, "m5", "m1");
    cluster.run("m4");
    streams(&cluster, "m5", "m4");
    writer.goes_on();

    // Reads go to standbys, but never to m4. Until m4 has received a heartbeat from another
    // standby, its router uses the primary.
    cluster.until("m4 has heard of the others", |cluster| {
        let status = cluster.status_at("m4")?;
        let streams = |m: &&Value| m["state"] == "streaming";
        (status["members"].as_array()?.iter().filter(streams).count() == 4).then_some(())
    });
    let ports: BTreeSet<String> =
        (0..40).map(|_| query(&cluster.member("m4").read_only(), "show port").unwrap()).collect();
    let expected = ["m2", "m3", "m5"].map(|name| cluster.member(name).port.to_string());
    assert_eq!(ports, BTreeSet::from(expected));

    // All standbys are at the same position, so the priority decides among the eligible ones.
    let acknowledged = writer.stop();
    cluster.until("m2 and m3 have all", |cluster| {
        let sql = "select count(*) from pg_stat_replication \
                   where application_name in ('m2', 'm3') and flush_lsn = pg_current_wal_lsn()";
        (cluster.try_sql("m1", sql).ok()? == "2").then_some(())
    });
    cluster.kill_database("m1");
    cluster.kill_agent("m1");
    cluster.primary_is("m3");
    cluster.has_rows(&acknowledged);
    streams(&cluster, "m4", "m3");
    streams(&cluster, "m5", "m4");
    let writer = Writer::start(&cluster.member("m2").read_write(), 1_000_000);
    cluster.run("m1");
    cluster.until_healthy();
    cluster.has_rows(&writer.stop());

    // Neither of the two was ever in the sync set.
    for event in cluster.events().iter().filter(|event| event["rule"] == "sync-set") {
        let text = event["text"].as_str().unwrap();
        assert!(!text.contains("m4") && !text.contains("m5"), "{text}");
    }
    let sync = cluster.status().unwrap()["sync"]["record"]["members"].clone();
    assert_eq!(sync, json!(["m1", "m2"]));
}
