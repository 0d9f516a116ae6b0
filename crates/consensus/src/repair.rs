//! Offline operations on a store: inspection, quarantine, and re-forming a cluster from one member.

use crate::{
    check::{self, Content, io_error, sync_dir},
    error::{OpenError, StoreError},
    format::{StoredBody, StoredLogId, StoredMembers, StoredSnapshot, StoredVote},
    store,
};
use sempre_model::{ClusterState, Generation, NodeId};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

/// The maximum number of quarantined stores in a directory. More indicate a broken disk.
const QUARANTINED_MAX: u32 = 100;

/// A summary of a store's contents.
#[derive(Clone, Debug, PartialEq)]
pub struct StoreSummary {
    /// The file.
    pub file: PathBuf,
    /// The node that owns the store.
    pub node: Option<NodeId>,
    /// Term and node of the last vote, and whether that node was elected.
    pub vote: Option<(u64, NodeId, bool)>,
    /// Index of the first entry in the log, if there is one.
    pub first_log_index: Option<u64>,
    /// Index of the last entry, counting the snapshot.
    pub last_log_index: Option<u64>,
    /// Term of that entry.
    pub last_log_term: Option<u64>,
    /// Index of the last entry in the snapshot.
    pub snapshot_index: Option<u64>,
    /// The voters at the end of the log.
    pub voters: BTreeSet<NodeId>,
    /// The highest generation promised.
    pub promised: Generation,
    /// The cluster state after all entries that are known to be committed.
    pub record: ClusterState,
    /// The cluster state after all entries of the log, which [`reform`] would keep.
    pub record_with_log: ClusterState,
}

/// The cluster state and the membership after the entries up to `upto`, or after all entries.
fn replay(content: &Content, upto: Option<Option<StoredLogId>>) -> (ClusterState, StoredMembers) {
    let (mut record, mut outcomes, mut members, mut at) = match &content.snapshot {
        Some(s) => (s.record.clone(), s.outcomes.clone(), s.members.clone(), s.last),
        None => Default::default(),
    };
    for entry in &content.entries {
        if Some(entry.id) <= at || upto.is_some_and(|upto| Some(entry.id) > upto) {
            continue;
        }
        at = Some(entry.id);
        match &entry.body {
            StoredBody::Blank => {}
            // A rejected command changes nothing, as in the state machine.
            StoredBody::Command(command) => drop(record.apply(command)),
            StoredBody::Request { id, command } => {
                drop(outcomes.apply(&mut record, *id, command));
            }
            StoredBody::Members(new) => members = new.clone(),
        }
    }
    (record, members)
}

/// Reads and checks the store in `dir` without changing anything.
///
/// Fails with [`OpenError::Busy`] while a member runs on it, and with [`OpenError::Corrupt`] if it
/// is damaged.
pub fn inspect(dir: &Path) -> Result<StoreSummary, OpenError> {
    let (file, content) = check::load_copy(dir)?;
    let (record, _) = replay(&content, Some(content.committed));
    let (record_with_log, members) = replay(&content, None);
    Ok(StoreSummary {
        file,
        node: content.node,
        vote: content.vote.map(|v| (v.term, v.node, v.committed)),
        first_log_index: content.entries.first().map(|e| e.id.index),
        last_log_index: content.last().map(|id| id.index),
        last_log_term: content.last().map(|id| id.term),
        snapshot_index: content.snapshot.as_ref().and_then(|s| s.last).map(|id| id.index),
        voters: members.voters.into_iter().flatten().collect(),
        promised: content.promised,
        record,
        record_with_log,
    })
}

/// Moves the store in `dir` aside, whatever it contains, and returns its new path.
///
/// The member thereby forgets its votes and promises. It must rejoin **under a new node ID**. Under
/// the old one it could vote twice in one term, and two leaders could be elected.
pub fn quarantine(dir: &Path) -> Result<PathBuf, OpenError> {
    let file = dir.join(store::FILE);
    let seal = dir.join(store::SEAL);
    for number in 1..=QUARANTINED_MAX {
        let aside = dir.join(format!("{}.corrupt-{number}", store::FILE));
        let seal_aside = dir.join(format!("{}.corrupt-{number}", store::SEAL));
        if aside.exists() || seal_aside.exists() {
            continue;
        }
        // Move the seal last. A seal without its file prevents the creation of a new store.
        rename_if_there(&file, &aside)?;
        rename_if_there(&seal, &seal_aside)?;
        sync_dir(dir)?;
        return Ok(aside);
    }
    let why =
        format!("{QUARANTINED_MAX} corrupt copies already exist; check the disk, then remove them");
    Err(StoreError::Io { file, doing: "move aside", why }.into())
}

fn rename_if_there(from: &Path, to: &Path) -> Result<(), OpenError> {
    match fs::rename(from, to) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io_error(from, "move aside")(error))
        }
        _ => Ok(()),
    }
}

/// Turns the store in `dir` into that of a cluster whose only member is `node`, and returns its
/// state.
///
/// This recovers from the permanent loss of a majority. Everything in this member's snapshot and
/// log is kept, including entries that it did not know to be committed, so an unacknowledged change
/// may take effect. Committed entries that this member had not received are **lost**. Choose the
/// survivor with the highest `last_log_term`, then the highest `last_log_index`, from [`inspect`].
///
/// Pass a node ID that was never used (above [`ClusterState::last_node`]). A returning member of
/// the old cluster then cannot reach this one as a peer, and cannot overrule it. With the old ID it
/// could, so all other members must then be stopped permanently. In both cases the others rejoin
/// with empty stores. Promises are kept.
pub fn reform(dir: &Path, node: NodeId) -> Result<ClusterState, OpenError> {
    // Run all checks on a copy first, then open and lock the store.
    let (file, content) = check::load_copy(dir)?;
    let found = content
        .node
        .ok_or_else(|| OpenError::Corrupt { file, what: "it contains no node ID".into() })?;
    let (store, content) = check::open(dir, found)?;
    let (record, members) = replay(&content, None);
    if node != found && members.nodes.contains(&node) {
        let why = format!("node {node} is another member of the old cluster; use a new node ID");
        store.close();
        return Err(StoreError::Io { file: dir.join(store::FILE), doing: "re-form", why }.into());
    }
    let vote_term = content.vote.map_or(0, |vote| vote.term);
    let log_term = content.last().map_or(0, |id| id.term);
    let last = StoredLogId {
        term: vote_term.max(log_term) + 1,
        node,
        index: content.last().map_or(0, |id| id.index + 1),
    };
    let snapshot = StoredSnapshot {
        last: Some(last),
        members_at: Some(last),
        members: StoredMembers {
            voters: vec![BTreeSet::from([node])],
            nodes: BTreeSet::from([node]),
        },
        record: record.clone(),
        outcomes: Default::default(),
    };
    let vote = StoredVote { term: last.term, node, committed: false };
    let written = store.write(|write| {
        write.meta(store::NODE, &node)?;
        write.meta(store::VOTE, &vote)?;
        write.meta(store::COMMITTED, &last)?;
        write.meta(store::PURGED, &last)?;
        write.remove_entries(..)?;
        write.snapshot(&snapshot)
    });
    store.close();
    written?;
    Ok(record)
}
