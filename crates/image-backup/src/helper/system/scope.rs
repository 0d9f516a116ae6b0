//! Decides which mounts belong to the backup of a system. This module does no I/O.

use sempre_fs_util::mounts::Mount;
use std::path::{Path, PathBuf};

/// The types of read-only images, which are not recreated from files.
const IMAGES: [&str; 4] = ["squashfs", "erofs", "iso9660", "udf"];
const NETWORK: [&str; 8] = ["nfs", "nfs4", "cifs", "smb3", "ceph", "9p", "virtiofs", "autofs"];

/// Why something is not in the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    Virtual,
    Remote,
    Removable,
    Duplicate,
    Swap,
    Repository,
    Member,
    Subvolume,
    Unreachable,
}

impl Reason {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Virtual => "virtual file systems",
            Self::Remote => "network and FUSE file systems",
            Self::Removable => "removable media and images",
            Self::Duplicate => "bind and loop mounts of files that are included",
            Self::Swap => "swap files",
            Self::Repository => "repositories",
            Self::Member => "the member and its database",
            Self::Subvolume => "read-only subvolumes",
            Self::Unreachable => "local file systems below one that is left out",
        }
    }
}

/// The mounts of a system.
#[derive(Debug, Default)]
pub(super) struct Scope {
    /// Each precedes the mounts below it.
    pub(super) included: Vec<Mount>,
    /// The others. Those below a mount that is left out have no reason of their own.
    pub(super) others: Vec<(PathBuf, Option<Reason>)>,
}

/// Divides the mount table. `known` gives the reasons that need I/O, and `image` the file of a loop
/// device.
pub(super) fn divide(
    table: &[Mount],
    known: impl Fn(&Mount) -> Option<Reason>,
    image: impl Fn(&Mount) -> Option<PathBuf>,
) -> Scope {
    // A later mount covers an earlier one.
    let is_visible = |(index, it): &(usize, &Mount)| {
        table[index + 1..].iter().all(|later| later.point != it.point)
    };
    let mut mounts = Vec::from_iter(table.iter().enumerate().filter(is_visible).map(|(_, it)| it));
    mounts.sort_by(|a, b| a.point.cmp(&b.point));
    let own_reason = |it: &Mount| match &*it.kind {
        _ if it.point == Path::new("/") => None,
        kind if NETWORK.contains(&kind) || kind.starts_with("fuse.") => Some(Reason::Remote),
        kind if IMAGES.contains(&kind) || it.point.starts_with("/media") => Some(Reason::Removable),
        kind if kind != "zfs" && !it.source.starts_with("/dev") => Some(Reason::Virtual),
        _ => known(it),
    };
    let reasons = Vec::from_iter(mounts.iter().map(|it| own_reason(it)));
    let is_hidden = |it: &Mount| {
        let mut above = mounts.iter().zip(&reasons).filter(|(other, _)| other.point != it.point);
        above.any(|(other, reason)| reason.is_some() && it.point.starts_with(&other.point))
    };
    let local =
        mounts.iter().zip(&reasons).filter(|(it, reason)| reason.is_none() && !is_hidden(it));
    let local = Vec::from_iter(local.map(|(it, _)| *it));
    let is_read = |path: &Path, through: &dyn Fn(&Mount) -> bool| {
        let holder = mounts.iter().rfind(|it| path.starts_with(&it.point));
        holder.is_some_and(|it| local.contains(it) && through(it))
    };
    let is_duplicate = |it: &Mount| {
        // Of two mounts of the same directory, the earlier one counts.
        let precedes = |other: &Mount| match other.root == it.root {
            true => other.id < it.id || other.point == Path::new("/"),
            false => !it.is_subvolume,
        };
        let is_bound = local.iter().filter(|other| precedes(other)).any(|other| {
            name_in(other, it.file_system, &it.root)
                .is_some_and(|path| is_read(&path, &|holder| holder == *other))
        });
        let is_loop = image(it).is_some_and(|file| is_read(&file, &|holder| holder != it));
        it.point != Path::new("/") && (is_bound || is_loop)
    };
    let mut scope = Scope::default();
    for (it, reason) in mounts.iter().zip(&reasons) {
        let reason = match reason.or(is_duplicate(it).then_some(Reason::Duplicate)) {
            None if is_hidden(it) => Some(Reason::Unreachable),
            None => {
                scope.included.push((*it).clone());
                continue;
            }
            reason => reason.filter(|_| !is_hidden(it)),
        };
        scope.others.push((it.point.clone(), reason));
    }
    scope
}

