//! Scrubs of InnoDB's files, the repair of a damaged primary, and damage to Aria's files.

use crate::{
    common::cluster::{Cluster, data, witness},
    mariadb::rig::{
        EngineSetup, MARIADB, Writer, administer, cluster, cluster_with, has_rows, mysql,
    },
};
use sempre_model::Condition;
use std::{fs::File, os::unix::fs::FileExt};

const PAGE_BYTES: u64 = 16 << 10;
const SCRUB: [&str; 2] = ["scrub", "--unthrottled"];

#[test]
fn mariadb_primary_with_a_damaged_page_is_replaced_and_cloned() {
    damaged_primary_is_cloned(&MARIADB, "PAGE_COMPRESSED=1", 4);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_primary_with_a_damaged_page_is_replaced_and_cloned() {
    damaged_primary_is_cloned(&mysql(), "COMPRESSION='zlib'", 5);
}

#[test]
fn mariadb_primary_whose_files_are_deleted_is_replaced() {
    let cluster = cluster(&MARIADB, &["m1", "m2", "m3"]);
    let writer = Writer::paced(&cluster, "m3", 1);
    writer.until_written(10);
    for entry in std::fs::read_dir(cluster.data_dir("m1")).unwrap() {
        let path = entry.unwrap().path();
        std::fs::remove_dir_all(&path).or_else(|_| std::fs::remove_file(&path)).unwrap();
    }
    let next = cluster.until_successor("m1");
    writer.until_written(10);
    has_rows(&cluster, &next, &writer.stop());
    assert!(cluster.last_change().to_string().contains("the file is missing"));
}

#[test]
fn damaged_aria_files_are_named_and_a_reinit_repairs_them() {
    let mut cluster =
        cluster_with(&MARIADB, "standbys", vec![data("m1"), data("m2"), witness("w")]);
    let empty = |cluster: &Cluster, file| File::create(cluster.data_dir("m1").join(file)).unwrap();
    cluster.until_protected_by(1);
    cluster.kill_members(&["m1"]);
    cluster.primary_is("m2");
    empty(&cluster, "aria_log_control");
    cluster.run("m1");
    cluster.until_status("the failed rejoin has its cause and its remedy", |status| {
        status["oddities"].as_array().into_iter().flatten().map(ToString::to_string).any(|it| {
            ["rejoin: ", "aria control file", "sempre reinit m1"]
                .iter()
                .all(|words| it.contains(words))
        })
    });
    cluster.ok(&["reinit", "m1", "--yes"]);
    cluster.until_healthy();

    cluster.stop("m1");
    empty(&cluster, "mysql/proc.MAI");
    cluster.run("m1");
    cluster.until_condition(Condition::DamagedSystemTables, "mysql.proc");
    cluster.ok(&["reinit", "m1", "--yes", "--wait"]);
    cluster.until_healthy();
    administer(&cluster, "m1", "SELECT COUNT(*) FROM mysql.proc");
}

/// `page` is the root of a table's second index. Purge does not write that page again.
fn damaged_primary_is_cloned(make: &EngineSetup, page_compression: &str, page: u64) {
    let cluster = cluster(make, &["m1", "m2", "m3"]);
    for (table, options) in [
        ("`or-ders`", ""),
        ("redundant_rows", "ROW_FORMAT=REDUNDANT"),
        ("compressed_rows", "ROW_FORMAT=COMPRESSED KEY_BLOCK_SIZE=2"),
        ("compressed_pages", page_compression),
        ("parts", "PARTITION BY HASH (id) PARTITIONS 2"),
    ] {
        let statements = format!(
            "CREATE TABLE t.{table} (id INT PRIMARY KEY, n INT, KEY (n)) {options}; INSERT INTO \
             t.{table} VALUES (1, 1), (2, 2); FLUSH TABLES t.{table} FOR EXPORT; UNLOCK TABLES"
        );
        administer(&cluster, "m1", &statements);
    }
    let writer = Writer::paced(&cluster, "m3", 1);
    writer.until_written(10);
    cluster.ok(&SCRUB);

    invert(&cluster, "t/or@002dders.ibd", page * PAGE_BYTES + 200);
    // Its exit code depends on how soon the clone begins.
    cluster.at("m2", &SCRUB);
    let event = cluster.until_event(&format!("page {page} of table or-ders in database t"));
    assert!(event.contains("m1"), "{event}");
    cluster.until_successor("m1");
    writer.until_written(10);
    let written = writer.stop();
    cluster.until_event("m1 is cloned again");
    cluster.until_healthy();
    has_rows(&cluster, "m1", &written);
    assert_eq!(administer(&cluster, "m1", "SELECT SUM(n) FROM t.`or-ders` FORCE INDEX (n)"), "3\n");
    cluster.ok(&SCRUB);
}

fn invert(cluster: &Cluster, file: &str, offset: u64) {
    let path = cluster.data_dir("m1").join(file);
    let (file, mut bytes) =
        (File::options().read(true).write(true).open(path).unwrap(), [0_u8; 16]);
    file.read_exact_at(&mut bytes, offset).unwrap();
    file.write_all_at(&bytes.map(|byte| !byte), offset).unwrap();
    file.sync_all().unwrap();
}
