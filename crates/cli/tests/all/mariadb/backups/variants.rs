//! The variants and the edge cases of backups.

use super::*;
use crate::{
    common::{cluster::signal, processes_below, told},
    mariadb::rig::{administer, mysql, purge_logs},
    mongodb::backups::children,
    scenario::database::found,
};
use nix::{sys::signal::Signal, unistd::Pid};

fn group(make: &EngineSetup) -> Rig<'_> {
    Rig::start(make, "group", vec![data("a"), data("b"), data("c")])
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_backup_restores_to_a_time_and_to_a_gtid() {
    let make = mysql();
    let rig = Rig::start(&make, "standbys", vec![data("a"), data("b"), witness("w")]);
    rig.sql("SET gtid_next = 'AUTOMATIC:tagged'; CREATE TABLE t.tagged (id INT PRIMARY KEY)");
    restores_to_each_target(&rig);
}

/// MySQL takes a repeated XID in a relay log for the damage of a crash.
#[test]
#[ignore = "needs MySQL"]
fn mysql_restore_replays_repeated_xids() {
    let make = mysql();
    let rig = Rig::start(&make, "standbys", vec![data("a")]);
    rig.json(&["backup", "run"]);
    for row in 1..=3 {
        rig.sql(&format!(
            "XA START 'x'; INSERT INTO t.w VALUES ({row}); XA END 'x'; XA PREPARE 'x'; XA COMMIT 'x'"
        ));
    }
    rig.commit("INSERT INTO t.w VALUES (4)");
    assert_eq!(rig.restore(&[]).1.sql("SELECT SUM(id) FROM t.w"), "10\n");
}

#[test]
fn galera_backup_restores_to_a_time_and_to_a_gtid() {
    restores_to_each_target(&group(&OF_MARIADB));
}

#[test]
#[ignore = "needs MySQL"]
fn group_replication_backup_restores_to_a_time_and_to_a_gtid() {
    restores_to_each_target(&group(&mysql()));
}

/// After a power failure the group is bootstrapped again, and a cloned member becomes the primary.
#[test]
fn galera_archive_continues_after_power_failure_and_clone() {
    let mut rig = group(&OF_MARIADB);
    let first = rig.json(&["backup", "run"]);
    let writer = Writer::direct(&rig.cluster, 0);
    writer.until_written(50);
    rig.cluster.kill_members(&["a", "b", "c"]);
    ["a", "b", "c"].into_iter().for_each(|name| rig.cluster.run(name));
    writer.until_written(50);
    let primary = rig.cluster.until_healthy()["primary"].clone();
    let cloned = if primary == "c" { "b" } else { "c" };
    rig.cluster.ok(&["reinit", cloned, "--yes"]);
    rig.cluster.until_healthy();
    writer.until_written(50);
    rig.cluster.switchover(&["--to", cloned]);
    rig.cluster.primary_is(cloned);
    writer.until_written(50);
    let second = rig.json(&["backup", "run"]);
    writer.stop();
    rig.commit("INSERT INTO t.w VALUES (-1)");
    for backup in [first, second] {
        let (_, server) = rig.restore(&["--backup", backup["id"].as_str().unwrap()]);
        assert_eq!(server.sql("CHECKSUM TABLE t.w"), rig.sql("CHECKSUM TABLE t.w"));
    }
}

