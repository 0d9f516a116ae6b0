//! An accepted request for a long operation, and the outcome of that operation.

use sempre_api::{Client, Done};
use sempre_model::operation::{Operation, State};

/// An accepted request for a long operation.
pub struct Request {
    /// The ID of the operation. A failover has none, unless it has become a switchover.
    pub id: Option<u64>,
    /// The version of the cluster state that contains the request.
    pub version: u64,
}

/// How an operation has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It had its effect.
    Succeeded,
    /// It ended without its effect, for this reason.
    Failed(String),
    /// An operator or another request withdrew it, for this reason.
    Cancelled(String),
}

impl Request {
    /// The request that a member has answered with `done`.
    pub fn new(done: &Done) -> Self {
        Self { id: done.operation, version: done.version }
    }

    /// The outcome of the operation, or `None` while it is not known.
    pub async fn outcome(&self, client: &Client) -> Option<Outcome> {
        let id = self.id?;
        Outcome::of(client.operations().await.ok()?.find(id)?)
    }
}

impl Outcome {
    /// The outcome of an operation that has ended.
    pub fn of(operation: &Operation) -> Option<Self> {
        let why = operation.why.clone().unwrap_or_default();
        match operation.state {
            State::Running => None,
            State::Succeeded => Some(Self::Succeeded),
            State::Failed => Some(Self::Failed(why)),
            State::Cancelled => Some(Self::Cancelled(why)),
        }
    }
}
