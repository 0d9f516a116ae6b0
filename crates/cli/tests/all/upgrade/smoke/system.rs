//! The backup of a whole system, with its description, its disk layout and its rescue image.

use super::{V0_4_0_FINAL, machine::location, repositories::run};
use sempre_backup_jobs::files::FileBackups;
use sempre_bare_metal::{FileSystem, Source};
use sempre_test_support::released::fixture;
use std::{fs, path::PathBuf};

const MB: u64 = 1 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn system_backup_of_0_4_0_describes_its_machine_and_its_disks() {
    let unpacked = V0_4_0_FINAL.unpack(&["repository-system"]);
    let FileBackups { files, snapshots, .. } =
        FileBackups::open(&location(&unpacked)).await.unwrap();
    let snapshot = snapshots.select("system", None).unwrap().clone();
    let Source { system, layout, .. } = Source::read(files, snapshot).await.unwrap();

    let ext4 = |point: &str, device: &str, spare_bytes| FileSystem {
        point: point.into(),
        device: device.into(),
        kind: "ext4".into(),
        root: "/".into(),
        spare_bytes,
    };
    let expected = [ext4("/", "/dev/sda2", 1_561_774_103), ext4("/home", "/dev/sda3", 604_092_485)];
    assert_eq!(system.file_systems, expected);
    assert!(system.other_mounts.contains(&PathBuf::from("/mnt/backup")));
    assert_eq!(system.swap_files, [(PathBuf::from("/swapfile"), MB)]);
    assert_eq!(system.partition_ids["/dev/sda2"], "5e3b7e01-02");
    assert!(system.is_uefi);
    assert_eq!(system.network_cards, ["ens17"]);
    assert_eq!(system.config_file, PathBuf::from("/etc/sempre/sempre.toml"));
    assert_eq!(system.repository, Some("/mnt/backup/web1".into()));

    assert_eq!(layout.disks(), [("/dev/sda", 3331 * MB)]);
    // The file systems can spare 1488 and 576 MB, of which the new partitions need 8 MB.
    assert_eq!(layout.minimum_bytes(&system), [(3331 - 1488 - 576 + 8) * MB]);
}

#[test]
fn system_backup_of_0_4_0_yields_its_files_and_its_rescue_image() {
    let unpacked = V0_4_0_FINAL.unpack(&["repository-system"]);
    let read = |name| fs::read(unpacked.path().join(name)).unwrap();
    run(&unpacked, "restore --files system --path /home/note --target back");
    assert_eq!(read("back/home/note"), b"a file of the system\n");

    run(&unpacked, "rescue-image new.iso");
    let released = fs::read(fixture(V0_4_0_FINAL.commit, "rescue-image/web1.iso")).unwrap();
    // The snapshot's own program reads the trailer, so it must begin as that of 0.4.0 does.
    let length = 18 * 2048 + "sempre rescue trailer 1\n".len();
    assert!(read("new.iso")[..length] == released[..length]);
}
