//! The other servers and topologies, large data, and interruptions.

use super::{Site, mistakes_are_found_and_undone};
use crate::{
    common::{cluster::signal, told, until},
    mariadb::{
        operations::{LockHolder, wait_for_value},
        rig::{EngineSetup, MARIADB, mysql},
    },
};
use nix::{sys::signal::Signal, unistd::Pid};
use serde_json::Value;
use std::process::{Child, Stdio};

#[test]
#[ignore = "needs MySQL"]
fn mistakes_are_found_and_undone_in_mysql() {
    mistakes_are_found_and_undone(&mysql(), "standbys", &["a", "b"]);
}

#[test]
fn mistakes_are_found_and_undone_in_galera() {
    mistakes_are_found_and_undone(&MARIADB, "group", &["a", "b", "c"]);
}

#[test]
#[ignore = "needs MySQL"]
fn mistakes_are_found_and_undone_in_group_replication() {
    mistakes_are_found_and_undone(&mysql(), "group", &["a", "b", "c"]);
}

impl Site {
    /// Adds a table with this many thousand rows of 1 kB, which do not compress.
    fn fill(&self, table: &str, thousands: u32) {
        self.sql(&format!("CREATE TABLE {table} (id INT AUTO_INCREMENT PRIMARY KEY, v BLOB)"));
        let numbers =
            "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100)";
        let rows = "SELECT RANDOM_BYTES(1000) FROM n x, n y WHERE y.i <= 50";
        for _ in 0..thousands / 5 {
            self.sql(&format!("INSERT INTO {table} (v) {numbers} {rows}"));
        }
    }

    /// A backup of MariaDB has the redo log since the last checkpoint, which can be most of 96 MB.
    fn wait_for_checkpoint(&self) {
        self.sql("SET GLOBAL innodb_max_dirty_pages_pct = 0");
        until("the checkpoint is recent", || {
            let row = self.sql("SHOW GLOBAL STATUS LIKE 'Innodb_checkpoint_age'");
            let age: u64 = row.split_whitespace().nth(1).unwrap().parse().unwrap();
            (age < 1_000_000).then_some(())
        });
        self.sql("SET GLOBAL innodb_max_dirty_pages_pct = DEFAULT");
    }

    /// Takes a backup, empties `t.small`, and returns that operation.
    fn back_up_and_truncate(&self, earlier: usize) -> Value {
        self.cluster.ok(&["backup", "run"]);
        self.sql("TRUNCATE t.small");
        self.find(earlier + 1, &["--table", "small"]).remove(earlier)
    }

    /// Starts a restore of `t.small` as `t.copy`, and suspends it before it loads the rows.
    fn suspended_restore(&self, before: &Value) -> (Child, Pid) {
        let lock = "BACKUP STAGE START; BACKUP STAGE BLOCK_DDL";
        let gate = LockHolder::start(&self.cluster, &MARIADB, "a", lock);
        let mut command = self.cluster.member("b").command();
        command.args(["restore", "--yes", "--database", "t", "--table", "small", "--into", "copy"]);
        command.args(["--before-gtid", before["before"][1].as_str().unwrap()]);
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = child.spawn().unwrap();
        let creating = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
            WHERE STATE = 'Waiting for backup lock' AND INFO LIKE 'CREATE TABLE%'";
        wait_for_value(&self.cluster, "a", creating, "1");
        let pid = Pid::from_raw(child.id() as i32);
        signal(pid, Signal::SIGSTOP);
        gate.release(&self.cluster, "a");
        until("the staging table exists", || {
            (!self.sql("SHOW TABLES FROM t LIKE 'sempre%'").is_empty()).then_some(())
        });
        (child, pid)
    }
}

fn work_is_independent_of_the_database_size(engine: &EngineSetup) {
    let site = Site::start(engine, "standbys", &["a"]);
    site.fill("t.small", 5);
    let mut fetched = Vec::new();
    for (round, (added, total)) in [(50, 50), (450, 500)].into_iter().enumerate() {
        site.fill(&format!("t.large{round}"), added);
        if engine.name == MARIADB.name {
            site.wait_for_checkpoint();
        }
        let (before, copy) = (site.back_up_and_truncate(round), format!("copy{round}"));
        let done = site.restore("a", &before, &["t", "--table", "small", "--into", &copy]);
        assert_eq!(done["rows"], 5000);
        eprintln!("{}, {total} MB of other rows: {done}", engine.name);
        fetched.push(done["fetched_bytes"].as_u64().unwrap());
        site.sql(&format!("INSERT INTO t.small SELECT * FROM t.{copy}"));
    }
    // A tenth of the added data allows for the redo log that a backup happens to have.
    assert!(fetched[1] < fetched[0] + 45_000_000, "{fetched:?}");
}

