//! The demo of an NDB Cluster, which serves only when all members have joined.

use super::{agents::Agents, join, plan::Plan, wait};
use crate::{arguments::DemoArgs, terminal::fail::Fail};
use sempre_api::{Status, status::MemberState};

/// Refuses a number of members that is no NDB Cluster, before anything is created.
pub fn check(how: &DemoArgs) -> Result<(), Fail> {
    match how.engine.capabilities().ndb && ![3, 5].contains(&how.members) {
        true => Err(Fail::usage(
            format!("--members {} cannot be used", how.members),
            "an NDB Cluster has a witness and an even number of data members: two or four",
            "Use --members 3 or --members 5.",
        )),
        false => Ok(()),
    }
}

/// Joins the other members, and waits until all nodes serve.
pub async fn form(plan: &Plan, agents: &mut Agents) -> Result<(), Fail> {
    let first = &plan.members[0];
    for (count, member) in plan.members.iter().enumerate().skip(1) {
        wait((plan, first), agents, "a member did not begin to vote", |it| {
            it.raft.quorum && it.raft.voters == count
        })
        .await?;
        join(first, member).await?;
        agents.start(member)?;
    }
    wait((plan, first), agents, "the first SQL node did not start", |it| it.writable).await?;
    let is_ready = |status: &Status| {
        let others = status.members.iter().filter(|it| it.state == MemberState::Streaming).count();
        others + 2 == plan.members.len()
            && status.ndb.as_ref().is_some_and(|it| it.obstacle().is_none())
    };
    wait((plan, first), agents, "the other SQL nodes did not start", is_ready).await
}
