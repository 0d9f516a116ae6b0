//! The note in the member directory that the cluster has refused this machine.
//!
//! Without it, a copy could take the member's place while the real machine restarts, and a removed
//! member could serve its old data whenever it reaches no other member.

use anyhow::Result;
use sempre_api::codes;
use sempre_member::{
    MemberDir, MemberIdentity,
    member_dir::{read_json, write_json},
};
use sempre_model::{MemberId, NodeId};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Why this machine is not the member.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    Removed,
    /// The member is the machine at these addresses.
    Duplicate(String),
    /// The member directory is from before this member joined.
    WentBack(MemberId),
    /// This member is the only voter that it knows, but that member has continued the cluster.
    Superseded(MemberId),
}

/// `init`, `join` and `recover` change the cluster or the node, which makes the note void.
#[derive(Serialize, Deserialize)]
struct Note {
    cluster_id: String,
    node: NodeId,
    refusal: Refusal,
}

fn path(dir: &MemberDir) -> PathBuf {
    dir.root().join("refused.json")
}

/// Whether the agent has stopped its database because the cluster has removed this member.
pub fn was_removed(dir: &MemberDir) -> bool {
    let me = dir.identity().ok().flatten();
    me.is_some_and(|me| matches!(Refusal::stored(dir, &me), Ok(Some(Refusal::Removed))))
}

/// Fails if `sempre leave` has taken the database from this member.
pub fn refuse_left(dir: &MemberDir) -> Result<(), sempre_api::ActionError> {
    if !dir.has_left() {
        return Ok(());
    }
    let why = "`sempre leave` has taken its database";
    let next = "If that command was interrupted, repeat it. To use sempre again, move the config file \
         away, and run `sempre setup --dir DIR` with a new directory.";
    let what = format!("the member in {} has left", dir.root().display());
    Err(codes::MEMBER_REMOVED.error(what, why).next(next))
}

impl Refusal {
    fn stored(dir: &MemberDir, me: &MemberIdentity) -> Result<Option<Self>> {
        let note = read_json::<Note>(&path(dir))?;
        let note = note.filter(|note| note.node == me.node && note.cluster_id == me.cluster_id);
        Ok(note.map(|note| note.refusal))
    }

    /// Fails if the cluster has refused this machine before.
    pub fn check(dir: &MemberDir, me: &MemberIdentity) -> Result<()> {
        Self::stored(dir, me)?.map_or(Ok(()), |refusal| Err(refusal.error(dir, me)))
    }

    /// Writes the note, and returns the error with which the agent exits. The database must have
    /// stopped, because no later agent gets far enough to stop it.
    pub fn store(self, dir: &MemberDir, me: &MemberIdentity) -> anyhow::Error {
        let note = Note { cluster_id: me.cluster_id.clone(), node: me.node, refusal: self };
        if let Err(error) = write_json(&path(dir), &note) {
            tracing::warn!(%error, "could not record that the cluster refused this machine");
        }
        note.refusal.error(dir, me)
    }

    fn error(&self, dir: &MemberDir, me: &MemberIdentity) -> anyhow::Error {
        let name = &me.name;
        let kept = format!("nothing is served here, and {} is kept", dir.data().display());
        match self {
            Self::Removed => codes::MEMBER_REMOVED.error(
                format!("{name} is not a member of this cluster (any more)"),
                format!("this machine was removed; {kept}"),
            ),
            Self::Duplicate(at) => codes::DUPLICATE_MEMBER.error(
                format!("this machine is a copy of the member {name}"),
                format!("{name} is the machine at {at}; {kept}"),
            ),
            Self::Superseded(other) => codes::DATA_WENT_BACK.error(
                format!("{name} is the only voter that it knows, but {other} has continued the cluster"),
                format!("{name} went back to a snapshot, the other member was recovered, or a faulty \
                     store let both win the tie-breaker; {kept}"),
            ).next(format!("If clients wrote to both members, save this data. Then run `sempre remove {name}` \
                 on {other}, and join this machine again with empty directories. If {other} is \
                 lost permanently, run `sempre recover` here.")),
            Self::WentBack(other) => codes::DATA_WENT_BACK.error(
                format!("{name} went back to a time before {other} joined"),
                format!("it could become a second primary; {kept}"),
            ).next(format!("Run `sempre remove {name}` on another member, and join this machine again with \
                 empty directories. If the others have no majority, run `sempre recover` on one of \
                 them.")),
        }
        .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_of_release_0_3_0_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<Note>("ce985631", "refused");
    }
}
