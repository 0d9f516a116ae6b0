//! Session state: a copy of the state as last read from the server.
//!
//! [`State`] watches commands and responses to decide when the state must be read again. `read`
//! queries the server, and `restore` brings a new connection to the same state. A session with
//! state that cannot be restored, or with a known change that was not read, is not migrated.
//!
//! Stored code can change some state without a report. That state is read after [`IDLE_DELAY`], at
//! most every [`BUSY_INTERVAL`] in a busy session, and before a planned change of server. After a
//! crash before the read, `stored_code` decides whether the session may continue.

mod catalog;
mod diagnostics;
mod objects;
mod prepared;
mod read;
mod replay;
mod restore;
mod sequences;
mod stored_code;
mod user_variables;
mod variables;

use diagnostics::Diagnostics;
use objects::Objects;
use prepared::Prepared;
use sempre_wire::my::{
    Analysis, Change, Changes, Done, status,
    text::{Conduct, Effects},
};
use std::{sync::Arc, time::Duration};
use stored_code::CodeUse;
use tokio::time::Instant;
use user_variables::UserVariables;
use variables::{Report, Variables};

pub(crate) use catalog::Catalogs;
pub(crate) use prepared::Context;
pub(crate) use replay::{Beginning, Settings};
pub use stored_code::CodeScope;

/// The idle time after which possible effects of stored code are read.
pub(crate) const IDLE_DELAY: Duration = Duration::from_millis(500);
/// The age at which they are read in a session that is never idle for that long.
const BUSY_INTERVAL: Duration = Duration::from_secs(5);

/// Enables the server's reports.
const TRACK: &str = "SET SESSION session_track_system_variables='*',session_track_schema=1,\
    session_track_state_change=1,session_track_transaction_info='CHARACTERISTICS'";

/// See the module.
#[derive(Default)]
pub(crate) struct State {
    /// `CURRENT_USER()`. None until the first read.
    pub account: Option<Vec<u8>>,
    /// `CURRENT_ROLE()`.
    role: Option<Vec<u8>>,
    pub database: Option<Vec<u8>>,
    /// The id of the collation that `character_set_results` stands for.
    results_collation: Option<u16>,
    /// The value of `SET timestamp`.
    timestamp: Option<Vec<u8>>,
    insert_id: u64,
    /// A crash lost `LAST_INSERT_ID()`, and no statement has set it since.
    lost_insert_id: bool,
    /// The last read could not check the sequences, because their list was not ready.
    has_unlisted_sequences: bool,
    /// The list of sequences, if the session must have it read.
    pub expired_sequences: Option<sequences::ExpiredList>,
    /// The session was migrated after such a read, or before the sequences were read.
    lost_last_values: bool,
    pub variables: Variables,
    user_variables: UserVariables,
    objects: Objects,
    code: CodeUse,
    pub prepared: Prepared,
    pub diagnostics: Diagnostics,
    /// See [`Change::Transaction`].
    transaction: Vec<u8>,
    unread: Unread,
    /// The client has set `session_track_state_change`.
    pub client_tracks: bool,
    client_tracks_transactions: bool,
}

/// What has happened since the last read.
#[derive(Default)]
struct Unread {
    /// The state is known to have changed.
    change: bool,
    /// When stored code may first have run.
    code: Option<Instant>,
    /// Sequences may have been used. They cannot be read inside a transaction.
    sequences: bool,
    /// A read was attempted after the last command.
    is_attempted: bool,
}

/// The answer to one command.
#[derive(Default)]
pub(crate) struct Outcome {
    pub failed: bool,
    has_rows: bool,
    has_warnings: bool,
    /// `ROW_COUNT()`, unless the command failed.
    row_count: i64,
    /// The server reported [`Change::Unspecified`].
    is_flagged: bool,
    /// The server reported the database or a variable.
    has_reports: bool,
    /// The databases that were current before the present one.
    databases: Vec<Vec<u8>>,
}

impl Outcome {
    /// Whether the command has left warnings or an error.
    pub fn has_diagnostics(&self) -> bool {
        self.failed || self.has_warnings
    }
}

impl State {
    /// The state after `COM_RESET_CONNECTION`.
    pub fn reset(&mut self) {
        let Self { account, role, database, .. } = std::mem::take(self);
        *self = Self { account, role, database, ..Self::default() };
    }

