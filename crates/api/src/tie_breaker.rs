//! The requests and the status of the tie-breaker.

use sempre_model::MemberId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An operation on the tie-breaker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub enum TieBreakerRequest {
    /// Makes a repository the tie-breaker, after a test from both members.
    Set {
        /// The repository.
        repository: String,
    },
    /// Tests the tie-breaker from every reachable member.
    Check {},
    /// Removes the tie-breaker.
    Remove {},
}

/// The repository that decides which of two voters continues alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TieBreakerStatus {
    /// The repository.
    pub repository: String,
    /// Its state.
    pub state: TieBreakerState,
    /// The member that has won, until the two are paired again.
    pub winner: Option<MemberId>,
    /// The oldest of the reachable members' last successful tests.
    pub tested_unix_ms: Option<u64>,
}

/// The state of a tie-breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TieBreakerState {
    /// The members are paired, and both can use the repository.
    Ready,
    /// Both members vote, and are about to be paired.
    Pairing,
    /// A member cannot use the repository.
    Failing,
    /// The responding member misses the other, and has not won.
    Waiting,
    /// One member is the only voter.
    Alone,
    /// The cluster has more than two voters, or is a standby site.
    Unused,
}

impl TieBreakerStatus {
    /// Describes the state in one line.
    pub fn text(&self, now_unix_ms: u64) -> String {
        let state = match self.state {
            TieBreakerState::Ready => "ready".into(),
            TieBreakerState::Pairing => "the members are being paired".into(),
            TieBreakerState::Failing => "failing".into(),
            TieBreakerState::Waiting => "this member has not won it".into(),
            TieBreakerState::Alone => format!(
                "{} is the only voter",
                self.winner.as_ref().map_or("one member", MemberId::as_str)
            ),
            TieBreakerState::Unused => "not in use".into(),
        };
        let age =
            self.tested_unix_ms.map(|at| crate::units::show_ms(now_unix_ms.saturating_sub(at)));
        let tested = age.map(|age| format!("; last successful test {age} ago")).unwrap_or_default();
        format!("tie-breaker {}: {state}{tested}", self.repository)
    }
}
