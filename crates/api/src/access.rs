//! Named tokens, the role that each request needs, and the masking of secrets.

mod requests;
pub mod secrets;
mod settings;

pub use requests::Guarded;

use sempre_model::{ClusterState, access::Role};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The name under which the cluster's own token appears.
pub const CLUSTER_TOKEN: &str = "rest.token";

/// The holder of a valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The token's name.
    pub name: String,
    /// Its role.
    pub role: Role,
}

/// An operation on the named tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub enum AccessRequest {
    /// Creates a token, and returns it in `data`. It cannot be read again.
    Add {
        /// The person or program that holds it.
        name: String,
        /// Its permissions.
        role: Role,
        /// Its lifetime. By default, it does not expire.
        ttl_ms: Option<u64>,
    },
    /// Revokes a token.
    Remove {
        /// Its name.
        name: String,
    },
}

/// A token without its secret.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ListedToken {
    /// Its name.
    pub name: String,
    /// Its permissions.
    pub role: Role,
    /// The time of its creation. Null for the cluster's own token.
    pub created_unix_ms: Option<u64>,
    /// The time from which it is refused.
    pub expires_unix_ms: Option<u64>,
    /// That time has passed.
    pub expired: bool,
}

/// The tokens of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TokenList {
    /// The cluster's own token, and the named ones.
    pub tokens: Vec<ListedToken>,
}

impl TokenList {
    pub(crate) fn of(state: &ClusterState, now_unix_ms: u64) -> Self {
        let own = ListedToken {
            name: CLUSTER_TOKEN.into(),
            role: Role::Admin,
            created_unix_ms: None,
            expires_unix_ms: None,
            expired: false,
        };
        let named = state.access.iter().map(|(name, token)| ListedToken {
            name: name.clone(),
            role: token.role,
            created_unix_ms: Some(token.created_unix_ms),
            expires_unix_ms: token.expires_unix_ms,
            expired: token.expires_unix_ms.is_some_and(|at| at <= now_unix_ms),
        });
        Self { tokens: std::iter::once(own).chain(named).collect() }
    }
}

/// The stored form of a token. Tokens are random, so they need no salt.
pub fn hash(token: &str) -> String {
    hex::encode(<sha2::Sha256 as sha2::Digest>::digest(token))
}
