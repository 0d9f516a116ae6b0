//! The REST endpoints that a standalone router queries, with their types. The agent serves them.

use crate::{Access, Table};
use sempre_model::{Generation, MemberId};
use serde::{Deserialize, Serialize};

/// `GET`. Responds with 200 and [`TableAnswer`]. The parameters are:
///
/// - `after`: respond when the table's version differs from this one; 0 responds immediately.
/// - `wait_ms`: respond with the current table after this many milliseconds.
/// - `warming`: the router is still warming up sessions on the switchover target ([`Table::warm`]).
/// - `router`: the router's random ID, chosen at start-up; 0 if the caller is not a router. Before
///   its demotion, a primary waits until every router has polled past the table that announces it.
/// - `closed`: the database ports that the router does not reach, as a JSON array. Without a valid
///   token, they cause only a warning.
pub const TABLE_PATH: &str = "/v1/route";
/// `GET` with `generation`, and `replay=true` for [`crate::Verifier::verify_replay`].
/// Responds with [`VerifyAnswer`]: 200 if `holds`, otherwise 503.
pub const VERIFY_PATH: &str = "/v1/route/verify";
/// `GET` with `trace` (hexadecimal), `generation` and `age_ms` of [`crate::LostCommit`]. Responds
/// with 200 and [`CommittedAnswer`].
pub const COMMITTED_PATH: &str = "/v1/route/committed";
/// `GET` with `process`, a PostgreSQL backend process ID. Responds with 200 and [`WaitingAnswer`].
pub const WAITING_PATH: &str = "/v1/route/waiting";
/// `GET` with the fields of [`sempre_model::replay::SequenceValue`]. Responds with 200 and
/// [`ReservedAnswer`].
pub(crate) const RESERVED_PATH: &str = "/v1/route/reserved";
/// `GET` with the fields of [`sempre_model::replay::Declaration`].
pub(crate) const DECLARE_PATH: &str = "/v1/route/declare";
/// `GET` with the fields of [`sempre_model::replay::Claim`]. Responds with 200 and
/// [`ConfirmedAnswer`].
pub(crate) const CONFIRMED_PATH: &str = "/v1/route/confirmed";
/// `GET`, optionally with `user`, `database` and `replication` of [`crate::Login`]. Responds with
/// 200 and [`AccessAnswer`].
pub const ACCESS_PATH: &str = "/v1/route/access";

/// A routing table and its source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableAnswer {
    /// The member that responds.
    pub member: MemberId,
    /// Whether that member is the primary of `table.generation` and currently holds its lease.
    pub confirmed: bool,
    /// The table.
    pub table: Table,
}

/// Whether the member holds the lease of a generation and its database accepts clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifyAnswer {
    /// The member that responds.
    pub member: MemberId,
    /// The requested generation.
    pub generation: Generation,
    /// The result.
    pub holds: bool,
}

/// The outcome of a transaction whose COMMIT was not answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedAnswer {
    /// The member that responds.
    pub member: MemberId,
    /// Whether the transaction was committed; `None` if unknown.
    pub committed: Option<bool>,
}

/// Whether a primary will never issue a value of a sequence.
#[derive(Deserialize)]
pub(crate) struct ReservedAnswer {
    pub member: MemberId,
    pub reserved: bool,
}

/// Whether a replay came before all other work on a primary.
#[derive(Deserialize)]
pub(crate) struct ConfirmedAnswer {
    pub member: MemberId,
    pub confirmed: bool,
}

/// Whether a PostgreSQL backend is waiting for the synchronous standbys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingAnswer {
    /// The member that responds.
    pub member: MemberId,
    /// Whether the backend is waiting; `None` if unknown.
    pub waiting: Option<bool>,
}

/// The access rules of a member's PostgreSQL server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessAnswer {
    /// The member that responds.
    pub member: MemberId,
    /// The rules; `None` if the server did not respond.
    pub access: Option<Access>,
}
