//! The leader's rules for damage that cannot be repaired in place. The primary role moves to a
//! member without damage, and a damaged standby is cloned.

use crate::{
    LeaderView, Reasons, detect, group,
    last_copy::{self, describe, has_lasting_damage, is_damaged},
    leader::{self, Rule},
    ndb, operations, promote, readiness, rollback, unreplicated, zones,
};
use sempre_model::{
    ClusterState, Lsn, Member, MemberId, Phase, Topology,
    cluster_state::{Cause, EVENTS_MAX, Switchover},
    command::Change,
    observation::{DiskState, ProcessState},
    operation::{Kind, State},
    policy::Durability,
};

const LEAVE: &str = "leave-damaged-primary";
const REPLACE: &str = "replace-damaged-primary";
const CLONE: &str = "clone-damaged";

/// The rule table of every topology. It applies when no other rule fires.
pub(crate) const RULES: [(&str, Rule); 3] =
    [(LEAVE, leave_primary), (REPLACE, replace_primary), (CLONE, clone_standby)];

/// The time between two switchovers, or two failovers, ms. Each holds the clients, even if the
/// primary stays.
const MOVE_PAUSE_MS: u64 = 30_000;
/// The time for a member that was cloned to withdraw the report on its old files, ms.
const CLONED_PAUSE_MS: u64 = 30_000;
/// The time after a clone that failed or was cancelled, ms. Each attempt may stop the server.
const FAILED_PAUSE_MS: u64 = 300_000;

fn lasting_damage(view: &LeaderView, member: &MemberId) -> Option<String> {
    let seen = view.observation(member).filter(|seen| seen.has_lasting_damage())?;
    Some(describe(member, seen.damage()?))
}

fn leave_primary(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    let primary = view.record.primary.as_ref().filter(|_| view.record.phase == Phase::Serving)?;
    let damage = lasting_damage(view, primary)?;
    match successor(view, primary) {
        Ok(to) => {
            let text = format!("{damage}, and cannot be repaired in place; {to} takes over");
            Some(Change::Together(vec![
                Change::Note { rule: LEAVE.into(), text },
                Change::BeginHandOver { expect: view.record.generation, to, terms: None },
            ]))
        }
        Err(why) => {
            why_not.push(format!("{primary} is damaged, and stays the primary: {why}"));
            None
        }
    }
}

/// The member that takes over. It has no known damage, so the role cannot move back and forth.
fn successor(view: &LeaderView, primary: &MemberId) -> Result<MemberId, String> {
    let record = view.record;
    let obstacle = (record.maintenance.is_some().then_some("the cluster is in maintenance mode"))
        .or(record.switchover.is_some().then_some("a switchover is requested"))
        .or(record.failback_obstacle())
        .or(unreplicated::failback_obstacle(view))
        .or(has_just_fired(view, LEAVE).then_some("a switchover was attempted a moment ago"));
    if let Some(why) = obstacle {
        return Err(why.to_owned());
    }
    let check = |name: &MemberId| {
        if is_damaged(view, name) {
            return Err(format!("{name} is damaged too"));
        }
        if view.observation(name).is_some_and(|seen| seen.disk != DiskState::Healthy) {
            return Err(format!("the disk of {name} is not healthy"));
        }
        let to = leader::target(view, primary, &Switchover::now(Some(name.clone())))?;
        let objection = crate::compare::switchover_objection(record, name)
            .or_else(|| readiness::switchover_objection(view, name));
        objection.or_else(|| leader::replay_objection(view, name)).map_or(Ok(to), Err)
    };
    let mut others: Vec<_> = record.data_members().filter(|it| it.name != *primary).collect();
    others.sort_by_key(|it| (zones::rank(record, &it.name), -i64::from(it.tags.priority)));
    let mut reasons = Vec::new();
    for member in others {
        match check(&member.name) {
            Ok(to) => return Ok(to),
            Err(why) => reasons.push(why),
        }
    }
    Err(match reasons.is_empty() {
        true => "there is no other member with a database".into(),
        false => reasons.join("; "),
    })
}

fn has_just_fired(view: &LeaderView, rule: &str) -> bool {
    let last = view.record.events.iter().rfind(|event| event.rule == rule);
    last.is_some_and(|it| view.now_unix_ms.abs_diff(it.at_unix_ms) < MOVE_PAUSE_MS)
}

/// Fails over from a damaged primary that does not serve, and from which no switchover is possible.
fn replace_primary(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let primary = view.record.primary.as_ref()?;
    let (damage, outage) = (lasting_damage(view, primary)?, outage(view, primary)?);
    if failover_obstacle(view, primary).is_some() {
        return None;
    }
    let text = format!("{damage}, and cannot be repaired in place; {outage}");
    let failover = Change::BeginFailover {
        expect: view.record.generation,
        cause: Cause::DiskFailed,
        target: None,
        allow_data_loss: false,
        served_until_unix_ms: detect::served_until_unix_ms(view),
        evidence: unreplicated::added_to(view, vec![text.clone()]),
    };
    Some(Change::Together(vec![Change::Note { rule: REPLACE.into(), text }, failover]))
}

