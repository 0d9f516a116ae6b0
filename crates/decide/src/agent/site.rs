//! The reports that this member exchanges with the other site.

use super::{State, replay_delay::ReplayDelay};
use crate::{Millis, site};
use sempre_model::{
    MemberId,
    command::Change,
    site::{SiteChange, SiteContact, SiteDescription, SiteReport},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name of the peer call that carries a [`SiteMessage`].
pub const SITE_REPORT: &str = "site/report";
/// The interval between routine reports, ms.
const INTERVAL_MS: u64 = 250;

/// A member's message to the members of the other site.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SiteMessage {
    /// The incarnation of the sender's agent.
    pub incarnation: u64,
    /// The sender's clock, which orders the messages of one incarnation.
    pub sent: Millis,
    /// The state of the sender's site.
    pub report: SiteReport,
    /// The members and settings of the sender's site.
    pub description: SiteDescription,
}

/// The newest message of each member of the other site.
#[derive(Default)]
pub struct SiteMessages {
    newest: BTreeMap<MemberId, (Millis, SiteMessage)>,
    writable_at: Option<Millis>,
    draining_since: Option<Millis>,
    lag: ReplayDelay,
    lag_ms: u64,
    sent_at: Millis,
    /// The urgent parts of this member's last report.
    sent: Option<SiteReport>,
}

impl SiteMessages {
    /// The most informative message, and its age.
    pub fn best(&self, now: Millis) -> Option<(u64, &SiteMessage)> {
        let aged = self.newest.values().map(|(at, message)| (now.saturating_sub(*at), message));
        aged.max_by_key(|(age_ms, message)| site::rank(&message.report, *age_ms))
    }

    /// The contact for this member's heartbeats.
    pub fn contact(&self, now: Millis) -> Option<SiteContact> {
        let (age_ms, message) = self.best(now)?;
        Some(SiteContact {
            report: message.report.clone(),
            age_ms,
            writable_age_ms: self.writable_at.map(|at| now.saturating_sub(at)),
            draining_age_ms: self.draining_since.map(|at| now.saturating_sub(at)),
            lag_ms: self.lag_ms,
        })
    }
}

/// The parts of a report whose change is passed on immediately. Positions matter only while
/// clients wait for a site switchover.
fn urgent_parts(report: &SiteReport, is_switching: bool) -> SiteReport {
    let secured = report.secured.filter(|_| is_switching);
    SiteReport { positions: BTreeMap::new(), end: None, secured, ..report.clone() }
}

impl State {
    /// Stores a message of the other site. Returns whether the other members must learn of it now.
    pub fn receive_site_message(
        &mut self,
        from: MemberId,
        message: SiteMessage,
        now: Millis,
    ) -> bool {
        let is_late = self.site.newest.get(&from).is_some_and(|(_, known)| {
            known.incarnation == message.incarnation && known.sent > message.sent
        });
        if is_late || self.record.pair().is_none_or(|pair| pair.id != message.report.pair) {
            return false;
        }
        let is_switching = !self.record.is_settled();
        let urgent = |site: &SiteMessages| {
            site.best(now).map(|(_, message)| urgent_parts(&message.report, is_switching))
        };
        let before = urgent(&self.site);
        if message.report.writable {
            self.site.writable_at = Some(now);
            let since = self.site.draining_since.unwrap_or(now);
            self.site.draining_since = message.report.draining.then_some(since);
        }
        let (record, pair) = (&self.record, &message.report.pair);
        self.site.newest.retain(|name, (_, m)| record.is_remote(name) && m.report.pair == *pair);
        self.site.newest.insert(from, (now, message));
        before != urgent(&self.site)
    }

    /// The message to the other site, if one is due or this site's state has changed.
    pub fn next_site_message(&mut self, now: Millis) -> Option<SiteMessage> {
        self.record.pair()?;
        let voters = self.voters();
        let report = site::report::report(&self.view(now, &voters))?;
        let urgent = Some(urgent_parts(&report, !self.record.is_settled()));
        if urgent == self.site.sent && now < self.site.sent_at + INTERVAL_MS {
            return None;
        }
        self.sample_site_lag(now);
        (self.site.sent, self.site.sent_at) = (urgent, now);
        let (incarnation, description) = (self.incarnation, self.record.site_description());
        Some(SiteMessage { incarnation, sent: now, report, description })
    }

    /// The change that stores the other site's new members and settings, if this member must
    /// propose it.
    pub fn other_site_change(&self, now: Millis) -> Option<Change> {
        let (age_ms, message) = self.site.best(now)?;
        let hears_site = |name: &MemberId| {
            let contact = self.heard.get(name).and_then(|heard| heard.observation.site.as_ref());
            contact.is_some_and(|contact| contact.age_ms < site::REACHABLE_MS)
        };
        let mut members = self.record.members.values();
        let leader = members.find(|member| Some(member.node) == self.standing.leader);
        let is_responsible = self.leads() || leader.is_some_and(|m| !hears_site(&m.name));
        let is_due = is_responsible
            && age_ms < site::REACHABLE_MS
            && self.record.pair().is_some_and(|pair| pair.id == message.report.pair)
            && self.record.is_changed_by(&message.description);
        is_due.then(|| SiteChange::Describe(message.description.clone()).into())
    }

    /// Measures the age of the oldest log record that the standby site lacks.
    fn sample_site_lag(&mut self, now: Millis) {
        if let Some((end, received)) = site::report::progress(&self.view(now, &self.voters())) {
            self.site.lag_ms = self.site.lag.sample(end, received, now);
        }
    }
}
