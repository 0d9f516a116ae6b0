//! The Raft leader's rule table for a pair of sites. It precedes the table of the topology.

use super::{
    REACHABLE_MS, contact, current_report, has_followed, source_serves, streams_from_source,
    takeover,
};
use crate::{LeaderView, Reasons, leader::Rule, promote};
use sempre_model::{
    Member, Phase,
    command::Change,
    observation::{DiskState, ProcessState},
    operation::Kind,
    site::{LogPosition, SiteChange, Takeover},
};
use std::cmp::Reverse;

/// How long a requested site switchover waits for the standby site to be ready, ms.
const REQUEST_WAIT_MS: u64 = 10_000;

/// The rule table. A later epoch overrides everything else.
pub const RULES: [(&str, Rule); 7] = [
    ("yield-to-site", yield_to_site),
    ("take-over-site", take_over),
    ("release-site", release),
    ("drop-site-switchover", drop_switchover),
    ("follow-site", follow),
    ("choose-standby-leader", choose_leader),
    ("expect-site-switchover", expect_switchover),
];

/// The other site has begun an epoch of its own, by a site failover or by removing this site.
fn yield_to_site(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let other = contact(view)?.report;
    let is_later = other.epoch > view.record.sites.epoch && !view.record.pair()?.owns(other.epoch);
    let is_unmarked = view.record.is_standby_site() && !view.record.pair()?.removed;
    if other.has_removed && is_unmarked {
        return Some(SiteChange::MarkRemoved.into());
    }
    is_later.then(|| SiteChange::Yield { epoch: other.epoch, began: other.epoch_began }.into())
}

/// The other site has released the next epoch to this site.
fn take_over(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let (contact, expect) = (contact(view)?, view.record.sites.epoch);
    if !view.record.is_standby_site() || contact.report.epoch != expect + 1 {
        return None;
    }
    let stall_ms = contact.draining_age_ms.or(contact.writable_age_ms).unwrap_or(0);
    let change = SiteChange::TakeOver {
        expect,
        planned: true,
        other_generation: contact.report.generation,
        takeover: Takeover { position: contact.report.released_at?, reported_by: None },
        served_until_unix_ms: view.now_unix_ms.saturating_sub(stall_ms),
    };
    Some(change.into())
}

/// The primary has stopped for a site switchover, and the other site has its whole log.
fn release(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    let record = view.record;
    if !matches!(&record.phase, Phase::HandingOver { to, .. } if record.is_remote(to)) {
        return None;
    }
    let primary = view.observation(record.primary.as_ref()?)?;
    let lsn = primary.database.as_ref()?.clean_end_lsn?;
    if primary.attests_below <= record.generation {
        return None;
    }
    let other = current_report(view)?;
    if other.follows != record.generation || !other.hears_majority || other.secured < Some(lsn) {
        why_not
            .delays(Kind::SiteSwitchover, "the other site has not received the whole log".into());
        return None;
    }
    let end = LogPosition { timeline: record.history.last()?.timeline, lsn };
    Some(SiteChange::Release { expect: record.generation, end }.into())
}

/// A request that cannot be carried out soon must not surprise the operator later.
fn drop_switchover(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let record = view.record;
    record.switchover.as_ref()?.to.as_ref().filter(|to| record.is_remote(to))?;
    let requested = record.events.iter().rev().find(|event| event.rule == "switchover");
    if requested.is_some_and(|e| view.now_unix_ms.abs_diff(e.at_unix_ms) < REQUEST_WAIT_MS) {
        return None;
    }
    let text = format!("site switchover aborted: {}", takeover::switchover_target(view).err()?);
    let note = Change::Note { rule: "site".into(), text };
    Some(Change::Together(vec![Change::CancelSwitchover, note]))
}

/// The other site has a primary that this site does not follow yet.
fn follow(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let record = view.record;
    let pair = record.pair().filter(|_| record.is_standby_site())?;
    if record.upgrades.running().is_some() || super::upgrade::differing_versions(view).is_some() {
        return None;
    }
    let entry = current_report(view)?.serving.filter(|entry| record.is_remote(&entry.primary))?;
    let is_new = pair.source.as_ref().is_none_or(|source| source.generation < entry.generation);
    is_new.then(|| SiteChange::Follow { epoch: record.sites.epoch, entry }.into())
}

/// Names a standby leader if there is none, or if another member is in a better condition.
fn choose_leader(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let record = view.record;
    let pair = record.pair().filter(|_| record.is_standby_site())?;
    let has_started = view.now.saturating_sub(view.started) >= record.policy.detect_ms;
    // A leader that misses a few heartbeats gets as much time as a primary.
    let is_late = |name| {
        !view.fresh(name) && view.age(name).is_some_and(|age| age < record.policy.lease_ttl_ms)
    };
    // The members stop for an upgrade one after the other.
    let is_frozen = record.paused || record.upgrades.running().is_some();
    if pair.leader.as_ref().is_some_and(|leader| is_frozen || !has_started || is_late(leader)) {
        return None;
    }
    let candidates = record.data_members().filter(|m| !m.tags.is_delayed() && !m.tags.spare);
    let rank = |member: &&Member| {
        let lsn = view.database(&member.name).map(|database| database.lsn);
        (condition(view, member), lsn, member.tags.priority, Reverse(member.name.clone()))
    };
    let best = candidates.filter(|m| view.fresh(&m.name)).max_by_key(rank)?;
    let leader = pair.leader.as_ref().and_then(|name| record.member(name));
    if leader.is_some_and(|leader| condition(view, leader) >= condition(view, best)) {
        return None;
    }
    Some(SiteChange::ChooseLeader { expect: pair.leader.clone(), leader: best.name.clone() }.into())
}

/// How well a member can be the standby leader. A higher value is better.
fn condition(view: &LeaderView, member: &Member) -> [bool; 6] {
    let Some(observation) = view.observation(&member.name) else { return [false; 6] };
    let Some(database) = &observation.database else { return [false; 6] };
    let is_sound = observation.disk == DiskState::Healthy
        && observation.stopping.is_none()
        && !matches!(database.process, ProcessState::Failing(_) | ProcessState::Hung);
    // The members notice the loss of the other site at slightly different times.
    let hears_source = observation.site.as_ref().is_some_and(|c| c.age_ms < 2 * REACHABLE_MS);
    let reaches = hears_source || streams_from_source(view, &member.name) || !source_serves(view);
    // All members compare their logs after a change of source, and the first has no advantage.
    let is_early = view.now.saturating_sub(view.since) < REACHABLE_MS;
    let is_current = is_early || has_followed(view, database);
    let runs = database.process == ProcessState::Running && is_current;
    let can_lead = runs && member.can_lead() && is_able(view, member);
    let is_ready = crate::readiness::lasting_obstacles(view, &member.name).is_empty();
    [is_sound, reaches, database.has_data, runs, can_lead, can_lead && is_ready]
}

/// A leader that checks its log is busy for a moment, which is no reason to replace it.
fn is_able(view: &LeaderView, member: &Member) -> bool {
    promote::fit(view, member) || view.record.standby_leader() == Some(&member.name)
}

/// The members observe their databases more often while a site switchover is near.
fn expect_switchover(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let pair = view.record.pair().filter(|_| view.record.is_standby_site())?;
    let expects = current_report(view).is_some_and(|other| other.switchover_to.is_some());
    (expects != pair.expects_switchover).then(|| SiteChange::ExpectSwitchover(expects).into())
}
