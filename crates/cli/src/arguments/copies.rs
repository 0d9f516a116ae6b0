//! Command-line definitions of `sempre backup copy`, `retention` and `machines`.

use clap::{Args, Subcommand};
use sempre_api::units::{parse_bytes, parse_ms};
use sempre_model::MemberId;

/// `sempre backup copy ...`.
#[derive(Debug, Args)]
pub struct CopyArgs {
    /// Repository to read
    #[arg(long, value_name = "NAME")]
    pub from: String,
    /// Repository to write
    #[arg(long, value_name = "NAME")]
    pub to: String,
    /// Keep copying, with a pause of 5 minutes after each run
    #[arg(long)]
    pub continuous: bool,
    /// Keep copying, with this pause after each run
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| parse_ms(text).filter(|ms| *ms > 0).ok_or("write it like 5min"))]
    pub every: Option<u64>,
    /// End the run in progress and the continuous copy
    #[arg(long, conflicts_with_all = ["continuous", "every", "max_rate"])]
    pub stop: bool,
    /// Limit of the average bytes per second, such as `10MB`; 0 means none
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| parse_bytes(text).ok_or("write it like 10MB"))]
    pub max_rate: Option<u64>,
}

/// `sempre backup machines ...`.
#[derive(Debug, Subcommand)]
pub enum MachinesTask {
    /// Admit a machine to a directory of its own, and print its token once
    Add {
        /// Name of the machine
        name: MemberId,
    },
    /// Revoke the token of a machine; its backups are kept
    Remove {
        /// Name of the machine
        name: MemberId,
    },
    /// List the machines that have a token
    List,
}
