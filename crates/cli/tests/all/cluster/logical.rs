//! A consumer of a logical slot continues without a gap after a failover and after switchovers.

use crate::common::{
    cluster::{Cluster, Spec, data, query, witness},
    has_no_warnings,
};
use sempre_model::Condition;
use serde_json::Value;
use std::{collections::BTreeSet, fs};

/// Consumes a slot as a subscriber does, and records the rows.
struct Reader {
    dsn: String,
    /// Whether PostgreSQL synchronizes the slot itself.
    by_itself: bool,
    written: u64,
    seen: BTreeSet<u64>,
}

impl Reader {
    /// Writes one row and consumes all changes of the slot.
    fn step(&mut self) {
        self.write();
        self.read();
    }

    fn write(&mut self) {
        self.written += 1;
        query(&self.dsn, &format!("insert into w values ({})", self.written)).unwrap();
    }

    fn read(&mut self) {
        // The rows of pgoutput's inserts into a table with one column.
        let sql = "select convert_from(substr(data, 14), 'utf8') from \
             pg_logical_slot_get_binary_changes('feed', null, null, 'proto_version', '1', \
             'publication_names', 'p') where get_byte(data, 0) = ascii('I')";
        let rows = query(&self.dsn, sql).unwrap();
        self.seen.extend(rows.lines().map(|row| row.parse::<u64>().unwrap()));
    }

    /// Asserts that every written row was received. Duplicates are allowed.
    fn has_all(&self) {
        let missed: Vec<_> = (1..=self.written).filter(|row| !self.seen.contains(row)).collect();
        assert!(missed.is_empty(), "the reader missed {missed:?}");
    }
}

/// Whether this standby has a usable copy of the slot.
pub fn has_copy(cluster: &Cluster, name: &str, by_itself: bool) -> bool {
    if by_itself {
        let sql = "select count(*) from pg_replication_slots \
             where slot_name = 'feed' and synced and not temporary";
        return cluster.try_sql(name, sql).is_ok_and(|count| count == "1");
    }
    let file = cluster.member(name).dir.join("logical-slots.json");
    let notes = fs::read(file).ok().and_then(|text| serde_json::from_slice::<Value>(&text).ok());
    notes.is_some_and(|notes| notes["slots"]["feed"]["usable_after"].is_u64())
}

/// No standby restarts to create a slot copy while another is down. The missing copy is reported.
fn what_is_not_whole_is_not_kept(cluster: &mut Cluster, primary: &str, away: &str) {
    cluster.kill_members(&[away]);
    cluster.until_silent(away);
    let make = "select pg_create_logical_replication_slot('late', 'pgoutput')";
    cluster.sql(primary, make);
    cluster.until_condition(Condition::LogicalSlotsNotReady, "if m1 became the primary: late");
    cluster.switchover(&["--to", "m1"]);
    cluster.until_event("`late` was not preserved on m1");
    let sql = "select count(*) from pg_replication_slots where slot_type = 'logical'";
    assert_eq!(cluster.sql("m1", sql), "0");
}

#[test]
#[ignore = "needs PostgreSQL 16 or earlier"]
fn cascading_standby_warns_of_the_slots_that_it_lacks() {
    let cascading = data("m3").tags("replicate_from = \"m2\"\nno_sync = true");
    let mut cluster = Cluster::formed(vec![data("m1"), data("m2"), cascading], &[]);
    cluster.ok(&["config", "set", "postgresql.wal_level=logical"]);
    cluster.ok(&["restart", "m1"]);
    cluster.until_sql("m1", "show wal_level", "logical");
    cluster.join("m2");
    cluster.until_sql("m1", "select sync_state from pg_stat_replication", "quorum");
    cluster.sql("m1", "select pg_create_logical_replication_slot('feed', 'pgoutput')");
    // While m2 restarts for its own copy, m3 would stream from the primary.
    cluster.until("m2 has a copy", |cluster| {
        let advance = "select pg_replication_slot_advance('feed', pg_current_wal_lsn())";
        cluster.try_sql("m1", advance).ok()?;
        has_copy(cluster, "m2", false).then_some(())
    });

    cluster.join("m3");
    cluster.until_condition(
        Condition::LogicalSlotsNotReady,
        "feed: a standby gets no copy while it streams",
    );
    cluster.sql("m1", "select pg_drop_replication_slot('feed')");
    cluster.until("the warning ends", |cluster| has_no_warnings(&cluster.status()?).then_some(()));
}

