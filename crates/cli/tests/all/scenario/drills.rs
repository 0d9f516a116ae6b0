//! Drills compare the restored copy with the primary.

use super::{Database, packs, start_archiving};
use crate::{
    common::{cluster::Cluster, conditions::warning},
    mariadb::rig::{MARIADB, administer, mysql},
    mongodb::rig::on,
};
use sempre_model::Condition;
use serde_json::Value;
use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering},
};

fn archiving(database: &Database) -> Cluster {
    let cluster = database.alone();
    start_archiving(&cluster);
    cluster
}

fn failed_drill(cluster: &Cluster) -> String {
    let (exit, out, error) = cluster.at("a", &["drill", "restore"]);
    assert_ne!(exit, 0, "{out}");
    error.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn until_backups(cluster: &Cluster, count: usize) -> Value {
    cluster.until("a new base backup is taken", |cluster| {
        let listing = cluster.json(&["backup", "list"])["repositories"][0].take();
        (listing["backups"].as_array()?.len() == count).then_some(listing)
    })
}

/// Runs drills while `write` changes data, and changes them back.
fn passes_while(cluster: &Cluster, write: impl Fn() + Sync) {
    let is_done = AtomicBool::new(false);
    let (exit, out, error) = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                write();
            }
        });
        let result = cluster.at("a", &["drill", "restore", "--json"]);
        is_done.store(true, Ordering::Relaxed);
        result
    });
    assert_eq!(exit, 0, "{error}");
    let comparison = serde_json::from_str::<Value>(&out).unwrap()["comparison"].take();
    assert!(comparison["equal_tables"].as_u64() > Some(0), "{comparison}");
    assert!(!comparison.to_string().contains("could not be read"), "{comparison}");
}

fn unlogged_changes_fail_the_drill(database: &Database) {
    let cluster = archiving(database);
    let sql = |statements: &str| administer(&cluster, "a", statements);
    let flags = Vec::from_iter((0..50).map(|id| format!("({id}, 0)"))).join(", ");
    sql(&format!(
        "CREATE TABLE t.flags (id INT PRIMARY KEY, f INT); INSERT INTO t.flags VALUES {flags}"
    ));
    sql("/*!80011 SET GLOBAL show_create_table_verbosity = ON */");
    cluster.ok(&["backup", "run"]);
    let toggle = "UPDATE t.flags SET f = 1 - f WHERE RAND() < 0.3; DO SLEEP(0.03);".repeat(20);
    passes_while(&cluster, || drop(sql(&toggle)));

    sql("SET sql_log_bin = 0; INSERT INTO t.w VALUES (1); ALTER TABLE t.flags ADD KEY extra (f)");
    let error = failed_drill(&cluster);
    assert!(error.contains("the rows of t.w") && error.contains("index extra"), "{error}");
    assert!(
        warning(&cluster.status().unwrap(), Condition::DrillFailed, "the rows of t.w").is_some()
    );
    until_backups(&cluster, 2);

    // The log now changes a row that no backup has.
    sql(
        "SET sql_log_bin = 0; INSERT INTO t.w VALUES (2); SET sql_log_bin = 1; DELETE FROM t.w WHERE id = 2",
    );
    assert!(failed_drill(&cluster).contains("could not be applied"));
    let listing = until_backups(&cluster, 3);
    let (backups, windows) = (&listing["backups"], &listing["windows"]);
    assert_eq!(listing["failed_replays"][0], backups[1]["id"]);
    assert_eq!(windows[0]["to_unix_ms"], backups[1]["ended_unix_ms"], "{listing}");
    assert_eq!(windows[1]["from_unix_ms"], backups[2]["ended_unix_ms"], "{listing}");
    let comparison = cluster.json(&["drill", "restore"])["comparison"].take();
    assert_eq!(comparison["not_compared"].to_string(), "[]");

    // The log that failed now follows the first backup.
    cluster.ok(&["backup", "forget", backups[1]["id"].as_str().unwrap(), "--yes"]);
    assert_eq!(until_backups(&cluster, 2)["failed_replays"][0], backups[0]["id"]);
}

#[test]
fn drill_finds_values_that_each_replay_generates_differently() {
    let cluster = archiving(&Database::Mysql(MARIADB, "standbys"));
    administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
    cluster.ok(&["backup", "run"]);
    administer(&cluster, "a", "ALTER TABLE t.w ADD u CHAR(36) DEFAULT UUID()");
    assert!(failed_drill(&cluster).contains("the rows of t.w"));
    let first = until_backups(&cluster, 2)["backups"][0]["id"].take();
    let restore = ["restore", "--yes", "--database", "t", "--into", "again", "--backup"];
    let restored = cluster.json(&[&restore[..], &[first.as_str().unwrap()]].concat());
    assert!(restored["notes"].to_string().contains("UUID() was added to t.w"), "{restored}");
}

