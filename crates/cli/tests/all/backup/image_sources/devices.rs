//! Loop devices and raw files: change detection, freezes and snapshots.

use super::{Cleanup, Host, Process, Signal, Stopped};
use crate::common::until;
use sempre_test_support::{file_system::FileSystem, process::signal};
use std::{io, path::Path};

/// The same device under several names, each with its own settings.
const TABLES: &str = "
[[device]]
path = 'DIR/plain'
[[device]]
path = 'DIR/frozen'
freeze = true
[[device]]
path = 'DIR/brief'
freeze = true
freeze_timeout_ms = 300
[[device]]
path = 'DIR/copied'
freeze = true
snapshot_create = 'cp DIR/disk.img DIR/snapshot && test ! -e DIR/fail || { echo no space; exit 7; }'
snapshot_path = 'DIR/snapshot'
snapshot_remove = 'rm -f DIR/snapshot'
";
/// At this rate, a backup of the disk takes 16 s. The tests end it earlier.
const SLOW: u64 = 1 << 20;

/// Finds the loop devices by their file, because the number of a detached device is reused.
const DETACH: &str = "umount -l mnt; losetup -nO NAME -j disk.img | xargs -r losetup -d";

/// The test's mounted file system.
fn mounted(host: &Host) -> io::Result<FileSystem> {
    let dir = Path::new(&host.dir);
    FileSystem::of_image(&dir.join("mnt"), &dir.join("disk.img"))
}

