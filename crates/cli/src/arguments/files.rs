//! Command-line definitions of `sempre backup files`.

use clap::Subcommand;
use sempre_model::MemberId;
use std::path::PathBuf;

/// `sempre backup files ...`.
#[derive(Debug, Subcommand)]
pub enum FilesTask {
    /// Add a file set, which is backed up with the schedule and retention of base backups
    Add {
        /// Name of the file set
        name: String,
        /// A directory or file on the member that its system user can read, or that `[[files]]` lists; may be repeated
        #[arg(long = "path", value_name = "PATH", required = true)]
        paths: Vec<PathBuf>,
        /// The member that has the files [default: the only one]
        #[arg(long, value_name = "MEMBER")]
        member: Option<MemberId>,
        /// Exclude paths that match this pattern, in `.gitignore` syntax (`*.tmp`, `/cache/`); may
        /// be repeated
        #[arg(long = "exclude", value_name = "GLOB")]
        excludes: Vec<String>,
        /// Destination repository
        #[arg(long, value_name = "NAME")]
        repository: Option<String>,
    },
    /// Stop backing up a file set; its snapshots are kept
    Remove {
        /// Name of the file set
        name: String,
    },
    /// List the file sets and the results of their backups
    List,
    /// List a directory of a snapshot
    Ls {
        #[command(flatten)]
        entry: Box<EntryArgs>,
        /// The snapshot: its ID, or a prefix of it [default: the latest]
        #[arg(long, value_name = "ID", help_heading = None::<&str>)]
        snapshot: Option<String>,
        /// Use the last snapshot that began at or before this time
        #[arg(long, value_name = "TIME", conflicts_with = "snapshot", help_heading = None::<&str>)]
        to_time: Option<String>,
    },
    /// List the snapshots in which a file changed
    Versions(Box<EntryArgs>),
}

/// A path in the snapshots of a file set.
#[derive(Debug, clap::Args)]
pub struct EntryArgs {
    /// Name of the file set
    pub set: String,
    /// Original absolute path [default: the set's only path, or else `/`]
    pub path: Option<PathBuf>,
    /// Repository or copy to read [default: that of the file set]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["folder", "place", "remote"])]
    pub repository: Option<String>,
    #[command(flatten)]
    pub location: super::Location,
}
