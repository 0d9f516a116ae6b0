//! Predicts the state transfer that Galera gives a joining server.
//!
//! A full transfer (SST) deletes the server's data without a warning, so the agent must know
//! beforehand whether it will happen, and whether the group has all of the server's transactions.

use super::{GaleraPosition, NONE};
use crate::{Error, Instance, Result, Session};
use serde::{Deserialize, Serialize};
use std::fs;

/// The file with the position at which this server began a new history. It is in the data
/// directory, so that it ends with the data that it describes.
const ORIGIN: &str = "galera-origin";
const STATUS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('wsrep_cluster_status', \
    'wsrep_cluster_state_uuid', 'wsrep_last_committed', 'wsrep_local_cached_downto')";

/// What a donor would send to a joining server. A lower value is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StateTransfer {
    /// Only the missing transactions.
    Incremental,
    /// All data. The donor has every transaction of the joining server.
    Full,
    /// All data, and the joining server may have transactions that the donor lacks.
    Diverged,
}

/// What a member of the group can send.
struct Donor {
    position: GaleraPosition,
    /// The oldest transaction in its write-set cache. An empty cache has 0 or the highest number.
    cached_from: u64,
    /// The end of an earlier history that its data contain.
    origin: Option<GaleraPosition>,
}

impl Donor {
    fn transfer_to(&self, joiner: &GaleraPosition) -> StateTransfer {
        let contains =
            |own: &GaleraPosition| own.history == joiner.history && own.last >= joiner.last;
        if !contains(&self.position) {
            return match self.origin.as_ref().is_some_and(contains) {
                true => StateTransfer::Full,
                false => StateTransfer::Diverged,
            };
        }
        let is_cached = (1..=joiner.last.saturating_add(1)).contains(&self.cached_from);
        match is_cached || self.position == *joiner {
            true => StateTransfer::Incremental,
            false => StateTransfer::Full,
        }
    }
}

impl Instance {
    /// The transfer that this running server would give a server at `joiner`.
    pub async fn transfer_to(
        &self,
        session: &mut Session,
        joiner: &GaleraPosition,
    ) -> Result<StateTransfer> {
        let status = session.query(STATUS).await?;
        let history = status.variable("wsrep_cluster_state_uuid").to_owned();
        if status.variable("wsrep_cluster_status") != "Primary" || history == NONE {
            return Err(Error::InvalidState("this member is not in the group".into()));
        }
        let origin = fs::read_to_string(self.layout.data_dir.join(ORIGIN)).ok().and_then(|text| {
            let (history, last) = text.trim().split_once(':')?;
            Some(GaleraPosition { history: history.into(), last: last.parse().ok()? })
        });
        let position = GaleraPosition { history, last: status.number("wsrep_last_committed") };
        let cached_from = status.number("wsrep_local_cached_downto");
        Ok(Donor { position, cached_from, origin }.transfer_to(joiner))
    }

    /// Records the position of the data with which this stopped server begins a new history.
    pub fn set_galera_origin(&self, origin: Option<&GaleraPosition>) -> Result<()> {
        let path = self.layout.data_dir.join(ORIGIN);
        let text = origin.map_or(String::new(), |at| format!("{}:{}\n", at.history, at.last));
        sempre_fs_util::write_durably(&path, text.as_bytes(), 0o600)
            .map_err(Error::io("write", &path))
    }
}

#[cfg(test)]
mod tests {
    use super::{StateTransfer::*, *};

    #[test]
    fn transfer_depends_on_the_history_the_cache_and_the_origin() {
        let at = |history: &str, last| GaleraPosition { history: history.into(), last };
        for (joiner, cached_from, expected) in [
            (at("new", 9), 10, Incremental),
            (at("new", 8), 10, Full),
            (at("new", 8), 0, Full),
            (at("new", 8), u64::MAX, Full),
            (at("new", 20), 0, Incremental),
            (at("new", 21), 10, Diverged),
            (at("old", 50), 1, Full),
            (at("old", 51), 1, Diverged),
            (at("older", 1), 1, Diverged),
        ] {
            let donor = Donor { position: at("new", 20), cached_from, origin: Some(at("old", 50)) };
            assert_eq!(donor.transfer_to(&joiner), expected, "{joiner:?} {cached_from}");
        }
    }
}
