//! Decides whether a member's data may be discarded, because another copy is shown to be intact.
//!
//! The absence of known damage shows nothing, because a damaged page may never have been read.

use crate::LeaderView;
use sempre_model::{
    ClusterState, MemberId, Observation,
    command::Change,
    integrity::Integrity,
    observation::{Database, ProcessState, Role},
    operation::{Kind, Operation, OperationChange},
};
use std::collections::BTreeMap;

/// A source is given up after this many failed clones. Their retries outlast a short outage.
pub const ATTEMPTS_PER_SOURCE: u32 = 5;
/// The report of a silent member counts for this long, ms. A scrub can delay its heartbeats.
const SILENT_MS: u64 = 5_000;
/// A scrub that ended within this time is proof enough for a removal, which deletes no file, ms.
const RECENT_SCRUB_MS: u64 = 3_600_000;

/// The newest observation of a member that is not silent.
pub fn report<'a>(view: &LeaderView<'a>, member: &MemberId) -> Option<&'a Observation> {
    let is_heard = view.age(member).is_some_and(|age| age < SILENT_MS);
    view.heard.get(member).filter(|_| is_heard).map(|heard| &heard.observation)
}

/// Whether the member's newest report names damage.
pub fn is_damaged(view: &LeaderView, member: &MemberId) -> bool {
    view.heard.get(member).is_some_and(|heard| heard.observation.damage().is_some())
}

/// Whether the member's newest report names damage that cannot be repaired in place.
pub fn has_lasting_damage(view: &LeaderView, member: &MemberId) -> bool {
    view.heard.get(member).is_some_and(|heard| heard.observation.has_lasting_damage())
}

/// The members other than `except` that run with the current data.
pub fn sources(view: &LeaderView, except: &MemberId) -> Vec<MemberId> {
    let record = view.record;
    let is_current = |name: &MemberId| {
        let database = report(view, name).and_then(|seen| seen.database.as_ref());
        database.filter(|it| it.process == ProcessState::Running).is_some_and(|database| {
            let follows = match record.topology().has_standbys() {
                true => database.streaming_from.is_some() && database.fits == record.generation,
                false => record.sync.members.contains(name),
            };
            follows || record.primary.as_ref() == Some(name)
        })
    };
    let members = record.data_members().filter(|member| !member.tags.is_delayed());
    members
        .map(|member| member.name.clone())
        .filter(|name| name != except && !record.reinits.contains_key(name) && is_current(name))
        .collect()
}

/// The sources of a clone of this member, best first: those without known damage, then those with
/// the fewest failures. `preferred` is the first among equals.
pub fn ranked_sources(
    view: &LeaderView,
    preferred: Option<&MemberId>,
    failures: &BTreeMap<MemberId, u32>,
) -> Vec<MemberId> {
    let mut others = sources(view, view.me);
    others.retain(|name| Some(name) != preferred && !view.record.comparisons.differs(name));
    // The primary replaces a preferred source, because it never lags. Otherwise it is spared.
    others.sort_by_key(|name| {
        let is_primary = view.record.primary.as_ref() == Some(name);
        match preferred {
            Some(_) => (false, !is_primary),
            // This is the order in which Galera tries its donors.
            None => (view.record.in_different_zones(view.me, name), is_primary),
        }
    });
    let mut all: Vec<_> = preferred.cloned().into_iter().chain(others).collect();
    all.sort_by_key(|name| (is_damaged(view, name), failures.get(name).copied().unwrap_or(0)));
    all
}

/// Whether no source is worth another attempt. Without any source, one may still return.
pub fn have_all_failed(view: &LeaderView, failures: &BTreeMap<MemberId, u32>) -> bool {
    let sources = ranked_sources(view, None, failures);
    let has_failed = |name: &MemberId| {
        has_lasting_damage(view, name) || failures.get(name) >= Some(&ATTEMPTS_PER_SOURCE)
    };
    !sources.is_empty() && sources.iter().all(has_failed)
}

/// Whether a server shows that its clone is complete. MongoDB answers during its initial sync, but
/// has no role then.
pub fn runs_with_complete_data(database: &Database) -> bool {
    database.process == ProcessState::Running
        && database.role != Role::Unknown
        && database.group.as_ref().is_none_or(|group| group.ready)
}

/// What a requested scrub has shown so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No page is damaged, as far as the server's checksums can show.
    Intact,
    /// The member has damage that cannot be repaired in place.
    Damaged(String),
    /// The scrub keeps failing, for this reason.
    Failed(String),
    /// The scrub or a repair has not ended. The text changes with its progress.
    Pending(String),
}

