//! A member's report on the sessions that a change of primary would end.

use serde::{Deserialize, Serialize};

/// The reason why a session cannot migrate.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema,
)]
pub struct MigrationBlocker {
    /// The cause.
    pub why: String,
    /// The change with which the session would migrate.
    pub what_to_do: String,
    /// The cause is state that the session may release, so a switchover waits for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_state: bool,
}

impl MigrationBlocker {
    /// A blocker with its advice.
    pub fn new(why: impl Into<String>, what_to_do: impl Into<String>) -> Self {
        Self { why: why.into(), what_to_do: what_to_do.into(), is_state: false }
    }

    /// State that another server cannot be given.
    pub fn of_state(state: &str) -> Self {
        let advice = "release that state after its use, or let the application reconnect";
        Self { is_state: true, ..Self::new(format!("the session has {state}"), advice) }
    }
}

/// Sessions that cannot migrate for the same reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BlockedSessions {
    /// The member to which they are connected.
    pub member: crate::MemberId,
    /// Their number. Null if the reason applies to every encrypted session.
    pub count: Option<usize>,
    /// The reason.
    pub blocker: MigrationBlocker,
}

impl BlockedSessions {
    /// A sentence with the sessions and the cause.
    pub fn summary(&self) -> String {
        let sessions = match self.count {
            None => "every TLS session".into(),
            Some(1) => "1 session".into(),
            Some(count) => format!("{count} sessions"),
        };
        format!("a switchover would end {sessions} on {}: {}", self.member, self.blocker.why)
    }
}

/// The part of a heartbeat that concerns the migration of sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionReport {
    /// The sessions that cannot migrate.
    pub blocked: Vec<BlockedSessions>,
    /// The fingerprints of the administrator's certificate that the database presents, and of the
    /// one before it. Routers trust them.
    pub certificates: Vec<String>,
    /// The work that a pending change would interrupt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<crate::drain::DrainReport>,
}
