//! The options of `sempre leave`.

use clap::Args;

/// The options of `sempre leave`.
#[derive(Debug, Args)]
pub struct LeaveArgs {
    /// Show the steps and the settings, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// On a standby: also start the package's service, on a copy that no longer follows the cluster
    #[arg(long)]
    pub start_copy: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}