/// How the primary fails its clients, although its server runs.
fn outage(view: &LeaderView, primary: &MemberId) -> Option<&'static str> {
    let (record, database) = (view.record, view.database(primary)?);
    let is_closed = record.topology().has_standbys()
        && database.process == ProcessState::Running
        && !(database.admitted || database.awaits_standbys || database.promoted);
    match record.phase {
        Phase::Serving | Phase::Promoting { .. } if database.control_error.is_some() => {
            Some("its agent cannot query the database")
        }
        Phase::Serving if database.not_writable.is_some() || is_closed => {
            Some("new clients cannot write")
        }
        _ => None,
    }
}

/// Why no failover replaces a damaged primary that does not serve, and what an operator can do.
fn failover_obstacle(view: &LeaderView, primary: &MemberId) -> Option<String> {
    let record = view.record;
    let obstacle = (record.promotion_barrier())
        .or(record.paused.then_some("the cluster is paused"))
        .or(record.upgrades.running().map(|_| "a major upgrade is in progress"))
        .or(record.backups.in_place.as_ref().map(|_| "an in-place restore is in progress"))
        .or((!view.hears_majority()).then_some("no majority of the voters is reachable"))
        .or(has_just_fired(view, REPLACE).then_some("a failover was attempted a moment ago"));
    if let Some(why) = obstacle {
        return Some(why.to_owned());
    }
    let is_intact = |it: &&Member| {
        it.name != *primary
            && promote::fit(view, it)
            && leader::alive(view, &it.name)
            && !is_damaged(view, &it.name)
            && !record.reinits.contains_key(&it.name)
    };
    let intact = Vec::from_iter(record.data_members().filter(is_intact).map(|it| &it.name));
    let lsn = |name: &MemberId| view.database(name).map_or(Lsn(0), |it| it.lsn);
    let Some(best) = intact.iter().copied().max_by_key(|name| lsn(name)) else {
        let restore = match record.backups.newest_unix_ms.is_empty() || record.is_ndb() {
            true => "",
            false => ", or run `sempre restore --in-place --to-latest`",
        };
        return Some(format!("no intact member can take over; bring one back{restore}"));
    };
    // An overloaded or read-only primary may still have clients, so nothing is given up then.
    let is_open = view.database(primary).is_some_and(|it| it.admitted);
    let is_safe = match record.topology() {
        // These leave a primary by their own rules, unless it still passes their checks.
        Topology::ReplicaSet | Topology::Ndb => {
            return Some(format!("stop sempre on {primary}, so that another member takes over"));
        }
        _ if is_open && unreplicated::failback_obstacle(view).is_some() => false,
        Topology::Group => group::able(view).iter().any(|name| intact.contains(name)),
        Topology::Standbys if record.policy.durability == Durability::Async => {
            let behind = lsn(primary).bytes_since(lsn(best));
            !is_open && lsn(primary) > Lsn(0) && behind <= record.policy.max_lag_bytes
        }
        Topology::Standbys => {
            detect::standby_ready(view, primary)
                && intact.iter().any(|name| record.sync.members.contains(*name))
        }
    };
    (!is_safe).then(|| {
        format!(
            "a failover could lose data that only {primary} has; to accept that, run \
             `sempre failover --to {best} --allow-data-loss`"
        )
    })
}

/// Whether a crashed primary is replaced whatever a restart would cost, because it would meet the
/// same damage again.
pub(crate) fn crashes_on_damage(view: &LeaderView, primary: &MemberId) -> bool {
    let is_better =
        |it: &Member| it.can_lead() && view.fresh(&it.name) && !is_damaged(view, &it.name);
    has_lasting_damage(view, primary) && view.record.data_members().any(is_better)
}

/// Requests a clone. The member then has its source verified, and keeps its data if that fails.
fn clone_standby(view: &LeaderView, why_not: &mut Reasons) -> Option<Change> {
    let record = view.record;
    for member in record.data_members().filter(|it| record.primary.as_ref() != Some(&it.name)) {
        let name = &member.name;
        let damage = lasting_damage(view, name).filter(|_| !record.reinits.contains_key(name));
        let Some(damage) = damage else { continue };
        if let Some(why) = cluster_obstacle(view, name).or_else(|| member_obstacle(view, member)) {
            why_not.push(format!("{name} is damaged, and is not cloned: {why}"));
            continue;
        }
        let text = format!("{damage}, and cannot be repaired in place; {name} is cloned again");
        let note = Change::Note { rule: CLONE.into(), text };
        return Some(Change::Together(vec![note, Change::RequestReinit(name.clone())]));
    }
    None
}

