//! A primary without quorum refuses writes but remains readable.

use crate::common::{
    cluster::{Cluster, data, query},
    until,
    writer::Writer,
};

#[test]
fn former_primary_without_quorum_stays_readable() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let writer = Writer::start(&cluster.member("m1").read_write(), 0);
    writer.goes_on();
    let acknowledged = writer.stop();
    let timeline =
        |dsn: &str| query(dsn, "select timeline_id from pg_control_checkpoint()").unwrap();
    let before = timeline(&cluster.member("m1").direct());

    // With both other members down, the guard kills the database when its lease expires. It
    // restarts read-only, and is readable directly and through routing.
    cluster.kill_members(&["m2", "m3"]);
    let read_only = cluster.member("m1").read_only();
    let direct = cluster.member("m1").direct();
    for dsn in [&read_only, &direct] {
        until("reads go on", || {
            (query(dsn, "select pg_is_in_recovery()").ok()? == "t").then_some(())
        });
        let count = query(dsn, "select count(*) from w").unwrap();
        assert!(count.parse::<usize>().unwrap() >= acknowledged.len(), "{count}");
    }
    assert!(query(&direct, "create table no (n int)").unwrap_err().contains("read-only"));
    let status = cluster.status_at("m1").unwrap();
    assert_eq!((&status["writable"], &status["raft"]["quorum"]), (&false.into(), &false.into()));

    // One returning member restores the quorum. The read-only server is stopped and continues as
    // the primary or as a standby of the new one. It is never promoted in place.
    cluster.run("m2");
    let status = cluster.until_field("/writable", true);
    if status["generation"] == 1 {
        assert_eq!(timeline(&direct), before, "the primary it was, on the timeline it had");
    }
    cluster.run("m3");
    cluster.until_healthy();
    let writer = Writer::start(&cluster.member("m1").read_write(), 1_000_000);
    writer.goes_on();
    cluster.has_rows(&writer.stop());
    cluster.has_rows(&acknowledged);
}
