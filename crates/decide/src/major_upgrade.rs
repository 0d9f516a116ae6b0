//! The rules of a major upgrade of the database (ADR 68).

use crate::{
    LeaderView, Reasons, leader,
    member::{Local, Step},
    promote, site,
};
use sempre_model::{
    MemberId, Observation, Phase, Policy,
    cluster_state::{Cause, Fenced, Switchover},
    command::Change,
    major_upgrade::{Conversion, MajorUpgrade, UpgradeChange},
    observation::{DiskState, ProcessState},
};

/// How long the members wait for the command to commit an upgrade that is ready, ms.
const COMMIT_WAIT_MS: u64 = 5_000;
/// After an upgrade, how long the previous primary and its standbys are waited for, ms.
const RESUME_WAIT_MS: u64 = 10_000;

/// A member's step in a major upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpgradeStep {
    /// Build the data directory of the new version. The old one stays usable.
    Convert(MajorUpgrade),
    /// Replace the old data directory with the new one.
    Install,
    /// Discard the new data directory.
    Undo,
}

/// The longest conversion, ms. The rest of the time for which clients are held is for the start.
pub fn conversion_limit_ms(policy: &Policy) -> u64 {
    policy.route_hold_timeout_ms / 3 * 2
}

/// The primary, if all members are ready for an upgrade. Otherwise the reason.
pub fn check(view: &LeaderView) -> Result<MemberId, String> {
    let record = view.record;
    record.upgrade_refusal().map_or(Ok(()), Err)?;
    let primary = record.primary.clone().ok_or("there is no primary")?;
    check_members(view)?;
    for member in record.data_members().filter(|member| member.can_lead()) {
        if view.database(&member.name).is_some_and(|d| d.streaming_from == record.primary) {
            leader::target(view, &primary, &Switchover::now(Some(member.name.clone())))?;
        }
    }
    site::upgrade::check_other_site(view)?;
    Ok(primary)
}

/// Checks that each member of this site runs, and can replay the primary's whole log promptly.
pub(crate) fn check_members(view: &LeaderView) -> Result<(), String> {
    for member in view.record.data_members() {
        let name = &member.name;
        let database = view.database(name).filter(|d| d.process == ProcessState::Running);
        let database = database.ok_or_else(|| format!("{name} is not running"))?;
        if database.configuration_error.is_some() {
            return Err(format!("{name} does not run with the cluster's configuration"));
        }
        if view.record.primary.as_ref() == Some(name) {
            continue;
        }
        if database.streaming_from.is_none() {
            return Err(format!("{name} is not streaming"));
        }
        if database.replay.paused {
            return Err(format!("replay on {name} is paused"));
        }
        // A delayed standby catches up when it prepares for the upgrade.
        if !member.tags.is_delayed() {
            if database.replay.is_stale() {
                return Err(format!("replay on {name} is more than 10 s behind"));
            }
            leader::replay_objection(view, name).map_or(Ok(()), Err)?;
        }
    }
    Ok(())
}

/// Whether an upgrade must wait, because a cascaded standby lacks the end of the primary's log.
/// It receives nothing once it is fenced.
pub(crate) fn waits_for_log(view: &LeaderView) -> bool {
    let Some(upgrade) = view.record.upgrades.running() else { return false };
    let end = view.database(&upgrade.primary).and_then(|database| database.clean_end_lsn);
    let cascaded = view.record.data_members().filter(|m| m.tags.replicate_from.is_some());
    let mut cascaded = cascaded.filter_map(|member| view.database(&member.name));
    // That position is the start of the last record.
    cascaded.any(|database| database.streaming_from.is_some() && Some(database.lsn) <= end)
}

fn conversion<'a>(observation: &'a Observation, upgrade: &MajorUpgrade) -> Option<&'a Conversion> {
    observation.conversion.as_ref().filter(|own| own.version == upgrade.version)
}

/// How long a member has had its new data directory, ms.
pub(crate) fn ready_for(
    view: &LeaderView,
    member: &MemberId,
    upgrade: &MajorUpgrade,
) -> Option<u64> {
    let observation = view.observation(member)?;
    Some(observation.at_unix_ms.saturating_sub(conversion(observation, upgrade)?.ready_unix_ms?))
}

/// How long every member of this site has had its new data directory, ms.
pub(crate) fn site_ready_for(view: &LeaderView, upgrade: &MajorUpgrade) -> Option<u64> {
    view.record.data_members().map(|m| ready_for(view, &m.name, upgrade)).min()?
}

/// How long every member of both sites has had its new data directory, ms. The upgrade can then be
/// committed.
pub fn all_ready_for(view: &LeaderView, upgrade: &MajorUpgrade) -> Option<u64> {
    let own = site_ready_for(view, upgrade)?;
    match upgrade.pair {
        Some(_) => Some(own.min(site::upgrade::other_conversion(view, upgrade)?.ok()?)),
        None => Some(own),
    }
}

/// Why a member of this site cannot complete the upgrade.
pub(crate) fn site_failure(view: &LeaderView, upgrade: &MajorUpgrade) -> Option<String> {
    view.record.data_members().map(|member| &member.name).find_map(|name| {
        let silence = view.age(name).unwrap_or(view.now.saturating_sub(view.started));
        if silence > view.record.policy.lease_ttl_ms {
            return Some(format!("{name} is unreachable"));
        }
        let failure = conversion(view.observation(name)?, upgrade)?.failure.as_ref()?;
        Some(format!("{name}: {failure}"))
    })
}

