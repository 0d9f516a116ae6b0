//! The status of the failback, and the warnings about zone settings that have no effect.

use crate::snapshot::Snapshot;
use sempre_model::{ClusterState, Condition, MemberId, Warning, failback::Preference};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The return of the primary to its preferred member or zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailbackStatus {
    /// The member that will take over. It is null while no preferred member is healthy.
    pub to: Option<MemberId>,
    /// How long that member has been healthy.
    pub healthy_ms: u64,
    /// How long it must be healthy: `failback_after_ms`, doubled for each recent failback.
    pub wait_ms: u64,
    /// The operation or mode that postpones the failback.
    pub obstacle: Option<String>,
}

/// `None` if failback is off, or if no member is preferred to the primary.
pub(super) fn failback(snapshot: &Snapshot) -> Option<FailbackStatus> {
    let (record, now) = (&snapshot.record, snapshot.now_unix_ms);
    let current = record.preference(record.primary.as_ref()?);
    let mut eligible = record.members.values().filter(|member| member.can_lead());
    if record.policy.failback_after_ms == 0
        || !eligible.any(|member| record.preference(&member.name) < current)
    {
        return None;
    }
    let healthy = record.failback.healthy_since_unix_ms.iter();
    let first = healthy.min_by_key(|(member, since)| (**since, record.preference(member)));
    Some(FailbackStatus {
        to: first.map(|(member, _)| member.clone()),
        healthy_ms: first.map_or(0, |(_, since)| now.saturating_sub(*since)),
        wait_ms: record.failback_wait_ms(now),
        obstacle: record
            .failback_obstacle()
            .or_else(|| snapshot.with_view(sempre_decide::unreplicated::failback_obstacle))
            .map(str::to_owned),
    })
}

/// How many of `standbys` the sync set of `primary` can have under `sync_across_zones`.
pub(super) fn usable_in_sync_set<'a>(
    record: &ClusterState,
    primary: Option<&MemberId>,
    standbys: impl Iterator<Item = &'a MemberId>,
) -> usize {
    let policy = &record.policy;
    let primary = primary.filter(|p| policy.sync_across_zones && record.zone(p).is_some());
    let Some(primary) = primary else { return standbys.count() };
    let (remote, local): (Vec<_>, Vec<_>) =
        standbys.partition(|standby| record.in_different_zones(primary, standby));
    match remote.is_empty() && !policy.strict {
        true => local.len(),
        false => remote.len() + local.len().min(policy.sync_count.saturating_sub(1)),
    }
}

pub(super) fn warnings(snapshot: &Snapshot, found: &mut Vec<Warning>) {
    let (record, policy) = (&snapshot.record, &snapshot.record.policy);
    let eligible = || record.members.values().filter(|member| member.can_lead());
    let (zone, member) = (&policy.preferred_zone, &policy.preferred_member);
    if !zone.is_empty() && !eligible().any(|m| m.zone.as_ref() == Some(zone)) {
        found.push(Condition::PreferredZoneUnusable.warning(
            format!("preferred_zone = {zone} has no effect"),
            "no member in that zone can become primary",
            "add a member to the zone, or run `sempre config set preferred_zone=ZONE`",
        ));
    }
    if !member.is_empty() && !eligible().any(|m| record.preference(&m.name) == Preference::Member) {
        found.push(Condition::PreferredMemberUnusable.warning(
            format!("preferred_member = {member} has no effect"),
            "no member of that name can become primary",
            "add the member, or run `sempre config set preferred_member=MEMBER`",
        ));
    }
    let Some(primary) = record.primary.as_ref().filter(|_| policy.sync_across_zones) else {
        return;
    };
    let local = record.sync.members.iter().filter(|standby| {
        record.archive(standby).is_none() && !record.in_different_zones(primary, standby)
    });
    if record.sync.k > 0 && local.count() >= record.sync.k {
        found.push(Condition::SyncSetInOneZone.warning(
            "commits do not wait for another zone, although sync_across_zones is set",
            match record.zone(primary) {
                Some(zone) => format!("the sync set relies on standbys in zone {zone}"),
                None => format!("the primary {primary} has no zone"),
            },
            "give each member a `zone`, and restore a standby in another zone; until then, the \
             loss of the primary's zone can lose acknowledged commits",
        ));
    }
}
