//! Sends the calls of one comparison to the members, and throttles them.

use super::{
    Comparer,
    protocol::{COMPARE, Call, Cause, Reply, Request},
};
use futures_util::future::join_all;
use sempre_fs_util::locked;
use sempre_model::{Generation, MemberId};
use sempre_net::{CallError, RpcError};
use serde::de::DeserializeOwned;
use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a call is repeated, for a member that answers "not yet" immediately.
const REPEAT_AFTER: Duration = Duration::from_millis(2);
/// A comparison waits this long for a member that has answered it and then becomes unreachable.
const OUTAGE_MAX: Duration = Duration::from_secs(300);
/// The pause between the calls to such a member.
const OUTAGE_PAUSE: Duration = Duration::from_millis(500);
/// The work between two pauses, so that a small database is compared without any.
const BURST_US: u64 = 200_000;

/// A failed request.
#[derive(Debug)]
pub struct Failure {
    pub member: MemberId,
    pub cause: Cause,
    pub why: String,
}

/// The members' readers, as the coordinator sees them.
pub struct Remote<'a> {
    comparer: &'a Comparer,
    run: u32,
    generation: Generation,
    pub primary: MemberId,
    duty_percent: u64,
    calls: AtomicU64,
    /// The work since the last pause, and the work of the last request on its slowest member.
    owed_us: AtomicU64,
    last_us: AtomicU64,
    /// When each member last answered.
    answered: Mutex<BTreeMap<MemberId, Instant>>,
}

impl<'a> Remote<'a> {
    pub fn new(
        comparer: &'a Comparer,
        run: u32,
        (generation, primary): (Generation, MemberId),
        duty_percent: u8,
    ) -> Self {
        let (calls, owed_us, last_us, answered) = Default::default();
        let duty_percent = duty_percent.into();
        Self { comparer, run, generation, primary, duty_percent, calls, owed_us, last_us, answered }
    }

    /// Sends a request to these members concurrently. Standbys first apply the log up to `after`.
    pub async fn ask_each<T: DeserializeOwned>(
        &self,
        members: &[&MemberId],
        after: Option<&str>,
        request: Request,
    ) -> Result<Vec<T>, Failure> {
        let replies = self.exchange(members, after, request).await;
        let parse = |(member, reply): (&&MemberId, Reply)| {
            let parsed = reply.result.and_then(|value| {
                serde_json::from_str(value.get()).map_err(|e| (Cause::Unavailable, e.to_string()))
            });
            parsed.map_err(|(cause, why)| Failure { member: (*member).clone(), cause, why })
        };
        members.iter().zip(replies).map(parse).collect()
    }

    /// Sends a request to one member.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        member: &MemberId,
        after: Option<&str>,
        request: Request,
    ) -> Result<T, Failure> {
        Ok(self.ask_each(&[member], after, request).await?.remove(0))
    }

    /// The primary's position.
    pub async fn position(&self, strict: bool) -> Result<String, Failure> {
        self.ask(&self.primary, None, Request::Position { strict }).await
    }

    /// How long the slowest server worked for the last request.
    pub fn last_duration(&self) -> Duration {
        Duration::from_micros(self.last_us.load(Relaxed))
    }

    /// Pauses in proportion to the work since the last pause.
    pub async fn throttle(&self) {
        if self.owed_us.load(Relaxed) >= BURST_US {
            let work = self.owed_us.swap(0, Relaxed);
            sleep(Duration::from_micros(work * (100 - self.duty_percent) / self.duty_percent))
                .await;
        }
    }

    async fn exchange(
        &self,
        members: &[&MemberId],
        after: Option<&str>,
        request: Request,
    ) -> Vec<Reply> {
        let (run, generation) = (self.run, self.generation);
        let number = self.calls.fetch_add(1, Relaxed) + 1;
        let mut calls = Vec::new();
        for member in members {
            let after = after.filter(|_| **member != self.primary).map(str::to_owned);
            let call = Call { run, number, generation, after, request: request.clone() };
            calls.push(self.reply(member, call));
        }
        let replies = join_all(calls).await;
        let busy_us = replies.iter().map(|reply| reply.busy_us).max().unwrap_or_default();
        self.last_us.store(busy_us, Relaxed);
        // The time of a position is a wait for commits.
        if !matches!(request, Request::Position { .. }) {
            self.owed_us.fetch_add(busy_us, Relaxed);
        }
        replies
    }

    async fn reply(&self, member: &MemberId, call: Call) -> Reply {
        loop {
            let sent = self.send(member, &call).await;
            if sent.is_ok() {
                locked(&self.answered).insert(member.clone(), Instant::now());
            }
            match sent {
                Ok(Some(reply)) => return reply,
                Ok(None) => sleep(REPEAT_AFTER).await,
                Err(error) if self.may_return(member, &error) => sleep(OUTAGE_PAUSE).await,
                Err(error) => {
                    let result = Err((Cause::Unavailable, error.to_string()));
                    return Reply { result, busy_us: 0 };
                }
            }
        }
    }

    /// Whether the call is repeated. A reader that has ended meanwhile has released its locks, and
    /// its successor refuses to unpin, so a late reply cannot lead to a wrong verdict.
    fn may_return(&self, member: &MemberId, error: &anyhow::Error) -> bool {
        // An agent is busy while it starts.
        let is_temporary = matches!(
            error.downcast_ref(),
            Some(
                CallError::Unreachable { .. }
                    | CallError::Answered { error: RpcError::Busy(_), .. }
            )
        );
        is_temporary
            && locked(&self.answered).get(member).is_some_and(|at| at.elapsed() < OUTAGE_MAX)
    }

    async fn send(&self, member: &MemberId, call: &Call) -> anyhow::Result<Option<Reply>> {
        let Comparer { host, readers, .. } = self.comparer;
        if *member == host.config.name {
            return Ok(readers.call(call.clone()).await);
        }
        let body = serde_json::to_vec(call)?.into();
        Ok(serde_json::from_slice(&host.peers.call(member, COMPARE, body, CALL_TIMEOUT).await?)?)
    }
}