#[test]
fn work_is_independent_of_the_database_size_in_mariadb() {
    work_is_independent_of_the_database_size(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn work_is_independent_of_the_database_size_in_mysql() {
    work_is_independent_of_the_database_size(&mysql());
}

#[test]
fn interrupted_restores_leave_nothing_under_the_new_name() {
    let site = Site::start(&MARIADB, "standbys", &["a", "b"]);
    for member in ["a", "b"] {
        site.sql_at(member, "SET GLOBAL max_allowed_packet = 67108864");
    }
    site.fill("t.small", 50);
    // This value needs more than one packet of the protocol.
    site.sql("ALTER TABLE t.small MODIFY v LONGBLOB; UPDATE t.small SET v = REPEAT(v, 20000) WHERE id = 1");
    let checksum =
        |table: &str| site.sql(&format!("SELECT SUM(CRC32(v)), COUNT(*) FROM t.{table}"));
    let (expected, before) = (checksum("small"), site.back_up_and_truncate(0));

    let (child, pid) = site.suspended_restore(&before);
    signal(pid, Signal::SIGINT);
    signal(pid, Signal::SIGCONT);
    let (code, _, err) = told(child.wait_with_output().unwrap());
    assert!(code != 0 && err.contains("interrupted"), "{err}");
    site.has_no_staging_objects();

    // A primary that becomes read-only takes no further row, and no cleanup.
    let (child, pid) = site.suspended_restore(&before);
    site.cluster.switchover(&["--to", "b"]);
    signal(pid, Signal::SIGCONT);
    let (code, _, err) = told(child.wait_with_output().unwrap());
    assert!(code != 0 && err.contains("Run on the primary: DROP TABLE"), "{err}");
    site.cluster.until_healthy();
    assert_eq!(site.sql_at("b", "SHOW TABLES FROM t LIKE 'copy'"), "");

    // The next restore names what was left. It restores all files, because it cannot mount.
    site.sql_at("b", "SET GLOBAL max_allowed_packet = 67108864");
    let mut command = site.cluster.member("a").command();
    command.env("FUSERMOUNT_PATH", "/nonexistent");
    command.args(["restore", "--yes", "--database", "t", "--table", "small", "--into", "copy"]);
    command.args(["--before-gtid", before["before"][1].as_str().unwrap()]);
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    until("the copy is replicated", || {
        (!site.sql("SHOW TABLES FROM t LIKE 'copy'").is_empty()).then_some(())
    });
    // Once the copy exists, an interruption is too late.
    signal(Pid::from_raw(child.id() as i32), Signal::SIGINT);
    let (code, _, err) = told(child.wait_with_output().unwrap());
    assert!(code == 0 && err.contains("run DROP TABLE `t`.`sempre_restoring_"), "{err}");
    assert!(err.contains("the whole backup was fetched"), "{err}");
    assert_eq!(checksum("copy"), expected);
}

fn copy_is_exact_under_stricter_settings(engine: &EngineSetup) {
    let site = Site::start(engine, "standbys", &["a"]);
    let wide = Vec::from_iter((0..60).map(|n| format!("c{n} VARCHAR(60)"))).join(", ");
    site.sql(&format!(
        "CREATE TABLE t.keyless (a VARCHAR(9), b VARCHAR(20) AS (CONCAT(a, '😀é?')) STORED) CHARSET utf8mb4;
        INSERT INTO t.keyless (a) VALUES ('x'), ('x'); INSERT INTO t.w VALUES (1);
        SET innodb_strict_mode = OFF;
        CREATE TABLE t.wide (id INT PRIMARY KEY, {wide}) CHARSET utf8mb4 ROW_FORMAT = COMPACT"
    ));
    if site.is_mariadb {
        site.sql("CREATE TABLE t.old (n INT) ENGINE = MyISAM; INSERT INTO t.old VALUES (5)");
    }
    site.cluster.ok(&["backup", "run"]);
    for (table, end) in [("w", "ROLLBACK"), ("keyless", "COMMIT")] {
        site.sql(&format!(
            "XA START 'x'; DELETE FROM t.{table}; XA END 'x'; XA PREPARE 'x'; XA {end} 'x'"
        ));
    }
    let found = site.find(1, &["--min-rows", "1", "--table", "keyless"]);
    site.find(0, &["--min-rows", "1", "--table", "w"]);

    let setting = if site.is_mariadb { "innodb_force" } else { "sql_require" };
    site.sql(&format!("SET GLOBAL {setting}_primary_key = ON"));
    let done = site.restore("a", &found[0], &["t", "--table", "keyless", "--into", "again"]);
    assert_eq!(done["notes"].to_string().contains("sempre_row"), site.is_mariadb, "{done}");
    assert_eq!(site.sql("SELECT * FROM t.again"), "x\tx😀é?\n".repeat(2));

    let wide = ["t", "--table", "wide", "--into", "wider"];
    let error = site.try_restore("a", &found[0], &wide).unwrap_err();
    assert!(error.contains("innodb_strict_mode to OFF"), "{error}");
    site.sql("SET GLOBAL innodb_strict_mode = OFF");
    site.restore("a", &found[0], &wide);
    if site.is_mariadb {
        site.sql("SET GLOBAL enforce_storage_engine = InnoDB");
        let done = site.restore("a", &found[0], &["t", "--table", "old", "--into", "new"]);
        assert!(done["notes"].to_string().contains("uses InnoDB"), "{done}");
        assert_eq!(site.sql("SELECT * FROM t.new"), "5\n");
    }

    site.sql("XA START 'y'; DELETE FROM t.again; XA END 'y'; XA COMMIT 'y' ONE PHASE");
    site.sql("XA START 'z'; DELETE FROM t.w; XA END 'z'; XA PREPARE 'z'");
    site.find(3, &["--min-rows", "1", "--database", "t"]);
    let listed = site.cluster.ok(&["--json", "backup", "find", "--min-rows", "1"]);
    assert_eq!(listed.matches("has not committed").count(), 1, "{listed}");
}

#[test]
fn copy_is_exact_under_stricter_settings_of_mariadb() {
    copy_is_exact_under_stricter_settings(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn copy_is_exact_under_stricter_settings_of_mysql() {
    copy_is_exact_under_stricter_settings(&mysql());
}
