//! The consensus messages between members. They use the framing of `format`, with the name of the
//! call as the place.

use crate::{
    api::CallKind,
    error::ServeError,
    format::{self, StoredEntry, StoredLogId, StoredSnapshot, StoredVote},
    once::RequestId,
};
use sempre_model::{ClusterState, Command, NodeId, Rejected};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// A longer call is rejected unread. The longest is a snapshot of a few hundred kB.
pub const BODY_BYTES_MAX: usize = 16 << 20;

/// A longer command is rejected, because it would inflate every call and the cluster state.
pub const COMMAND_BYTES_MAX: usize = 256 << 10;

/// A call with its addressee. A member that rejoined under a new node ID must not answer for its
/// old one.
#[derive(Serialize, Deserialize)]
pub(crate) struct Call<T> {
    pub to: NodeId,
    pub from: NodeId,
    pub call: T,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Append {
    pub vote: StoredVote,
    pub previous: Option<StoredLogId>,
    pub entries: Vec<StoredEntry>,
    pub committed: Option<StoredLogId>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AppendAnswer {
    Success,
    Partial(Option<StoredLogId>),
    Conflict,
    HigherVote(StoredVote),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct AskVote {
    pub vote: StoredVote,
    pub last: Option<StoredLogId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteAnswer {
    pub vote: StoredVote,
    pub granted: bool,
    pub last: Option<StoredLogId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Install {
    pub vote: StoredVote,
    pub snapshot: StoredSnapshot,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct InstallAnswer {
    pub vote: StoredVote,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Propose {
    pub id: RequestId,
    pub command: Command,
    /// The caller's timeout, ms.
    pub within_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ProposeAnswer {
    Applied(Box<ClusterState>),
    Rejected(Rejected),
    /// The command was not accepted.
    NotLeader,
    /// The command was accepted, but its outcome was not known in time.
    Unknown(String),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Barrier {
    /// The caller's timeout, ms.
    pub within_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BarrierAnswer {
    /// The caller may read after it has applied this index.
    ReadAt(u64),
    /// The node is not the leader, or no majority confirmed its leadership.
    Unconfirmed,
}

/// Encodes a call or a response.
pub(crate) fn encode<T: Serialize>(kind: CallKind, value: &T) -> Result<Vec<u8>, String> {
    let bytes = format::encode(kind.as_str(), &[], value)?;
    match bytes.len() > BODY_BYTES_MAX {
        true => Err(format!("{} bytes, more than {BODY_BYTES_MAX}", bytes.len())),
        false => Ok(bytes),
    }
}

/// Decodes a call or a response.
pub(crate) fn decode<T: DeserializeOwned>(kind: CallKind, bytes: &[u8]) -> Result<T, ServeError> {
    if bytes.len() > BODY_BYTES_MAX {
        let why = format!("{} bytes, more than {BODY_BYTES_MAX}", bytes.len());
        return Err(ServeError::BadBody { why });
    }
    format::decode(kind.as_str(), &[], bytes).map_err(|why| ServeError::BadBody { why })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_of_release_0_4_0_keep_every_field() {
        sempre_test_support::released::assert_state_file::<Vec<Call<Append>>>(
            "d69220ca",
            "raft-appends",
        );
        sempre_test_support::released::assert_state_file::<Vec<Call<AskVote>>>(
            "d69220ca",
            "raft-votes",
        );
        sempre_test_support::released::assert_state_file::<Vec<Call<Propose>>>(
            "d69220ca",
            "raft-proposals",
        );
    }
}
