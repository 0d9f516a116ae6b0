//! A disk of the lab can really fail, and recover. Needs root.

use rustix::io::Errno;
use sempre_lab::disk::Disk;
use sempre_test_support::file_system::FileSystem;
use std::{
    fs::{self, File},
    io::{ErrorKind, Write},
};

#[test]
#[ignore = "needs root: mounts a file system"]
fn a_full_disk_takes_nothing_until_it_is_emptied() {
    let root = std::env::temp_dir().join(format!("sl{}x0-disk", std::process::id()));
    let disk = Disk::new(&root.join("disk"), 64 << 20).unwrap();
    let file = disk.path().join("file");
    fs::write(&file, [1; 8192]).unwrap();
    disk.fill().unwrap();
    let error = fs::write(disk.path().join("more"), [1; 65536]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::StorageFull);
    disk.empty().unwrap();
    disk.empty().unwrap();
    fs::write(disk.path().join("more"), [1; 65536]).unwrap();
    drop(disk);
    assert!(!file.exists(), "unmounted");
    fs::remove_dir_all(root).unwrap();
}

#[test]
#[ignore = "needs root: mounts a file system"]
fn frozen_disk_is_thawed_and_the_image_of_another_disk_is_refused() {
    let root = std::env::temp_dir().join(format!("sl{}x0-frozen", std::process::id()));
    let disk = Disk::new(&root.join("disk"), 16 << 20).unwrap();
    fs::write(root.join("other"), "").unwrap();
    let refused = FileSystem::of_image(disk.path(), &root.join("other")).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::PermissionDenied);
    let freeze = || FileSystem::of_image(disk.path(), &root.join("disk.ext4")).unwrap().freeze();
    disk.freeze().unwrap();
    // The failed attempt leaves the disk frozen.
    for _ in 0..2 {
        assert_eq!(freeze().unwrap_err().kind(), ErrorKind::ResourceBusy);
    }
    disk.thaw();
    drop(freeze().unwrap());
    drop(disk);
    fs::remove_dir_all(root).unwrap();
}

mod full {
    use super::*;

    #[test]
    #[ignore = "needs root: mounts a file system"]
    fn failed_disk_refuses_writes_to_open_files_and_keeps_synced_data() {
        let root = std::env::temp_dir().join(format!("sl{}x0-failed", std::process::id()));
        let disk = Disk::new(&root.join("disk"), 64 << 20).unwrap();
        let path = disk.path().join("file");
        for (is_read_only, expected) in [(true, Errno::ROFS), (false, Errno::IO)] {
            let mut file = File::create(&path).unwrap();
            file.write_all(b"synced").unwrap();
            file.sync_all().unwrap();
            let failed = if is_read_only { disk.turn_read_only() } else { disk.shut_down() };
            failed.unwrap();
            let error = file.write_all(b"more").unwrap_err();
            assert_eq!(Errno::from_io_error(&error), Some(expected));
            disk.repair().unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"synced");
        }
        drop(disk);
        fs::remove_dir_all(root).unwrap();
    }
}
