//! The object keys of a repository. A listing reveals sizes and times, and nothing else.

/// The format and a random ID, unencrypted.
pub(crate) const REPOSITORY: &str = "repository";
/// The identity of the cluster and its database.
pub(crate) const IDENTITY: &str = "identity";
/// Wrapped epoch keys.
pub(crate) const KEYS: &str = "keys/";
/// Announcements and heartbeats of writers.
pub(crate) const WRITERS: &str = "writers/";
/// Outcomes of writers: published, revoked or adopted.
pub(crate) const BACKUPS: &str = "backups/";
/// The file lists of backups.
pub(crate) const SEGMENTS: &str = "segments/";
/// The blocks of files.
pub(crate) const PACKS: &str = "packs/";
/// Fences. Archivers of a generation below a fence acknowledge nothing.
pub(crate) const FENCES: &str = "fences/";
/// The prefix of the tie-breaker's objects, which are never copied or pruned.
pub const TIE_BREAKER: &str = "tie/";
/// Flags that are set on backups after publication.
pub(crate) const MARKS: &str = "marks/";
pub(crate) const FORGOTTEN: &str = "forgotten";
pub(crate) const REMEMBERED: &str = "remembered";
pub(crate) const HELD: &str = "held";
pub(crate) const ACCEPTED: &str = "accepted";
pub(crate) const RELEASED: &str = "released";
/// Pack references: the packs of other backups that a backup uses, unencrypted.
pub(crate) const KEEPS: &str = "keeps/";

/// Versions of the server's and the cluster's configuration.
pub(crate) const CONFIGURATION: &str = "configuration/";
/// The findings of the last verification.
pub(crate) const DAMAGE: &str = "damage/";
/// The backups whose later log a restore could not replay.
pub(crate) const FAILED_REPLAYS: &str = "failed-replays/";
/// The summaries of a long log.
pub(crate) const INVENTORY: &str = "inventory/";
/// Reserved space, which is released when a full repository needs to store a flag.
pub(crate) const RESERVE: &str = "reserve/";
/// Objects that test a store's conditional writes.
pub(crate) const PROBE: &str = "probe-";

/// The namespaces of disk images.
pub(crate) const IMAGES: &str = "images/";
/// The prefixes whose objects belong to one backup. Each namespace has its own.
pub(crate) const OF_BACKUPS: [&str; 6] = [BACKUPS, SEGMENTS, PACKS, WRITERS, KEEPS, MARKS];

pub(crate) fn is_of_backup(key: &str) -> bool {
    OF_BACKUPS.iter().any(|prefix| key.starts_with(prefix))
}

/// The key under which a namespace stores `key`. Objects that belong to no backup are shared.
pub(crate) fn in_namespace(namespace: &str, key: &str) -> String {
    if is_of_backup(key) { format!("{namespace}{key}") } else { key.to_owned() }
}

/// The inverse of [`in_namespace`]. The namespace of the database is empty.
pub(crate) fn split_namespace(key: &str) -> (&str, &str) {
    let name = owner(key, IMAGES).map(|name| IMAGES.len() + name.len() + 1);
    let parts = name.and_then(|at| key.split_at_checked(at));
    parts.filter(|(_, rest)| is_of_backup(rest)).unwrap_or(("", key))
}

pub(crate) fn key(epoch: u32, fingerprint: &str) -> String {
    format!("{KEYS}{epoch:08}.{fingerprint}")
}

pub(crate) fn writer(backup: &str, beat: u32) -> String {
    format!("{WRITERS}{backup}/{beat:06}")
}

/// The second copy of a backup's manifest.
pub(crate) fn published(backup: &str) -> String {
    format!("{WRITERS}{backup}/published")
}

pub(crate) fn backup(backup: &str) -> String {
    format!("{BACKUPS}{backup}")
}

pub(crate) fn segment(backup: &str, number: u32) -> String {
    format!("{SEGMENTS}{backup}/{number:06}")
}

pub(crate) fn pack(backup: &str, number: u32) -> String {
    format!("{PACKS}{backup}/{number:08}")
}

pub(crate) fn keeps(backup: &str) -> String {
    format!("{KEEPS}{backup}")
}

pub(crate) fn fence(below: u64) -> String {
    format!("{FENCES}{below:020}")
}

/// Parses the key of a fence. Other keys under the prefix are not fences.
pub(crate) fn fence_of(key: &str) -> Option<u64> {
    key.strip_prefix(FENCES)?.parse().ok()
}

/// The object that makes a cluster the repository's owner. The highest number counts.
pub(crate) fn claim(number: u32, cluster_id: &str) -> String {
    format!("{FENCES}owner-{number:08}-{cluster_id}")
}

/// Parses the key of an ownership claim.
pub(crate) fn claim_of(key: &str) -> Option<(u32, &str)> {
    let (number, cluster_id) = key.strip_prefix(FENCES)?.strip_prefix("owner-")?.split_once('-')?;
    Some((number.parse().ok()?, cluster_id))
}

/// The object that fences the earlier site epochs of a cluster.
pub(crate) fn site_fence(epoch: u64, cluster_id: &str) -> String {
    format!("{FENCES}site-{epoch:020}-{cluster_id}")
}

/// Parses the key of a site fence.
pub(crate) fn site_fence_of(key: &str) -> Option<(u64, &str)> {
    let (epoch, cluster_id) = key.strip_prefix(FENCES)?.strip_prefix("site-")?.split_once('-')?;
    Some((epoch.parse().ok()?, cluster_id))
}

/// Parses the key of a pack into its backup and number.
pub(crate) fn pack_of(key: &str) -> Option<(&str, u32)> {
    let (owner, number) = key.strip_prefix(PACKS)?.split_once('/')?;
    Some((owner, number.parse().ok()?))
}

pub(crate) fn mark(backup: &str, what: &str) -> String {
    format!("{MARKS}{backup}/{what}")
}

/// The first path component after `prefix`.
pub(crate) fn owner<'a>(key: &'a str, prefix: &str) -> Option<&'a str> {
    key.strip_prefix(prefix)?.split('/').next().filter(|word| !word.is_empty())
}
