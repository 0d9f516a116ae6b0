//! A real Linux guest: it is backed up while it runs, and boots from the backup.

use super::{Host, Process, QEMU, Signal, instant};

/// The guest's first process. With `work=1`, it counts on its disk forever.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox mount -t proc proc /proc
/bin/busybox --install -s /bin
echo "booted with $(cat /counter)."
[ -z "$work" ] || cp /bin/busybox /written-once
n=0
while [ -n "$work" ]; do
    n=$((n + 1))
    echo $n >/next && sync && mv /next /counter && sync && echo "wrote $n."
    sleep 0.1
done
poweroff -f
"#;
const EXPORT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/qemu-export.sh");

/// The command that boots a disk, with the console on standard output and no network device.
fn boot(drive: &str, parameters: &str) -> String {
    format!(
        "{QEMU}/root/usr/bin/qemu-system-x86_64 -L {QEMU}/root/usr/share/seabios \
         -L {QEMU}/root/usr/share/qemu -accel tcg -nodefaults -nic none -display none \
         -serial stdio -no-reboot -m 128 -kernel {QEMU}/vmlinuz \
         -append 'console=ttyS0 quiet root=/dev/nvme0n1 rw rootwait init=/init panic=-1 {parameters}' \
         -drive {drive},if=none,id=d -device nvme,drive=d,serial=1"
    )
}

/// Creates `root.img`, whose counter is 41.
fn root_image(host: &Host) {
    std::fs::write(format!("{}/init", host.dir), INIT).unwrap();
    host.sh("mkdir -p root/bin root/dev root/proc; cp $q/busybox root/bin; install init root
        echo 41 >root/counter; mkfs.ext4 -q -d root root.img 32M; chmod 644 root.img");
}

/// The last number that follows `prefix` on a console.
fn last_number(guest: &Process, prefix: &str) -> u32 {
    let output = guest.output();
    let mut numbers = output.rsplit(prefix).filter_map(|rest| rest.split_once('.')?.0.parse().ok());
    numbers.next().unwrap_or_else(|| panic!("no {prefix:?} in: {output}"))
}

/// Boots the latest backup by instant restore, and returns its counter.
fn boot_backup(host: &Host) -> u32 {
    let _mount = host.cleanup("umount -l now.img");
    let mut image = instant::mount(host, "vm");
    let mut guest = host.spawn("copy", &format!("exec {}", boot("file=now.img,format=raw", "")));
    assert!(guest.wait(), "{}", guest.output());
    image.signal(Signal::SIGINT);
    assert!(image.wait(), "{}", image.output());
    last_number(&guest, "booted with ")
}

#[test]
#[ignore = "needs root and QEMU"]
fn linux_boots_from_its_backup_instantly_and_in_a_drill() {
    let host = Host::start("");
    root_image(&host);
    host.add("vm", "DIR/root.img", &[]);
    host.back_up("vm");
    host.sh("rm root.img");
    assert_eq!(boot_backup(&host), 41);

    let qemu = boot("file=$SEMPRE_IMAGE,format=raw", "");
    let check = format!("{qemu} </dev/null | tee {}/console | grep 'booted with 41'", host.dir);
    let dir = format!("{}/drill", host.dir);
    host.cluster.ok(&["drill", "restore", "--images", "vm", "--target", &dir, "--check", &check]);
    host.sh("grep 'booted with 41' console");
}

#[test]
#[ignore = "needs root and QEMU"]
fn running_guest_is_backed_up_incrementally_at_one_point_in_time() {
    let url = "nbd+unix:///disk?socket=DIR/export/nbd.sock";
    let script =
        |verb| format!("PATH=$PATH:{QEMU}/root/usr/bin {EXPORT} {verb} DIR/qmp disk0 DIR/export");
    let (create, remove) = (script("create"), script("remove"));
    let host = Host::start(&format!(
        "[[device]]\npath = '{url}'\nsnapshot_create = '{create}'\nsnapshot_remove = '{remove}'"
    ));
    root_image(&host);
    host.sh(
        "$q/qemu-img convert -O qcow2 root.img vm.qcow2; $q/qemu-img bitmap --add vm.qcow2 sempre
        install -d -g postgres -m 2750 export",
    );
    let qemu = boot("file=vm.qcow2,format=qcow2,node-name=disk0", "work=1");
    let mut guest = host.spawn("guest", &format!("exec {qemu} -qmp unix:qmp,server=on,wait=off"));
    host.add("vm", url, &["--bitmap", "sempre"]);
    let mut counter = 0;
    for round in 0..3 {
        guest.until_it_prints(&format!("wrote {}.", counter + 5));
        let before = last_number(&guest, "wrote ");
        let notes = host.back_up("vm");
        counter = last_number(&guest, "wrote ");
        assert_eq!(notes, "", "the bitmap is used from the second backup");
        assert_eq!(host.sh("ls export"), "");
        host.restore("vm");
        host.sh("e2fsck -p -E journal_only restored.img; e2fsck -fn restored.img");
        let restored: u32 = host.sh("debugfs -R 'cat counter' restored.img").parse().unwrap();
        assert!((before..=counter + 1).contains(&restored), "{before} {restored} {counter}");
        if round == 2 {
            assert_eq!(boot_backup(&host), restored);
        }
    }
}