fn cluster_obstacle(view: &LeaderView, damaged: &MemberId) -> Option<String> {
    let record = view.record;
    let is_repaired = |name: &MemberId| {
        view.observation(name).is_some_and(|seen| seen.busy.is_some())
            || name != damaged
                && view.database(name).is_some_and(|database| database.repair.is_some())
    };
    // These operations stop a server, or move the primary role.
    let running = record.operations.running().find(|it| {
        let is_scheduled = record.switchover.as_ref().is_some_and(|it| it.at_unix_ms.is_some());
        let is_harmless = matches!(it.kind, Kind::Backup | Kind::Rotation);
        // The restart of a server that the damage keeps from serving would never end.
        let is_stuck = it.kind == Kind::Restart
            && it.member.as_ref() == Some(damaged)
            && !record.restarts.contains_key(damaged);
        !(is_harmless || is_stuck || is_scheduled && it.kind.is_switchover())
    });
    let why = if record.paused || record.maintenance.is_some() {
        "the cluster is paused"
    } else if !record.is_settled() || record.hold.is_some() || !view.hears_majority() {
        "the cluster has no serving primary"
    } else if !record.reinits.is_empty() || record.members.keys().any(is_repaired) {
        "a member is being repaired"
    } else {
        return running.map(|it| format!("the {} has not ended", it.title()));
    };
    Some(why.to_owned())
}

fn member_obstacle(view: &LeaderView, member: &Member) -> Option<String> {
    let (record, name) = (view.record, &member.name);
    let manual =
        |why: &str| Some(format!("{why}; save what you need, and run `sempre reinit {name}`"));
    let Some(database) = view.database(name) else { return Some("it has no database".into()) };
    if member.tags.is_delayed() {
        return manual("a clone would discard the earlier state that its delay preserves");
    }
    if let Some(objects) = record.differing_data(name) {
        return manual(&format!("it may have the only correct copy of {objects}"));
    }
    let is_abandoned =
        operations::reinit_request(view, name.clone()) != Change::RequestReinit(name.clone());
    if is_abandoned || rollback::is_ahead(view, name) || !database.unreplicated.is_empty() {
        return manual("it may have data that no other member has");
    }
    // A rejoin saves what has diverged. If the server does not start, the clone must see to that.
    let is_compared = !record.topology().has_standbys() || database.fits == record.generation;
    if !is_compared && !matches!(database.process, ProcessState::Failing(_)) {
        return Some("it has not rejoined yet".into());
    }
    // Only a running MongoDB can save what no other member has. It may be restarting after an abort.
    if record.topology() == Topology::ReplicaSet && database.process != ProcessState::Running {
        return Some(format!(
            "its server does not run; if it cannot start, run `sempre reinit {name}`"
        ));
    }
    if record.is_ndb()
        && let Some(why) = ndb::why_fatal(view, |it| it == name)
    {
        return Some(why);
    }
    let can_be_verified = |source: &MemberId| {
        let integrity = last_copy::report(view, source).and_then(|it| it.integrity.as_deref());
        integrity.is_some_and(|it| it.damaged_pages == 0 && !it.lacks_checksums)
    };
    if !last_copy::sources(view, name).iter().any(can_be_verified) {
        return Some("no other member can be shown to be intact".into());
    }
    let log = &record.operations.log;
    let last =
        log.iter().rfind(|it| it.kind == Kind::Reinit && it.member.as_ref() == Some(name))?;
    let pause_ms = if last.state == State::Succeeded { CLONED_PAUSE_MS } else { FAILED_PAUSE_MS };
    (view.now_unix_ms.abs_diff(last.ended_unix_ms?) < pause_ms)
        .then(|| format!("its last clone ended less than {} s ago", pause_ms / 1_000))
}

/// Why these rules do not replace the data of a member with lasting damage now.
pub fn obstacle(view: &LeaderView, name: &MemberId) -> Option<String> {
    let record = view.record;
    if record.primary.as_ref() == Some(name) {
        let why = successor(view, name).err()?;
        let why = match outage(view, name) {
            Some(_) => failover_obstacle(view, name)?,
            None => (record.phase == Phase::Serving).then_some(why)?,
        };
        return Some(format!("{name} stays the primary: {why}"));
    }
    let member = record.member(name).filter(|_| !record.reinits.contains_key(name))?;
    let why = member_obstacle(view, member).or_else(|| cluster_obstacle(view, name))?;
    Some(format!("{name} is not cloned: {why}"))
}

/// Whether the pending reinitialization of `member` was requested by these rules. Unlike an
/// operator's, it must not discard what only that member has. So a request whose events are gone
/// counts as automatic, until an operator repeats it.
pub fn is_automatic_clone(record: &ClusterState, member: &MemberId) -> bool {
    last_copy::pending_reinit(record, member).is_some_and(|operation| {
        // The note precedes the event of the request in the same command.
        let (events, at) = (&record.events, operation.began_unix_ms);
        let has_note = events.iter().any(|it| it.rule == CLONE && it.at_unix_ms == at);
        let may_be_gone =
            events.len() >= EVENTS_MAX && events.iter().skip(1).all(|it| it.at_unix_ms != at);
        // A later request by an operator has another version.
        record.reinits.get(member) == Some(&operation.version)
            && (has_note || may_be_gone && !operation.mandatory)
    })
}
