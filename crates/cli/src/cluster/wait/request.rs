//! An accepted request for a long operation, and the outcome of that operation.

use super::inferred;
use sempre_api::{Client, Done, Status};
use sempre_model::{
    FeatureLevel, MemberId,
    cluster_state::Event,
    operation::{Operation, State},
};
use std::time::Duration;

/// An accepted request for a long operation.
pub struct Request<'a> {
    /// The ID of the operation, if the member has returned one.
    pub id: Option<u64>,
    /// The version of the cluster state that contains the request.
    pub version: u64,
    /// It identifies an operation that has no ID.
    pub subject: Subject<'a>,
}

/// What was requested.
#[derive(Clone, Copy)]
pub enum Subject<'a> {
    /// A switchover, or a failover that may have become one.
    Switchover(Before),
    /// An in-place restore.
    Restore(Before),
    /// The restart of this member's database.
    Restart(&'a MemberId),
    /// The reinitialization of this member.
    Reinit(&'a MemberId),
}

/// The cluster just before a request.
#[derive(Clone, Copy)]
pub struct Before {
    pub(super) feature_level: FeatureLevel,
    pub(super) version: u64,
    last_event: u64,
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

impl<'a> Request<'a> {
    /// The request that a member has answered with `done`.
    pub fn new(done: &Done, subject: Subject<'a>) -> Self {
        Self { id: done.operation, version: done.version, subject }
    }

    /// The outcome of the operation, or `None` while it is not known. `status` contains the request.
    pub async fn outcome(&self, client: &Client, status: &Status) -> Option<Outcome> {
        match self.id {
            Some(id) => Outcome::of(client.operations().await.ok()?.find(id)?),
            None => inferred::outcome(client, self, status).await,
        }
    }
}

impl Before {
    /// Notes the status and the end of the event log.
    pub async fn read(client: &Client, status: &Status) -> Self {
        let last_event = client.events(u64::MAX, Duration::ZERO).await.map_or(0, |log| log.last);
        Self { feature_level: status.feature_level, version: status.record_version, last_event }
    }

    /// The text of the newest event since then that `is_wanted` accepts.
    pub async fn event(&self, client: &Client, is_wanted: fn(&Event) -> bool) -> Option<String> {
        let events = client.events(self.last_event, Duration::ZERO).await.ok()?.events;
        events.into_iter().rfind(is_wanted).map(|event| event.text)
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