/// Creates an ext4 file system on a loop device, with an image for each name of the device.
fn disk(host: &Host) -> Cleanup {
    let cleanup = host.cleanup(DETACH);
    host.sh("truncate -s 16M disk.img; mkfs.ext4 -q disk.img; mkdir mnt
        device=$(losetup -f --show disk.img)
        for name in plain frozen brief copied unlisted; do ln -s $device $name; done");
    for name in ["plain", "frozen", "brief", "copied", "unlisted"] {
        host.add(name, &format!("DIR/{name}"), &[]);
    }
    cleanup
}

/// Appends numbers to a file on the disk, and prints each one when it is durable.
struct Writer {
    disk: FileSystem,
    process: Process,
}

impl Drop for Writer {
    fn drop(&mut self) {
        // A process that waits for the thaw cannot be killed.
        self.disk.thaw();
    }
}

impl Writer {
    fn start(host: &Host) -> Self {
        host.sh("mount plain mnt");
        let script = "for n in $(seq 99999); do
            echo $n >>mnt/numbers; sync mnt/numbers; echo $n; sleep 0.05; done";
        let writer = Self { disk: mounted(host).unwrap(), process: host.spawn("writer", script) };
        writer.until_it_writes();
        writer
    }

    fn acknowledged(&self) -> usize {
        self.process.output().lines().count()
    }

    fn until_it_writes(&self) {
        let before = self.acknowledged();
        until("the file system accepts writes", || {
            (self.acknowledged() > before + 1).then_some(())
        });
    }

    /// Checks that a backup has a clean file system with every earlier write.
    fn check_backup(&self, host: &Host, name: &str) {
        let before = self.acknowledged();
        host.back_up(name);
        self.until_it_writes();
        host.restore(name);
        host.sh("e2fsck -fn restored.img");
        let numbers = host.sh("debugfs -R 'cat numbers' restored.img");
        assert!(numbers.lines().count() >= before, "{before} were written: {numbers}");
    }
}

fn assert_frozen(host: &Host) {
    assert_eq!(mounted(host).unwrap().freeze().unwrap_err().kind(), io::ErrorKind::ResourceBusy);
}

#[test]
#[ignore = "needs root: mounts and freezes a loop device"]
fn mounted_device_is_frozen_or_refused_and_always_thawed() {
    let host = Host::start(TABLES);
    let _disk = disk(&host);
    host.backup_fails("unlisted", "list the path in a `[[device]]` table");
    host.back_up("plain");
    host.restore("plain");
    host.sh("cmp restored.img disk.img");

    let writer = Writer::start(&host);
    host.backup_fails("plain", "is mounted read-write");
    host.add("file", "DIR/disk.img", &[]);
    host.backup_fails("file", "is mounted read-write");
    writer.check_backup(&host, "frozen");
    // The page cache of the device now has old blocks, which the next backup must not read.
    host.sh("cat plain >/dev/null");
    writer.until_it_writes();
    writer.check_backup(&host, "frozen");

    // A snapshot is removed after success and after failure. An old one is not backed up.
    host.sh("echo old >snapshot");
    writer.check_backup(&host, "copied");
    host.sh("test ! -e snapshot; touch fail");
    host.backup_fails("copied", "no space");
    host.sh("test ! -e snapshot");
    writer.until_it_writes();

    // The freeze of another program stays.
    let frozen = writer.disk.freeze().unwrap();
    host.backup_fails("frozen", "another program has frozen");
    assert_frozen(&host);
    drop(frozen);

    host.limit(SLOW);
    host.backup_fails("brief", "raise `freeze_timeout_ms`");
    writer.until_it_writes();

    let (_run, worker) = host.begin_backup("frozen", "plain");
    assert_frozen(&host);
    signal(worker as i32, Signal::SIGKILL).unwrap();
    writer.until_it_writes();
}

#[test]
#[ignore = "needs root: attaches a loop device"]
fn write_during_the_backup_fails_it() {
    let host = Host::start(TABLES);
    let _disk = disk(&host);
    host.sh("head -c 16M /dev/urandom >raw.img; chmod 644 raw.img");
    host.add("raw", "DIR/raw.img", &[]);
    host.limit(SLOW);
    // The last write bypasses the device, and goes to its file.
    for (name, open, written) in
        [("raw", "raw.img", "raw.img"), ("plain", "plain", "plain"), ("plain", "plain", "disk.img")]
    {
        let (mut run, _) = host.begin_backup(name, open);
        host.sh(&format!("echo x | dd of={written} conv=notrunc"));
        assert!(!run.wait() && run.output().contains("changed while"), "{}", run.output());
    }
}

#[test]
#[ignore = "needs root: mounts and freezes a loop device"]
fn file_system_is_thawed_whichever_processes_are_killed() {
    let mut host = Host::start(TABLES);
    let _disk = disk(&host);
    let writer = Writer::start(&host);
    // Stopped processes cannot react to the death of the others.
    let kill = |pids: Vec<u32>| Stopped::new(&pids).signal(Signal::SIGKILL);
    host.limit(SLOW);
    let (mut run, _) = host.begin_backup("frozen", "plain");
    kill(host.processes("device-session"));
    writer.until_it_writes();
    assert!(!run.wait() && run.output().contains("device helper"), "{}", run.output());

    for spares_session in [true, false] {
        host.limit(SLOW);
        let (_run, worker) = host.begin_backup("frozen", "plain");
        assert_frozen(&host);
        let mut pids = host.processes("device-helper");
        pids.retain(|pid| !spares_session || !host.processes("device-session").contains(pid));
        pids.extend([worker, host.cluster.member("m1").agent_pid().unwrap()]);
        kill(pids);
        host.cluster.kill_agent("m1");
        if spares_session {
            writer.until_it_writes();
        } else {
            assert_frozen(&host);
        }
        // The next agent thaws what is left, and repeats the backup.
        host.cluster.run("m1");
        until("the backup has ended", || {
            let listed = host.cluster.status()?["repositories"][0]["images"].clone();
            listed.as_array()?.iter().all(|image| image["order"].is_null()).then_some(())
        });
        writer.until_it_writes();
    }
    host.limit(0);
    writer.check_backup(&host, "frozen");
}

#[test]
#[ignore = "needs root: mounts a loop device"]
fn file_system_that_the_member_needs_is_not_frozen() {
    let mut host = Host::start(TABLES);
    let _disk = disk(&host);
    host.sh("mount plain mnt; mkdir -m 777 mnt/repository; ln -s $PWD/mnt m1/data/pg_tblspc/9");
    host.backup_fails("frozen", "pg_tblspc/9");
    host.sh("rm m1/data/pg_tblspc/9");
    host.cluster.ok(&["backup", "init", "inner", "--dir", &format!("{}/mnt/repository", host.dir)]);
    host.add("inner", "DIR/frozen", &["--repository", "inner"]);
    host.backup_fails("inner", "mnt/repository");

    // The tables run commands as root, so the member's user must not be able to edit them.
    host.cluster.stop("m1");
    host.sh("chown postgres m1.toml");
    host.cluster.exits("m1", &["run", "--stop-with-input"], 2, "another user can change");
}

#[test]
#[ignore = "needs root: mounts a loop device"]
fn partition_of_a_whole_disk_is_frozen() {
    let host = Host::start(TABLES);
    let _disk = host.cleanup(DETACH);
    host.sh("truncate -s 20M disk.img; mkdir mnt
        device=$(losetup -fP --show disk.img); ln -s $device frozen
        addpart $device 1 2048 32768
        mknod plain b $(tr : ' ' </sys/class/block/${device#/dev/}p1/dev); mkfs.ext4 -q plain");
    let writer = Writer::start(&host);
    host.add("whole", "DIR/frozen", &[]);
    host.back_up("whole");
    writer.until_it_writes();
    host.restore("whole");
    host.sh("e2fsck -fn 'restored.img?offset=1048576'");
}
