//! The named tokens with which people and programs use the REST API.

use crate::{
    ClusterState,
    refusal::{Rejected, refused},
};
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// The maximum number of named tokens.
pub const ACCESS_TOKENS_MAX: usize = 100;

/// A set of permissions. Each role includes the roles before it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema,
)]
#[serde(rename_all = "snake_case")]
#[schema(as = AccessRole)]
pub enum Role {
    /// Reads everything but secrets.
    Viewer,
    /// Also performs the operations that lose no data.
    Operator,
    /// May do everything.
    Admin,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl FromStr for Role {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::Viewer, Self::Operator, Self::Admin].into_iter();
        all.find(|role| role.to_string() == text).ok_or("expected `viewer`, `operator` or `admin`")
    }
}

/// The stored form of a named token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessToken {
    /// Its permissions.
    pub role: Role,
    /// SHA-256 of the token, hexadecimal.
    pub hash: String,
    /// The time of its creation, Unix ms.
    pub created_unix_ms: u64,
    /// The time from which it is refused, Unix ms.
    pub expires_unix_ms: Option<u64>,
}

impl ClusterState {
    /// Adds or removes a token, and returns the text of the event.
    pub(crate) fn set_access(
        &mut self,
        name: &str,
        token: Option<&AccessToken>,
    ) -> Result<String, Rejected> {
        let Some(token) = token else {
            let unknown = || refused("there is no token of that name; see `sempre access list`");
            self.access.remove(name).ok_or_else(unknown)?;
            return Ok("an access token was removed".into());
        };
        if self.access.insert(name.to_owned(), token.clone()).is_some() {
            return Err(refused(format!("`{name}` already has a token; remove that one first")));
        }
        if self.access.len() > ACCESS_TOKENS_MAX {
            return Err(refused(format!("the cluster already has {ACCESS_TOKENS_MAX} tokens")));
        }
        Ok(format!("an access token with the role {} was added", token.role))
    }
}