/// A directory under each name that a mount gives it or a part of it.
pub(super) fn aliases(table: &[Mount], path: &Path) -> Vec<PathBuf> {
    let holder = table
        .iter()
        .filter(|it| path.starts_with(&it.point))
        .max_by_key(|it| it.point.iter().count());
    let Some(holder) = holder else { return vec![path.into()] };
    let inside =
        PathBuf::from_iter(holder.root.iter().chain(path.iter().skip(holder.point.iter().count())));
    let others = table.iter().filter(|it| it.file_system == holder.file_system);
    others
        .filter_map(|it| {
            name_in(it, it.file_system, &inside)
                .or(it.root.starts_with(&inside).then(|| it.point.clone()))
        })
        .collect()
}

/// The path under which a mount shows a directory of a file system.
fn name_in(mount: &Mount, file_system: u64, directory: &Path) -> Option<PathBuf> {
    let rest =
        directory.strip_prefix(&mount.root).ok().filter(|_| mount.file_system == file_system)?;
    Some(mount.point.iter().chain(rest).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_file_systems_are_included_and_each_once() {
        let table = "1 0 8:1 / / rw - ext4 /dev/sda1 rw
            2 1 0:5 / /proc rw - proc proc rw
            3 2 0:6 / /proc/sys/fs/binfmt_misc rw - autofs systemd-1 rw
            4 1 0:30 /@home /home rw - btrfs /dev/sda2 rw,subvol=/@home
            5 1 0:30 /@home/old /var/old rw - btrfs /dev/sda2 rw,subvol=/@home/old
            6 1 0:30 /@home/www /var/www rw - btrfs /dev/sda2 rw,subvol=/@home
            7 1 8:17 / /srv rw - xfs /dev/sdb1 rw
            8 1 8:17 / /data rw - xfs /dev/sdb1 rw
            9 1 0:40 / /nas rw - nfs4 nas:/x rw
            10 1 7:0 / /snap/core ro - squashfs /dev/loop0 ro
            11 1 8:33 / /opt rw - ext4 /dev/sdc1 rw
            12 11 0:41 / /opt rw - tmpfs tmpfs rw
            13 1 8:49 / /backup rw - ext4 /dev/sdd1 rw
            14 12 8:65 / /opt/disk rw - ext4 /dev/sde1 rw
            15 1 8:1 /opt/covered /bound rw - ext4 /dev/sda1 rw
            16 1 7:1 / /image rw - ext4 /dev/loop1 rw
            17 1 7:2 / /remote rw - ext4 /dev/loop2 rw";
        let table =
            Vec::from_iter(table.lines().map(|it| Mount::parse(it.trim().as_bytes()).unwrap()));
        let image = |it: &Mount| {
            [(16, "/srv/a"), (17, "/nas/b")]
                .into_iter()
                .find(|(id, _)| *id == it.id)
                .map(|it| it.1.into())
        };
        let scope = divide(&table, |it| (it.id == 13).then_some(Reason::Repository), image);
        assert_eq!(
            aliases(&table, "/data/db".as_ref()),
            ["/srv/db", "/data/db"].map(PathBuf::from)
        );
        let included = Vec::from_iter(scope.included.iter().map(|it| it.point.to_str().unwrap()));
        assert_eq!(included, ["/", "/bound", "/home", "/remote", "/srv", "/var/old"]);
        let others =
            Vec::from_iter(scope.others.iter().map(|(it, why)| (it.to_str().unwrap(), *why)));
        let expected = [
            ("/backup", Some(Reason::Repository)),
            ("/data", Some(Reason::Duplicate)),
            ("/image", Some(Reason::Duplicate)),
            ("/nas", Some(Reason::Remote)),
            ("/opt", Some(Reason::Virtual)),
            ("/opt/disk", Some(Reason::Unreachable)),
            ("/proc", Some(Reason::Virtual)),
            ("/proc/sys/fs/binfmt_misc", None),
            ("/snap/core", Some(Reason::Removable)),
            ("/var/www", Some(Reason::Duplicate)),
        ];
        assert_eq!(others, expected);
    }
}
