//! Tables that NDB or its tools treat specially, and the objects that NDB does not share.

use super::rig;
use crate::{
    common::cluster::Cluster,
    mariadb::{
        operations::LockHolder,
        rig::{administer, mysql, try_to_administer},
    },
    scenario::until_leader_replaces,
};
use sempre_model::Condition;
use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

fn until_shows(cluster: &Cluster, member: &str, query: &str, expected: &str) {
    cluster.until(&format!("{member} shows {expected}"), |it| {
        (try_to_administer(it, member, query).as_deref() == Ok(expected)).then_some(())
    });
}

/// A cluster whose catalog has had an owner.
fn start_with_catalog() -> Cluster {
    let cluster = rig::start();
    until_shows(&cluster, "b", "SELECT version > 0 FROM sempre_ndb.catalog_head", "1\n");
    cluster
}

/// Waits for a request to review changes, ends it, and returns the saved definitions.
fn review(cluster: &Cluster, member: &str, words: &str) -> String {
    cluster.until_condition(Condition::NdbChangesToReview, words);
    let path = cluster.data_dir(member).join("sql/sempre.review");
    let text = fs::read_to_string(&path).unwrap();
    fs::remove_file(path).unwrap();
    text
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn backup_that_could_not_be_restored_is_not_published() {
    let cluster = rig::start();
    cluster.add_repository();
    let restores = cluster.shared_dir("restores");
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
        let target = restores.join(number.to_string());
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
    let cluster = start_with_catalog();
    let until_equal = |query: &str, expected: &str| until_shows(&cluster, "b", query, expected);
    let insert = "BEGIN; INSERT INTO t.doubled VALUES (4); SELECT id FROM t.doubled; ROLLBACK";
    administer(&cluster, "a", rig::TRIGGER);
    until_equal(insert, "8\n");
    administer(
        &cluster,
        "a",
        "CREATE TRIGGER t.adds BEFORE INSERT ON t.doubled FOR EACH ROW PRECEDES doubles SET NEW.id = NEW.id + 10",
    );
    until_equal(insert, "28\n");

    administer(&cluster, "a", "CREATE VIEW t.v AS SELECT 1; CREATE PROCEDURE t.p () DO 1");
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

const OBJECTS: &str = "SELECT * FROM mysql.user WHERE Host = '%' ORDER BY User;
    SELECT * FROM mysql.db WHERE Host = '%' ORDER BY User, Db; SELECT * FROM mysql.role_edges;
    SELECT * FROM mysql.global_grants WHERE Host = '%'; SELECT * FROM mysql.procs_priv;
    SELECT * FROM mysql.time_zone_name; SHOW CREATE DATABASE t; SHOW FULL TABLES FROM t;
    SELECT ROUTINE_DEFINITION FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA = 't';
    SELECT TRIGGER_NAME FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = 't';
    SELECT EVENT_NAME, STATUS FROM information_schema.EVENTS ORDER BY 1";

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn objects_follow_the_primary_through_a_switchover_and_a_restart() {
    let mut cluster = start_with_catalog();
    administer(&cluster, "a", rig::TRIGGER);
    administer(
        &cluster,
        "a",
        "CREATE USER gone, narrowed, admin IDENTIFIED BY 'x'; GRANT ALL ON t.* TO gone, narrowed;
         GRANT ALL ON *.* TO admin; ALTER USER admin IDENTIFIED BY 'y' RETAIN CURRENT PASSWORD;
         CREATE VIEW t.v AS SELECT 1; CREATE PROCEDURE t.p () DO 1; GRANT EXECUTE ON PROCEDURE t.p TO app;
         INSERT INTO mysql.time_zone_name VALUES ('Here', 1); INSERT INTO t.w VALUES (100);
         CREATE EVENT t.once ON SCHEDULE AT NOW() + INTERVAL 3 SECOND DO UPDATE t.w SET id = id + 10",
    );
    until_shows(&cluster, "a", "SELECT id FROM t.w; SHOW EVENTS FROM t", "110\n");
    administer(
        &cluster,
        "a",
        "REVOKE ALL, GRANT OPTION FROM gone, narrowed; DROP USER gone; GRANT SELECT ON t.* TO narrowed;
         DROP TRIGGER t.doubles",
    );
    let expected = administer(&cluster, "a", OBJECTS);
    cluster.switchover(&[]);
    until_shows(&cluster, "b", "SELECT @@event_scheduler", "ON\n");
    assert_eq!(administer(&cluster, "b", OBJECTS), expected);

    cluster.until_healthy();
    cluster.kill_members(&["a"]);
    cluster.until_event("the data nodes continue without a");
    administer(
        &cluster,
        "b",
        "DROP USER admin; DROP VIEW t.v; DROP PROCEDURE t.p; CREATE PROCEDURE t.p () DO 2;
         GRANT EXECUTE ON PROCEDURE t.p TO app; ALTER DATABASE t COLLATE latin1_bin;
         TRUNCATE mysql.time_zone_name",
    );
    let expected = administer(&cluster, "b", OBJECTS);
    cluster.run("a");
    until_shows(&cluster, "a", OBJECTS, &expected);
    cluster.until_healthy();
    assert_eq!(administer(&cluster, "b", "SELECT id FROM t.w"), "110\n");

    administer(&cluster, "a", "CREATE VIEW t.stray AS SELECT 42");
    assert!(review(&cluster, "a", "did not come from the primary: view t.stray").contains("42"));
    until_shows(&cluster, "a", OBJECTS, &expected);
    administer(
        &cluster,
        "b",
        "CREATE TABLE t.own (id INT) ENGINE = InnoDB; CREATE VIEW t.v AS SELECT * FROM t.own",
    );
    cluster.until_condition(Condition::NdbObjectsNotCopied, "view t.v");
    administer(&cluster, "b", "DROP VIEW t.v; DROP TABLE t.own");
    cluster.until_healthy();
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn changes_that_a_failed_primary_did_not_publish_are_copied_late_or_reported() {
    let mut cluster = start_with_catalog();
    administer(&cluster, "a", rig::TRIGGER);
    administer(
        &cluster,
        "a",
        "CREATE USER early, late; INSERT INTO t.w VALUES (100);
         CREATE EVENT t.once ON SCHEDULE AT NOW() + INTERVAL 20 SECOND DO UPDATE t.w SET id = id + 10",
    );
    until_shows(&cluster, "b", "SELECT EVENT_NAME FROM information_schema.EVENTS", "once\n");
    cluster.ok(&["pause"]);
    cluster.kill_agent("a");
    administer(
        &cluster,
        "a",
        "DROP USER early; GRANT ALL ON t.* TO late; RENAME TABLE t.doubled TO t.renamed",
    );
    administer(&cluster, "b", "DROP TRIGGER IF EXISTS t.doubles");
    until_leader_replaces(&cluster, "a");
    cluster.ok_at("b", &["resume"]);
    cluster.primary_is("b");
    cluster.until_condition(Condition::NdbObjectsNotCopied, "b may lack the last changes");
    assert!(review(&cluster, "b", "lacks their table").contains("2 * NEW.id"));
    administer(&cluster, "b", "DROP USER late");
    until_shows(&cluster, "b", "SELECT id FROM t.w", "110\n");

    for member in ["a", "b"] {
        administer(&cluster, member, "SET GLOBAL log_output = 'TABLE', GLOBAL general_log = ON");
    }
    cluster.run("a");
    review(&cluster, "a", "account 'late'@'%'");
    cluster.until_condition_ends(Condition::NdbObjectsNotCopied);
    let left = "SELECT User FROM mysql.user WHERE Host = '%'; SHOW EVENTS FROM t;
        SELECT EVENT_OBJECT_TABLE FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = 't'";
    for member in ["a", "b"] {
        until_shows(&cluster, member, left, "app\nrenamed\n");
    }
    until_shows(&cluster, "b", "SELECT @@event_scheduler", "ON\n");
    assert_eq!(administer(&cluster, "b", "SELECT id FROM t.w"), "110\n");
    // An event runs twice only if it is due between these statements, so their order is checked.
    let first = |member, pattern| -> Option<f64> {
        let query = format!(
            "SELECT UNIX_TIMESTAMP(MIN(event_time)) FROM mysql.general_log WHERE argument LIKE '{pattern}'"
        );
        administer(&cluster, member, &query).trim().parse().ok()
    };
    let stopped = first("a", "SET GLOBAL event_scheduler = OFF").unwrap();
    assert!(stopped < first("b", "SET GLOBAL event_scheduler = ON").unwrap());
    assert!(first("a", "CREATE %EVENT %once%").is_none_or(|created| stopped < created));
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn with_write_anywhere_a_database_that_one_node_keeps_is_left_to_the_operator() {
    let cluster = start_with_catalog();
    cluster.ok(&["config", "set", "write_anywhere=true"]);
    administer(&cluster, "a", "CREATE DATABASE d; CREATE VIEW d.v AS SELECT 1");
    until_shows(&cluster, "b", "SELECT * FROM d.v", "1\n");
    until_shows(&cluster, "b", "SELECT @@read_only", "0\n");
    administer(&cluster, "a", "DROP DATABASE d");
    cluster.until_condition(Condition::NdbChangesToReview, "remain on this SQL node");
    until_shows(&cluster, "b", "SHOW TABLES FROM d", "");

    administer(&cluster, "b", "DROP DATABASE d");
    cluster.switchover(&[]);
    assert_eq!(administer(&cluster, "b", "SHOW DATABASES LIKE 'd'"), "");
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn dropped_view_leaves_nothing_behind_and_what_is_not_copied_is_a_warning() {
    let cluster = start_with_catalog();
    let views = "SELECT COUNT(*) FROM information_schema.VIEWS WHERE TABLE_NAME = 'v'";
    administer(
        &cluster,
        "a",
        "CREATE DATABASE d; CREATE VIEW d.v AS SELECT 1; CREATE VIEW t.v AS SELECT 1",
    );
    until_shows(&cluster, "b", views, "2\n");
    administer(
        &cluster,
        "a",
        "DROP DATABASE d; DROP VIEW t.v; CREATE TABLE t.v (id INT PRIMARY KEY)",
    );
    until_shows(&cluster, "b", "SHOW DATABASES LIKE 'd'", "");
    until_shows(&cluster, "b", "SHOW FULL TABLES FROM t LIKE 'v'", "v\tBASE TABLE\n");

    administer(&cluster, "a", "CREATE DATABASE d; CREATE VIEW d.v AS SELECT 1");
    until_shows(&cluster, "b", views, "1\n");
    cluster.until_healthy();
    administer(&cluster, "a", "DROP DATABASE d");
    cluster.switchover(&[]);
    administer(&cluster, "b", "CREATE DATABASE d");

    administer(
        &cluster,
        "b",
        "CREATE PROCEDURE mysql.own () DO 1; CREATE VIEW sys.own AS SELECT 1;
         CREATE TABLE mysql.own (id INT) ENGINE = InnoDB",
    );
    cluster.until_condition(
        Condition::NdbObjectsDiffer,
        "routine mysql.own, table mysql.own, view sys.own",
    );

    administer(
        &cluster,
        "b",
        "INSERT INTO mysql.time_zone VALUES (1, 'N'); INSERT INTO mysql.time_zone_name VALUES ('Here', 1);
         INSERT INTO mysql.time_zone_transition_type VALUES (1, 0, 3600, 0, 'H')",
    );
    until_shows(&cluster, "a", "SELECT Abbreviation FROM mysql.time_zone_transition_type", "H\n");
    cluster.ok(&["config", "set", "mysql.default_time_zone=Here"]);
    cluster.ok(&["reinit", "a", "--yes"]);
    rig::remove_salvage(&cluster, "a");
    until_shows(&cluster, "a", "SELECT @@time_zone", "Here\n");
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn locks_on_the_next_primary_leave_it_neither_stale_nor_closed() {
    let mut cluster = start_with_catalog();
    administer(&cluster, "a", "CREATE VIEW t.v AS SELECT 'old'");
    until_shows(&cluster, "b", "SELECT * FROM t.v", "old\n");
    let _reader = LockHolder::start(&cluster, &mysql(), "b", "BEGIN; SELECT * FROM t.v");
    administer(&cluster, "a", "ALTER VIEW t.v AS SELECT 'new'; CREATE USER later");
    until_shows(&cluster, "b", "SELECT User FROM mysql.user WHERE User = 'later'", "later\n");
    cluster.until_condition(Condition::NdbObjectsNotCopied, "view t.v");
    cluster.fails("a", &["switchover", "--yes"], "lacks accounts, stored programs or tables");
    cluster.ok(&["failover", "--to", "b", "--yes"]);
    cluster.primary_is("b");
    assert_eq!(administer(&cluster, "b", "SELECT * FROM t.v"), "new\n");

    cluster.until_healthy();
    let _dump = LockHolder::start(&cluster, &mysql(), "a", "FLUSH TABLES WITH READ LOCK");
    cluster.kill_members(&["b"]);
    cluster.primary_is("a");
    cluster.until_event("a disconnected its clients");
    administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
}