/// Names the first damaged page of a member, and counts the others.
pub(crate) fn describe(member: &MemberId, integrity: &Integrity) -> String {
    let first = integrity.damage.first().map_or("a page".to_owned(), ToString::to_string);
    match integrity.damaged_pages.saturating_sub(1) {
        0 => format!("{first} is damaged on {member}"),
        more => format!("{first} and {more} more are damaged on {member}"),
    }
}

/// Judges a member that has accepted the request for the scrub with the number `run`.
pub fn verdict(view: &LeaderView, member: &MemberId, run: u64) -> Verdict {
    let Some(integrity) = report(view, member).and_then(|seen| seen.integrity.as_deref()) else {
        return Verdict::Pending(format!("waiting for a report from {member}"));
    };
    let has_ended =
        integrity.lacks_checksums || integrity.completed.is_some_and(|it| it.run >= run);
    match (integrity.damaged_pages, &integrity.not_repairable) {
        (1.., Some(_)) => Verdict::Damaged(describe(member, integrity)),
        (1.., None) if has_ended => {
            Verdict::Pending(format!("waiting for a repair: {}", describe(member, integrity)))
        }
        _ if has_ended => Verdict::Intact,
        _ => {
            let running = integrity.running.unwrap_or_default();
            if let Some(why) = integrity.scrub_error.as_ref().filter(|_| running.run >= run) {
                return Verdict::Failed(format!("the scrub of {member} fails: {why}"));
            }
            let (done, total) = (running.done_bytes >> 20, running.total_bytes >> 20);
            Verdict::Pending(format!("verifying {member}: {done} of {total} MB"))
        }
    }
}

/// The operation for which `member` has a pending request to replace its data.
pub(crate) fn pending_reinit<'a>(
    record: &'a ClusterState,
    member: &MemberId,
) -> Option<&'a Operation> {
    let is_its = |it: &&Operation| it.kind == Kind::Reinit && it.member.as_ref() == Some(member);
    record.operations.running().find(is_its).filter(|_| record.reinits.contains_key(member))
}

/// The change that ends the reinitialization of a member which keeps its data. There is none if
/// those data may belong to another history.
pub fn withdrawal(record: &ClusterState, member: &MemberId, why: &str) -> Option<Change> {
    let id = pending_reinit(record, member).filter(|it| !it.mandatory)?.id;
    let end = OperationChange::End { id, failure: Some(why.to_owned()) };
    let text = format!("the reinit of {member} failed: {why}");
    Some(Change::Together(vec![
        Change::Operation(end),
        Change::Note { rule: "reinit".into(), text },
    ]))
}

/// Whether an intact copy remains after a removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// It does, or the member has no copy that could be used.
    Safe,
    /// One other copy remains, and a scrub must show that it is intact.
    NeedsScrub(MemberId),
    /// It does not, for this reason.
    LastCopy(String),
}

/// Judges the removal of `member`.
pub fn removal(view: &LeaderView, member: &MemberId) -> Removal {
    let record = view.record;
    let has_copy = |seen: &&Observation| {
        let is_data_member = record.member(&seen.member).is_some_and(|it| !it.database_less());
        is_data_member && seen.database.as_ref().is_some_and(|it| it.has_data)
    };
    let starts = |seen: &&Observation| {
        seen.database.as_ref().is_some_and(|it| !matches!(it.process, ProcessState::Failing(_)))
    };
    // The primary site has the data of a standby site.
    if view.observation(member).filter(has_copy).is_none() || record.is_standby_site() {
        return Removal::Safe;
    }
    let others = record.members.keys().filter(|name| *name != member);
    let others =
        others.filter(|name| !record.is_delayed(name) && !record.reinits.contains_key(*name));
    let others: Vec<_> =
        others.filter_map(|name| report(view, name)).filter(has_copy).filter(starts).collect();
    let undamaged: Vec<_> = others.iter().filter(|seen| seen.damage().is_none()).collect();
    match undamaged[..] {
        [] => {
            let mut damaged =
                others.iter().filter_map(|seen| Some(describe(&seen.member, seen.damage()?)));
            let none = || "no other reachable member has the current data".to_owned();
            Removal::LastCopy(damaged.next().unwrap_or_else(none))
        }
        [only] if needs_scrub(only) => Removal::NeedsScrub(only.member.clone()),
        _ => Removal::Safe,
    }
}

/// Whether a scrub would tell more than the member's report.
fn needs_scrub(seen: &Observation) -> bool {
    seen.integrity.as_deref().is_some_and(|integrity| {
        let age_ms = integrity.completed.map(|it| seen.at_unix_ms.abs_diff(it.ended_unix_ms));
        !integrity.lacks_checksums && age_ms.is_none_or(|age_ms| age_ms > RECENT_SCRUB_MS)
    })
}