/// The server has another page size, and tables outside its data directory.
#[test]
fn restore_handles_unusual_settings_tables_and_transactions() {
    let mut cluster = Cluster::configure(vec![data("a")]);
    let (dir, options) =
        (cluster.data_dir("a"), ["innodb_page_size=8192", "lower_case_table_names=1"]);
    let mut install = Command::new("mariadb-install-db");
    let tmp = format!("--tmpdir={}", cluster.folder.path().display());
    install.args([
        "--no-defaults",
        "--skip-test-db",
        &tmp,
        &format!("--datadir={}", dir.display()),
    ]);
    assert_eq!(told(install.args(options.map(|it| format!("--{it}"))).output().unwrap()).0, 0);
    if nix::unistd::geteuid().is_root() {
        let owned =
            Command::new("chown").args(["-R", "postgres:"]).arg(&cluster.member("a").dir).status();
        assert!(owned.unwrap().success());
    }
    let file = cluster.folder.path().join("my.cnf");
    fs::write(&file, format!("[mysqld]\n{}\n", options.join("\n"))).unwrap();
    cluster.member_mut("a").spec.more = format!("[mariadb]\nconfig_file = \"{}\"", file.display());
    cluster.rewrite_config("a");
    found(&mut cluster, &["--engine", "mariadb"]);
    cluster.primary_is("a");
    let rig = Rig::of(&OF_MARIADB, cluster);
    let outside = rig.cluster.shared_dir("outside");
    let create = |table: &str, engine: &str| {
        format!(
            "CREATE TABLE t.{table} (id INT PRIMARY KEY, b TEXT) ENGINE = {engine} DATA DIRECTORY = '{}'; \
             INSERT INTO t.{table} VALUES (1, 'one')",
            outside.display()
        )
    };
    let prepare = |id: u32| {
        format!(
            "XA START '{id}'; INSERT INTO t.Old VALUES ({id}, 'xa'); XA END '{id}'; XA PREPARE '{id}'"
        )
    };
    rig.sql(&format!("CREATE DATABASE t; CREATE DATABASE Unused; {}", create("Old", "InnoDB")));
    rig.sql(&create("plain", "MyISAM"));
    rig.sql(&create("rebuilt", "InnoDB"));
    rig.sql(&prepare(2));
    // The event of the update is longer than `max_allowed_packet`.
    rig.sql("CREATE TABLE t.wide (b LONGBLOB) SELECT REPEAT('a', 9000000) AS b");
    rig.sql("UPDATE t.wide SET b = REPEAT('b', 9000000)");
    rig.json(&["backup", "run"]);
    assert_eq!(rig.sql("SELECT @@global.max_allowed_packet"), "16777216\n");
    rig.sql(&format!("XA COMMIT '2'; {}; {}", create("New", "InnoDB"), create("later", "MyISAM")));
    rig.sql("SET GLOBAL binlog_checksum = NONE, GLOBAL log_bin_compress = 1");
    rig.sql(&format!("CREATE TABLE t.copied COMMENT '{}' SELECT * FROM t.Old", "x".repeat(300)));
    rig.sql(
        "INSERT INTO t.plain VALUES (2, REPEAT('x', 9999)); UPDATE t.OLD SET b = REPEAT('y', 999)",
    );
    rig.sql("SET GLOBAL binlog_checksum = CRC32; SET gtid_domain_id = 5; INSERT INTO t.New VALUES (2, '')");
    rig.sql("SET timestamp = 2000000000; INSERT INTO t.New VALUES (3, 'from the future')");
    rig.sql("OPTIMIZE TABLE t.rebuilt");
    rig.sql(&prepare(3));
    rig.commit("CREATE EVENT t.e ON SCHEDULE EVERY 1 DAY DO DELETE FROM t.Old");
    let content = "CHECKSUM TABLE t.OLD, t.NEW, t.plain, t.later, t.copied, t.rebuilt; SHOW DATABASES; XA RECOVER";
    let (expected, time) = (rig.sql(content), quiet_time());
    rig.commit("INSERT INTO t.New VALUES (4, 'too late')");

    // The restore does not need the original directory, and does not create it.
    let moved = rig.path("moved");
    fs::rename(&outside, &moved).unwrap();
    rig.cluster.shared_dir("outside");
    let (restored, server) = rig.restore(&["--to-time", &time]);
    assert_eq!(server.sql(content), expected);
    fs::remove_dir(&outside).expect("nothing was written outside the target");
    let notes = restored["notes"].to_string();
    for note in ["innodb_page_size and lower_case_table_names", "XA transactions", "events"] {
        assert!(notes.contains(note), "{notes}");
    }
}

#[test]
fn drill_fails_on_a_corrupt_table() {
    let rig = Rig::start(&OF_MARIADB, "standbys", vec![data("a")]);
    rig.sql("CREATE TABLE t.m (id INT PRIMARY KEY) ENGINE = MyISAM SELECT seq AS id FROM t.seq_1_to_999; FLUSH TABLES");
    let rows = fs::File::options().write(true).open(rig.cluster.data_dir("a").join("t/m.MYD"));
    rows.unwrap().set_len(700).unwrap();
    rig.json(&["backup", "run"]);
    let target = rig.path("drill");
    let (code, _, err) =
        rig.cluster.at("a", &["drill", "restore", "--target", target.to_str().unwrap()]);
    assert!(code != 0 && err.contains("CHECK TABLE") && err.contains("t.m"), "{err}");
}

/// The binary log is purged while the archiver hangs.
fn purged_log_is_a_gap(make: &EngineSetup) {
    let rig = Rig::start(make, "standbys", vec![data("a")]);
    let first = rig.json(&["backup", "run"]);
    rig.commit("INSERT INTO t.w VALUES (1)");
    let archiver = until("only the archiver runs", || {
        <[Pid; 1]>::try_from(workers(rig.cluster.agent("a"))).ok().map(|[only]| only)
    });
    signal(archiver, Signal::SIGSTOP);
    let dumps = "SELECT ID FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%'";
    rig.sql(dumps).lines().for_each(|id| drop(rig.sql(&format!("KILL {id}"))));
    rig.sql("INSERT INTO t.w VALUES (2)");
    purge_logs(&rig.cluster, "a");
    signal(archiver, Signal::SIGKILL);
    until("a backup follows the gap", || {
        let listed = rig.json(&["backup", "list"]);
        (listed["repositories"][0]["backups"].as_array()?.len() == 2).then_some(())
    });
    rig.commit("INSERT INTO t.w VALUES (3)");
    rig.is_not_restored(&["--backup", first["id"].as_str().unwrap()], "--stop-at-gap");
    assert_eq!(rig.restore(&[]).1.sql("SELECT id FROM t.w"), "1\n2\n3\n");
}

