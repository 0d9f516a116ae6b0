//! Collects the definition statements of a relay log, so that a replay can omit one that fails.

use crate::{
    state::State,
    undo::{Definition, STATEMENT_MAX, definition_in},
};
use sempre_backup_log::{Commit, Piece};
use std::collections::BTreeSet;

/// A relay log ends at this number of statements, which limits the memory.
const STATEMENTS_MAX: usize = 10_000;

/// A statement in the current relay log.
pub(crate) struct Statement {
    pub definition: Definition,
    pub commit: Commit,
    /// The offset at which its transaction ends.
    pub end: u64,
    /// The state after the previous transaction.
    before: String,
}

/// The statements of one replay.
#[derive(Default)]
pub(crate) struct Definitions {
    /// The start of the current transaction.
    body: Vec<u8>,
    state: String,
    statements: Vec<Statement>,
    /// The tables whose added columns get other values than on the primary.
    volatile: BTreeSet<String>,
}

impl Definitions {
    pub fn after(backup: &State) -> Self {
        Self { state: backup.to_string(), ..Self::default() }
    }

    pub fn begin_relay_log(&mut self) {
        self.statements.clear();
    }

    pub fn is_full(&self) -> bool {
        self.statements.len() >= STATEMENTS_MAX
    }

    /// Takes the next piece of the log. `end` is its end in the relay log, if it was written.
    pub fn add(&mut self, piece: &Piece, end: Option<u64>) {
        let is_complete = (self.body.len() as u64) < STATEMENT_MAX;
        match piece {
            Piece::Data(data) if is_complete => self.body.extend_from_slice(data),
            Piece::Data(_) => {}
            Piece::Commit(commit) => {
                if let Some(end) = end.filter(|_| is_complete)
                    && let Some(definition) = definition_in(&self.body)
                {
                    // A rename gives the table a further name.
                    let is_known = definition.objects.iter().any(|it| self.volatile.contains(it));
                    if definition.is_volatile || is_known {
                        self.volatile.extend(definition.objects.clone());
                    }
                    let (commit, before) = (commit.clone(), self.state.clone());
                    self.statements.push(Statement { definition, commit, end, before });
                }
                if end.is_some() {
                    self.state.clone_from(&commit.state);
                }
                self.body.clear();
            }
        }
    }

    /// Removes the statement that is the first transaction after `applied`.
    pub fn take_next(&mut self, applied: &State) -> Option<Statement> {
        let is_next = |statement: &Statement| {
            State::parse(&statement.before)
                .is_ok_and(|it| applied.contains(&it) && it.contains(applied))
        };
        Some(self.statements.remove(self.statements.iter().position(is_next)?))
    }

    /// A note if the replay has generated values again.
    pub fn note(&self) -> Option<String> {
        let tables = Vec::from_iter(self.volatile.iter().cloned()).join(", ");
        (!tables.is_empty()).then(|| format!(
            "the replay generates other values than the primary had: a column with a default such \
             as UUID() was added to {tables} after the backup, and the log lacks the values of the \
             rows that existed then. Only a later backup of the primary has them"
        ))
    }
}
