//! The parts of the session state that a replay needs as they were when its transaction began.

use super::{State, next_transaction, user_variables::UserVariables, variables::Variables};
use crate::{
    internal_query::{QueryError, query},
    server_connection::Server,
};
use tokio::time::Instant;

/// The user variable with which a session turns replay off.
const SWITCH: &[u8] = b"sempre_replay";

/// The state that a transaction consumes.
#[derive(Default)]
pub(crate) struct Beginning {
    /// The statements that set the characteristics of this transaction only.
    characteristics: Vec<u8>,
    /// `LAST_INSERT_ID()`, if it was read after the last write.
    pub insert_id: Option<u64>,
}

/// Whether the reported characteristics of a transaction are those of its session.
fn is_plain(characteristics: &[u8]) -> bool {
    matches!(characteristics.trim_ascii(), b"" | b"START TRANSACTION;")
}

/// The variables of a session.
pub(crate) struct Settings(Variables, UserVariables);

impl Settings {
    /// The memory that they use, bytes. System variables add little.
    pub fn size(&self) -> usize {
        self.1.size()
    }
}

impl State {
    pub fn beginning(&self) -> Beginning {
        let is_known = self.unread.code.is_none() && !self.lost_insert_id;
        let insert_id = is_known.then_some(self.insert_id);
        Beginning { characteristics: self.transaction.clone(), insert_id }
    }

    /// Whether the open transaction, which had this beginning, has characteristics of its own.
    pub fn has_characteristics(&self, beginning: &Beginning) -> bool {
        !is_plain(&self.transaction) || !is_plain(&beginning.characteristics)
    }

    /// Whether the transaction with this beginning may lock all rows that it reads.
    pub fn may_be_serializable(&self, beginning: &Beginning) -> bool {
        let levels = ["tx_isolation", "transaction_isolation"].map(|name| self.variables.get(name));
        let own = [&self.transaction[..], &beginning.characteristics[..]];
        let name = b"SERIALIZABLE";
        let mut texts = levels.into_iter().flatten().chain(own);
        texts.any(|text| text.windows(name.len()).any(|word| word.eq_ignore_ascii_case(name)))
    }

    /// A copy of the variables, unless they have changed since they were read.
    pub fn settings(&self) -> Option<Box<Settings>> {
        let copy = || Box::new(Settings(self.variables.clone(), self.user_variables.clone()));
        (!self.unread.change).then(copy)
    }

    pub fn has_unread_change(&self) -> bool {
        self.unread.change
    }

    pub fn swap_settings(&mut self, settings: &mut Settings) {
        std::mem::swap(&mut self.variables, &mut settings.0);
        std::mem::swap(&mut self.user_variables, &mut settings.1);
    }

    /// Whether the session has turned replay off.
    pub fn is_replay_off(&self) -> bool {
        let value = self.user_variables.get(SWITCH).and_then(|variable| variable.bytes.as_deref());
        value.is_some_and(|value| value == b"0" || value.eq_ignore_ascii_case(b"off"))
    }

    /// Whether the session has ever set a value that the next write consumes.
    pub fn has_set_pending_value(&self) -> bool {
        self.variables.has_assigned_pending_value()
    }

    /// The commands that return a restored connection to `beginning`.
    pub fn rewind(&mut self, beginning: &Beginning) -> Vec<Vec<u8>> {
        self.transaction.clone_from(&beginning.characteristics);
        let insert_id = beginning.insert_id.map(|id| query(format!("DO LAST_INSERT_ID({id})")));
        let characteristics = next_transaction(&beginning.characteristics, 0);
        insert_id.into_iter().chain(characteristics.into_iter().map(query)).collect()
    }

    /// Completes a replay. Its statements may have given other values to the state than the first
    /// time, so the state is read again.
    pub async fn replayed(
        &mut self,
        server: &mut Server,
        runs_code: bool,
        sets_variables: bool,
    ) -> Result<(), QueryError> {
        if runs_code {
            (self.unread.code, self.unread.sequences) = (Some(Instant::now()), true);
        }
        self.unread.change |= sets_variables;
        self.restore_results(server).await
    }
}
