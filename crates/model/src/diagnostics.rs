//! The facts that a heartbeat's `busy`, `notes` and failing process state describe in words.

use crate::{Observation, codes::Code, software::Programs};
use serde::{Deserialize, Deserializer, Serialize};
use std::{collections::BTreeMap, sync::LazyLock};

/// The facts behind the texts of an [`Observation`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Diagnostics {
    /// The member stops its database for a restart.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_restarting: bool,
    /// The error code of a database that cannot be started.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "known_code")]
    pub failure_code: Option<Code>,
    /// Why the data directory must not be replaced: it has another version, owner or cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub foreign_data: Option<String>,
    /// The error of the last attempt, if that was a clone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clone_error: Option<String>,
    /// The error of the last attempt, if that was a rejoin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rejoin_error: Option<String>,
    /// Why `pg_hba.conf` has not taken effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hba_error: Option<String>,
    /// The findings about the installed programs, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub programs: Option<Programs>,
    /// The error of each failing archiver, by repository.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub archiver_errors: BTreeMap<String, String>,
    /// Raft leader: what a switchover waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub switchover_waits_for: Option<String>,
    /// Raft leader: what an in-place restore waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_waits_for: Option<String>,
}

/// A code of a newer release must not make its heartbeat unreadable.
fn known_code<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Code>, D::Error> {
    Ok(Option::<String>::deserialize(deserializer)?.as_deref().and_then(Code::parse))
}

impl Observation {
    /// The findings about its installed programs.
    pub fn programs(&self) -> Option<&Programs> {
        self.diagnostics().programs.as_ref()
    }

    /// The facts behind its texts.
    pub fn diagnostics(&self) -> &Diagnostics {
        static NONE: LazyLock<Diagnostics> = LazyLock::new(Diagnostics::default);
        self.diagnostics.as_deref().unwrap_or(&NONE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codes::PORT_IN_USE;
    use serde_json::json;

    #[test]
    fn unknown_codes_and_fields_are_ignored() {
        let code = |text: &str| {
            let sent = json!({"failure_code": text, "is_new": true});
            serde_json::from_value::<Diagnostics>(sent).unwrap().failure_code
        };
        assert_eq!((code("SEMPRE-0050"), code("SEMPRE-9999")), (Some(PORT_IN_USE), None));
    }
}
