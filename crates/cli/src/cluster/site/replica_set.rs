//! A site switchover of a replica set, which is a switchover to a member in the other zone.

use crate::{cluster::change, connect, terminal::fail::Fail};
use sempre_api::{
    Action, Client, codes,
    render::clean,
    site::{SiteRole, SiteStatus},
};

/// The policy keys that return the primary to its place.
#[derive(serde::Deserialize)]
struct Failback {
    preferred_member: String,
    preferred_zone: String,
    failback_after_ms: u64,
}

/// Moves the primary to the standby site `zone`.
pub async fn switch(client: &Client, sites: &SiteStatus, zone: &str) -> Result<(), Fail> {
    let refused = |why: &str| Fail::coded(codes::REFUSED, "no site switchover was started", why);
    let (before, policy) = (client.status().await?, connect::policy::<Failback>(client).await?);
    if !before.has_serving_primary() {
        return Err(refused("no primary is serving")
            .next("If its site is gone, run `sempre site failover`."));
    }
    let member = before.members.iter().find(|it| policy.preferred_member == it.name.as_str());
    let preferred = member.map_or(Some(policy.preferred_zone.as_str()), |it| it.zone.as_deref());
    let returns = policy.failback_after_ms > 0;
    if returns && preferred.is_some_and(|preferred| !preferred.is_empty() && preferred != zone) {
        let next = "Change preferred_zone or preferred_member first.";
        return Err(refused("a failback would undo it").next(next));
    }
    let target = match sites.role {
        SiteRole::Standby => sites.leader.clone(),
        _ => sites.other.as_ref().and_then(|other| other.leader.clone()),
    };
    let to = target.ok_or_else(|| refused("no database runs at the standby site"))?;
    let action =
        Action::Switchover { to: Some(to), at_unix_ms: None, patience: Default::default() };
    let title = format!("switchover to the site {}", clean(zone));
    change::request(client, &before, action, &title).await.map(drop)
}
