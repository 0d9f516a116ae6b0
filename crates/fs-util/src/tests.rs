//! Tests of the file and directory helpers.

use super::*;
use std::os::unix::fs::{PermissionsExt, symlink};

/// Two directories: one that can be renamed, and a fixed one behind a symbolic link.
fn both() -> (tempfile::TempDir, [PathBuf; 2]) {
    let root = tempfile::tempdir().unwrap();
    let [free, volume, fixed] = ["free", "volume", "fixed"].map(|name| root.path().join(name));
    fs::create_dir(&free).unwrap();
    fs::create_dir(&volume).unwrap();
    symlink(volume, &fixed).unwrap();
    assert!(!is_fixed(&free) && is_fixed(&fixed));
    (root, [free, fixed])
}

fn fill(dir: &Path, text: &str) {
    fs::create_dir_all(dir.join("base/1")).unwrap();
    fs::write(dir.join("base/1/2"), text).unwrap();
    fs::write(dir.join(text), "").unwrap();
}

fn found(dir: &Path) -> Vec<OsString> {
    let mut names = names(dir).unwrap();
    names.sort();
    names
}

#[test]
fn replace_swaps_in_the_staged_directory() {
    let (root, dirs) = both();
    for dir in dirs {
        fill(&dir, "old");
        fs::create_dir(dir.join(LOST_AND_FOUND)).unwrap();
        let new = beside(&dir, "copy");
        fill(&new, "new");
        fs::create_dir(new.join(".sempre-copy")).unwrap();
        fs::set_permissions(&new, fs::Permissions::from_mode(0o700)).unwrap();
        assert!(!is_vacant(&dir).unwrap(), "the old one counts until then");
        replace(&dir, &new).unwrap();
        let left = found(&dir).into_iter().filter(|name| !is_staging(name));
        assert_eq!(left.collect::<Vec<_>>(), ["base", "new"]);
        assert_eq!(fs::read_to_string(dir.join("base/1/2")).unwrap(), "new");
        assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
        assert!(!is_vacant(&dir).unwrap());
    }
    assert_eq!(found(root.path()), ["fixed", "free", "volume"]);
}

/// Some programs ignore a directory whose name starts with a dot.
#[test]
fn replacement_may_be_staged_in_a_subdirectory() {
    let (root, dirs) = both();
    for dir in dirs {
        let around = beside(&dir, "copy");
        let new = around.join("data");
        fill(&new, "new");
        assert!(is_vacant(&dir).unwrap());
        replace(&dir, &new).unwrap();
        remove(&around).unwrap();
        assert_eq!(found(&dir), ["base", "new"]);
    }
    assert_eq!(found(root.path()), ["fixed", "free", "volume"]);
}

/// A move that a crash interrupted is ignored, and the next copy removes its files.
#[test]
fn incomplete_directory_counts_as_vacant() {
    let (_root, [_, dir]) = both();
    fill(&dir, "old");
    let new = beside(&dir, "copy");
    fill(&new, "new");
    let stopped = refill(&dir, || {
        fs::rename(new.join("base"), dir.join("base"))?;
        Err(io::Error::other("the power fails"))
    });
    assert!(stopped.is_err());
    assert_eq!(found(&dir), [".sempre-copy", INCOMPLETE, "base"]);
    assert!(is_vacant(&dir).unwrap());

    remove(&new).unwrap();
    fill(&new, "newer");
    assert!(is_vacant(&dir).unwrap(), "not before it is whole");
    replace(&dir, &new).unwrap();
    assert_eq!(found(&dir), ["base", "newer"]);
    assert!(!is_vacant(&dir).unwrap());
}

#[test]
fn removed_directory_is_vacant() {
    let (root, dirs) = both();
    for dir in dirs {
        fill(&dir, "old");
        remove(&dir).unwrap();
        assert!(is_vacant(&dir).unwrap());
        remove(&dir).unwrap();
        fs::create_dir_all(dir.join(LOST_AND_FOUND)).unwrap();
        assert!(is_vacant(&dir).unwrap());
        tidy(&dir).unwrap();
        assert!(!dir.join(LOST_AND_FOUND).exists());
        fill(&dir, "of use");
        tidy(&dir).unwrap();
        assert_eq!(found(&dir), ["base", "of use"]);
    }
    assert_eq!(found(root.path()), ["fixed", "free", "volume"]);
}

/// A host may start its database before all of its volumes are mounted.
#[test]
fn volume_mounted_during_staging_keeps_its_data() {
    let (root, [dir, _]) = both();
    let new = beside(&dir, "copy");
    fill(&new, "new");
    fs::remove_dir(&dir).unwrap();
    let volume = root.path().join("volume");
    fill(&volume, "old");
    symlink(&volume, &dir).unwrap();
    let error = replace(&dir, &new).unwrap_err().to_string();
    assert!(error.contains("meanwhile"), "{error}");
    assert_eq!(found(&dir), ["base", "old"]);
    assert_eq!(found(root.path()), ["fixed", "free", "volume"]);
}