    /// Takes the reports of an OK or EOF packet. Returns whether it has [`Change::Unspecified`].
    pub fn take(&mut self, done: &Done, effects: &Effects, outcome: &mut Outcome) -> bool {
        outcome.has_rows |= done.ends_result;
        outcome.has_warnings = done.warnings > 0;
        outcome.row_count = if done.ends_result { -1 } else { done.rows.cast_signed() };
        // An EOF packet has only the flag, which every change of the transaction state sets, too.
        let flags = done.status & (status::STATE_CHANGED | status::IN_TRANSACTION);
        let is_bare = done.changes.is_empty() && flags == status::STATE_CHANGED;
        let mut is_flagged = false;
        for change in Changes::new(&done.changes) {
            match change {
                // A call of a routine in another database reports the unchanged one.
                Change::Database(name) => {
                    let database = (!name.is_empty()).then(|| name.to_vec());
                    let old = std::mem::replace(&mut self.database, database);
                    outcome.databases.extend(old.filter(|old| old != name));
                    outcome.has_reports = true;
                }
                Change::Variable(name, value) if !effects.sets_temporarily => {
                    let report = self.variables.report(name, value);
                    outcome.has_reports |= report != Report::Ignored;
                    self.unread.change |= report == Report::Incomplete;
                }
                Change::Transaction(text) => self.transaction = text.to_vec(),
                Change::TablesLocked(are_locked) => self.objects.tables_are_locked = are_locked,
                Change::Unspecified => is_flagged = true,
                Change::Variable(..) => {}
            }
        }
        outcome.is_flagged |=
            (is_flagged || is_bare && effects.runs_code) && !effects.sets_temporarily;
        is_flagged
    }

    /// Takes the reports of a statement that the router sent after the client's. They may be those
    /// that an error or an EOF packet had no room for.
    pub fn take_later(&mut self, done: &Done, effects: &Effects, outcome: &mut Outcome) {
        let mut later = Outcome::default();
        outcome.is_flagged |= self.take(done, effects, &mut later);
        outcome.has_reports |= later.has_reports;
    }

    /// A command was answered. `is_statement`: it ran SQL. `status` is the newest status.
    pub fn ran(&mut self, analysis: &Analysis, outcome: &Outcome, is_statement: bool, status: u16) {
        let effects = &analysis.effects;
        self.diagnostics.ran(outcome, effects.reads, is_statement);
        self.prepared.forget_unresolved();
        if !effects.marks.is_empty() {
            let context = self.context();
            self.prepared.ran(analysis, outcome, &context);
        }
        self.objects.ran(analysis, outcome, self.database.as_deref());
        self.user_variables.ran(effects, outcome);
        self.code.ran(&effects.names, effects.runs_code);
        self.client_tracks |= effects.tracks;
        self.client_tracks_transactions |= effects.tracks_transactions;
        let only_sets = effects.sets && !effects.runs_code && !analysis.is_batch;
        // Neither an error nor an EOF packet has reports.
        let lacks_reports = outcome.failed || outcome.has_rows;
        let unread = &mut self.unread;
        unread.change |= effects.changes
            || outcome.is_flagged && !only_sets
            || outcome.failed && effects.calls
            || self.objects.may_have_renamed()
            || effects.sets && effects.sets_temporarily
            || effects.runs_code && self.variables.has_pending_value()
            || lacks_reports && !next_transaction(&self.transaction, status).is_empty();
        if effects.runs_code {
            unread.code.get_or_insert_with(Instant::now);
            unread.sequences = true;
        }
        unread.is_attempted = false;
    }

    /// The server was lost after the client had received part of the answer.
    pub fn interrupted(&mut self, analysis: &Analysis) {
        self.unread.change |=
            analysis.is_batch && (analysis.effects.changes || analysis.effects.calls);
        self.code.ran(&analysis.effects.names, analysis.effects.runs_code);
    }

    /// The server connection is gone.
    pub fn disconnected(&mut self, status: u16) {
        if self.transaction.windows(8).any(|words| words == b"XA START") {
            self.objects.hold("an XA transaction");
        }
        if status & status::IN_TRANSACTION != 0 {
            self.transaction.clear();
        }
        if self.unread.code.take().is_some() {
            (self.insert_id, self.lost_insert_id) = (0, true);
        }
        self.lost_last_values |=
            std::mem::take(&mut self.unread.sequences) || self.has_unlisted_sequences;
        self.code.disconnected();
        self.user_variables.disconnected();
    }

    /// Whether a read is worth its cost. It is not while the session cannot be migrated anyway.
    fn wants_read(&self, is_unread: bool) -> bool {
        is_unread && !self.objects.prevent_migration()
    }

    /// Whether to read before the client gets its answer.
    pub fn wants_read_now(&self, is_mariadb: bool) -> bool {
        self.wants_read(self.unread.change) && self.diagnostics.can_be_restored(is_mariadb)
    }

    /// Whether to read after [`IDLE_DELAY`].
    pub fn wants_read_when_idle(&self, is_mariadb: bool, status: u16) -> bool {
        let Unread { change, code, sequences, is_attempted } = self.unread;
        self.wants_read(change || code.is_some() || sequences)
            && !is_attempted
            && status & status::IN_TRANSACTION == 0
            && self.diagnostics.can_be_restored(is_mariadb)
    }

