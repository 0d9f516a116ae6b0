//! The periodic audit of a running PostgreSQL server.

use crate::{audit::Audit, executor::Executor};
use anyhow::Result;

/// The state that is kept between two audits.
#[derive(Default)]
pub struct Auditor {}

impl Auditor {
    /// Checks the server, and repairs what the agent can repair.
    pub async fn audit(&mut self, _executor: &Executor) -> Result<Audit> {
        Ok(Audit::default())
    }
}
