//! Tables and stored programs that NDB or its tools treat specially.

use super::rig;
use crate::{
    common::cluster::Cluster,
    mariadb::rig::{administer, try_to_administer},
};
use sempre_model::Condition;
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

fn add_repository(cluster: &Cluster) -> tempfile::TempDir {
    let store = tempfile::tempdir().unwrap();
    fs::set_permissions(&store, fs::Permissions::from_mode(0o777)).unwrap();
    cluster.ok(&["backup", "init", "main", "--dir", store.path().join("main").to_str().unwrap()]);
    store
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn backup_that_could_not_be_restored_is_not_published() {
    let cluster = rig::start();
    let store = add_repository(&cluster);
    administer(&cluster, "a", "SET NAMES utf8mb4; CREATE TABLE t.`a/é` (id INT, KEY `b/c` (id))");
    cluster.fails("a", &["backup", "run"], "rename t.a/é");
    administer(&cluster, "a", "SET NAMES utf8mb4; RENAME TABLE t.`a/é` TO t.`a é`");
    cluster.ok(&["backup", "run"]);

    // The table is absent from NDB's dictionary for an instant of each round.
    administer(&cluster, "a", "CREATE TABLE t.stage (id INT PRIMARY KEY)");
    let is_done = AtomicBool::new(false);
    let outcomes = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                // NDB refuses to drop a table while a backup reads it.
                let _ = try_to_administer(&cluster, "a", "DROP TABLE t.stage; DO SLEEP(0.3)");
                let create =
                    "CREATE TABLE IF NOT EXISTS t.stage (id INT PRIMARY KEY); DO SLEEP(0.7)";
                let _ = try_to_administer(&cluster, "a", create);
            }
        });
        let outcomes = [(); 8].map(|()| cluster.at("a", &["--json", "backup", "run"]));
        is_done.store(true, Ordering::Relaxed);
        outcomes
    });
    for (number, (code, out, error)) in outcomes.iter().enumerate() {
        if *code != 0 {
            assert!(format!("{out}{error}").contains("lacks them: t.stage"), "{out}{error}");
            continue;
        }
        let made: serde_json::Value = serde_json::from_str(out).unwrap();
        let target = store.path().join(number.to_string());
        let id = made["id"].as_str().unwrap();
        cluster.ok(&["restore", "--backup", id, "--target", target.to_str().unwrap()]);
        let has = |arguments: [&str; 2]| {
            let mut search = std::process::Command::new("grep");
            search.arg("-rqa").args(arguments).arg(&target).status().unwrap().success()
        };
        assert!(
            has(["--include=*.ctl", "t/def/stage"]) || !has(["--include=*.json", "`t`.`stage`"]),
            "backup {id} lists a table that it lacks"
        );
    }
    cluster.ok(&["drill", "restore"]);

    // Both data nodes are on this machine, so the path is relative.
    administer(
        &cluster,
        "a",
        "CREATE LOGFILE GROUP g ADD UNDOFILE '../undo' INITIAL_SIZE 8M UNDO_BUFFER_SIZE 1M ENGINE NDB",
    );
    cluster.ok(&["backup", "run"]);
    cluster.fails("a", &["drill", "restore"], "outside its directory: ../undo");
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn sql_nodes_agree_in_trigger_order_and_grants_or_the_status_warns() {
    let cluster = rig::start();
    let until_equal = |query: &str, expected: &str| {
        cluster.until(expected, |it| {
            (try_to_administer(it, "b", query).as_deref() == Ok(expected)).then_some(())
        });
    };
    let insert = "BEGIN; INSERT INTO t.doubled VALUES (4); SELECT id FROM t.doubled; ROLLBACK";
    administer(&cluster, "a", rig::TRIGGER);
    until_equal(insert, "8\n");
    administer(
        &cluster,
        "a",
        "CREATE TRIGGER t.adds BEFORE INSERT ON t.doubled FOR EACH ROW PRECEDES doubles SET NEW.id = NEW.id + 10",
    );
    until_equal(insert, "28\n");

    for (member, year) in [("a", 2036), ("b", 2037)] {
        let programs = format!(
            "CREATE VIEW t.v AS SELECT 1; CREATE PROCEDURE t.p () DO 1;
             CREATE EVENT t.e ON SCHEDULE AT '{year}-01-01' DO DO 1"
        );
        administer(&cluster, member, &programs);
    }
    cluster.until_condition(Condition::NdbObjectsDiffer, "on b: event t.e");
    administer(&cluster, "a", "GRANT SELECT ON t.v TO app; GRANT EXECUTE ON PROCEDURE t.p TO app");
    cluster.ok(&["reinit", "b", "--yes"]);
    rig::remove_salvage(&cluster, "b");
    until_equal("SHOW GRANTS FOR app", &administer(&cluster, "a", "SHOW GRANTS FOR app"));
    cluster.until_healthy();
    assert_eq!(administer(&cluster, "b", insert), "28\n");

    administer(
        &cluster,
        "a",
        "CREATE TABLE t.cache (id INT PRIMARY KEY, body BLOB) COMMENT 'NDB_TABLE=NOLOGGING=1';
         CREATE TABLE t.twice (id INT) ENGINE = InnoDB",
    );
    cluster.until_condition(
        Condition::NdbTablesUnlogged,
        "lose all rows when the data nodes stop: t.cache\"",
    );
    administer(&cluster, "b", "CREATE TABLE t.twice (id INT)");
    cluster.until_condition(
        Condition::NdbTablesHidden,
        "local tables of a hide NDB tables of the same name: t.twice",
    );
    administer(
        &cluster,
        "a",
        "ALTER TABLE t.cache ALGORITHM = COPY, COMMENT = 'NDB_TABLE=NOLOGGING=0';
         RENAME TABLE t.twice TO t.old; INSERT INTO t.twice SELECT * FROM t.old; DROP TABLE t.old",
    );
    cluster.until_healthy();
}
