//! The second site of `sempre demo --sites 2`.

use super::{
    STEP_TIMEOUT,
    agents::Agents,
    client, join,
    plan::{Plan, Site},
    wait,
};
use crate::{
    arguments::DemoArgs,
    engines, member,
    terminal::{Progress, fail::Fail},
};
use sempre_agent::setup::standby_site;
use sempre_api::{Status, codes, site::SiteRequest, status::MemberState};
use sempre_net::SiteToken;

/// The lifetime of the site token, which is used immediately.
const TOKEN_TTL_SECONDS: u64 = 600;

/// Refuses a second site for a cluster that cannot have one.
pub fn check(how: &DemoArgs) -> Result<(), Fail> {
    let (why, next) = match how.topology {
        _ if how.sites == 1 => return Ok(()),
        _ if how.engine.default_topology().spans_sites() => (
            format!("a {} replica set cannot have a standby site", how.engine.name()),
            "Omit --sites, or choose `--engine postgresql`, `mariadb` or `mysql`.",
        ),
        topology if topology.has_standbys() => return Ok(()),
        _ => (
            "only a cluster of one primary with standbys can have a standby site".into(),
            "Omit --sites or --topology.",
        ),
    };
    Err(Fail::coded(codes::ENGINE_CANNOT, "--sites 2 cannot be used", why).next(next))
}

/// Pairs `site` with the first site, and waits until a site switchover is possible.
pub async fn start(
    how: &DemoArgs,
    (plan, site): (&Plan, Site<'_>),
    agents: &mut Agents,
    progress: &Progress,
) -> Result<(), Fail> {
    let (primary, first) = (&plan.members[0], &site.members[0]);
    progress.step(format!("creating the standby site {} ({})", site.name, first.config.name));
    let request = SiteRequest::Token { ttl_seconds: TOKEN_TTL_SECONDS };
    let token = client(primary)?.site(&request, STEP_TIMEOUT).await?.token.unwrap_or_default();
    let token: SiteToken =
        token.parse().map_err(|why: String| Fail::new("no site token was issued", why, ""))?;
    let failed = |error| Fail::agent("cannot create the standby site", &error);
    let other =
        standby_site::primary_site(&first.config, site.name, &token).await.map_err(failed)?;
    let engine = (engines::driver(how.engine), member::policy(how.engine, &[])?);
    standby_site::init(&first.config, (site.name, &token), &other, engine).await.map_err(failed)?;
    agents.start(first)?;
    let what = "the standby site did not start streaming";
    wait((plan, first), agents, what, |status| follows(status, 1)).await?;
    for member in &site.members[1..] {
        progress.step(format!("joining {}", member.config.name));
        join(first, member).await?;
        agents.start(member)?;
    }
    progress.step("cloning the members of the standby site");
    let count = site.members.len();
    wait((plan, first), agents, what, |status| follows(status, count)).await?;
    wait((plan, primary), agents, "no site switchover is possible", |status| {
        let site = status.site.as_ref().filter(|site| site.not_ready.is_none());
        site.and_then(|site| site.other.as_ref()).is_some_and(|other| other.members.len() == count)
    })
    .await
}

/// Whether the standby site has `count` members, which all vote and stream.
fn follows(status: &Status, count: usize) -> bool {
    let streaming =
        status.members.iter().filter(|member| member.state == MemberState::Streaming).count();
    streaming == count && status.raft.voters == count && status.has_writable_source()
}