#[test]
fn nested_mount_point_is_refused_before_removal() {
    let (_root, dirs) = both();
    for dir in dirs {
        fill(&dir, "old");
        refuse_volumes(&dir).unwrap();
    }
    // Every Linux system has mount points there.
    let error = refuse_volumes(Path::new("/")).unwrap_err().to_string();
    assert!(error.contains("unmount it"), "{error}");
}

/// The remains would block the next copy, and nothing else removes them.
#[test]
fn interrupted_removal_is_completed() {
    let (root, [dir, _]) = both();
    fill(&with(&dir, "discarded"), "old");
    fs::remove_dir(&dir).unwrap();
    assert!(is_vacant(&dir).unwrap());
    tidy(&dir).unwrap();
    assert_eq!(found(root.path()), ["fixed", "volume"]);
}

#[test]
fn removal_succeeds_despite_concurrent_writes() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data");
    let place = dir.join("mysql");
    fs::create_dir_all(&place).unwrap();
    let there = place.clone();
    let writes = std::thread::spawn(move || {
        for number in 0.. {
            if fs::write(place.join(number.to_string()), "").is_err() {
                return;
            }
        }
    });
    while fs::read_dir(&there).unwrap().count() < 100 {}
    remove(&dir).unwrap();
    writes.join().unwrap();
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    remove(&dir).unwrap();
}

/// A directory outside the data directory, with the old file `wal` and one of another owner.
fn outside(dir: &Path) -> PathBuf {
    let disk = fs::canonicalize(dir).unwrap().with_extension("disk");
    fs::create_dir(&disk).unwrap();
    for name in ["wal", "other"] {
        fs::write(disk.join(name), "old").unwrap();
    }
    disk
}

#[test]
fn old_data_survive_repeated_clones_until_the_new_data_are_used() {
    let (_root, dirs) = both();
    for dir in dirs {
        let disk = outside(&dir);
        for text in ["old", "partial"] {
            fill(&dir, text);
            fs::write(disk.join("wal"), text).unwrap();
            old_data::keep(&dir, &[disk.join("wal")]).unwrap();
            remove(&dir).unwrap();
            assert!(is_vacant(&dir).unwrap());
        }
        assert!(!old_data::release(&dir, || false).unwrap());
        let kept = old_data::locations(&dir);
        assert_eq!(found(&kept[0]), ["base", "old"]);
        assert_eq!(found(&kept[1]), ["wal"]);
        assert_eq!(fs::read(kept[1].join("wal")).unwrap(), b"old");

        fill(&dir, "new");
        assert!(!old_data::release(&dir, || true).unwrap());
        assert!(!beside(&dir, "old").exists() && !kept[1].exists());
        assert_eq!(found(&dir), ["base", "new"]);
        assert_eq!(found(&disk), ["other", "wal"]);
    }
}

#[test]
fn interrupted_move_and_interrupted_removal_of_old_data_are_completed() {
    let (_root, [_, dir]) = both();
    let (disk, old) = (outside(&dir), beside(&dir, "old"));
    fill(&dir, "old");
    old_data::keep(&dir, &[disk.join("wal")]).unwrap();
    assert!(!is_vacant(&dir).unwrap() && old_data::locations(&dir).is_empty());
    fs::write(dir.join(INCOMPLETE), "").unwrap();
    fs::create_dir(old.join("data")).unwrap();
    fs::rename(dir.join("base"), old.join("data/base")).unwrap();
    tidy(&dir).unwrap();
    let kept = old_data::locations(&dir);
    assert_eq!(found(&kept[0]), ["base", "old"]);
    assert_eq!(found(&kept[1]), ["wal"]);

    fs::rename(old.join("kept"), old.join("removing")).unwrap();
    assert!(old_data::locations(&dir).is_empty());
    old_data::release(&dir, || false).unwrap();
    assert!(!old.exists() && !kept[1].exists());
}

#[test]
fn old_data_are_not_kept_without_room() {
    let (_root, [dir, _]) = both();
    File::create(dir.join("sparse")).unwrap().set_len(free_bytes(&dir).unwrap() * 2).unwrap();
    old_data::keep(&dir, &[]).unwrap();
    remove(&dir).unwrap();
    assert!(!dir.exists() && !beside(&dir, "old").exists());
}

/// A named pipe stands in for a slow disk: it cannot be opened until another task opens it too.
#[test]
fn flush_does_not_block_the_other_tasks_of_its_thread() {
    let root = tempfile::tempdir().unwrap();
    let pipe = root.path().join("pipe");
    rustix::fs::mkfifoat(CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let (sender, flushed) = std::sync::mpsc::sync_channel(1);
    runtime.spawn(async move {
        let same = pipe.clone();
        tokio::spawn(async move { File::options().write(true).open(same).unwrap() });
        sender.send(sync(&pipe).unwrap_err().kind()).unwrap();
    });
    let result = flushed.recv_timeout(Duration::from_secs(60));
    runtime.shutdown_background();
    assert_eq!(result, Ok(ErrorKind::InvalidInput));
}
