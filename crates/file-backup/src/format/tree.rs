//! Trees: the listings of directories.
//!
//! A tree is named by the hash of its JSON. If the order or the form of a field changes, the next
//! backup stores every tree again. No stored tree is rewritten, so unknown fields are ignored.

use super::{Base64, Id, Time, empty_if_null, name};
use serde::{Deserialize, Serialize};
use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
};

/// The entries of a directory, sorted by name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tree {
    #[serde(deserialize_with = "empty_if_null")]
    pub(crate) nodes: Vec<Entry>,
}

/// A file, directory, link or special file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    name: String,
    #[serde(flatten)]
    pub(crate) kind: Kind,
    #[serde(flatten)]
    pub(crate) meta: Metadata,
    /// The blobs of a file, in order.
    pub(crate) content: Option<Vec<Id>>,
    /// The tree of a directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subtree: Option<Id>,
    /// Whether the file has holes. `restic` ignores this field.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) sparse: bool,
}

/// The file type of an entry.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum Kind {
    File,
    Dir,
    Symlink(Link),
    #[serde(rename = "dev")]
    BlockDevice {
        #[serde(default)]
        device: u64,
    },
    #[serde(rename = "chardev")]
    CharacterDevice {
        #[serde(default)]
        device: u64,
    },
    Fifo,
    Socket,
}

/// The target of a symbolic link.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Link {
    linktarget: String,
    /// Present if the target is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    linktarget_raw: Option<Base64>,
}

/// The fields of an inode.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Metadata {
    /// A file mode of Go.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mode: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mtime: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) atime: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ctime: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) uid: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gid: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) inode: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) device_id: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) size: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) links: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) extended_attributes: Vec<ExtendedAttribute>,
}

/// An extended attribute or an access control list.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ExtendedAttribute {
    pub(crate) name: String,
    #[serde(default, deserialize_with = "empty_if_null")]
    pub(crate) value: Base64,
}

impl Entry {
    pub(crate) fn new(name: &OsStr, kind: Kind, meta: Metadata) -> Self {
        Self { name: name::escape(name), kind, meta, content: None, subtree: None, sparse: false }
    }

    /// The file name. A name with an invalid escape sequence is taken literally.
    pub(crate) fn name(&self) -> OsString {
        name::unescape(&self.name).unwrap_or_else(|| self.name.clone().into())
    }

    pub(crate) fn chunks(&self) -> impl Iterator<Item = Id> {
        self.content.iter().flatten().copied()
    }

    pub(crate) fn is_file(&self) -> bool {
        self.kind == Kind::File
    }

    pub(crate) fn is_dir(&self) -> bool {
        self.kind == Kind::Dir
    }

    pub(crate) fn is_symlink(&self) -> bool {
        matches!(self.kind, Kind::Symlink(_))
    }
}

impl Link {
    pub(crate) fn new(target: &OsStr) -> Self {
        Self {
            linktarget: target.to_string_lossy().into_owned(),
            linktarget_raw: target.to_str().is_none().then(|| Base64(target.as_bytes().into())),
        }
    }

    pub(crate) fn target(&self) -> &OsStr {
        let raw = self.linktarget_raw.as_ref();
        raw.map_or(OsStr::new(&self.linktarget), |raw| OsStr::from_bytes(&raw.0))
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_keep_the_bytes_that_the_releases_wrote() {
        let time = serde_json::to_string(&Time(jiff::Timestamp::UNIX_EPOCH)).unwrap();
        let id = format!("\"{}\"", "ab".repeat(32));
        for stored in [
            concat!(
                r#"{"name":"f","type":"file","mode":420,"mtime":TIME,"atime":TIME,"ctime":TIME,"#,
                r#""uid":0,"gid":0,"inode":1,"device_id":2,"size":3,"links":4,"extended_attributes":["#,
                r#"{"name":"user.a","value":"/w=="},{"name":"user.b","value":""}],"#,
                r#""content":[ID],"sparse":true}"#
            ),
            r#"{"name":"empty","type":"file","content":[]}"#,
            r#"{"name":"d\\n","type":"dir","content":null,"subtree":ID}"#,
            r#"{"name":"l","type":"symlink","linktarget":"f","mode":1,"content":null}"#,
            r#"{"name":"l","type":"symlink","linktarget":"�","linktarget_raw":"/w==","content":null}"#,
            r#"{"name":"b","type":"dev","device":0,"mode":1,"content":null}"#,
            r#"{"name":"c","type":"chardev","device":259,"content":null}"#,
            r#"{"name":"p","type":"fifo","content":null}"#,
            r#"{"name":"s","type":"socket","content":null}"#,
        ] {
            let stored = stored.replace("TIME", &time).replace("ID", &id);
            let entry: Entry = serde_json::from_str(&stored).unwrap();
            assert_eq!(serde_json::to_string(&entry).unwrap(), stored);
        }
    }

    #[test]
    fn entry_of_restic_with_unknown_and_null_fields_is_read() {
        let stored = r#"{"name":"a\\q","type":"symlink","mtime":"0001-01-01T00:00:00Z","user":"u",
            "linktarget":"?","linktarget_raw":"/w==","generic_attributes":{"a":1},
            "extended_attributes":[{"name":"user.a","value":null}]}"#;
        let entry: Entry = serde_json::from_str(stored).unwrap();
        let Kind::Symlink(link) = &entry.kind else { panic!("{entry:?}") };
        assert_eq!(entry.name(), r"a\q");
        assert_eq!(link.target().as_bytes(), b"\xff");
        assert_eq!(entry.meta.mtime.unwrap().0.as_second(), -62_135_596_800);
        assert_eq!(entry.meta.extended_attributes[0].value, Base64::default());
        assert!(serde_json::from_str::<Tree>(r#"{"nodes":null}"#).unwrap().nodes.is_empty());
    }
}
