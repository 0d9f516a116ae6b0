//! Finds the file systems that are mounted from a block device or a raw file.

use crate::{Error, Result};
use rustix::fs::{Mode, OFlags, major, minor};
use sempre_fs_util::mounts::{self, Mount, device_number};
use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, Metadata},
    os::{
        fd::{AsFd, AsRawFd},
        unix::{
            ffi::OsStringExt,
            fs::{FileTypeExt, MetadataExt},
        },
    },
    path::{Path, PathBuf},
};

/// The file system types that list their mounted devices in `/sys/fs`, for all mount namespaces.
const LISTED_TYPES: [&str; 3] = ["ext4", "xfs", "f2fs"];

/// The mount table.
pub(crate) fn table() -> Result<Vec<Mount>> {
    mounts::table().map_err(Error::io("read", mounts::TABLE))
}

/// The directory of a block device in sysfs.
pub(crate) fn sysfs(device: u64) -> PathBuf {
    format!("/sys/dev/block/{}:{}", major(device), minor(device)).into()
}

/// The file behind a loop device or one of its partitions.
pub(crate) fn backing_file(device: u64) -> Option<PathBuf> {
    let read = |name| fs::read(sysfs(device).join(name)).ok();
    let mut path = read("loop/backing_file").or_else(|| read("../loop/backing_file"))?;
    path.pop();
    Some(OsString::from_vec(path).into())
}

/// The block devices among the entries of a directory in sysfs.
fn devices_in(dir: &Path) -> impl Iterator<Item = u64> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let devices = entries.filter(|entry| entry.path().join("stat").exists());
    devices.filter_map(|entry| device_number(&fs::read_to_string(entry.path().join("dev")).ok()?))
}

/// The block devices through which an image can be written: the device itself, and, recursively,
/// partitions, holders such as logical volumes, and loop devices.
fn devices_on(image: &Metadata) -> BTreeSet<u64> {
    let loops: Vec<(u64, Metadata)> = devices_in(Path::new("/sys/block"))
        .filter_map(|device| Some((device, fs::metadata(backing_file(device)?).ok()?)))
        .collect();
    let loops_on = |is_it: &dyn Fn(&Metadata) -> bool| -> Vec<u64> {
        loops.iter().filter(|(_, file)| is_it(file)).map(|(device, _)| *device).collect()
    };
    let mut queue = match image.file_type().is_block_device() {
        true => vec![image.rdev()],
        false => loops_on(&|file| (file.dev(), file.ino()) == (image.dev(), image.ino())),
    };
    let mut found = BTreeSet::new();
    while let Some(device) = queue.pop() {
        if found.insert(device) {
            queue.extend(devices_in(&sysfs(device)));
            queue.extend(devices_in(&sysfs(device).join("holders")));
            queue.extend(loops_on(&|file| file.rdev() == device));
        }
    }
    found
}

/// The mounts of a block device or a raw file.
///
/// # Errors
/// It is mounted in a place that this process cannot see.
pub(crate) fn mounts_of(image: &Metadata) -> Result<Vec<Mount>> {
    let devices = devices_on(image);
    let mut mounts = table()?;
    mounts.retain(|mount| devices.contains(&mount.device()));
    for device in devices.iter().filter(|d| mounts.iter().all(|mount| mount.device() != **d)) {
        let link = fs::read_link(sysfs(*device)).unwrap_or_default();
        let Some(name) = link.file_name() else { continue };
        if LISTED_TYPES.iter().any(|kind| Path::new("/sys/fs").join(kind).join(name).exists()) {
            return Err(Error::Refused(format!(
                "/dev/{} is mounted in another mount namespace, such as a container's, or below a \
                 directory that is hidden from sempre; unmount it, or back up a snapshot",
                name.display()
            )));
        }
    }
    Ok(mounts)
}

/// The ID of the mount through which a file is open.
pub(crate) fn mount_id(file: impl AsFd) -> Option<u64> {
    let path = format!("/proc/thread-self/fdinfo/{}", file.as_fd().as_raw_fd());
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok()
}

/// The file systems that a write to `path` reaches. There are several below a loop device.
pub(crate) fn file_systems_under(path: &Path, table: &[Mount]) -> Vec<u64> {
    let open = |path: &Path| rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    let (mut found, mut next) = (Vec::new(), Some(path.to_owned()));
    while let Some(path) = next.take() {
        let id = path.ancestors().find_map(|path| open(path).ok()).and_then(mount_id);
        let mount = table.iter().find(|mount| Some(mount.id) == id);
        if let Some(mount) = mount.filter(|mount| !found.contains(&mount.file_system)) {
            found.push(mount.file_system);
            next = backing_file(mount.device());
        }
    }
    found
}
