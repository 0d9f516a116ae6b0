//! A WAL disk that hangs.

use crate::common::cluster::{Cluster, data};
use sempre_model::Condition;
use sempre_test_support::file_system::{FileSystem, Frozen};
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

fn shell(script: &str, dir: &Path) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg(format!("PATH=$PATH:/usr/sbin; {script}")).arg(dir);
    command
}

/// An ext4 file system on a loop device. It is unmounted when it is dropped.
struct Disk {
    dir: PathBuf,
}

impl Disk {
    fn mount(dir: PathBuf) -> Self {
        let script = r#"mkdir -p "$0" && truncate -s 400M "$0.img" && mkfs.ext4 -q "$0.img" && mount -o loop "$0.img" "$0""#;
        assert!(shell(script, &dir).status().unwrap().success());
        Self { dir }
    }

    fn freeze(&self) -> Frozen {
        FileSystem::of_image(&self.dir, &self.dir.with_extension("img")).unwrap().freeze().unwrap()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.dir).status();
    }
}

#[test]
#[ignore = "needs root: mounts a small file system"]
fn primary_whose_wal_disk_hangs_gives_way_and_returns() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &["hang_ms=2s"]);
    cluster.until_healthy();
    cluster.stop("m2");
    let disk = Disk::mount(cluster.shared_dir("wal"));
    let (link, wal) = (cluster.data_dir("m2").join("pg_wal"), disk.dir.join("wal"));
    assert!(Command::new("cp").arg("-a").arg(&link).arg(&wal).status().unwrap().success());
    fs::remove_dir_all(&link).unwrap();
    symlink(&wal, &link).unwrap();
    cluster.run("m2");
    cluster.until_healthy();
    cluster.switchover(&["--to", "m2"]);
    cluster.until_healthy();
    cluster.sql("m2", "create table kept as select 1 as i");

    let frozen = disk.freeze();
    let successor = cluster.until_successor("m2");
    cluster.sql(&successor, "insert into kept values (2)");
    assert_eq!(cluster.last_change()["cause"], "disk_failed");
    cluster.until_condition(Condition::DiskFailing, "wal (log)");

    drop(frozen);
    cluster.until_sql("m2", "select sum(i) from kept", "3");
    cluster.until_condition_ends(Condition::DiskFailing);
}