/// The primary purges what a stopped standby lacks, and the log spans a change of primary.
fn standby_catches_up_from_the_repository(make: &EngineSetup) {
    let mut rig = Rig::start(make, "standbys", vec![data("a"), data("b"), data("c")]);
    rig.commit("INSERT INTO t.w VALUES (-1)");
    let kept = rig.cluster.data_dir("c").join("kept");
    fs::write(&kept, "").unwrap();
    rig.cluster.kill_members(&["c"]);
    let writer = Writer::direct(&rig.cluster, 0);
    writer.until_written(100);
    rig.cluster.until_silent("c");
    rig.cluster.switchover(&["--to", "b"]);
    writer.until_written(100);
    writer.stop();
    rig.commit("INSERT INTO t.w VALUES (-2)");
    purge_logs(&rig.cluster, "b");
    rig.cluster.run("c");
    rig.cluster.until_event("it took them from the repository");
    rig.cluster.until_healthy();
    rig.commit("INSERT INTO t.w VALUES (-3)");
    let content = "CHECKSUM TABLE t.w";
    until("c has all rows", || {
        (administer(&rig.cluster, "c", content) == administer(&rig.cluster, "b", content))
            .then_some(())
    });
    assert!(kept.exists(), "c was cloned");
    assert!(!rig.cluster.ok(&["--json", "events"]).contains("errant"));
    rig.cluster.switchover(&["--to", "c"]);
    rig.cluster.until_healthy();
}

#[test]
fn mariadb_standby_takes_purged_logs_from_the_repository() {
    standby_catches_up_from_the_repository(&OF_MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_standby_takes_purged_logs_from_the_repository() {
    standby_catches_up_from_the_repository(&mysql());
}

/// The worker of a slow backup is killed, while clients write through the only standby.
fn killed_backup_leaves_nothing(make: &EngineSetup) {
    let rig = Rig::start(make, "standbys", vec![data("a"), data("b")]);
    let cluster = &rig.cluster;
    load(&rig);
    cluster.ok(&["config", "set", "backup_max_bytes_per_s=100000"]);
    let staging = cluster.member("b").dir.join("data.sempre-backup");
    std::thread::scope(|scope| {
        let backup = scope.spawn(|| cluster.at("a", &["backup", "run"]));
        let is_copying = || ["files", "data"].iter().any(|name| staging.join(name).exists());
        until("the backup copies", || is_copying().then_some(()));
        let writer = Writer::direct(cluster, 0);
        writer.until_written(100);
        writer.stop_without_errors();
        let lock = cluster.member("b").dir.join(make.name).join("backup.lock");
        let has_lock = |worker: &Pid| {
            let mut files = fs::read_dir(format!("/proc/{worker}/fd")).unwrap().flatten();
            files.any(|file| fs::read_link(file.path()).is_ok_and(|to| to == lock))
        };
        signal(workers(cluster.agent("b")).into_iter().find(has_lock).unwrap(), Signal::SIGKILL);
        until("the temporary files are gone", || (!staging.exists()).then_some(()));
        cluster.ok(&["config", "set", "backup_max_bytes_per_s=0"]);
        backup.join().unwrap();
    });
    rig.json(&["backup", "run"]);
    assert!(!staging.exists() && processes_below(&staging).is_empty());
    let content = "CHECKSUM TABLE t.w, t.big";
    assert_eq!(rig.restore(&[]).1.sql(content), rig.sql(content));
}

/// The worker processes of an agent.
fn workers(agent: Pid) -> Vec<Pid> {
    let is_worker = |id: &Pid| {
        fs::read(format!("/proc/{id}/cmdline")).is_ok_and(|line| line.ends_with(b"\0worker\0"))
    };
    children(agent).into_iter().filter(is_worker).collect()
}

#[test]
fn purged_binary_log_is_a_gap() {
    purged_log_is_a_gap(&OF_MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_purged_binary_log_is_a_gap() {
    purged_log_is_a_gap(&mysql());
}

#[test]
fn killed_backup_leaves_no_files() {
    killed_backup_leaves_nothing(&OF_MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_killed_backup_leaves_no_files() {
    killed_backup_leaves_nothing(&mysql());
}
