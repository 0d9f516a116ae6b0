//! `restore --images --instant`.

use super::{Host, Process, Signal};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
};

/// Shows the latest backup as `now.img`.
pub(super) fn mount(host: &Host, name: &str) -> Process {
    let words = format!("restore --images {name} --target now.img --instant");
    let mut process = host.spawn_sempre("instant", &words);
    process.until_it_prints("is ready");
    process
}

#[test]
#[ignore = "needs root: mounts a loop device"]
fn instant_image_is_writable_private_and_never_wrong() {
    let host = Host::start("");
    let _mounts = host.cleanup("umount -l mnt; umount -l now.img");
    host.sh("mkdir files mnt; head -c 6M /dev/urandom >files/report
        mkfs.ext4 -q -d files disk.img 16M; chmod 644 disk.img");
    host.add("disk", "DIR/disk.img", &[]);
    host.back_up("disk");
    let stored = || host.sh("find repository/images -type f -exec cksum {} + | sort");
    let before = stored();

    // An existing file is refused, also the one that another command serves.
    let mut first = mount(&host, "disk");
    for target in ["disk.img", "now.img"] {
        let words = format!("restore --images disk --target {target} --instant");
        let mut second = host.spawn_sempre("second", &words);
        assert!(!second.wait() && second.output().contains("exists"), "{}", second.output());
    }

    host.sh("cmp now.img disk.img; mount -o loop now.img mnt; cmp mnt/report files/report
        rm mnt/report; echo new >mnt/new; sync -f mnt");
    // Ctrl-C waits until the loop device is detached.
    first.signal(Signal::SIGINT);
    first.until_it_prints("is in use");
    host.sh("cp --sparse=always now.img kept.img; umount mnt");
    assert!(first.wait(), "{}", first.output());
    host.sh("test ! -e now.img; e2fsck -fy kept.img || test $? = 1");
    assert_eq!(host.sh("debugfs -R 'cat new' kept.img"), "new");
    assert_eq!(stored(), before);

    // After kill -9, the same command takes the path over. The overlay is gone.
    let killed = mount(&host, "disk");
    host.sh("echo x | dd of=now.img conv=notrunc");
    drop(killed);
    let mut next = mount(&host, "disk");
    host.sh("cmp now.img disk.img; umount now.img");
    assert!(next.wait(), "{}", next.output());

    host.sh("pack=$(ls -S $(find repository/images -type f) | head -n 1)
        printf damaged | dd of=$pack bs=1 seek=1000000 conv=notrunc");
    let mut damaged = mount(&host, "disk");
    let expected = fs::read(format!("{}/disk.img", host.dir)).unwrap();
    let file = File::open(format!("{}/now.img", host.dir)).unwrap();
    let (mut block, mut errors) = (vec![0; 1 << 16], 0);
    for (offset, expected) in (0..).step_by(block.len()).zip(expected.chunks(block.len())) {
        match file.read_exact_at(&mut block, offset) {
            Ok(()) => assert!(block == expected, "wrong data at {offset}"),
            Err(error) => {
                assert_eq!(error.raw_os_error(), Some(nix::libc::EIO));
                errors += 1;
            }
        }
    }
    assert!((1..=2).contains(&errors), "{errors} blocks failed");
    // The second signal does not wait for the open file.
    damaged.signal(Signal::SIGTERM);
    damaged.until_it_prints("is in use");
    damaged.signal(Signal::SIGTERM);
    assert!(damaged.wait() && damaged.output().contains("I/O error at"), "{}", damaged.output());
    host.sh("test ! -e now.img");
}
