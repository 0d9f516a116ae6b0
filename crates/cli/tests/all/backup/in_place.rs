//! In-place point-in-time recovery of a cluster.

use crate::common::{
    cluster::{Cluster, data, query},
    writer::Writer,
};

fn repository(cluster: &Cluster) {
    cluster.add_repository();
    cluster.ok(&["backup", "run"]);
}

/// The rows of the test table on this member.
fn rows(cluster: &Cluster, name: &str) -> String {
    try_rows(cluster, name).unwrap()
}

fn try_rows(cluster: &Cluster, name: &str) -> Result<String, String> {
    let question = "select coalesce(string_agg(i::text, ',' order by i), '') from kept";
    cluster.try_sql(name, question)
}

fn primary(cluster: &Cluster) -> String {
    cluster.status().unwrap()["primary"].as_str().unwrap().to_owned()
}

/// Asserts that the restore is refused for this reason.
fn refused(cluster: &Cluster, arguments: &[&str], why: &str) {
    let arguments = [&["restore", "--in-place", "--yes"], arguments].concat();
    cluster.fails("m1", &arguments, why);
}

/// The timeline of the last change of primary.
fn timeline(cluster: &Cluster) -> u64 {
    cluster.last_change()["timeline"].as_u64().unwrap()
}

#[test]
fn in_place_restore_can_be_cancelled() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    repository(&cluster);
    let m1 = cluster.member("m1").direct();
    query(&m1, "create table kept (i int); insert into kept values (1)").unwrap();
    let writer = Writer::start(&cluster.member("m1").read_write(), 0);
    writer.goes_on();
    cluster.kill_members(&["m3"]);
    let asked = ["restore", "--in-place", "--to-backup", "--member", "m3", "--yes"];
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| cluster.at("m1", &asked));
        cluster.until_field("/in_place/stage", "beside");
        refused(&cluster, &["--to-backup"], "already");
        cluster.ok(&["restore", "--in-place", "--cancel", "--yes"]);
        let (code, _, err) = waiting.join().unwrap();
        assert!(code != 0 && err.contains("cancelled the restore"), "{code} {err}");
    });
    cluster.run("m3");
    cluster.until_healthy();
    writer.goes_on();
    let acknowledged = writer.stop();
    cluster.has_rows(&acknowledged);
    assert_eq!((primary(&cluster).as_str(), rows(&cluster, "m1").as_str()), ("m1", "1"));
}

#[test]
fn refusal_names_the_missing_standby() {
    let specs = vec![data("m1"), data("m2"), data("m3").tags("never_primary = true")];
    let mut cluster = Cluster::start(specs, &[]);
    repository(&cluster);
    cluster.kill_members(&["m2"]);
    // The new agent has had no heartbeat of m2.
    cluster.stop_agent("m1");
    cluster.run("m1");
    // A command would turn to m3, which heard m2 a moment ago.
    let rest = cluster.member("m1").rest();
    cluster.until("m1 answers", |_| crate::common::http_get(&rest, "/v1/status"));
    let (_, _, err) = cluster.at("m1", &["restore", "--in-place", "--to-backup", "--yes"]);
    assert!(err.contains("no live standby that can become primary"), "{err}");
}

#[test]
fn in_place_restore_undoes_delete_and_can_be_undone() {
    let cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let m1 = cluster.member("m1").direct();
    query(&m1, "create table kept (i int)").unwrap();
    repository(&cluster);
    query(&m1, "insert into kept select generate_series(1, 3)").unwrap();
    let before =
        query(&m1, "select to_char(clock_timestamp(), 'YYYY-MM-DD\"T\"HH24:MI:SS.MSOF:00')")
            .unwrap();
    query(&m1, "delete from kept where i < 3").unwrap();
    query(&m1, "insert into kept values (4)").unwrap();
    cluster.until_flushed(cluster.wal_end("m1"));

    // Invalid requests are refused before anything changes.
    refused(&cluster, &[], "no recovery target");
    refused(&cluster, &["--to-time", "2001-01-01T00:00:00Z"], "before the first backup");
    refused(&cluster, &["--to-time", &before, "--member", "m1"], "is the primary");
    refused(&cluster, &["--cancel"], "no in-place restore");

    let writer = Writer::start(&cluster.member("m1").read_write(), 0);
    writer.goes_on();
    let old = timeline(&cluster);
    let told = cluster.ok(&["restore", "--in-place", "--to-time", &before, "--yes"]);
    let now = primary(&cluster);
    assert!(now != "m1" && told.contains(&format!("{now} is the primary")), "{told}");
    assert_eq!(rows(&cluster, &now), "1,2,3");
    writer.goes_on();
    cluster.until_healthy();
    for name in ["m1", "m2", "m3"] {
        cluster.until("all have the same", |cluster| {
            try_rows(cluster, name).ok().filter(|rows| rows == "1,2,3")
        });
    }
    drop(writer.stop());
    cluster.sql(&now, "insert into kept values (5)");
    cluster.until_flushed(cluster.wal_end(&now));

    // The target was too early, and the abandoned timeline can still be restored.
    let again = timeline(&cluster);
    assert!(again > old);
    cluster.ok(&["restore", "--in-place", "--timeline", &old.to_string(), "--to-latest", "--yes"]);
    let now = primary(&cluster);
    assert_eq!(rows(&cluster, &now), "3,4");
    cluster.until_healthy();
    assert!(cluster.status().unwrap()["in_place"].is_null());
    let other_history = sempre_model::codes::OTHER_HISTORY.to_string();
    for log in cluster.members.iter().map(|member| member.log()) {
        assert!(!log.contains(&other_history), "{log}");
    }
}

mod smoke {
    use super::*;

    #[test]
    fn single_member_restores_in_place() {
        let cluster = Cluster::formed(vec![data("m1")], &[]);
        repository(&cluster);
        let m1 = cluster.member("m1").direct();
        query(&m1, "create table kept (i int); insert into kept values (1)").unwrap();
        query(&m1, "select pg_create_restore_point('before two')").unwrap();
        query(&m1, "insert into kept values (2)").unwrap();
        cluster.until_flushed(cluster.wal_end("m1"));
        cluster.ok(&["restore", "--in-place", "--to-name", "before two", "--yes"]);
        assert_eq!(rows(&cluster, "m1"), "1");
        cluster.primary_is("m1");
        cluster.sql("m1", "insert into kept values (3)");
    }
}
