//! Statements prepared with SQL `PREPARE`, and the context that any prepared statement keeps.

use super::{Outcome, user_variables::UserVariables};
use crate::{
    internal_query::{QueryError, query},
    server_connection::Server,
};
use sempre_wire::my::{
    Analysis, command,
    quote::raw_identifier,
    text::{Effects, Mark, Source},
};
use std::{collections::BTreeMap, sync::Arc};

/// Maximum number of statements per session.
const STATEMENTS_MAX: usize = 1000;
/// Maximum size of a stored statement.
const TEXT_MAX: usize = 64 * 1024;

/// The settings under which a statement was parsed. They stay with the statement.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Context {
    pub database: Option<Vec<u8>>,
    /// The commands that set the SQL mode and the character sets.
    pub variables: Vec<Vec<u8>>,
}

impl Context {
    /// Applies it to a connection whose current database is `from`.
    pub async fn enter(&self, server: &mut Server, from: Option<&[u8]>) -> Result<(), QueryError> {
        let mut commands = Vec::new();
        if let Some(database) = self.database.as_deref().filter(|name| Some(*name) != from) {
            commands.push(query("SET SESSION character_set_client=utf8mb4"));
            commands.push([&[command::INIT_DB], database].concat());
        }
        commands.extend(self.variables.iter().cloned());
        server.commands(&commands).await?.check()
    }
}

enum Statement {
    Known {
        context: Arc<Context>,
        commands: Vec<Vec<u8>>,
        effects: Box<Effects>,
    },
    /// Its text is in this user variable, which has not been read yet.
    Unresolved(Arc<Context>, Vec<u8>),
    Unknown,
}

impl Statement {
    fn new(context: &Arc<Context>, commands: Vec<Vec<u8>>, text: &[u8]) -> Self {
        if text.len() > TEXT_MAX {
            return Self::Unknown;
        }
        let effects = Box::new(Analysis::of(text, true).effects);
        Self::Known { context: context.clone(), commands, effects }
    }
}

/// See the module.
#[derive(Default)]
pub(crate) struct Prepared {
    statements: BTreeMap<Vec<u8>, Statement>,
    has_unresolved: bool,
    has_too_many: bool,
    newest_context: Arc<Context>,
}

impl Prepared {
    /// One allocation for consecutive equal contexts.
    pub(super) fn share(&mut self, context: Context) -> Arc<Context> {
        if *self.newest_context != context {
            self.newest_context = Arc::new(context);
        }
        self.newest_context.clone()
    }

    /// Adds the effects of the statements that a text runs with `EXECUTE`.
    pub fn expand(&self, analysis: &mut Arc<Analysis>) {
        if !analysis.effects.marks.iter().any(|mark| matches!(mark, Mark::Execute(_))) {
            return;
        }
        let effects = &mut Arc::make_mut(analysis).effects;
        let may_be_replaced = effects.counts.prepares > 0;
        for mark in effects.marks.clone() {
            let Mark::Execute(name) = mark else { continue };
            match self.statements.get(&name) {
                Some(Statement::Known { effects: inner, .. }) if !may_be_replaced => {
                    effects.merge(inner);
                }
                _ => effects.call(),
            }
        }
    }

    pub(super) fn ran(&mut self, analysis: &Analysis, outcome: &Outcome, context: &Arc<Context>) {
        // It is not known which statements of the text ran, or under which settings.
        let is_unclear = analysis.is_batch && (outcome.failed || outcome.has_reports);
        for mark in &analysis.effects.marks {
            let (name, statement) = match mark {
                Mark::Deallocate(name) if !outcome.failed => (name, None),
                Mark::Deallocate(name) if is_unclear => (name, Some(Statement::Unknown)),
                Mark::Prepare(name, _) if is_unclear => (name, Some(Statement::Unknown)),
                // The server drops the old statement of that name first.
                Mark::Prepare(name, _) if outcome.failed => (name, None),
                Mark::Prepare(name, Source::Literal { statement, text }) => {
                    (name, Some(Statement::new(context, vec![query(statement)], text)))
                }
                Mark::Prepare(name, Source::Variable(variable)) => {
                    self.has_unresolved = true;
                    (name, Some(Statement::Unresolved(context.clone(), variable.clone())))
                }
                Mark::Prepare(name, Source::Unknown) => (name, Some(Statement::Unknown)),
                _ => continue,
            };
            self.statements.remove(name);
            self.has_too_many |= self.statements.len() >= STATEMENTS_MAX;
            self.statements
                .extend(statement.filter(|_| !self.has_too_many).map(|s| (name.clone(), s)));
        }
    }

    /// Takes the texts that were prepared from variables, which have just been read.
    pub(super) fn resolve(&mut self, variables: &UserVariables) {
        for (name, statement) in &mut self.statements {
            if let Statement::Unresolved(context, source) = statement
                && let Some(variable) = variables.get(source)
                && let Some(text) = &variable.bytes
            {
                let from = raw_identifier(source);
                let prepare = query([b"PREPARE `", &name[..], b"` FROM @", &from].concat());
                *statement = Statement::new(context, vec![variable.assign(source), prepare], text);
            }
        }
    }

    /// Another command has run, and may have changed the variables.
    pub(super) fn forget_unresolved(&mut self) {
        if std::mem::take(&mut self.has_unresolved) {
            let all = self.statements.values_mut();
            all.filter(|s| matches!(s, Statement::Unresolved(..)))
                .for_each(|s| *s = Statement::Unknown);
        }
    }

    /// Stored code may have replaced or dropped any statement.
    pub(super) fn forget_all(&mut self) {
        self.statements.values_mut().for_each(|statement| *statement = Statement::Unknown);
    }

    pub(super) fn migration_blocker(&self) -> Option<&'static str> {
        let is_known = |statement| matches!(statement, &Statement::Known { .. });
        (self.has_too_many || !self.statements.values().all(is_known))
            .then_some("prepared statements whose text is not known")
    }

    /// The context and the commands of each statement. Those without a database come first, because
    /// no command clears the current database.
    pub(super) fn all(&self) -> Vec<(&Context, &[Vec<u8>])> {
        let known = self.statements.values().filter_map(|statement| match statement {
            Statement::Known { context, commands, .. } => Some((&**context, commands.as_slice())),
            _ => None,
        });
        let mut all: Vec<_> = known.collect();
        all.sort_by_key(|(context, _)| context.database.is_some());
        all
    }
}
