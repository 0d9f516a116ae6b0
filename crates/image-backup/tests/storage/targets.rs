//! The targets of a restore.

use crate::fixture::{BLOCK, Fixture, MB, noise};
use sempre_image_backup::{Target, restore};
use std::{
    fs,
    os::unix::fs::{MetadataExt, symlink},
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

fn refusal(path: &Path, bytes: u64) -> String {
    Target::open(path, bytes, bytes).unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn file_is_sparse_and_never_replaces_anything() {
    let mut fixture = Fixture::new(100 * MB).await;
    fixture.disk.write(50 * MB, &noise(1, BLOCK));
    let backup = fixture.back_up().await;
    let below = |name: &str| fixture.dir.path().join(name);
    let open = |name| Arc::new(Target::open(&below(name), backup.bytes(), BLOCK).unwrap());
    restore(&backup, open("new"), 2, Arc::default()).await.unwrap();
    let found = fs::metadata(below("new")).unwrap();
    assert!(found.len() == 100 * MB && found.blocks() * 512 < MB && found.mode() & 0o77 == 0);

    symlink("nowhere", below("link")).unwrap();
    assert!(refusal(&below("new"), 1).contains("already exists"));
    assert!(refusal(&below("link"), 1).contains("already exists"));
    assert!(refusal(&below("repository"), 1).contains("is a directory"));
    assert!(refusal(&below("no/such"), 1).contains("could not use the directory"));
    assert!(refusal(&below("huge"), 1 << 60).contains("MB are free"));
    let target = open("late");
    assert!(refusal(&below("late"), 1).contains("another restore"));
    fs::write(below("late"), "mine").unwrap();
    let error = restore(&backup, target, 2, Arc::default()).await.unwrap_err().to_string();
    assert!(error.contains("could not create"), "{error}");
    assert_eq!(fs::read(below("late")).unwrap(), b"mine");
}

fn run(program: &str, arguments: &[&Path]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// A loop device, and the directory on which it may be mounted.
struct Device(PathBuf, PathBuf);

impl Drop for Device {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.1).output();
        let _ = Command::new("losetup").arg("--detach").arg(&self.0).output();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: mounts a file system"]
async fn device_is_overwritten_exactly_unless_it_is_in_use_or_too_small() {
    let mut fixture = Fixture::new(3 * MB + 100).await;
    fixture.disk.write(MB, &noise(1, BLOCK));
    let backup = fixture.back_up().await;
    let (file, point) = (fixture.dir.path().join("device"), fixture.dir.path().join("mounted"));
    fs::write(&file, vec![0xff; 4 * MB as usize]).unwrap();
    fs::create_dir(&point).unwrap();
    let device =
        Device(run("losetup", &["--find".as_ref(), "--show".as_ref(), &file]).into(), point);
    let Device(path, point) = &device;
    let open = || Arc::new(Target::open(path, backup.bytes(), BLOCK).unwrap());
    assert!(refusal(path, 4 * MB + 1).contains("too small"));

    let pack = fixture.stored(&fixture.keys("images/vm/packs/").await[0]);
    fs::rename(&pack, fixture.stored("aside")).unwrap();
    let target = open();
    assert!(refusal(path, 1).contains("is in use"));
    restore(&backup, target.clone(), 2, Arc::default()).await.unwrap_err();
    assert!(!target.is_touched() && fs::read(&file).unwrap() == vec![0xff; 4 * MB as usize]);
    fs::rename(fixture.stored("aside"), &pack).unwrap();

    restore(&backup, target, 2, Arc::default()).await.unwrap();
    let mut expected = fixture.disk.content();
    expected.resize(4 * MB as usize, 0xff);
    assert!(fs::read(&file).unwrap() == expected && fs::read(path).unwrap() == expected);

    run("mkfs.ext4", &["-q".as_ref(), path]);
    run("mount", &[path, point]);
    assert!(refusal(path, 1).contains("is mounted"));
}
