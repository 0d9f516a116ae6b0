//! Makes this node the only voter, after it has won the tie-breaker of two voters.
//!
//! The node appends a membership entry in the term after its last vote. The other node needs this
//! node's vote, so it can lead neither in that term nor in a later one. All of its committed entries
//! are in this log, so it returns like any follower that is behind.

use crate::{
    error::StoreError,
    format::{StoredBody, StoredEntry, StoredLogId, StoredMembers, StoredSnapshot, StoredVote},
    store::{COMMITTED, Store, VOTE},
};
use sempre_model::{Command, NodeId, tie_breaker::LogTail};
use std::collections::BTreeSet;

/// Replays the entries after `applied`. Returns the tail, and all nodes at its end. `None` if they
/// were purged meanwhile.
pub(crate) fn tail(
    store: &Store,
    applied: StoredSnapshot,
) -> Result<Option<(LogTail, BTreeSet<NodeId>)>, StoreError> {
    let StoredSnapshot { last: Some(mut last), members, record: mut state, mut outcomes, .. } =
        applied
    else {
        return Ok(None);
    };
    let StoredMembers { mut voters, mut nodes } = members;
    let mut tie_breakers = vec![state.tie_breaker.clone()];
    for entry in store.entries(last.index + 1.., false)? {
        if entry.id.index != last.index + 1 {
            return Ok(None);
        }
        last = entry.id;
        match entry.body {
            StoredBody::Blank => {}
            // A rejected command changes nothing.
            StoredBody::Command(command) => drop(state.apply(&command)),
            StoredBody::Request { id, command } => drop(outcomes.apply(&mut state, id, &command)),
            StoredBody::Members(members) => {
                voters.extend(members.voters);
                nodes = members.nodes;
            }
        }
        tie_breakers.push(state.tie_breaker.clone());
    }
    tie_breakers.dedup();
    Ok(Some((
        LogTail { last: (last.term, last.node, last.index), tie_breakers, voters, state },
        nodes,
    )))
}

/// The change that a winner makes to its store.
pub(crate) struct Takeover {
    /// The end of the log for which it has won.
    pub last: (u64, NodeId, u64),
    pub command: Command,
}

impl Takeover {
    /// Commits the whole log with the new entries, while Raft is stopped. Returns false if the log
    /// has changed.
    pub fn write(
        self,
        store: &Store,
        applied: StoredSnapshot,
        node: NodeId,
    ) -> Result<bool, StoreError> {
        let Some((_, nodes)) = tail(store, applied)?.filter(|(tail, _)| tail.last == self.last)
        else {
            return Ok(false);
        };
        let (last_term, _, last_index) = self.last;
        let term = store.vote()?.map_or(0, |vote| vote.term).max(last_term) + 1;
        let id = |offset| StoredLogId { term, node, index: last_index + offset };
        let members = StoredMembers { voters: vec![BTreeSet::from([node])], nodes };
        store.write(|write| {
            write.entries(&[
                StoredEntry { id: id(1), body: StoredBody::Members(members) },
                StoredEntry { id: id(2), body: StoredBody::Command(self.command) },
            ])?;
            write.meta(VOTE, &StoredVote { term, node, committed: true })?;
            write.meta(COMMITTED, &id(2))
        })?;
        Ok(true)
    }
}
