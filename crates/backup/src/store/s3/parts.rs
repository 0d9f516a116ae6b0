//! Appendable objects on S3, stored as write-once parts.
//!
//! Part 0 claims the name, and each later part holds one append. An empty part is a seal: it takes
//! the number that the writer needs next, so nothing more can be appended.

use super::S3;
use crate::{
    Error, Result, Store,
    store::{Append, Listed},
};
use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::{
    StreamExt, TryStreamExt,
    future::{join_all, try_join},
    stream,
};
use std::collections::BTreeMap;

/// Follows the object's key, and is followed by eight digits.
const PART: &str = "/part.";
/// The number of parts that are read concurrently.
const READS_AT_ONCE: usize = 32;
/// The number of seals that are put concurrently. It doubles for as long as a busy writer is ahead.
const SEALS_AT_ONCE: std::ops::Range<u32> = 16..256;
/// The limit of `DeleteObjects`.
const DELETES_AT_ONCE: usize = 1000;

fn part(key: &str, number: u32) -> String {
    format!("{key}{PART}{number:08}")
}

/// Splits the key of a part into the object's key and the part's number.
fn part_of(key: &str) -> Option<(&str, u32)> {
    let (object, number) = key.rsplit_once(PART)?;
    let is_number = number.len() == 8 && number.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { Some((object, number.parse().ok()?)) } else { None }
}

/// Folds parts into their objects. An object's time is that of its last part.
pub(super) fn fold(plain: Vec<Listed>) -> Vec<Listed> {
    let mut objects: BTreeMap<String, Listed> = BTreeMap::new();
    for listed in plain {
        let part = part_of(&listed.key);
        let key = part.map_or(listed.key.as_str(), |(object, _)| object).to_owned();
        let empty = Listed { key: key.clone(), bytes: 0, written_unix_ms: 0 };
        let object = objects.entry(key).or_insert(empty);
        if part.is_none_or(|(_, number)| number > 0) {
            object.bytes += listed.bytes;
        }
        if part.is_none() || listed.bytes > 0 {
            object.written_unix_ms = object.written_unix_ms.max(listed.written_unix_ms);
        }
    }
    objects.into_values().collect()
}

/// The existing parts, in order.
async fn list(store: &S3, key: &str) -> Result<Vec<(u32, Listed)>> {
    let listed = store.list_plain(&format!("{key}/")).await?;
    let parts = listed.into_iter().filter_map(|listed| {
        let (object, number) = part_of(&listed.key)?;
        (object == key).then_some(number).map(|number| (number, listed))
    });
    let mut parts: Vec<_> = parts.collect();
    parts.sort_unstable_by_key(|(number, _)| *number);
    Ok(parts)
}

/// The parts that hold the content.
async fn content(store: &S3, key: &str) -> Result<Vec<Listed>> {
    let mut parts = list(store, key).await?;
    parts.retain(|(_, part)| part.bytes > 0);
    if parts.is_empty() {
        return Err(Error::Missing { key: key.to_owned(), repository: store.name().to_owned() });
    }
    for (expected, (number, _)) in (0..).zip(&parts) {
        if *number != expected {
            return Err(Error::damaged(key, format!("its part {expected} is missing")));
        }
    }
    Ok(parts.into_iter().skip(1).map(|(_, part)| part).collect())
}

/// The first and the last append to an object.
pub(crate) struct Ends {
    pub first: Bytes,
    pub last: Bytes,
    /// Where the last one begins.
    pub last_offset: u64,
}

impl S3 {
    /// Reads both ends of an appendable object. None if nothing was appended.
    pub(crate) async fn ends(&self, key: &str) -> Result<Option<Ends>> {
        let parts = content(self, key).await?;
        let Some((last, before)) = parts.split_last() else { return Ok(None) };
        let (first, last) = try_join(self.get(&parts[0].key), self.get(&last.key)).await?;
        Ok(Some(Ends { first, last, last_offset: before.iter().map(|part| part.bytes).sum() }))
    }

    /// Makes every later append to an object fail.
    pub(crate) async fn seal(&self, key: &str) -> Result<()> {
        let mut next = 0;
        for (number, part) in list(self, key).await? {
            if number != next {
                break;
            }
            if part.bytes == 0 {
                return Ok(());
            }
            next += 1;
        }
        // Without parts, it was deleted because its segment is complete.
        let (mut is_sealed, mut count) = (next == 0, SEALS_AT_ONCE.start);
        while !is_sealed {
            let names: Vec<_> = (next..next + count).map(|number| part(key, number)).collect();
            let puts: Vec<_> = names.iter().map(|name| self.put_new(name, Bytes::new())).collect();
            for put in join_all(puts).await {
                match put {
                    Ok(()) => is_sealed = true,
                    Err(Error::Exists { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            (next, count) = (next + count, SEALS_AT_ONCE.end.min(2 * count));
        }
        Ok(())
    }
}

struct Growing {
    store: S3,
    key: String,
    next: u32,
    failed: bool,
}

pub(super) async fn begin(store: &S3, key: &str) -> Result<Box<dyn Append>> {
    // The first part only claims the name against other writers. It is random, so that after a lost
    // response its content shows whose it is.
    let claim = Bytes::copy_from_slice(&rand::random::<[u8; 16]>());
    match store.put_new(&part(key, 0), claim).await {
        Err(Error::Exists { repository, .. }) => {
            return Err(Error::Exists { key: key.to_owned(), repository });
        }
        begun => begun?,
    }
    Ok(Box::new(Growing { store: store.clone(), key: key.to_owned(), next: 1, failed: false }))
}

#[async_trait]
impl Append for Growing {
    async fn append(&mut self, bytes: Bytes) -> Result<()> {
        if self.failed {
            let why = "an earlier write failed";
            return Err(Error::store("append to", &self.key, self.store.name(), why));
        }
        if bytes.is_empty() {
            // An empty part would be a seal.
            return Ok(());
        }
        // Set until the write has succeeded, so that nothing follows a cancelled append either.
        self.failed = true;
        self.store.put_new(&part(&self.key, self.next), bytes).await?;
        self.failed = false;
        self.next += 1;
        Ok(())
    }
}

pub(super) async fn read(store: &S3, key: &str) -> Result<Bytes> {
    let parts = content(store, key).await?;
    let reads: Vec<_> = parts.iter().map(|part| store.get(&part.key)).collect();
    let reads = stream::iter(reads).buffered(READS_AT_ONCE);
    let whole = reads.try_fold(BytesMut::new(), |mut whole, part| async move {
        whole.extend_from_slice(&part);
        Ok(whole)
    });
    Ok(whole.await?.freeze())
}

pub(super) async fn delete(store: &S3, key: &str) -> Result<()> {
    // The first part is deleted last, so that no writer creates the object again while parts
    // remain.
    let parts: Vec<_> = list(store, key).await?.into_iter().map(|(_, part)| part.key).collect();
    for parts in parts.rchunks(DELETES_AT_ONCE) {
        store.delete_all(parts).await?;
    }
    Ok(())
}