/// A cluster whose slot `feed` has a consumer that connects through `m2`.
fn with_consumer(third: Spec) -> (Cluster, Reader) {
    let cluster =
        Cluster::start(vec![data("m1"), data("m2"), third], &["postgresql.wal_level=logical"]);
    let direct = cluster.member("m1").direct();
    // PostgreSQL 17 and later synchronize slots themselves.
    let version = query(&direct, "show server_version_num").unwrap();
    let by_itself = version.parse::<u32>().unwrap() >= 170_000;
    let failover = if by_itself { ", failover => true" } else { "" };
    query(&direct, "create publication p for table w").unwrap();
    query(
        &direct,
        &format!("select pg_create_logical_replication_slot('feed', 'pgoutput'{failover})"),
    )
    .unwrap();
    let dsn = cluster.member("m2").read_write();
    (cluster, Reader { dsn, by_itself, written: 0, seen: BTreeSet::new() })
}

/// Writes and consumes until these standbys have usable copies of the slot.
fn ready(cluster: &Cluster, reader: &mut Reader, standbys: &[&str]) {
    cluster.until("the standbys have copies", |cluster| {
        reader.step();
        let have_copies = standbys.iter().all(|name| has_copy(cluster, name, reader.by_itself));
        (have_copies && has_no_warnings(&cluster.status()?)).then_some(())
    });
}

#[test]
fn a_logical_slot_survives_failover_and_switchover() {
    let (mut cluster, mut reader) = with_consumer(data("m3"));
    ready(&cluster, &mut reader, &["m2", "m3"]);

    // The primary's host fails while some rows are not consumed yet.
    reader.write();
    cluster.kill_members(&["m1"]);
    let second = cluster.until_successor("m1");
    reader.step();
    reader.has_all();

    let third = if second == "m2" { "m3" } else { "m2" };

    // The old primary returns and is promoted again. A further switchover finds its earlier slot.
    cluster.run("m1");
    ready(&cluster, &mut reader, &["m1", third]);
    cluster.until_healthy();
    cluster.switchover(&["--to", "m1"]);
    reader.step();
    reader.has_all();
    ready(&cluster, &mut reader, &[&second, third]);
    cluster.until_healthy();
    cluster.switchover(&["--to", &second]);
    reader.step();
    reader.has_all();
    let lost = |e: &Value| e.to_string().contains("was not preserved");
    assert!(!cluster.events().iter().any(lost), "{:?}", cluster.events());

    // What is dropped on the primary is dropped everywhere.
    cluster.sql(&second, "select pg_drop_replication_slot('feed')");
    for name in ["m1", third] {
        cluster.until_sql(
            name,
            "select count(*) from pg_replication_slots where slot_type = 'logical'",
            "0",
        );
    }
    if !reader.by_itself {
        what_is_not_whole_is_not_kept(&mut cluster, &second, third);
    }
}

mod smoke {
    use super::*;

    #[test]
    fn consumer_misses_no_row_after_a_crash_of_the_primary() {
        let (cluster, mut reader) = with_consumer(witness("m3"));
        cluster.ok(&["config", "set", "on_crash=failover"]);
        ready(&cluster, &mut reader, &["m2"]);
        reader.write();
        cluster.kill_database("m1");
        cluster.primary_is("m2");
        reader.step();
        reader.has_all();
    }
}
