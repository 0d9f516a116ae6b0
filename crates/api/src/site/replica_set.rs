//! The sites of a replica set. One set spans them, and each zone with data is a site.

use super::{OtherSiteStatus, SiteRequest, SiteRole, SiteStatus};
use crate::{ActionError, codes};
use sempre_decide::{LeaderView, leader};
use sempre_model::{Member, MemberId, Phase, cluster_state::Switchover, observation::ProcessState};
use std::cmp::Reverse;

/// How a replica set gets a second site.
pub const HOW_TO_ADD: &str = "Set `zone` in the config file of every member, and add members of the second site with \
     `sempre token` and `sempre join TOKEN`.";

/// The status of two sites: that of the last primary, and this member's or else the first other one.
pub(super) fn status(view: &LeaderView, unpaired: &SiteStatus) -> Option<SiteStatus> {
    let record = view.record;
    let last_primary = record.last_serving().filter(|_| record.is_replica_set())?;
    let (main, own) = (record.zone(last_primary)?, record.zone(view.me));
    let zones = record.data_members().filter_map(|member| member.zone.as_deref());
    let second =
        zones.filter(|zone| *zone != main).min_by_key(|zone| (Some(*zone) != own, *zone))?;
    let members = |zone| record.data_members().filter(move |m| m.zone.as_deref() == Some(zone));
    let objection = |member: &Member| {
        leader::target(view, last_primary, &Switchover::now(Some(member.name.clone()))).err()
    };
    let running = members(second).filter_map(|member| {
        Some((member, view.database(&member.name).filter(|d| d.process == ProcessState::Running)?))
    });
    let best =
        running.min_by_key(|(m, d)| (objection(m).is_some(), Reverse((d.lsn, m.tags.priority))));
    let age_ms = |zone| members(zone).filter_map(|member| view.age(&member.name)).min();
    let describe = |zone, leader: Option<&MemberId>| OtherSiteStatus {
        name: str::to_owned(zone),
        members: members(zone).map(|member| member.name.clone()).collect(),
        reachable: members(zone).any(|member| view.fresh(&member.name)),
        writable: zone == main && unpaired.writable,
        epoch: None,
        leader: leader.cloned(),
        position: leader
            .and_then(|name| view.database(name))
            .map(|database| record.engine().position_text(database.lsn)),
        last_contact_seconds: age_ms(zone).map(|ms| ms as f64 / 1_000.0),
    };
    let primary = describe(main, record.primary.as_ref());
    let standby = describe(second, best.map(|(member, _)| &member.name));
    // What a silent primary has committed since its last report is not known.
    let unknown_ms = if view.fresh(last_primary) { Some(0) } else { view.age(last_primary) };
    let lag_ms = best.zip(unknown_ms).map(|((_, database), ms)| database.replay.delay_ms.max(ms));
    let (role, here, other) = match own == Some(second) {
        true => (SiteRole::Standby, standby, primary),
        false => (SiteRole::Primary, primary, standby),
    };
    Some(SiteStatus {
        name: here.name,
        role,
        writable: here.writable,
        leader: here.leader,
        position: here.position,
        lag_seconds: lag_ms.map(|ms| ms as f64 / 1_000.0),
        switchover: matches!(&record.phase, Phase::HandingOver { to, .. } if record.zone(to) != Some(main)),
        not_ready: best
            .map_or(Some(format!("no database runs at {second}")), |(m, _)| objection(m)),
        other: Some(other),
        ..unpaired.clone()
    })
}

/// Why a request for a pair of clusters does not apply to a replica set, and what replaces it.
pub fn refusal(request: &SiteRequest, status: &SiteStatus) -> ActionError {
    let refused =
        |why: &str, next: &str| codes::REFUSED.error("nothing was changed", why).next(next);
    let spans = "one replica set spans its sites";
    let Some(other) = &status.other else { return refused(spans, HOW_TO_ADD) };
    match request {
        SiteRequest::Token { .. } => refused(spans, HOW_TO_ADD),
        SiteRequest::Remove => refused(spans, "Remove each member with `sempre remove MEMBER`."),
        SiteRequest::Switchover { .. } => {
            refused(spans, "Request a switchover to a member of the other site.")
        }
        _ if status.writable || other.writable => refused(
            "the replica set accepts writes",
            "Use `sempre site switchover`, which loses nothing.",
        ),
        SiteRequest::CheckFailover | SiteRequest::Failover(_) => refused(
            "a site with a majority of the votes elects a primary by itself, and a minority must form the set again",
            &format!(
                "If the majority is permanently lost, stop all members, and run `sempre recover` \
                 on {}. That loses the writes of this period: {}.",
                status
                    .leader
                    .as_ref()
                    .filter(|_| status.role == SiteRole::Standby)
                    .map_or("the member with the newest data", MemberId::as_str),
                status.lag_text()
            ),
        ),
    }
}
