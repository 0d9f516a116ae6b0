//! Reads and writes the objects of an open repository, under the names that `restic` uses.

use super::{COMPRESSION, Cipher, Id, hash};
use crate::{Error, PREFIX, Result};
use bytes::Bytes;
use sempre_backup::{Error as StoreError, Listed, Store, unless_exists};
use sempre_fs_util::locked;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    sync::{Arc, Mutex},
};
use tokio::runtime::Handle;

/// The first byte of a compressed JSON document.
const COMPRESSED: u8 = 2;
const READS_AT_ONCE: usize = 8;

/// The types of the objects that are named by their hash.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum FileType {
    Index,
    Key,
    Pack,
    Snapshot,
}

/// The directory for a file type.
pub(crate) fn directory(kind: FileType) -> String {
    let name = match kind {
        FileType::Index => "index",
        FileType::Key => "keys",
        FileType::Pack => "data",
        FileType::Snapshot => "snapshots",
    };
    format!("{PREFIX}{name}/")
}

/// The key of an object in the store.
pub(crate) fn key(kind: FileType, id: &Id) -> String {
    match kind {
        FileType::Pack => format!("{}{:02x}/{id}", directory(kind), id.0[0]),
        _ => format!("{}{id}", directory(kind)),
    }
}

/// The key of the repository's configuration file.
pub(crate) fn config() -> String {
    format!("{PREFIX}config")
}

/// An open repository.
pub(crate) struct Objects {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) runtime: Handle,
    pub(crate) cipher: Cipher,
    /// The objects that were stored through this value.
    pub(crate) written: Mutex<BTreeSet<Id>>,
}

impl Objects {
    pub(crate) fn list(&self, kind: FileType) -> Result<BTreeMap<Id, Listed>> {
        let listed = self.runtime.block_on(self.store.list(&directory(kind)))?;
        let named = |object: Listed| Some((Id::parse(object.key.rsplit('/').next()?)?, object));
        Ok(listed.into_iter().filter_map(named).collect())
    }

    /// Returns `None` if the object is missing, or is unreadable while the store works.
    pub(crate) fn read(
        &self,
        kind: FileType,
        id: &Id,
        range: Option<Range<u64>>,
    ) -> Result<Option<Bytes>> {
        let key = key(kind, id);
        self.runtime.block_on(async {
            let read = match range {
                Some(range) => self.store.get_range(&key, range).await,
                None => self.store.get(&key).await,
            };
            if read.as_ref().is_err_and(StoreError::is_denied) {
                return Ok(Some(read?));
            }
            if let Err(error) = &read {
                // A bad sector gives the same errors as a store that is unavailable.
                if self.store.list(&directory(FileType::Key)).await?.is_empty() {
                    self.store.get(&config()).await?;
                }
                tracing::info!("{error}");
            }
            Ok(read.ok())
        })
    }

    /// Reads an index or a snapshot. Returns `None` if it is missing or damaged.
    pub(crate) fn read_json<T: DeserializeOwned>(
        &self,
        kind: FileType,
        id: &Id,
    ) -> Result<Option<T>> {
        let sealed = self.read(kind, id, None)?.filter(|sealed| hash(sealed) == *id);
        let plain = sealed.and_then(|sealed| self.cipher.open(&sealed));
        Ok(plain.and_then(|plain| match plain.split_first()? {
            (&COMPRESSED, rest) => serde_json::from_slice(&zstd::decode_all(rest).ok()?).ok(),
            _ => serde_json::from_slice(&plain).ok(),
        }))
    }

    /// The same for many objects, with several requests in flight.
    pub(crate) fn read_all<T: DeserializeOwned + Send>(
        &self,
        kind: FileType,
        ids: &[Id],
    ) -> Result<BTreeMap<Id, Option<T>>> {
        let mut found = Vec::from_iter(ids.iter().take(READS_AT_ONCE).map(|_| Vec::new()));
        sempre_backup::share(&mut found, ids.iter().map(Ok), |found, id| {
            self.read_json(kind, id).map(|it| found.push((*id, it)))
        })?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Stores an object under its hash.
    pub(crate) fn write(&self, kind: FileType, content: Bytes) -> Result<Id> {
        let id = hash(&content);
        locked(&self.written).insert(id);
        // It may exist, because the response to an earlier request was lost.
        unless_exists(self.runtime.block_on(self.store.put_new(&key(kind, &id), content)))?;
        Ok(id)
    }

    /// Stores an index or a snapshot durably, after all objects to which it may refer.
    pub(crate) fn write_json(&self, kind: FileType, value: &impl Serialize) -> Result<Id> {
        let (mut plain, mut sealed) = (vec![COMPRESSED], Vec::new());
        serde_json::to_vec(value)
            .map_err(io::Error::from)
            .and_then(|json| zstd::stream::copy_encode(&json[..], &mut plain, COMPRESSION))
            .map_err(Error::io("encode an object for", directory(kind)))?;
        self.cipher.seal(&plain, &mut sealed);
        self.barrier()?;
        let id = self.write(kind, sealed.into())?;
        self.barrier().map(|()| id)
    }

    /// Removes an object. Returns false if its immutability period has not ended.
    pub(crate) fn remove(&self, kind: FileType, id: &Id) -> Result<bool> {
        match self.runtime.block_on(self.store.delete(&key(kind, id))) {
            Err(StoreError::TooEarly { .. }) => Ok(false),
            removed => Ok(removed.map(|()| true)?),
        }
    }

    pub(crate) fn barrier(&self) -> Result<()> {
        Ok(self.runtime.block_on(self.store.barrier())?)
    }
}