#[test]
fn drill_finds_unlogged_changes_of_mariadb() {
    unlogged_changes_fail_the_drill(&Database::Mysql(MARIADB, "standbys"));
}

#[test]
#[ignore = "needs MySQL"]
fn drill_finds_unlogged_changes_of_mysql() {
    unlogged_changes_fail_the_drill(&Database::Mysql(mysql(), "standbys"));
}

#[test]
#[ignore = "needs PostgreSQL 16 or earlier: later versions refuse to build the index"]
fn drill_names_an_index_whose_function_needs_a_search_path() {
    let cluster = archiving(&Database::Postgresql);
    let statements = "create function g(n int) returns int immutable return n;
        create function f(n int) returns int immutable language sql as 'select\n\ng(n)';
        create table t as select 1 n; create index i on t (f(n))";
    cluster.sql("a", statements);
    cluster.ok(&["backup", "run"]);
    let said = cluster.ok(&["drill", "restore"]);
    assert!(said.contains("search path (postgres.public.i)"), "{said}");
}

#[test]
fn drill_finds_a_truncated_file_of_postgresql() {
    let cluster = archiving(&Database::Postgresql);
    let sql = |statements: &str| cluster.sql("a", statements);
    sql("create table queue (n int); create unlogged table cache (n int); \
        create table kept with (autovacuum_enabled = off) as select generate_series(1, 5000) n");
    cluster.ok(&["backup", "run"]);
    passes_while(&cluster, || {
        sql("insert into queue values (1)");
        sql("delete from queue");
    });
    // Without its socket, the agent cannot read the primary for the drill.
    let socket = cluster.member("a").dir.join("run/data.sock");
    let warns = || warning(&cluster.status().unwrap(), Condition::DrillInconclusive, "").is_some();
    fs::rename(&socket, socket.with_extension("away")).unwrap();
    assert!(cluster.ok(&["drill", "restore"]).contains("inconclusive") && warns());
    fs::rename(socket.with_extension("away"), &socket).unwrap();
    let said = cluster.ok(&["drill", "restore"]);
    assert!(!said.contains("inconclusive") && !warns(), "{said}");
    assert!(said.contains("not compared: the rows of postgres.public.cache"), "{said}");

    // The backup gets a file without its last pages, which no checksum shows.
    sql("vacuum freeze kept");
    sql("checkpoint");
    let file = cluster.data_dir("a").join(sql("select pg_relation_filepath('kept')"));
    let content = fs::read(&file).unwrap();
    fs::write(&file, &content[..10 * 8192]).unwrap();
    cluster.ok(&["backup", "run", "--full"]);
    fs::write(&file, content).unwrap();
    let error = failed_drill(&cluster);
    assert!(error.contains("the rows of postgres.public.kept"), "{error}");
}

#[test]
#[ignore = "needs MongoDB"]
fn drill_of_mongodb_passes_under_writes() {
    let cluster = archiving(&Database::Mongodb);
    on(&cluster, "a", "len(app.kept.insert_many([{'n': n} for n in range(5000)]).inserted_ids)");
    cluster.ok(&["backup", "run"]);
    let toggle =
        "len([(app.queue.insert_one({'_id': 1}), app.queue.delete_one({})) for _ in range(50)])";
    passes_while(&cluster, || drop(on(&cluster, "a", toggle)));
}

fn damaged_backup_is_avoided(database: &Database) {
    let cluster = archiving(database);
    let first = cluster.json(&["backup", "run"]);
    let old = packs(&cluster);
    cluster.ok(&["backup", "run", "--full"]);
    fs::remove_file(packs(&cluster).difference(&old).next().unwrap()).unwrap();
    cluster.fails("a", &["backup", "verify"], "SEMPRE-0071");
    cluster.until_condition(Condition::RepositoryDamaged, "");
    let used = cluster.json(&["drill", "restore"])["backup"].take();
    assert!(first.to_string().contains(used.as_str().unwrap()), "{first} {used}");
}

#[test]
fn restore_avoids_a_damaged_backup() {
    damaged_backup_is_avoided(&Database::Postgresql);
    damaged_backup_is_avoided(&Database::Mysql(MARIADB, "standbys"));
}
