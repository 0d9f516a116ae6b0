//! Undoes one mistake: finds it in the archived binary log, and restores a table or a database.

mod extract;
mod find;
mod sql;

pub(crate) use extract::extract;
pub(crate) use find::{Definition, STATEMENT_MAX, definition_in, find_destructive, spread};

/// The start of the name of a table or database that a restore is still loading.
const STAGING_PREFIX: &str = "sempre_restoring_";
