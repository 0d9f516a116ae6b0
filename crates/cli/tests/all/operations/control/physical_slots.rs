//! Users' physical replication slots survive a change of primary.

use crate::common::{
    Background,
    cluster::{Cluster, data, witness},
    program, told,
};
use sempre_model::Condition;
use std::{fs, path::Path, process::Command};

const SLOTS: &str = "select string_agg(slot_name, ',' order by slot_name) \
    from pg_replication_slots where slot_name !~ '^sempre_'";
const POSITION: &str = "select restart_lsn from pg_replication_slots where slot_name = 'archive'";

#[test]
fn pg_receivewal_has_no_gap_after_a_failover_and_a_switchover() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]);
    cluster.add_hba(r#""host replication all 127.0.0.0/8 trust""#);
    let (code, _, error) = cluster.at("m1", &["config", "set", "physical_slots=a-b"]);
    assert!(code == 2 && error.contains("not a slot name"), "{error}");
    cluster.sql("m1", "select pg_create_physical_replication_slot('archive', true)");
    cluster.until_condition(
        Condition::PhysicalSlotUndeclared,
        "slot archive on m1 will not survive a failover",
    );
    cluster.sql("m2", "select pg_create_physical_replication_slot('local')");
    cluster.ok(&["config", "set", "physical_slots=archive", "postgresql.wal_keep_size=0"]);
    cluster.until_sql("m2", SLOTS, "archive,local");

    let dir = cluster.folder.path().join("received");
    fs::create_dir(&dir).unwrap();
    let first = cluster.sql("m1", "select pg_current_wal_lsn()");
    receive(&cluster, "m1", &dir);
    let position = cluster.sql("m1", POSITION);
    cluster.until_sql("m2", POSITION, &position);

    // Without the copy, the standby would remove this WAL.
    outrun_consumer(&cluster, "m1", "m2");
    assert_eq!(cluster.sql("m2", POSITION), position);
    cluster.kill_members(&["m1"]);
    cluster.primary_is("m2");
    cluster.until_condition(Condition::PhysicalSlotUndeclared, "slot local on m2 will not survive");
    cluster.run("m1");
    receive(&cluster, "m2", &dir);
    cluster.until_sql("m1", POSITION, &cluster.sql("m2", POSITION));

    outrun_consumer(&cluster, "m2", "m1");
    cluster.switchover(&["--to", "m1"]);
    cluster.primary_is("m1");
    let last = receive(&cluster, "m1", &dir);

    // Each timeline is complete up to the start of the next one.
    let history = cluster.json(&["history"]);
    let newest =
        history["history"].as_array().unwrap().last().unwrap()["timeline"].as_u64().unwrap();
    let forks = fs::read_to_string(dir.join(format!("{newest:08X}.history"))).unwrap();
    let forks = forks + &format!("\n{newest}\t{last}");
    let ends: Vec<Vec<_>> =
        forks.lines().filter(|l| !l.is_empty()).map(|l| l.split('\t').collect()).collect();
    assert_eq!(ends.len(), 3);
    for file in fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>() {
        if file.extension().is_some_and(|extension| extension == "partial") {
            fs::rename(&file, file.with_extension("")).unwrap();
        }
    }
    let mut start = first.as_str();
    for end in &ends {
        let mut dump = Command::new(program("pg_waldump"));
        dump.args(["--quiet", "-t", end[0], "-s", start, "-e", end[1], "-p"]).arg(&dir);
        let (code, _, error) = told(dump.output().unwrap());
        assert_eq!(code, 0, "timeline {} from {start}: {error}", end[0]);
        start = end[1];
    }

    // Only the copy goes when the declaration does.
    cluster.until_sql("m2", POSITION, &cluster.sql("m1", POSITION));
    cluster.ok(&["config", "set", "physical_slots="]);
    cluster.until_sql("m2", SLOTS, "local");
    cluster.until_condition(
        Condition::PhysicalSlotUndeclared,
        "slot archive on m1 will not survive a failover",
    );
}

/// Runs `pg_receivewal` until it has the primary's present WAL. Returns the end of that WAL.
fn receive(cluster: &Cluster, primary: &str, dir: &Path) -> String {
    let mut command = Command::new(program("pg_receivewal"));
    command.args(["--synchronous", "--slot=archive", "-d", &cluster.member(primary).direct()]);
    let receiver = Background(command.arg("-D").arg(dir).spawn().unwrap());
    let slot =
        |what: &str| format!("select {what} from pg_replication_slots where slot_name = 'archive'");
    cluster.until_sql(primary, &slot("active"), "t");
    cluster.write_local(primary, 10);
    let end = cluster.sql(primary, "select pg_current_wal_lsn()");
    cluster.until_sql(primary, &slot(&format!("restart_lsn >= '{end}'")), "t");
    drop(receiver);
    cluster.until_sql(primary, &slot("active"), "f");
    end
}

/// Writes several segments, and has the standby remove all WAL that no slot retains.
fn outrun_consumer(cluster: &Cluster, primary: &str, standby: &str) {
    for _ in 0..3 {
        cluster.sql(primary, "select txid_current(), pg_switch_wal(); checkpoint");
    }
    let end = cluster.sql(primary, "select pg_current_wal_lsn()");
    let passed = format!(
        "select min(restart_lsn) >= '{end}' from pg_replication_slots where slot_name ~ '^sempre_'"
    );
    cluster.until_sql(standby, &passed, "t");
    cluster.sql(standby, "checkpoint");
}
