//! Base backups, the archived binary log, restores into a directory, and drills.

mod omissions;
mod s3;
mod variants;

use crate::{
    common::{
        cluster::{Cluster, Spec, data, witness},
        until,
    },
    mariadb::{
        operations::wait_for_value,
        rig::{EngineSetup, MARIADB, Writer, administer, cluster_with, log_end, run_at},
    },
    scenario::quiet_time,
};
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// Unlike the constant, it can be borrowed for a whole test.
static OF_MARIADB: EngineSetup = MARIADB;
/// A table whose name needs quoting everywhere.
const ODD: &str = "t.`o``d'd; é`";

/// A cluster with a repository.
struct Rig<'a> {
    make: &'a EngineSetup,
    cluster: Cluster,
}

/// A plain server on a restored directory. Dropping the value kills it.
struct Plain {
    server: Child,
    socket: PathBuf,
}

impl<'a> Rig<'a> {
    fn start(make: &'a EngineSetup, topology: &'static str, members: Vec<Spec>) -> Self {
        Self::of(make, cluster_with(make, topology, members))
    }

    fn of(make: &'a EngineSetup, cluster: Cluster) -> Self {
        cluster.add_repository();
        Self { make, cluster }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.folder.path().join(name)
    }

    /// Runs statements on the primary.
    fn sql(&self, statements: &str) -> String {
        let primary = self.cluster.until_primary();
        administer(&self.cluster, &primary, &format!("SET NAMES utf8mb4; {statements}"))
    }

    fn json(&self, arguments: &[&str]) -> Value {
        self.cluster.json(arguments)
    }

    /// Commits a statement. Returns its GTID, once the repository has it.
    fn commit(&self, statement: &str) -> String {
        let gtid = if self.make.name == "mariadb" {
            self.sql(&format!("{statement}; SELECT @@last_gtid"))
        } else {
            self.sql(&format!(
                "SET @before = @@global.gtid_executed; {statement}; SELECT GTID_SUBTRACT(@@global.gtid_executed, @before)"
            ))
        };
        let cluster = &self.cluster;
        cluster.until_flushed(log_end(cluster, self.make, &cluster.until_primary()));
        gtid.trim().to_owned()
    }

    /// Restores into the directory `restored`, over an earlier restore.
    fn restore(&self, more: &[&str]) -> (Value, Plain) {
        let target = self.path("restored");
        let words = ["restore", "--delta", "--target", target.to_str().unwrap()];
        (self.json(&[&words, more].concat()), Plain::start(self.make, &target))
    }

    /// Runs a restore that must fail with this text, and write nothing.
    fn is_not_restored(&self, more: &[&str], why: &str) {
        let target = self.path("refused");
        let words = ["restore", "--target", target.to_str().unwrap()];
        self.cluster.fails("a", &[&words, more].concat(), why);
        assert!(fs::read_dir(&target).map_or(true, |mut files| files.next().is_none()));
    }
}

