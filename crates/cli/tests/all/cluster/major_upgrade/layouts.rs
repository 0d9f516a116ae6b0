//! Upgrades of servers with volumes, tablespaces, special standbys and logical replication.

use super::*;
use crate::common::{Background, cluster::Spec};
use std::process::Command;

/// A file system of its own.
pub struct Volume(tempfile::TempDir);

impl Volume {
    pub fn new(size: &str) -> Self {
        let dir = sempre_test_support::process::own_directory("/tmp", "sv");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"]).arg(dir.path());
        assert!(mount.status().unwrap().success());
        Self(dir)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Moves a directory to this volume, and leaves a link in its place.
    pub fn take(&self, dir: &Path, name: &str) {
        let target = self.path().join(name);
        assert!(Command::new("mv").arg(dir).arg(&target).status().unwrap().success());
        symlink(target, dir).unwrap();
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}

#[test]
#[ignore = "needs root and newer PostgreSQL versions: mounts file systems"]
fn upgrade_keeps_volumes_and_tablespaces() {
    let (disk, others) = (Volume::new("2g"), Volume::new("2g"));
    let mut cluster = start(Some(V17));
    // The members share a machine, so each one's tablespace is moved to a place of its own.
    cluster.ok(&["config", "set", "postgresql.allow_in_place_tablespaces=on"]);
    until("the tablespace exists", || {
        cluster.try_sql("m1", "create tablespace fast location ''").ok()
    });
    sql(&cluster, "alter table w set tablespace fast");
    sql(&cluster, "create database far tablespace fast");
    let oid = sql(&cluster, "select oid from pg_tablespace where spcname = 'fast'");
    cluster.refused(&["upgrade", "--check", "--bin-dir", V18], "inside the data directory");
    for name in ["m3", "m2", "m1"] {
        cluster.stop(name);
        let dir = cluster.data_dir(name);
        others.take(&dir.join("pg_tblspc").join(&oid), name);
        if name != "m3" {
            others.take(&dir.join("pg_wal"), &format!("{name}-wal"));
        }
        fs::write(dir.join("notes.txt"), name).unwrap();
        others.take(&dir.join("notes.txt"), &format!("{name}-notes"));
        others.take(&dir.join("pg_stat_tmp"), &format!("{name}-statistics"));
        disk.take(&dir, name);
        cluster.run(name);
        cluster.until("it runs", |c| c.try_sql(name, "select 1").ok());
        cluster.until_healthy();
    }
    let session = Session::start(&cluster);
    let has_only = |major: &str| {
        for name in MEMBERS {
            let dir = cluster.data_dir(name);
            until("the work is removed", || (!dir.join(".sempre-upgrade").exists()).then_some(()));
            let found = fs::read_dir(others.path().join(name)).unwrap().flatten();
            let found: Vec<_> = found.map(|it| it.file_name().into_string().unwrap()).collect();
            assert!(found.len() == 1 && found[0].starts_with(major), "{name}: {found:?}");
            assert!(dir.is_symlink() && dir.join("pg_wal").is_symlink() == (name != "m3"));
            assert!(!dir.join("pg_wal/.sempre-upgrade").exists());
            assert!(dir.join("notes.txt").is_symlink() && dir.join("pg_stat_tmp").is_symlink());
            assert_eq!(fs::read_to_string(dir.join("notes.txt")).unwrap(), name);
        }
    };
    let link = cluster.data_dir("m2").join("base/pgsql_tmp");
    symlink(others.path(), &link).unwrap();
    cluster.refused(&["upgrade", "--check", "--bin-dir", V18], "pgsql_tmp is a mount point");
    fs::remove_file(link).unwrap();
    let failing = wrapped(&cluster, "failing", "exit 1");
    let (_, _, error) = cluster.at("m3", &["upgrade", "--yes", "--bin-dir", &failing]);
    assert!(error.contains("aborted"), "{error}");
    cluster.until_healthy();
    has_only("PG_17_");

    upgrade(&cluster, V18);
    cluster.until_healthy();
    has_only("PG_18_");
    cluster.switchover(&[]);
    session.finish(&cluster, "18");
}

#[test]
#[ignore = "needs newer PostgreSQL versions: upgrades from 17 to 18"]
fn upgrade_includes_cascaded_and_delayed_standbys() {
    let member = |name, tag: &str| Spec {
        tags: tag.into(),
        ..data(name).postgres(&format!("bin_dir = '{V17}'"))
    };
    let specs = vec![
        member("m1", ""),
        member("m2", ""),
        member("m3", "replicate_from = 'm2'"),
        member("m4", "replay_delay_ms = 3600000"),
    ];
    let cluster = Cluster::start(specs, &["route_hold_timeout_ms=300000"]);
    let rows = |name| cluster.try_sql(name, "select count(*) from w").ok();
    sql(&cluster, "insert into w values (1)");
    cluster.exits("m3", &["upgrade", "--check", "--bin-dir", V18], 0, "delayed standby m4");
    assert_ne!(rows("m4").as_deref(), Some("1"));

    upgrade(&cluster, V18);
    cluster.until_healthy();
    sql(&cluster, "insert into w values (2)");
    until("the cascade has both rows", || rows("m3").filter(|rows| rows == "2"));
    let state =
        "select count(*), current_setting('recovery_min_apply_delay'), left(version(), 13) from w";
    assert_eq!(cluster.sql("m4", state), "1|1h|PostgreSQL 18");
}

#[test]
#[ignore = "needs newer PostgreSQL versions: upgrades from 17 to 18"]
fn logical_replication_continues_through_upgrades_of_both_ends() {
    let publisher = start(Some(V17));
    publisher.ok(&["config", "set", "postgresql.wal_level=logical"]);
    publisher.ok(&["restart", "--rolling"]);
    let specs = ["m3", "m2"].map(|name| data(name).postgres(&format!("bin_dir = '{V17}'")));
    let subscriber = Cluster::start(specs.into(), &["route_hold_timeout_ms=300000"]);
    sql(&publisher, "create publication feed for table w");
    sql(&publisher, "select pg_create_logical_replication_slot('idle', 'pgoutput')");
    publisher.refused(&["upgrade", "--check", "--bin-dir", V18], "consumer must be connected");
    sql(&publisher, "select pg_drop_replication_slot('idle')");
    let source = publisher.member("m3").read_write();
    let create = format!("create subscription feed connection '{source}' publication feed");
    sql(&subscriber, &format!("{create} with (failover, synchronous_commit = on)"));
    let session = Session::start(&publisher);
    let catches_up = || {
        let row = format!(
            "select count(*) from w, pg_subscription_rel where srsubstate = 'r' and id = {}",
            session.goes_on()
        );
        until("the subscriber has the row", || (sql(&subscriber, &row) == "1").then_some(()));
    };
    for cluster in [&publisher, &subscriber] {
        catches_up();
        upgrade(cluster, V18);
    }
    catches_up();
    // The status warns until the standbys' copies of the slot are usable again.
    publisher.until_healthy();
    publisher.ok(&["switchover", "--yes"]);
    catches_up();
    subscriber.until_healthy();
    subscriber.switchover(&[]);
    assert_eq!(
        sql(&publisher, "select failover from pg_replication_slots where slot_name = 'feed'"),
        "t"
    );
    session.finish(&subscriber, "18");
}

#[test]
#[ignore = "needs root: mounts a file system"]
fn mounted_wal_directory_loses_lost_and_found_and_is_not_stopped_for_a_clone() {
    let (disk, mut cluster) = (Volume::new("1g"), start(None));
    cluster.stop("m2");
    let (wal, volume) = (cluster.data_dir("m2").join("pg_wal"), disk.path().join("wal"));
    let run = |command: &mut Command| assert!(command.status().unwrap().success());
    run(Command::new("cp").arg("-a").args([&wal, &volume]));
    run(Command::new("mount").arg("--bind").args([&volume, &wal]));
    fs::create_dir(wal.join("lost+found")).unwrap();
    cluster.run("m2");
    let started = || cluster.try_sql("m2", "select pg_postmaster_start_time()").ok();
    let before = until("it runs", started);
    let reinit = cluster.member("m1").command().args(["reinit", "m2", "--yes"]).spawn();
    let _reinit = Background(reinit.unwrap());
    cluster.until_warning("mount point");
    assert_eq!((started(), wal.join("lost+found").exists()), (Some(before), false));
    cluster.stop("m2");
    run(Command::new("umount").arg(&wal));
}
