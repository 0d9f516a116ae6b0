//! The kernel's mount table.

use rustix::fs::{major, makedev};
use std::{
    ffi::OsString,
    fs, io,
    os::unix::{ffi::OsStringExt, fs::MetadataExt},
    path::PathBuf,
};

/// The file that lists the mounts. A thread can have a mount namespace of its own.
pub const TABLE: &str = "/proc/thread-self/mountinfo";

/// The mounts that this thread sees. A later one can cover an earlier one.
pub fn table() -> io::Result<Vec<Mount>> {
    Ok(fs::read(TABLE)?.split(|byte| *byte == b'\n').filter_map(Mount::parse).collect())
}

/// An entry of the mount table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    /// The number by which `fdinfo` names the mount.
    pub id: u64,
    /// The device number of the file system. For btrfs it is not that of a block device.
    pub file_system: u64,
    /// The mount point.
    pub point: PathBuf,
    /// The device, or the name of what else is mounted.
    pub source: PathBuf,
    /// The type of the file system.
    pub kind: String,
    /// The directory of the file system that is mounted.
    pub root: PathBuf,
    /// Whether that directory is a btrfs subvolume.
    pub is_subvolume: bool,
    /// Whether the file system accepts writes, through this mount or another one.
    pub is_writable: bool,
    /// The options of the file system, separated by commas.
    pub options: String,
}

impl Mount {
    /// Parses `36 35 98:0 /root /mount/point options - type source options`.
    pub fn parse(line: &[u8]) -> Option<Self> {
        let words: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let text = |index: usize| str::from_utf8(words.get(index)?).ok();
        let separator = words.iter().position(|word| *word == b"-")?;
        let (root, options) = (words.get(3)?, words.get(separator + 3)?);
        Some(Self {
            kind: text(separator + 1)?.to_owned(),
            root: unescape(root),
            is_subvolume: options
                .split(|byte| *byte == b',')
                .any(|it| it.strip_prefix(b"subvol=") == Some(root)),
            id: text(0)?.parse().ok()?,
            file_system: device_number(text(2)?)?,
            point: unescape(words.get(4)?),
            source: unescape(words.get(separator + 2)?),
            is_writable: options.starts_with(b"rw"),
            options: String::from_utf8_lossy(options).into_owned(),
        })
    }

    /// The number of the block device that holds the file system.
    pub fn device(&self) -> u64 {
        let is_named = major(self.file_system) == 0 && self.source.starts_with("/dev");
        let named = is_named.then(|| fs::metadata(&self.source).ok()).flatten();
        named.map_or(self.file_system, |found| found.rdev())
    }
}

/// Parses `MAJOR:MINOR`.
pub fn device_number(text: &str) -> Option<u64> {
    let (major, minor) = text.trim().split_once(':')?;
    Some(makedev(major.parse().ok()?, minor.parse().ok()?))
}

/// Decodes octal escapes such as `\040`.
pub fn unescape(mut word: &[u8]) -> PathBuf {
    let mut plain = Vec::new();
    while let Some((first, rest)) = word.split_first() {
        let digits = rest.get(..3).filter(|_| *first == b'\\');
        let escaped = digits.and_then(|d| u8::from_str_radix(str::from_utf8(d).ok()?, 8).ok());
        plain.push(escaped.unwrap_or(*first));
        word = &rest[if escaped.is_some() { 3 } else { 0 }..];
    }
    OsString::from_vec(plain).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_only_bind_mount_of_a_writable_file_system_is_writable() {
        let line = br"36 35 7:3 / /mnt/a\040b\134 ro,noatime shared:1 - ext4 /dev/loop3 rw,discard";
        let expected = Mount {
            id: 36,
            file_system: makedev(7, 3),
            point: r"/mnt/a b\".into(),
            source: "/dev/loop3".into(),
            kind: "ext4".into(),
            root: "/".into(),
            is_subvolume: false,
            is_writable: true,
            options: "rw,discard".into(),
        };
        assert_eq!(Mount::parse(line), Some(expected));
    }
}
