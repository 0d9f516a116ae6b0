//! The rules for a pair of sites.
//!
//! * [`report`]: what a site tells the other site;
//! * [`leader`]: the rule table of the Raft leader;
//! * [`takeover`]: the conditions of a site switchover and a site failover, and the new primary;
//! * [`upgrade`]: the other site's part in a major upgrade;
//! * `member`: the rules of a member of a standby site.
//!
//! Each member passes the reports of the other site on in its heartbeats, so the rules work as long
//! as one member reaches the other site.

pub mod leader;
pub(crate) mod member;
pub mod report;
pub mod takeover;
pub mod upgrade;

use crate::LeaderView;
use sempre_model::{
    FeatureLevel, Member, MemberId,
    observation::{Database, ProcessState, Role},
    site::{LogPosition, SiteContact, SiteReport},
};
use std::cmp::Reverse;

/// The other site counts as unreachable when its newest report has this age, ms.
pub const REACHABLE_MS: u64 = 3_000;

/// Orders reports by how much they tell. A later epoch is a fact at any age.
pub fn rank(report: &SiteReport, age_ms: u64) -> impl Ord + use<> {
    let state = (report.hears_majority, report.version, report.writable, report.acknowledged);
    (report.epoch, age_ms < REACHABLE_MS, state, report.secured, report.end, Reverse(age_ms))
}

/// The best knowledge of the other site among the members, with ages as of now.
pub fn contact(view: &LeaderView) -> Option<SiteContact> {
    let pair = view.record.pair()?;
    let all = || {
        view.heard.iter().filter_map(|(name, heard)| {
            let contact = heard.observation.site.as_deref()?;
            (contact.report.pair == pair.id).then_some((contact, view.age(name)?))
        })
    };
    let (best, passed) = all().max_by_key(|(c, passed)| rank(&c.report, c.age_ms + passed))?;
    Some(SiteContact {
        age_ms: best.age_ms + passed,
        writable_age_ms: all().filter_map(|(c, passed)| Some(c.writable_age_ms? + passed)).min(),
        draining_age_ms: all().filter_map(|(c, passed)| Some(c.draining_age_ms? + passed)).min(),
        ..best.clone()
    })
}

/// The other site's report, if it is recent and of this site's epoch.
pub fn current_report(view: &LeaderView) -> Option<SiteReport> {
    let contact = contact(view).filter(|contact| contact.age_ms < REACHABLE_MS)?;
    Some(contact.report).filter(|report| report.epoch == view.record.sites.epoch)
}

/// The name and the report of the other site, if there is one. Fails unless it can take part in a
/// rotation or an upgrade.
pub fn partner<'a>(view: &LeaderView<'a>) -> Result<Option<(&'a str, SiteReport)>, String> {
    let pair = view.record.pair().filter(|pair| pair.unmanaged.is_none());
    let Some(name) = pair.map(|pair| pair.other.name.as_str()) else { return Ok(None) };
    let other = current_report(view).filter(|report| report.hears_majority);
    let other = other.ok_or_else(|| format!("the site {name} is unreachable or has no quorum"))?;
    if other.feature_level < Some(FeatureLevel::OLDEST) {
        return Err(format!(
            "a member of the site {name} runs a release before 0.4.0; upgrade it first"
        ));
    }
    Ok(Some((name, other)))
}

/// Whether the other site has begun an epoch that this site's cluster state lacks.
pub fn is_superseded(view: &LeaderView) -> bool {
    contact(view).is_some_and(|contact| contact.report.epoch > view.record.sites.epoch)
}

/// Whether the other site has removed this one.
pub fn is_removed(view: &LeaderView) -> bool {
    view.record.pair().is_some_and(|pair| pair.removed)
        || contact(view).is_some_and(|contact| contact.report.has_removed)
}

/// Whether a primary may accept its first clients. A site that starts gives the other site time to
/// report a site failover.
pub(crate) fn may_admit(view: &LeaderView) -> bool {
    let has_waited = view.now.saturating_sub(view.started) >= REACHABLE_MS;
    view.record.pair().is_none() || !is_superseded(view) && (has_waited || contact(view).is_some())
}

/// Whether the primary that a standby site follows is known to serve.
pub fn source_serves(view: &LeaderView) -> bool {
    let source = view.record.pair().and_then(|pair| pair.source.as_ref());
    source
        .zip(current_report(view))
        .is_some_and(|(source, report)| report.writable && report.generation == source.generation)
}

/// The members whose databases run as standbys.
fn standbys<'a>(view: &'a LeaderView) -> impl Iterator<Item = (&'a Member, &'a Database)> {
    let databases = view.record.data_members().filter_map(|m| Some((m, view.database(&m.name)?)));
    databases.filter(|(_, d)| d.process == ProcessState::Running && d.role == Role::Standby)
}

/// Whether a member's log is known to be a prefix of the followed primary's log.
fn has_followed(view: &LeaderView, database: &Database) -> bool {
    database.fits == view.record.generation
}

fn position(database: &Database) -> LogPosition {
    LogPosition { timeline: database.timeline, lsn: database.lsn }
}

/// Whether `member` receives the log of the other site's primary directly.
fn streams_from_source(view: &LeaderView, member: &MemberId) -> bool {
    view.database(member).is_some_and(|database| {
        database.streaming_from.is_some()
            && database.streaming_from.as_ref() == view.record.followed_primary()
            && has_followed(view, database)
    })
}
