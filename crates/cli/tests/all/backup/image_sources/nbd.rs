//! qcow2 images that `qemu-nbd` exports.

use super::{Host, Process, Signal, Stopped};
use crate::common::until;
use std::{fs, os::unix::net::UnixStream};

const URL: &str = "nbd+unix:///?socket=DIR/nbd.sock";
const MIB: u64 = 1 << 20;

/// Creates `disk.qcow2`: 32 MiB of data, and a hole of the same size.
fn disk(host: &Host) {
    host.sh("head -c 32M /dev/urandom >raw.img; truncate -s 64M raw.img
        $q/qemu-img convert -O qcow2 raw.img disk.qcow2; chmod 644 disk.qcow2");
}

fn serve(host: &Host, options: &str) -> Process {
    let socket = format!("{}/nbd.sock", host.dir);
    let _ = fs::remove_file(&socket);
    let script = format!("umask 0; exec $q/qemu-nbd -t -k {socket} -f qcow2 {options} disk.qcow2");
    let server = host.spawn("nbd", &script);
    until("qemu-nbd listens", || UnixStream::connect(&socket).ok());
    server
}

/// Takes a backup and compares it with the disk. Returns its notes and the bytes that were read.
fn back_up(host: &Host, options: &str) -> (String, u64) {
    let server = serve(host, options);
    let notes = host.back_up("vm");
    let io = fs::read_to_string(format!("/proc/{}/io", server.child.id())).unwrap();
    drop(server);
    host.restore("vm");
    host.sh("$q/qemu-img compare -F raw disk.qcow2 restored.img");
    (notes, io.split_whitespace().nth(1).unwrap().parse().unwrap())
}

#[test]
#[ignore = "needs QEMU"]
fn dirty_bitmap_limits_reads_and_a_reset_is_detected() {
    let host = Host::start("");
    disk(&host);
    host.add("vm", URL, &["--bitmap", "b"]);
    let write = |pattern: u8, at: &str| {
        host.sh(&format!("$q/qemu-io -c 'write -P {pattern} {at} 64k' disk.qcow2"));
    };
    let bitmap = |action: &str| host.sh(&format!("$q/qemu-img bitmap {action} disk.qcow2 b"));
    let reads_all = |options: &str, why: &str| {
        let (notes, read) = back_up(&host, options);
        assert!(notes.contains(why) && read >= 32 * MIB, "{read}: {notes}");
    };
    let reads_little = || {
        let (notes, read) = back_up(&host, "-r -B b");
        eprintln!("qemu-nbd read {read} bytes");
        assert!(notes.is_empty() && read < 3 * MIB, "{read}: {notes}");
    };

    reads_all("-r", "the server does not export it");
    bitmap("--add");
    reads_all("-r -B b", "");
    // A write is hidden by a reset of a bitmap that was empty.
    write(1, "1M");
    bitmap("--clear");
    write(2, "2M");
    reads_all("-r -B b", "it was empty");

    write(3, "3000k");
    write(4, "40M");
    host.sh("$q/qemu-io -c 'write -z 8M 1M' disk.qcow2");
    reads_little();

    write(5, "5M");
    bitmap("--remove");
    bitmap("--add");
    write(6, "6M");
    reads_all("-r -B b", "reset or recreated");

    // After this reset, the bitmap has the same ranges as at the previous backup.
    write(7, "7M");
    bitmap("--clear");
    write(8, "6M");
    reads_all("-r -B b", "were rewritten");
    write(9, "9M");
    reads_little();

    // The range that the rollback undoes is too small to be sampled.
    host.sh("$q/qemu-io -c 'write -P 10 10M 16M' disk.qcow2; cp disk.qcow2 copy.qcow2");
    write(11, "30M");
    back_up(&host, "-r -B b");
    host.sh("cp copy.qcow2 disk.qcow2");
    reads_all("-r -B b", "rolled back");
}

#[test]
#[ignore = "needs QEMU"]
fn image_file_is_refused_only_if_it_needs_another_file() {
    let host = Host::start("");
    let create = |name: &str, options: &str| {
        // The file appears after the image was added, so only a backup can examine it.
        host.add(name, &format!("DIR/{name}"), &[]);
        host.sh(&format!("$q/qemu-img create {options} {name} 8M; chmod 644 {name}"));
    };
    for format in ["qcow2", "qed", "vmdk"] {
        create(format, &format!("-f {format}"));
        assert!(host.back_up(format).contains("is backed up as it is"));
        create(&format!("{format}-top"), &format!("-f {format} -F {format} -b {format}"));
        host.backup_fails(&format!("{format}-top"), "needs a backing file");
    }
    for (name, options) in
        [("data", "-f qcow2 -o data_file=raw"), ("flat", "-f vmdk -o subformat=monolithicFlat")]
    {
        create(name, options);
        host.backup_fails(name, "a data file");
    }
    let path = format!("{}/qcow2-top", host.dir);
    let add = ["backup", "images", "add", "again", "--member", "m1", "--path", &path];
    host.cluster.exits("m1", &add, 3, "needs a backing file");
}

#[test]
#[ignore = "needs QEMU"]
fn export_that_changes_or_disappears_fails_the_backup() {
    let host = Host::start("");
    disk(&host);
    host.add("vm", URL, &[]);
    host.add("typo", &URL.replace("/?", "/other?"), &[]);
    host.backup_fails("vm", "No such file");
    let server = serve(&host, "--shared 2");
    host.backup_fails("typo", "no export of that name");

    let read = || {
        let io = fs::read_to_string(format!("/proc/{}/io", server.child.id())).unwrap();
        io.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap()
    };
    // The worker is stopped in its first pass, after it has read the beginning.
    let pause = || {
        let (before, run) = (read(), host.spawn_sempre("run", "backup run --images vm"));
        until("the backup reads", || (read() > before + 2 * MIB).then_some(()));
        (run, Stopped::new(&host.processes("\0worker")))
    };
    host.limit(8 * MIB);
    let (mut run, resume) = pause();
    host.sh("$q/qemu-io -f raw -c 'write -P 1 0 4k' \"nbd+unix:///?socket=$PWD/nbd.sock\"");
    drop(resume);
    assert!(!run.wait() && run.output().contains("changed while"), "{}", run.output());

    let (mut run, resume) = pause();
    server.signal(Signal::SIGKILL);
    drop(resume);
    assert!(!run.wait() && run.output().contains("could not read nbd"), "{}", run.output());
}

#[test]
#[ignore = "needs QEMU"]
fn named_export_is_read_over_tcp() {
    let host = Host::start("");
    disk(&host);
    let port = crate::common::base_port() + 90;
    let script =
        format!("exec $q/qemu-nbd -rt -b 127.0.0.1 -p {port} -x 'a b' -f qcow2 disk.qcow2");
    let _server = host.spawn("nbd", &script);
    until("qemu-nbd listens", || std::net::TcpStream::connect(("127.0.0.1", port)).ok());
    host.add("vm", &format!("nbd://127.0.0.1:{port}/a%20b"), &[]);
    host.back_up("vm");
    assert_eq!(host.restore("vm")["data_bytes"], 32 * MIB);
    host.sh("cmp raw.img restored.img");
}