impl Plain {
    fn start(make: &EngineSetup, dir: &Path) -> Self {
        let (socket, log) = (dir.join("plain.sock"), dir.with_extension("log"));
        let program = make.programs.as_ref().map_or("mariadbd".into(), |dir| dir.join("mysqld"));
        let mut server = Command::new(program)
            .arg(format!("--defaults-file={}", dir.join("restored.cnf").display()))
            .arg(format!("--datadir={}", dir.display()))
            .arg(format!("--tmpdir={}", dir.display()))
            .arg(format!("--socket={}", socket.display()))
            .arg(format!("--pid-file={}", dir.join("plain.pid").display()))
            .arg(format!("--user={}", fs::metadata(dir).unwrap().uid()))
            .args(["--skip-networking", "--loose-mysqlx=0", "--secure-file-priv="])
            .args(["--performance-schema=0", "--log-bin=binlog", "--max-allowed-packet=64M"])
            .stdout(Stdio::null())
            .stderr(fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        until("the restored server answers", || {
            assert!(server.try_wait().unwrap().is_none(), "{}", fs::read_to_string(&log).unwrap());
            run_at(&socket, "SELECT 1").ok()
        });
        Self { server, socket }
    }

    fn sql(&self, statements: &str) -> String {
        let result = run_at(&self.socket, &format!("SET NAMES utf8mb4; {statements}"));
        result.unwrap_or_else(|error| panic!("{statements}: {error}"))
    }
}

impl Drop for Plain {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// Creates the table `t.big` with 16 MB that do not compress.
fn load(rig: &Rig) {
    let double = "INSERT INTO t.big (b) SELECT RANDOM_BYTES(1000) FROM t.big;".repeat(14);
    rig.sql(&format!(
        "CREATE TABLE t.big (id INT AUTO_INCREMENT PRIMARY KEY, b BLOB); INSERT INTO t.big (b) VALUES (''); {double}"
    ));
}

/// Takes two backups under writes, changes the primary, and restores to each kind of target.
fn restores_to_each_target(rig: &Rig) {
    let cluster = &rig.cluster;
    rig.is_not_restored(&[], "has no backup");
    load(rig);
    // The first backup of a standby that has not applied the load would be too small.
    let status = cluster.status().unwrap();
    for member in status["members"].as_array().unwrap().iter().filter(|m| m["role"] != "witness") {
        let rows = "SELECT COUNT(*) FROM t.big";
        let name = member["name"].as_str().unwrap();
        wait_for_value(cluster, name, rows, "16384");
        // A page that recovery rebuilds from the redo log differs from the one that the server
        // writes later, so the second backup would store it again.
        administer(cluster, name, "FLUSH TABLES t.big FOR EXPORT; UNLOCK TABLES");
    }
    let writer = Writer::direct(cluster, 0);
    writer.until_written(10);
    let first = rig.json(&["backup", "run"]);
    writer.until_written(10);
    let second = rig.json(&["backup", "run"]);
    let stored = |backup: &Value| backup["stored_bytes"].as_u64().unwrap();
    assert!(
        stored(&first) > 16_000_000 && stored(&second) < stored(&first) / 3,
        "{first} {second}"
    );
    let listed = rig.json(&["backup", "list"]);
    assert_ne!(listed["repositories"][0]["backups"][0]["member"], "a", "a standby is backed up");
    writer.until_written(10);
    writer.stop_without_errors();

    rig.sql(&format!(
        "CREATE TABLE {ODD} (id INT PRIMARY KEY, b LONGBLOB); FLUSH LOCAL BINARY LOGS; \
         CREATE USER later@localhost; SET GLOBAL max_allowed_packet = 67108864"
    ));
    // The event is longer than a packet.
    rig.commit(&format!("INSERT INTO {ODD} VALUES (1, REPEAT('ab', 9000000))"));
    cluster.switchover(&["--to", "b"]);
    cluster.primary_is("b");
    let kept = rig.commit("UPDATE t.big SET b = 'changed' WHERE id < 100");
    let content = format!("CHECKSUM TABLE t.w, t.big, {ODD}");
    let (before, time) = (rig.sql(&content), quiet_time());
    let mistake = rig.commit("DROP TABLE t.big");
    rig.commit("INSERT INTO t.w VALUES (-1)");

    for target in [["--to-time", &time], ["--to-gtid", &kept], ["--before-gtid", &mistake]] {
        assert_eq!(rig.restore(&target).1.sql(&content), before, "{target:?}");
    }
    let (restored, server) = rig.restore(&["--backup", first["id"].as_str().unwrap()]);
    assert_eq!(restored["backup"], first["id"]);
    assert_eq!(server.sql(&content), rig.sql(&content));
    let users = "SELECT User FROM mysql.user WHERE User IN ('later', 'sempre_restore')";
    assert_eq!(server.sql(users), "later\n");
    assert_eq!(server.sql("SHOW REPLICA STATUS"), "");
    let gtids = match rig.make.name {
        "mariadb" => "SELECT SUBSTRING_INDEX(@@global.gtid_binlog_pos, ',', 1)",
        _ => "SELECT @@global.gtid_executed",
    };
    assert_eq!(server.sql(gtids), rig.sql(gtids));
    let target = rig.path("restored");
    cluster.fails(
        "a",
        &["restore", "--delta", "--target", target.to_str().unwrap()],
        "is running in",
    );
    drop(server);

    // The path of this drill is too long for a socket.
    let target = rig.path(&"d".repeat(120));
    let check = "test $(mariadb -Ne 'SELECT MIN(id) + @@skip_networking FROM t.w') = 0";
    let drill =
        rig.json(&["drill", "restore", "--target", target.to_str().unwrap(), "--check", check]);
    assert_eq!(drill["checks"], serde_json::json!(["CHECK TABLE on all tables", check]));
    let windows = &rig.json(&["backup", "list"])["repositories"][0]["windows"];
    assert_eq!(windows.as_array().unwrap().len(), 1, "the log has no gap: {windows}");
    cluster.until_healthy();
}

/// The only standby is synchronous, and a witness archives.
#[test]
fn backup_restores_to_a_time_and_to_a_gtid() {
    let rig = Rig::start(&OF_MARIADB, "standbys", vec![data("a"), data("b"), witness("w")]);
    restores_to_each_target(&rig);
    assert_eq!(rig.cluster.status().unwrap()["repositories"][0]["archiver"], "w");
    rig.is_not_restored(
        &["--to-time", "2001-01-01T00:00:00Z"],
        "before the end of the first backup",
    );
    rig.is_not_restored(&["--to-gtid", "0-77-1'; --"], "has no transaction");
    rig.is_not_restored(&["--to-lsn", "0/1"], "MariaDB");
    rig.is_not_restored(&["--bin-dir", "/nonexistent/bin"], "`mariadbd` was not found");
}
