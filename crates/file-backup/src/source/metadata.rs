//! Conversion of file metadata to the restic format.

use super::access::{Inspected, Stat};
use crate::format::{Base64, Entry, ExtendedAttribute, Kind, Link, Metadata, Time};
use jiff::Timestamp;
use rustix::{fs as sys, io::Errno};
use std::{
    ffi::{CStr, OsStr},
    fs::File,
    io,
    path::Path,
};

/// The format stores Go file modes. These pairs map Go's setuid, setgid and sticky bits to the Unix
/// bits.
const GO_BITS: [(u32, u32); 3] = [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];
const GO_DIR: u32 = 1 << 31;
const GO_SYMLINK: u32 = 1 << 27;
const GO_DEVICE: u32 = 1 << 26;
const GO_FIFO: u32 = 1 << 25;
const GO_SOCKET: u32 = 1 << 24;
const GO_CHAR_DEVICE: u32 = 1 << 21;
const PERMISSIONS: u32 = 0o777;

/// Initial buffer size. Most extended attributes and attribute lists fit.
const LENGTH_INITIAL: usize = 512;
/// The kernel's limit on that size.
const LENGTH_MAX: usize = 64 << 10;

fn mode_to_go(found: &Stat) -> u32 {
    let kind = found.kind();
    let kind = match () {
        () if kind.is_dir() => GO_DIR,
        () if kind.is_symlink() => GO_SYMLINK,
        () if kind.is_block_device() => GO_DEVICE,
        () if kind.is_char_device() => GO_DEVICE | GO_CHAR_DEVICE,
        () if kind.is_fifo() => GO_FIFO,
        () if kind.is_socket() => GO_SOCKET,
        () => 0,
    };
    let bits = GO_BITS.iter().filter(|(_, ours)| found.mode & ours != 0);
    bits.fold(kind | found.mode & PERMISSIONS, |mode, (go, _)| mode | go)
}

/// The permissions with the setuid, setgid and sticky bits, as `chmod` takes them.
pub(crate) fn mode_from_go(mode: u32) -> u32 {
    let bits = GO_BITS.iter().filter(|(go, _)| mode & go != 0);
    bits.fold(mode & PERMISSIONS, |mode, (_, ours)| mode | ours)
}

pub(crate) fn time((seconds, nanoseconds): (i64, i64)) -> Option<Time> {
    Timestamp::new(seconds, i32::try_from(nanoseconds).unwrap_or(0)).ok().map(Time)
}

/// Builds an entry without its content.
pub(crate) fn entry(name: &OsStr, inspected: Inspected) -> io::Result<Entry> {
    let Inspected { stat: ref found, link, attributes, .. } = inspected;
    let kind = found.kind();
    let is_linked = found.nlink > 1 && !kind.is_dir();
    let mtime = time(found.mtime);
    let attribute = |(name, value)| ExtendedAttribute { name, value: Base64(value) };
    let metadata = Metadata {
        mode: Some(mode_to_go(found)),
        mtime,
        // The backup itself changes the real access time.
        atime: mtime,
        ctime: time(found.ctime),
        uid: Some(found.uid),
        gid: Some(found.gid),
        inode: found.ino,
        // Needed only to identify hard links. For other files it would change whenever disks are
        // detected in another order.
        device_id: if is_linked { found.dev } else { 0 },
        size: if kind.is_file() { found.len } else { 0 },
        links: if kind.is_dir() { 0 } else { found.nlink },
        extended_attributes: attributes.into_iter().map(attribute).collect(),
    };
    let kind = match &link {
        Some(target) => Kind::Symlink(Link::new(target)),
        None if kind.is_dir() => Kind::Dir,
        None if kind.is_block_device() => Kind::BlockDevice { device: found.rdev },
        None if kind.is_char_device() => Kind::CharacterDevice { device: found.rdev },
        None if kind.is_fifo() => Kind::Fifo,
        None if kind.is_socket() => Kind::Socket,
        None => Kind::File,
    };
    let entry = Entry::new(name, kind, metadata);
    match entry.name() == name {
        true => Ok(entry),
        false => Err(io::Error::other("the file name cannot be represented in the restic format")),
    }
}

pub(super) type Attribute = (String, Vec<u8>);

/// Whether an entry has one of `flags`, if the kernel and the file system can tell.
pub(super) fn has_any(path: &Path, flags: sys::StatxAttributes) -> Option<bool> {
    let found =
        sys::statx(sys::CWD, path, sys::AtFlags::SYMLINK_NOFOLLOW, sys::StatxFlags::empty())
            .ok()?;
    found.stx_attributes_mask.intersects(flags).then(|| found.stx_attributes.intersects(flags))
}

/// Unlike a comparison of devices, this recognizes a bind mount.
pub(crate) fn is_mount_point(path: &Path) -> Option<bool> {
    has_any(path, sys::StatxAttributes::MOUNT_ROOT)
}

/// Extended attributes, including access control lists.
pub(super) fn attributes_of(
    path: &Path,
    file: Option<&File>,
    mut omit: impl FnMut(String),
) -> io::Result<Vec<Attribute>> {
    let listed = read_growing(|buffer| match file {
        Some(file) => sys::flistxattr(file, buffer),
        None => sys::llistxattr(path, buffer),
    });
    let listed = match listed {
        Err(Errno::NOTSUP | Errno::NOSYS) => return Ok(Vec::new()),
        Err(Errno::NOENT) => return Err(Errno::NOENT.into()),
        listed => listed.inspect_err(|error| omit(error.to_string())).unwrap_or_default(),
    };
    let mut attributes = Vec::new();
    for name in listed.split_inclusive(|byte| *byte == 0) {
        let name = CStr::from_bytes_with_nul(name).map_err(io::Error::other)?;
        let value = read_growing(|buffer| match file {
            Some(file) => sys::fgetxattr(file, name, buffer),
            None => sys::lgetxattr(path, name, buffer),
        });
        match (name.to_str(), value) {
            // The attribute or its file was removed concurrently.
            (_, Err(Errno::NODATA | Errno::NOENT)) => {}
            (Ok(name), Ok(value)) => attributes.push((name.to_owned(), value)),
            (Ok(name), Err(error)) => omit(format!("{name}: {error}")),
            (Err(_), _) => omit(format!("{}: the name is not UTF-8", name.to_string_lossy())),
        }
    }
    Ok(attributes)
}

/// Reads a value of unknown length, growing the buffer as needed.
fn read_growing(
    read: impl Fn(&mut [u8]) -> rustix::io::Result<usize>,
) -> rustix::io::Result<Vec<u8>> {
    let mut buffer = vec![0; LENGTH_INITIAL];
    loop {
        match read(&mut buffer) {
            Err(Errno::RANGE) if buffer.len() < LENGTH_MAX => buffer.resize(buffer.len() * 2, 0),
            Ok(length) => {
                buffer.truncate(length);
                return Ok(buffer);
            }
            Err(error) => return Err(error),
        }
    }
}
