//! The objects of a `restic` repository. All calls block, and must run outside the async runtime.
//!
//! A *blob* is a chunk of a file or the listing of a directory (a *tree*), and is named by its
//! SHA-256 hash. A *pack* holds encrypted blobs, and *index* files list the blobs of each pack.

mod cipher;
mod encoding;
mod index;
mod name;
mod objects;
mod pack;
mod tree;

pub(crate) use cipher::{Cipher, MasterKey, hash, key_file, open_key_file};
pub(crate) use encoding::{Base64, Id, Time, empty_if_null};
pub(crate) use index::{Health, Index, IndexFile, Listing, Pack};
pub(crate) use objects::{FileType, Objects, config, directory, key};
pub(crate) use pack::{Blob, BlobKey, BlobType, PackBuilder, PackEntry};
pub(crate) use tree::{Entry, ExtendedAttribute, Kind, Link, Metadata, Tree};

/// The zstd level. It is faster than restic's default, and the size differs by a few percent.
pub(crate) const COMPRESSION: i32 = 1;
