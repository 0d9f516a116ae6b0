//! Snapshots of the file systems of a system, with btrfs or LVM.

use super::super::journal::{self, Journal};
use crate::{Error, Result, mounts};
use sempre_bare_metal::{is_installed, output};
use sempre_fs_util::mounts::Mount;
use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

const TIMEOUT_MS: u64 = 300_000;
/// The tag of the LVM snapshots that backups make.
const TAG: &str = "sempre-backup";
/// The name of a btrfs snapshot in its subvolume.
pub(super) const BTRFS_NAME: &str = ".sempre-snapshot";
/// The least room for the changes during a backup.
const LVM_BYTES_MIN: u64 = 64 << 20;

/// The commands that make and remove a snapshot, and the place where it appears.
struct Commands {
    create: String,
    remove: String,
    path: PathBuf,
}

fn quoted(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}

pub(super) fn is_logical_volume(mount: &Mount) -> bool {
    let uuid = fs::read_to_string(mounts::sysfs(mount.device()).join("dm/uuid"));
    mount.kind != "btrfs" && uuid.is_ok_and(|it| it.starts_with("LVM-"))
}

/// Removes the snapshots that have outlived a reboot, so that no layout has them.
pub(super) fn remove_leftovers(mounts: &[Mount]) {
    let run = |command: &str| journal::run("cleanup", command, Duration::from_millis(TIMEOUT_MS));
    // Whatever remains makes the next snapshot fail, which is reported.
    if mounts.iter().any(is_logical_volume) {
        let _ = run(&format!("lvremove --yes --select lv_tags={TAG}"));
    }
    for it in mounts.iter().filter(|it| it.kind == "btrfs").filter_map(|it| btrfs(it).ok()) {
        if it.path.exists() {
            let _ = run(&it.remove);
        }
    }
}

/// Makes a snapshot of a file system, and returns its place. `sharing` file systems, including this
/// one, still need room in a volume group. The inner error says why the copy must be live.
pub(super) fn take(
    dir: &Path,
    mount: &Mount,
    sharing: u64,
    journals: &mut Vec<Journal>,
) -> Result<std::result::Result<PathBuf, String>> {
    let commands = match &*mount.kind {
        "btrfs" => btrfs(mount),
        _ if is_logical_volume(mount) => lvm(dir, mount, sharing),
        _ => Err("neither LVM nor btrfs".into()),
    };
    let Commands { create, remove, path } = match commands {
        Ok(commands) => commands,
        Err(why) => return Ok(Err(why)),
    };
    let mut journal =
        Journal::open(dir, &format!("the system's snapshot of {}", mount.point.display()))?;
    journal.expect_snapshot(&remove, TIMEOUT_MS)?;
    journals.push(journal);
    let made = journal::run("the snapshot", &create, Duration::from_millis(TIMEOUT_MS));
    Ok(made.map(|()| path).map_err(|error: Error| error.to_string()))
}

fn btrfs(mount: &Mount) -> std::result::Result<Commands, String> {
    if !is_installed("btrfs") {
        return Err("the program btrfs is not installed".into());
    }
    // A link in the place of the snapshot would make root delete another subvolume.
    if !fs::metadata(&mount.point).is_ok_and(|it| it.uid() == 0 && it.mode() & 0o022 == 0) {
        return Err("another user can write to its top directory".into());
    }
    let path = mount.point.join(BTRFS_NAME);
    let (point, name) = (quoted(&mount.point), quoted(&path));
    Ok(Commands {
        create: format!("test ! -e {name} && btrfs subvolume snapshot -r {point} {name}"),
        remove: format!("test ! -e {name} || btrfs subvolume delete {name}"),
        path,
    })
}

fn lvm(dir: &Path, mount: &Mount, sharing: u64) -> std::result::Result<Commands, String> {
    let columns = "vg_name,lv_name,lv_size,vg_free,pool_lv";
    let device = mount.source.to_string_lossy();
    let words =
        ["lvs", "--noheadings", "--units", "b", "--nosuffix", "--options", columns, &device];
    let listed = output(&words).map_err(|error| error.to_string())?;
    let fields = Vec::from_iter(listed.split_whitespace());
    let [group, volume, bytes, free, ref pool @ ..] = fields[..] else {
        return Err(format!("lvs has printed {listed:?}"));
    };
    let number = |text: &str| text.parse::<u64>().unwrap_or(0);
    let room = (number(bytes) / 4).max(LVM_BYTES_MIN).min(number(free) / sharing);
    let size = match pool {
        [] if room < LVM_BYTES_MIN => {
            return Err(format!("the volume group {group} has no free space"));
        }
        [] => format!("--size {}m", (room >> 22) * 4),
        _ => "--setactivationskip n".into(),
    };
    let (name, path) =
        (format!("{volume}-sempre"), dir.with_file_name(format!("sempre-snapshot-{}", mount.id)));
    let (place, options) = (quoted(&path), if mount.kind == "xfs" { "ro,nouuid" } else { "ro" });
    Ok(Commands {
        create: format!(
            "lvcreate --snapshot {size} --addtag {TAG} --name {name} {group}/{volume} && \
             mkdir -p {place} && mount -t {} -o {options} /dev/{group}/{name} {place}",
            mount.kind
        ),
        remove: format!(
            "umount {place}; rmdir {place}; lvremove --yes --select 'lv_tags={TAG} && lv_name={name}' {group}"
        ),
        path,
    })
}
