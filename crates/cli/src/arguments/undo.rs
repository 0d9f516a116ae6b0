//! Command-line definitions of `sempre backup find` and `sempre restore --database`.

use super::Location;
use clap::{Args, builder::NonEmptyStringValueParser as NonEmpty};
use std::path::PathBuf;

/// `sempre backup find ...`.
#[derive(Debug, Args)]
pub struct FindArgs {
    /// List only operations on this database
    #[arg(long, value_name = "NAME", value_parser = NonEmpty::new())]
    pub database: Option<String>,
    /// List only operations on this table or collection. PostgreSQL: TABLE or SCHEMA.TABLE
    #[arg(long, value_name = "NAME", value_parser = NonEmpty::new())]
    pub table: Option<String>,
    /// List only transactions that committed at or after this time, such as
    /// `2026-01-31T03:00:00Z` [default: the start of the oldest backup]
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// List a DELETE or UPDATE if it changed at least this many rows of one table
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    pub min_rows: u64,
    /// Repository name, if there are several
    #[arg(long, value_name = "NAME", conflicts_with_all = ["folder", "place", "remote"])]
    pub repository: Option<String>,
    /// Directory of the database binaries [default: detected automatically]
    #[arg(long, value_name = "DIR")]
    pub bin_dir: Option<PathBuf>,
    #[command(flatten)]
    pub location: Location,
}

/// The options of `sempre restore` that select one table or database.
#[derive(Debug, Args)]
pub struct ExtractArgs {
    /// Restore only this database, or one of its tables, with --into or --dump
    #[arg(long, value_name = "NAME", value_parser = NonEmpty::new(), requires = "destination", group = "restored")]
    #[arg(conflicts_with_all = ["target", "in_place", "files", "delta", "instant", "tablespaces",
        "original_tablespaces", "member", "cancel", "snapshot"])]
    pub database: Option<String>,
    /// Restore only this table or collection. PostgreSQL: TABLE or SCHEMA.TABLE
    #[arg(long, value_name = "NAME", value_parser = NonEmpty::new(), requires = "database")]
    #[arg(conflicts_with_all = ["target", "in_place"])]
    pub table: Option<String>,
    /// Create the table or database under this new name in the running cluster
    #[arg(long, value_name = "NAME", value_parser = NonEmpty::new(), requires = "database", group = "destination")]
    #[arg(conflicts_with_all = ["target", "in_place"])]
    pub into: Option<String>,
    /// Write the table or database to this new file
    #[arg(long, value_name = "FILE", requires = "database", group = "destination")]
    #[arg(conflicts_with_all = ["target", "in_place"])]
    pub dump: Option<PathBuf>,
    /// Directory in which --database keeps its temporary files [default: the one with the most free
    /// space of the member directory, the data directory's parent and /var/tmp]
    #[arg(long, value_name = "DIR", requires = "database", conflicts_with_all = ["target", "in_place"])]
    pub scratch_dir: Option<PathBuf>,
}
