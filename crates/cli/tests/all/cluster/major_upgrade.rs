//! `sempre upgrade`: major upgrades of PostgreSQL under writes.

pub mod layouts;
mod sites;

use crate::common::{
    cluster::{Cluster, data, query},
    sempre, until,
};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

/// The installations of `scripts/postgresql.sh`.
const V17: &str = "/var/tmp/sempre-postgresql-17/bin";
const V18: &str = "/var/tmp/sempre-postgresql-18/bin";
const V19: &str = "/var/tmp/sempre-postgresql-19/bin";
const MEMBERS: [&str; 3] = ["m1", "m2", "m3"];
/// A script for [`wrapped`] that creates the file `linked`, and then waits for the file `go`.
const AWAIT_GO: &str =
    "touch linked; home=$PWD; cd \"$OLDPWD\"; until [ -e \"$home/go\" ]; do sleep 0.1; done";

/// One session that never reconnects. It writes with a prepared statement and checks a setting.
struct Session(Arc<(AtomicBool, AtomicI64)>, JoinHandle<Duration>);

impl Session {
    fn start(cluster: &Cluster) -> Self {
        let shared = Arc::new((AtomicBool::new(false), AtomicI64::new(0)));
        let (dsn, seen) = (cluster.member("m3").read_write(), shared.clone());
        let write = async move {
            let (client, link) =
                tokio_postgres::connect(&dsn, tokio_postgres::NoTls).await.unwrap();
            tokio::spawn(link);
            client.batch_execute("set work_mem = '7MB'").await.unwrap();
            let sql = "insert into w values ($1) returning current_setting('work_mem')";
            let (insert, mut longest) = (client.prepare(sql).await.unwrap(), Duration::ZERO);
            while !seen.0.load(Relaxed) {
                let (row, began) = (seen.1.load(Relaxed) + 1, Instant::now());
                let answer = client.query_one(&insert, &[&row]).await.unwrap();
                assert_eq!(answer.get::<_, &str>(0), "7MB");
                longest = longest.max(began.elapsed());
                seen.1.store(row, Relaxed);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            longest
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let session = Self(shared, std::thread::spawn(move || runtime.block_on(write)));
        session.goes_on();
        session
    }

    fn goes_on(&self) -> i64 {
        let before = self.0.1.load(Relaxed);
        until("the session writes", || {
            assert!(!self.1.is_finished(), "the session was cut");
            Some(self.0.1.load(Relaxed)).filter(|rows| *rows > before + 2)
        })
    }

    /// Asserts that every member has this version and every row. Returns the longest pause.
    fn finish(self, cluster: &Cluster, major: &str) -> Duration {
        self.goes_on();
        self.0.0.store(true, Relaxed);
        let longest = self.1.join().unwrap();
        let expected = format!("{}|{major}", self.0.1.load(Relaxed));
        for name in cluster.names() {
            let sql = "select count(*), current_setting('server_version_num')::int / 10000 from w";
            let direct = cluster.member(&name).direct();
            until("all rows are there", || (query(&direct, sql).ok()? == expected).then_some(()));
        }
        longest
    }
}

fn start(bin_dir: Option<&str>) -> Cluster {
    let lines = bin_dir.map_or(String::new(), |dir| format!("bin_dir = '{dir}'"));
    let specs = MEMBERS.map(|name| data(name).postgres(&lines));
    Cluster::start(specs.into(), &["route_hold_timeout_ms=300000"])
}

fn sql(cluster: &Cluster, statement: &str) -> String {
    query(&cluster.member("m3").read_write(), statement).unwrap()
}

fn upgrade(cluster: &Cluster, bin_dir: &str) -> Value {
    cluster.json(&["upgrade", "--bin-dir", bin_dir, "--yes"])
}

fn has_event(cluster: &Cluster, text: &str) -> Option<()> {
    cluster.events().iter().any(|e| e["text"].as_str().unwrap().contains(text)).then_some(())
}

/// Version 18 with a `pg_upgrade` that runs the script `after` once it has converted the real data.
fn wrapped(cluster: &Cluster, name: &str, after: &str) -> String {
    let dir = cluster.shared_dir(name);
    for entry in fs::read_dir(V18).unwrap().flatten().filter(|e| e.file_name() != "pg_upgrade") {
        symlink(entry.path(), dir.join(entry.file_name())).unwrap();
    }
    let script = format!(
        "#!/bin/sh\n{V18}/pg_upgrade \"$@\" || exit\ncase \"$*\" in */schema*) exit ;; esac\ncd {}\n{after}\n",
        dir.display()
    );
    fs::write(dir.join("pg_upgrade"), script).unwrap();
    fs::set_permissions(dir.join("pg_upgrade"), fs::Permissions::from_mode(0o755)).unwrap();
    dir.display().to_string()
}

/// Starts an upgrade that waits for the file `go` after the old data directory has been disabled.
fn suspended(cluster: &Cluster, name: &str) -> (Child, PathBuf) {
    let dir = wrapped(cluster, name, AWAIT_GO);
    let mut command = sempre();
    command.arg("--config").arg(&cluster.member("m3").config).stdout(Stdio::null());
    let mut child = command.args(["upgrade", "--yes", "--bin-dir", &dir]).spawn().unwrap();
    until("the files are linked", || {
        assert!(child.try_wait().unwrap().is_none());
        Path::new(&dir).join("linked").exists().then_some(())
    });
    (child, Path::new(&dir).join("go"))
}

#[test]
#[ignore = "needs newer PostgreSQL versions: upgrades from 17 to 18"]
fn failures_return_to_the_old_version_and_a_later_upgrade_succeeds() {
    let mut cluster = start(Some(V17));
    let session = Session::start(&cluster);
    let is_back = |cluster: &Cluster| {
        session.goes_on();
        assert!(sql(cluster, "show server_version").starts_with("17"));
        cluster.until_healthy();
    };
    let failing = wrapped(&cluster, "failing", "echo out of order; exit 1");
    let (code, _, error) = cluster.at("m3", &["upgrade", "--yes", "--bin-dir", &failing]);
    assert!(code != 0 && error.contains("aborted") && error.contains("out of order"), "{error}");
    is_back(&cluster);

    let (mut command, go) = suspended(&cluster, "command-killed");
    command.kill().unwrap();
    command.wait().unwrap();
    fs::write(go, "").unwrap();
    cluster.until("it is aborted", |c| has_event(c, "the command was interrupted"));
    is_back(&cluster);

    let (mut command, _) = suspended(&cluster, "agent-killed");
    cluster.kill_agent("m1");
    assert!(!command.wait().unwrap().success());
    cluster.run("m1");
    is_back(&cluster);

    upgrade(&cluster, V18);
    // The config file still names version 17.
    let standby = if cluster.last_change()["primary"] == "m1" { "m2" } else { "m1" };
    cluster.kill_members(&[standby]);
    cluster.run(standby);
    session.finish(&cluster, "18");
}

#[test]
#[ignore = "needs newer PostgreSQL versions: upgrades from 17 to 18"]
fn lost_member_aborts_before_the_commit_and_is_replaced_after_it() {
    let mut cluster = start(Some(V17));
    let session = Session::start(&cluster);
    let (mut command, go) = suspended(&cluster, "standby-lost");
    cluster.kill_members(&["m2"]);
    fs::write(go, "").unwrap();
    assert!(!command.wait().unwrap().success());
    session.goes_on();
    assert!(sql(&cluster, "show server_version").starts_with("17"));
    cluster.run("m2");
    cluster.until_healthy();

    let (mut command, go) = suspended(&cluster, "primary-lost");
    fs::write(go, "").unwrap();
    cluster.until("it is committed", |c| has_event(c, "version 18 committed"));
    cluster.kill_members(&["m1"]);
    println!("the command ended with {}", command.wait().unwrap());
    session.goes_on();
    assert_ne!(cluster.last_change()["primary"], "m1");
    assert_eq!(cluster.last_change()["timeline"], cluster.last_change()["generation"]);
    cluster.run("m1");
    session.finish(&cluster, "18");
}

#[test]
#[ignore = "needs newer PostgreSQL versions and the newest PostgreSQL: upgrades from 18 to 19"]
fn upgrade_to_19_keeps_rows_and_a_slot_at_wal_level_replica_survives_a_switchover() {
    let cluster = start(Some(V18));
    let session = Session::start(&cluster);
    cluster.until_healthy();
    let alter = |action: &str| cluster.sql("m2", &format!("alter system {action}"));
    alter("set max_locks_per_transaction = 64");
    cluster.exits("m3", &["upgrade", "--check", "--bin-dir", V19], 0, "half as many locks");
    alter("reset max_locks_per_transaction");
    upgrade(&cluster, V19);
    session.goes_on();
    cluster.until_healthy();
    assert_eq!(sql(&cluster, "show max_locks_per_transaction"), "128");
    assert_eq!(sql(&cluster, "show wal_level"), "replica");

    let create = "select 1 from pg_create_logical_replication_slot('feed', 'test_decoding', failover => true)";
    sql(&cluster, create);
    let consume = "select count(*) from pg_logical_slot_get_changes('feed', null, null)";
    until("the standby has a copy of the slot", || {
        sql(&cluster, "select pg_log_standby_snapshot()::text");
        sql(&cluster, consume);
        let copies = "select count(*) from pg_replication_slots where synced and not temporary";
        (query(&cluster.member("m2").direct(), copies).ok()? == "1").then_some(())
    });
    cluster.ok(&["switchover", "--to", "m2", "--yes"]);
    session.goes_on();
    assert_ne!(sql(&cluster, consume), "0");
    session.finish(&cluster, "19");
}

/// Prints the pause. It asserts that the data is not copied, on which the pause depends.
#[test]
#[ignore = "needs newer PostgreSQL versions: upgrades from 17 to 18"]
fn upgrade_copies_no_table_at_any_size() {
    for megabytes in [20, 200] {
        let cluster = start(Some(V17));
        cluster.write_local("m1", megabytes * 900);
        sql(&cluster, "checkpoint");
        let session = Session::start(&cluster);
        cluster.until_healthy();
        let inodes = || {
            let file = sql(&cluster, "select pg_relation_filepath('filler')");
            MEMBERS.map(|m| fs::metadata(cluster.data_dir(m).join(&file)).unwrap().ino())
        };
        let before = inodes();
        upgrade(&cluster, V18);
        assert_eq!(inodes(), before);
        println!("{megabytes} MB: the longest pause was {:?}", session.finish(&cluster, "18"));
    }
}

#[test]
#[ignore = "needs PostgreSQL 16 or earlier and newer PostgreSQL versions: checks 17"]
fn check_refuses_bad_input_and_changes_nothing() {
    let cluster = Cluster::formed(vec![data("m3")], &[]);
    let refused = |bin_dir: &str, why: &str| {
        cluster.exits("m3", &["upgrade", "--yes", "--bin-dir", bin_dir], 3, why);
    };
    refused("/nonexistent", "has no `postgres`");
    refused(crate::common::program("postgres").parent().unwrap().to_str().unwrap(), "not newer");
    sql(&cluster, "select pg_create_physical_replication_slot('mine')");
    refused(V17, "replication slot mine");
    sql(&cluster, "select pg_drop_replication_slot('mine')");
    let location = cluster.shared_dir("tablespace");
    let owner = fs::metadata(cluster.data_dir("m3")).unwrap().uid();
    chown(&location, Some(owner), None).unwrap();
    sql(&cluster, &format!("create tablespace fast location '{}'", location.display()));
    fs::create_dir(location.join("PG_17_1")).unwrap();
    refused(V17, "has PG_17_1");
    assert!(location.join("PG_17_1").exists());
    sql(&cluster, "drop tablespace fast");
    // Version 17 removed this extension and this parameter.
    sql(&cluster, "create extension adminpack");
    refused(V17, "extension adminpack");
    sql(&cluster, "drop extension adminpack");
    sql(&cluster, "alter system set old_snapshot_threshold = -1");
    refused(V17, "old_snapshot_threshold");
    sql(&cluster, "alter system reset old_snapshot_threshold");
    sql(&cluster, "create table unsupported (function regproc)");
    refused(V17, "public.unsupported.function");
    assert!(has_event(&cluster, "upgrade").is_none());
}

#[test]
#[ignore = "needs root and PostgreSQL 16 or earlier and newer PostgreSQL versions: mounts a file system"]
fn check_refuses_a_small_disk() {
    let disk = layouts::Volume::new("280m");
    let lines = format!("data_dir = '{}/data'", disk.path().display());
    let mut cluster = Cluster::formed(vec![data("m3").postgres(&lines)], &[]);
    let (code, _, error) = cluster.at("m3", &["upgrade", "--check", "--bin-dir", V17]);
    cluster.stop("m3");
    assert!(code == 3 && error.contains("MB are needed"), "{code}: {error}");
}

#[test]
#[ignore = "needs PostgreSQL 16 or earlier and newer PostgreSQL versions: checks 18"]
fn check_refuses_a_member_with_other_binaries() {
    let cluster = Cluster::start(vec![data("m3"), data("m2")], &[]);
    let dir = wrapped(&cluster, "differing", "");
    let postgres = Path::new(&dir).join("postgres");
    // The script behaves differently when the agent of m2 runs it.
    let refused = |on_m2: &str, why: &str| {
        let script = format!(
            "#!/bin/sh\n[ \"$1\" = --version ] && grep -q m2.toml /proc/$PPID/cmdline && {on_m2} && exit\nexec {V18}/postgres \"$@\"\n"
        );
        fs::remove_file(&postgres).unwrap();
        fs::write(&postgres, script).unwrap();
        fs::set_permissions(&postgres, fs::Permissions::from_mode(0o755)).unwrap();
        cluster.exits("m3", &["upgrade", "--check", "--bin-dir", &dir], 3, why);
    };
    refused("echo 'postgres (PostgreSQL) 18.0'", "18.0 on m2");
    refused("echo 'postgres (PostgreSQL) 99.0'", "set `allow_untested_version = 99`");
    refused("echo broken", "m2: ");
}

#[test]
#[ignore = "needs PostgreSQL 16 or earlier and newer PostgreSQL versions: checks 18"]
fn check_shows_its_progress_and_ends_with_its_command() {
    let cluster = Cluster::start(vec![data("m3"), data("m2")], &[]);
    let dir = wrapped(&cluster, "endless", "");
    let started = Path::new(&dir).join("started");
    let script = format!("#!/bin/sh\necho $$ > {}\nexec sleep 600\n", started.display());
    fs::write(Path::new(&dir).join("pg_upgrade"), script).unwrap();
    let (log, mut command) = (Path::new(&dir).join("log"), cluster.member("m2").command());
    command.args(["upgrade", "--check", "--bin-dir", &dir]);
    let mut command = command.stderr(fs::File::create(&log).unwrap()).spawn().unwrap();
    let pid = until("the progress is shown", || {
        let is_shown = fs::read_to_string(&log).unwrap().contains("m3: running pg_upgrade");
        fs::read_to_string(&started).ok().filter(|pid| is_shown && !pid.is_empty())
    });
    let (process, work) =
        (Path::new("/proc").join(pid.trim()), cluster.member("m3").dir.join("data.sempre-upgrade"));
    assert!(process.exists() && work.exists());
    command.kill().unwrap();
    command.wait().unwrap();
    until("the check is cancelled", || (!process.exists() && !work.exists()).then_some(()));
}

#[test]
#[ignore = "needs PostgreSQL 16 or earlier and newer PostgreSQL versions: upgrades to 18"]
fn upgrade_handles_more_tables_than_the_lock_table_holds_and_large_objects() {
    let cluster = Cluster::formed(
        vec![data("m3")],
        &["route_hold_timeout_ms=30min", "hang_ms=20s", "lease_ttl_ms=5s"],
    );
    let small = ["postgresql.max_locks_per_transaction=10", "postgresql.max_connections=20"];
    cluster.ok(&[&["config", "set"], &small[..]].concat());
    cluster.ok(&["restart", "m3"]);
    let each_table = |statement: &str| {
        format!("do $$ begin for n in 1..4000 loop {statement}; end loop; end $$")
    };
    let direct = cluster.member("m3").direct();
    let create = "execute format('create table \"T.%s\" ()', n); commit";
    query(&format!("{direct}&options=-csynchronous_commit%3Doff"), &each_table(create)).unwrap();
    let error = query(&direct, &each_table("execute format('lock \"T.%s\"', n)")).unwrap_err();
    assert!(error.contains("out of shared memory"), "{error}");
    sql(&cluster, "select count(lo_create(0)) from generate_series(1, 7)");

    // The rehearsal's result is counted before it is removed.
    let dir = wrapped(&cluster, "counting", "");
    let count = "select count(*), (select count(*) from pg_largeobject_metadata) from pg_class where relname ~ '^T'";
    let script = format!(
        "#!/bin/sh\n{V18}/pg_upgrade \"$@\" || exit\ncase \"$*\" in */schema*) ;; *) exit ;; esac\n\
         echo \"{count}\" | {V18}/postgres --single -D new postgres > {dir}/counted\n"
    );
    fs::write(Path::new(&dir).join("pg_upgrade"), script).unwrap();
    upgrade(&cluster, &dir);
    let counted = fs::read_to_string(Path::new(&dir).join("counted")).unwrap();
    assert!(counted.contains("\"4000\"") && counted.contains("\"7\""), "{counted}");
    assert_eq!(sql(&cluster, count), "4000|7");
    assert_eq!(sql(&cluster, "show max_locks_per_transaction"), "10");
}

#[test]
fn upgrade_is_refused_for_another_engine() {
    let mut cluster = Cluster::configure(vec![data("m3")]);
    cluster.ok_at("m3", &["init", "--engine", "mariadb"]);
    cluster.run("m3");
    cluster.until_field("/writable", true);
    cluster.fails("m3", &["upgrade", "--check", "--bin-dir", V17], "SEMPRE-0080");
}

mod smoke {
    use super::*;

    #[test]
    #[ignore = "needs PostgreSQL 16 or earlier and newer PostgreSQL versions: upgrades to 18"]
    fn upgrade_keeps_sessions_rows_standbys_and_backups() {
        let mut cluster = start(None);
        let repository = cluster.shared_dir("repository");
        cluster.ok(&["backup", "init", "main", "--folder", repository.to_str().unwrap()]);
        cluster.ok(&["backup", "run"]);
        sql(&cluster, "create unlogged table u as select 1 as one");
        sql(&cluster, "comment on table u is 'sempre:disposable'");
        sql(
            &cluster,
            "create table parted (n int) partition by list (n); create table part partition of \
             parted default; insert into parted values (1)",
        );
        let own_file = cluster.data_dir(&cluster.members[0].spec.name).join("pg_server.crt");
        std::fs::hard_link(own_file.with_file_name("PG_VERSION"), &own_file).unwrap();
        let session = Session::start(&cluster);
        let before = sql(&cluster, "select pg_current_wal_lsn()");
        let seen = cluster.events().len();

        // The upgrade does not end before the status has shown it.
        let (dir, mut shown) = (wrapped(&cluster, "gated", AWAIT_GO), BTreeSet::new());
        std::thread::scope(|scope| {
            let command = scope.spawn(|| upgrade(&cluster, &dir));
            while !command.is_finished() {
                let status = cluster.status().unwrap_or_default();
                let warnings = status["oddities"].as_array().into_iter().flatten();
                shown.extend(warnings.map(|it| it["id"].as_str().unwrap().to_owned()));
                if shown.contains("upgrade_running") {
                    fs::write(Path::new(&dir).join("go"), "").unwrap();
                }
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        assert!(shown.contains("upgrade_running"), "{shown:?}");
        assert!(!shown.contains("no_primary") && !shown.contains("promoting"), "{shown:?}");
        session.goes_on();
        let events = cluster.events();
        let is_degraded = |e: &Value| e["text"].as_str().unwrap().contains("0 of {");
        assert!(!events[seen..].iter().any(is_degraded), "{events:?}");
        assert!(sql(&cluster, "show synchronous_standby_names").starts_with("ANY 1"));
        assert_eq!(sql(&cluster, "select one from u"), "1");
        cluster.until("the statistics are new", |c| has_event(c, "statistics are refreshed"));
        assert_eq!(sql(&cluster, "select count(*) from pg_stats where tablename = 'parted'"), "1");
        assert!(own_file.exists());
        cluster.until("the new version is backed up", |c| {
            let listed = c.json(&["backup", "list"]);
            let newest = listed["repositories"][0]["backups"].as_array()?.last()?;
            (newest["timeline"].as_u64()? > 1).then_some(())
        });
        cluster.until_healthy();
        cluster.ok(&["backup", "verify"]);
        let target = cluster.folder.path().join("restored");
        cluster.ok(&["restore", "--target", target.to_str().unwrap(), "--to-lsn", &before]);
        assert!(fs::read_to_string(target.join("PG_VERSION")).unwrap().trim() < "17");
        let target = cluster.folder.path().join("latest");
        cluster.ok(&["restore", "--target", target.to_str().unwrap()]);
        assert_eq!(fs::read_to_string(target.join("PG_VERSION")).unwrap().trim(), "18");
        assert_eq!(cluster.operation("upgrade")["state"], "succeeded");

        // A restarted member finds the new binaries, and can become the primary.
        cluster.kill_members(&["m2"]);
        cluster.run("m2");
        session.goes_on();
        cluster.until("m2 runs", |c| c.try_sql("m2", "select 1").ok());
        cluster.until_healthy();
        cluster.switchover(&["--to", "m2"]);
        session.finish(&cluster, "18");
    }
}
