//! The effects that SQL text may have on the session state.
//!
//! They tell the router when to read the state from the server, and which names to ask for where the
//! server has no list.

use super::NameFilter;

/// Maximum number of marks per text.
const MARKS_MAX: usize = 64;
/// Maximum number of user variables per session. A text lists one more, so that the excess is
/// detected.
pub const VARIABLES_MAX: usize = 1000;

/// A session object that a statement creates or removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mark {
    /// A temporary table: its database, if the text names one, and its name.
    TemporaryTable(Option<Vec<u8>>, Vec<u8>),
    /// `GET_LOCK`. None: the name is not a plain literal.
    Lock(Option<Vec<u8>>),
    /// `PREPARE`, with the name in lower case.
    Prepare(Vec<u8>, Source),
    /// `DEALLOCATE PREPARE`.
    Deallocate(Vec<u8>),
    /// `EXECUTE`.
    Execute(Vec<u8>),
    /// `HANDLER ... OPEN`.
    OpenHandler,
    /// `HANDLER ... CLOSE`.
    CloseHandler,
    /// State that cannot be restored, described for an error message.
    Takes(&'static str),
    /// The end of such state.
    Releases(&'static str),
}

impl Mark {
    /// The effect of `NEXTVAL`. No statement sets this value.
    pub const SEQUENCE: Self = Self::Takes("the last value of a sequence (LASTVAL)");
}

/// The operand of `PREPARE ... FROM`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A string literal.
    Literal {
        /// The whole `PREPARE` statement.
        statement: Vec<u8>,
        /// The content of the literal.
        text: Vec<u8>,
    },
    /// A user variable that no later statement of the text can change.
    Variable(Vec<u8>),
    /// Anything else.
    Unknown,
}

/// The results of earlier statements that a text reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reads {
    /// `ROW_COUNT()`.
    pub row_count: bool,
    /// `FOUND_ROWS()`.
    pub found_rows: bool,
    /// Warnings and errors.
    pub warnings: bool,
    /// `LAST_INSERT_ID()`.
    pub insert_id: bool,
    /// The last value of a sequence.
    pub last_value: bool,
    /// `@@in_transaction`.
    pub in_transaction: bool,
}

impl Reads {
    /// Whether another statement in between would change what the text reads.
    pub fn diagnostics(self) -> bool {
        self.row_count || self.found_rows || self.warnings
    }
}

/// Numbers of statements that servers count per session, also inside stored code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// `CREATE TABLE`, temporary or not.
    pub tables: u64,
    /// `CREATE TEMPORARY TABLE`.
    pub temporary_tables: u64,
    /// `PREPARE`.
    pub prepares: u64,
    /// `DEALLOCATE PREPARE`.
    pub deallocates: u64,
    /// `HANDLER ... OPEN`.
    pub handlers: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.tables += other.tables;
        self.temporary_tables += other.temporary_tables;
        self.prepares += other.prepares;
        self.deallocates += other.deallocates;
        self.handlers += other.handlers;
    }
}

/// The effects of one text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// It changes state whose new value servers do not report.
    pub changes: bool,
    /// It has a `SET` or `USE` statement.
    pub sets: bool,
    /// It has `SET STATEMENT`, for which MariaDB reports values that do not last.
    pub sets_temporarily: bool,
    /// It sets `session_track_state_change`.
    pub tracks: bool,
    /// It sets `session_track_transaction_info`.
    pub tracks_transactions: bool,
    /// It may run stored code, including triggers and column defaults, or set the insert id.
    pub runs_code: bool,
    /// It may call a stored routine or run dynamic SQL.
    pub calls: bool,
    /// It may rename a table.
    pub renames: bool,
    /// It may reset the session's statement counters.
    pub flushes: bool,
    /// See [`Reads`].
    pub reads: Reads,
    /// See [`Counts`].
    pub counts: Counts,
    /// The user variables that it names, in lower case, and whether it first assigns to each.
    pub variables: Vec<(Vec<u8>, bool)>,
    /// The tables, views and routines that it names.
    pub names: NameFilter,
    /// In the order of the text.
    pub marks: Vec<Mark>,
}

impl Effects {
    /// Adds the effects of a statement that this text executes.
    pub fn merge(&mut self, other: &Effects) {
        self.changes |= other.changes;
        self.sets |= other.sets;
        self.sets_temporarily |= other.sets_temporarily;
        self.tracks |= other.tracks;
        self.tracks_transactions |= other.tracks_transactions;
        self.runs_code |= other.runs_code;
        self.calls |= other.calls;
        self.renames |= other.renames;
        self.flushes |= other.flushes;
        self.reads.row_count |= other.reads.row_count;
        self.reads.found_rows |= other.reads.found_rows;
        self.reads.warnings |= other.reads.warnings;
        self.reads.insert_id |= other.reads.insert_id;
        self.reads.last_value |= other.reads.last_value;
        self.reads.in_transaction |= other.reads.in_transaction;
        self.counts += other.counts;
        self.names.merge(&other.names);
        for (name, is_assigned) in &other.variables {
            self.variable(name.clone(), *is_assigned);
        }
        other.marks.iter().for_each(|mark| self.mark(mark.clone()));
    }

    /// Notes that the text runs statements that it does not show.
    pub fn call(&mut self) {
        (self.runs_code, self.calls) = (true, true);
    }

    pub(super) fn mark(&mut self, mark: Mark) {
        self.changes |= !matches!(mark, Mark::Execute(_) | Mark::Takes(_) | Mark::Releases(_));
        match self.marks.len() {
            _ if matches!(mark, Mark::Takes(_)) && self.marks.last() == Some(&mark) => {}
            ..MARKS_MAX => self.marks.push(mark),
            MARKS_MAX => self.marks.push(Mark::Takes("more objects than the router can track")),
            _ => {}
        }
    }

    pub(super) fn variable(&mut self, name: Vec<u8>, is_assigned: bool) {
        self.changes |= is_assigned;
        let is_new = self.variables.iter().all(|(known, _)| *known != name);
        if is_new && self.variables.len() <= VARIABLES_MAX {
            self.variables.push((name, is_assigned));
        }
    }

    /// The next statement may change the variable that a statement was prepared from.
    pub(super) fn another_statement_follows(&mut self) {
        self.forget_sources(|source| matches!(source, Source::Variable(_)));
    }

    /// Only the beginning of the text was read.
    pub(super) fn text_continues(&mut self) {
        self.runs_code = true;
        self.forget_sources(|_| true);
    }

    fn forget_sources(&mut self, which: impl Fn(&Source) -> bool) {
        for mark in &mut self.marks {
            if let Mark::Prepare(_, source) = mark
                && which(source)
            {
                *source = Source::Unknown;
            }
        }
    }
}