/// The leader's rule, which aborts an upgrade after any failure. A standby site only reports its
/// failures, because the primary site may have committed.
pub(crate) fn abort(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let upgrade = view.record.upgrades.running().filter(|_| !view.record.is_standby_site())?;
    let limit = conversion_limit_ms(&view.record.policy);
    let is_late = view.now.saturating_sub(view.since) > limit;
    let is_abandoned = all_ready_for(view, upgrade).is_some_and(|ms| ms > COMMIT_WAIT_MS);
    let why = site_failure(view, upgrade)
        .or_else(|| site::upgrade::other_conversion(view, upgrade)?.err())
        .or_else(|| is_abandoned.then(|| "the command was interrupted".into()))
        .or_else(|| {
            is_late.then(|| format!("it took more than {limit} ms; raise route_hold_timeout_ms"))
        })?;
    Some(Change::Upgrade(UpgradeChange::Abort { version: upgrade.version, why }))
}

/// The primary that continues after an upgrade has ended, or what it waits for. `None` leaves the
/// choice to the ordinary rules.
///
/// The standbys start first. A stopped standby would be left out of the initial sync set.
pub(crate) fn resume(view: &LeaderView, fenced: &[Fenced]) -> Option<Result<MemberId, String>> {
    let record = view.record;
    let upgrade = record.upgrades.last.as_ref()?;
    let Some(ended) = upgrade.ended else {
        return Some(Err(format!("the data is being upgraded to version {}", upgrade.major)));
    };
    if upgrade.generation != record.generation || record.last_serving() != Some(&upgrade.primary) {
        return None;
    }
    let is_planned = matches!(&record.phase, Phase::Fencing { target: Some(target), .. } if *target == upgrade.primary);
    let primary = view.observation(&upgrade.primary).filter(|_| is_planned)?;
    let has_settled = |o: &Observation| o.record_version >= ended && o.conversion.is_none();
    let may_wait = view.now.saturating_sub(view.since) < RESUME_WAIT_MS;
    let is_fit = promote::fit(view, record.member(&upgrade.primary)?);
    if !has_settled(primary) || !is_fit || primary.attests_below < record.generation {
        let may_wait = may_wait && primary.disk == DiskState::Healthy;
        return may_wait.then(|| Err(format!("{} is completing the upgrade", upgrade.primary)));
    }
    let is_starting = |name: &&MemberId| {
        let is_fenced = fenced.iter().any(|f| f.member == **name);
        let is_heard = view.age(name).is_some_and(|age| age <= record.policy.lease_ttl_ms);
        **name != upgrade.primary
            && is_heard
            && !(is_fenced && view.observation(name).is_some_and(has_settled))
    };
    Some(match record.data_members().map(|m| &m.name).find(is_starting).filter(|_| may_wait) {
        Some(standby) => Err(format!("{standby} is starting after the upgrade")),
        None => Ok(upgrade.primary.clone()),
    })
}

/// Begins another generation before a standby is promoted in that of a committed upgrade. The
/// upgrade has used the generation's timeline, and the next number belongs to the next generation.
pub(crate) fn next_generation(view: &LeaderView, to: &MemberId) -> Option<Change> {
    let (record, upgrade) = (view.record, view.record.upgrades.installed.as_ref()?);
    let Phase::Fencing { served_until_unix_ms, .. } = record.phase else { return None };
    (upgrade.generation == record.generation && upgrade.primary != *to).then(|| {
        Change::BeginFailover {
            expect: record.generation,
            cause: Cause::MemberLost,
            target: None,
            allow_data_loss: false,
            served_until_unix_ms,
            evidence: vec![format!("{} has not completed the major upgrade", upgrade.primary)],
        }
    })
}

/// After an upgrade, how long the standbys may take to stream, ms. It includes the primary's start.
pub(crate) fn first_stream_ms(view: &LeaderView) -> Option<u64> {
    let upgrade = view.record.upgrades.last.as_ref()?;
    (upgrade.generation == view.record.generation).then_some(RESUME_WAIT_MS)
}

/// The upgrade for which this member must convert its data now. Standbys follow the primary.
fn due<'a>(local: &Local<'a>) -> Option<&'a MajorUpgrade> {
    let view = &local.view;
    let upgrade = view.record.upgrades.running()?;
    if view.record.is_standby_site() {
        return site::upgrade::other_conversion(view, upgrade)?.ok().map(|_| upgrade);
    }
    let is_my_turn =
        upgrade.primary == *view.me || ready_for(view, &upgrade.primary, upgrade).is_some();
    (view.record.generation == upgrade.generation && is_my_turn).then_some(upgrade)
}

/// Whether the member's other rules are suspended.
pub(crate) fn is_converting(local: &Local) -> bool {
    local.conversion.is_some() || due(local).is_some()
}

/// The member's rule: convert the data, and then apply the outcome.
pub(crate) fn convert(local: &Local) -> Option<Step> {
    let record = local.view.record;
    let is_own = |upgrade: &&MajorUpgrade| {
        local.conversion.as_ref().is_some_and(|own| own.version == upgrade.version)
    };
    let step = match &local.conversion {
        _ if local.armed.is_some() => return None,
        None => UpgradeStep::Convert(due(local)?.clone()),
        // After a restart, the cluster state may predate the upgrade.
        Some(own) if record.version < own.version => return None,
        Some(_) if record.upgrades.installed.as_ref().filter(is_own).is_some() => {
            UpgradeStep::Install
        }
        Some(own) => match record.upgrades.running().filter(is_own) {
            None => UpgradeStep::Undo,
            Some(_) if own.ready_unix_ms.is_some() || own.failure.is_some() => return None,
            // The step finds that it was interrupted, and reports a failure.
            Some(upgrade) => UpgradeStep::Convert(upgrade.clone()),
        },
    };
    Some(Step::Upgrade(step))
}
