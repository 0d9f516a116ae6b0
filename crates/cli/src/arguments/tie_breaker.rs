//! The arguments of `sempre tie-breaker`.

use clap::Subcommand;
use sempre_api::{Action, tie_breaker::TieBreakerRequest};

#[derive(Debug, Subcommand)]
pub enum TieBreakerTask {
    /// Make a repository the tie-breaker, after a test from both members
    Set {
        /// A repository in a bucket, or in a directory that both members mount from a third machine
        repository: String,
    },
    /// Test the tie-breaker from every reachable member now
    Check,
    /// Remove the tie-breaker. The repository stays
    Remove,
}

impl From<TieBreakerTask> for Action {
    fn from(task: TieBreakerTask) -> Self {
        Self::TieBreaker(match task {
            TieBreakerTask::Set { repository } => TieBreakerRequest::Set { repository },
            TieBreakerTask::Check => TieBreakerRequest::Check {},
            TieBreakerTask::Remove => TieBreakerRequest::Remove {},
        })
    }
}