    /// Whether to read before a statement with these effects.
    pub fn wants_read_before(&self, effects: &Effects, status: u16) -> bool {
        let is_old = |since: Instant| {
            status & status::IN_TRANSACTION == 0 && since.elapsed() >= BUSY_INTERVAL
        };
        self.wants_read(self.unread.change || self.unread.code.is_some_and(is_old))
            && !effects.reads.diagnostics()
    }

    /// Whether the statement reads a value that an earlier migration may have lost.
    pub fn may_lack(&self, effects: &Effects) -> bool {
        self.lacks_insert_id(effects)
            || self.lacks_last_value(effects)
            || self.user_variables.may_lack(effects)
    }

    fn lacks_insert_id(&self, effects: &Effects) -> bool {
        self.lost_insert_id
            && (effects.reads.insert_id
                || self.code.reaches(&effects.names, &Conduct::ReadsInsertId))
    }

    fn lacks_last_value(&self, effects: &Effects) -> bool {
        // Stored code can read a sequence that the session's account cannot.
        self.lost_last_values && effects.reads.last_value
            || self.code.reaches(&effects.names, &Conduct::ReadsLastValue)
    }

    /// The state that another server cannot be given, described for an error message.
    pub fn migration_blocker(&self) -> Option<String> {
        let unread =
            "variables, a role or other state that changed just before the server was lost";
        let is_unread = self.wants_read(self.unread.change);
        let all: Vec<_> = self.known_blockers().chain(is_unread.then_some(unread)).collect();
        (!all.is_empty()).then(|| all.join(", "))
    }

    /// The part of that state which has been read.
    pub fn known_blockers(&self) -> impl Iterator<Item = &'static str> {
        let all = self.objects.migration_blockers().chain(self.user_variables.migration_blocker());
        all.chain(self.variables.migration_blocker()).chain(self.prepared.migration_blocker())
    }

    /// The settings under which a statement is prepared now.
    pub fn context(&mut self) -> Arc<Context> {
        let (database, variables) = (self.database.clone(), self.variables.for_parsing());
        self.prepared.share(Context { database, variables })
    }

    /// Whether a COMMIT also begins another transaction or ends the session.
    pub fn chains(&self) -> bool {
        self.variables.get("completion_type").is_some_and(|kind| kind != b"NO_CHAIN")
    }

    /// Whether a BEGIN would only begin an ordinary transaction, and its answer report nothing.
    pub fn begins_plainly(&self) -> bool {
        let is_set = |name| self.variables.get(name).is_some_and(|v| v != b"OFF" && v != b"0");
        let settings = [
            "tx_read_only",
            "transaction_read_only",
            "idle_transaction_timeout",
            "idle_readonly_transaction_timeout",
        ];
        // After a failed CALL a transaction may be open that no answer has reported.
        !self.unread.change
            && self.transaction.is_empty()
            && !self.client_tracks_transactions
            && !self.objects.tables_are_locked
            && !self.objects.prevent_migration()
            && !settings.into_iter().any(is_set)
    }
}

/// The statements that set the characteristics of the next transaction only.
fn next_transaction(reported: &[u8], status: u16) -> Vec<&[u8]> {
    let statements = reported.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
    let statements: Vec<_> = statements.filter(|statement| !statement.is_empty()).collect();
    let has_begun = status & status::IN_TRANSACTION != 0
        || statements.iter().any(|statement| !statement.starts_with(b"SET"));
    if has_begun { Vec::new() } else { statements }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characteristics_apply_only_until_the_transaction_begins() {
        let level = "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE";
        let count = |text: String, status| next_transaction(text.as_bytes(), status).len();
        assert_eq!(count(format!("{level}; SET TRANSACTION READ ONLY;"), 0), 2);
        assert_eq!(count(format!("{level}; START TRANSACTION READ ONLY;"), 0), 0);
        assert_eq!(count(format!("{level};"), status::IN_TRANSACTION), 0);
    }

    #[test]
    fn plain_queries_need_no_read_and_writes_need_none_immediately() {
        for (text, now, when_idle) in [
            ("select c from t where id = 1", false, false),
            ("set autocommit = 0", false, false),
            ("update t set c = 1", false, true),
            ("call p()", false, true),
            ("set @a = 1", true, true),
        ] {
            let mut state = State::default();
            state.ran(&Analysis::of(text.as_bytes(), true), &Outcome::default(), true, 0);
            let wanted = (state.wants_read_now(true), state.wants_read_when_idle(true, 0));
            assert_eq!(wanted, (now, when_idle), "{text}");
            assert_eq!(state.migration_blocker().is_some(), now, "{text}");
        }
    }
}
