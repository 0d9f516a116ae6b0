//! Warnings in the cluster status, each with its cause and the recommended action.

pub(super) mod advice;
mod disks;
mod member;
mod pending;
mod programs;

use super::{
    MemberRole, MemberState, MemberStatus, Status, group, health, replica_set, repositories,
};
use crate::{
    render::cause_text,
    snapshot::Snapshot,
    units::{show_ms, show_time_short},
};
use advice::unless_no_quorum;
use member::{members, scheduled_restart};
use sempre_model::{Condition, Member, Phase, Warning, backup::Stage, policy::Durability};

/// A certificate that expires within this time (7 days) should already have been renewed.
const CERTIFICATE_SOON_MS: u64 = 7 * 86_400_000;
/// The advice for an in-place restore that can still be cancelled.
const WAIT_OR_CANCEL: &str =
    "wait, or run `sempre restore --in-place --cancel`; the cluster still has all data";
/// The advice for a cluster that has lost every copy of its data.
const WITHOUT_DATA: &str = "if a volume is not mounted, mount it and restart the agent; otherwise run `sempre restore \
     --in-place --to-latest`";

/// Collects all warnings. The worst cause comes first, followed by its consequences.
pub(super) fn warnings(snapshot: &Snapshot, status: &Status) -> Vec<Warning> {
    let mut found = Vec::new();
    if status.engine.has_database() {
        of_databases(snapshot, status, &mut found);
    } else {
        of_machine(snapshot, status, &mut found);
    }

    health::webhooks(snapshot, &mut found);
    super::software::warnings(snapshot, &mut found);
    snapshot.with_view(|view| super::slots::warnings(view, &mut found));
    certificate(snapshot, &mut found);
    tokens(snapshot, &mut found);
    found.extend(crate::rotation::warning(snapshot));
    repositories::warnings(snapshot, &status.repositories, &mut found);
    super::copies::warnings(snapshot, status, &mut found);
    snapshot.with_view(|view| super::rollback::warnings(view, &mut found));
    sempre_model::condition::fold(found, &snapshot.record)
}

fn of_databases(snapshot: &Snapshot, status: &Status, found: &mut Vec<Warning>) {
    super::tie_breaker::warnings(snapshot, status, found);
    if let Some(ndb) = &status.ndb {
        snapshot.with_view(|view| super::ndb::warnings(view, ndb, found));
    }
    cluster(snapshot, status, found);
    found.extend(unreachable_primary(snapshot, status));
    match snapshot.record.topology().elects_primary() {
        true => replica_set::warnings(snapshot, status, found),
        false => sync_set(snapshot, status, found),
    }
    super::site::warnings(snapshot, status, found);
    super::zones::warnings(snapshot, found);
    health::cluster(snapshot, found);
    super::compare::warnings(snapshot, found);
    super::scrub::warnings(snapshot, found);
    super::virtual_ips::warnings(snapshot, found);
    for member in &status.members {
        scheduled_restart(snapshot, member, found);
        members(snapshot, status, member, found);
    }
    group::warnings(snapshot, found);
    snapshot.with_view(|view| super::readiness::warnings(view, found));
    super::unreplicated::warnings(snapshot, status, found);
}

fn of_machine(snapshot: &Snapshot, status: &Status, found: &mut Vec<Warning>) {
    for seen in snapshot.seen.values() {
        found.extend(seen.observation.warnings.iter().cloned());
    }
    if snapshot.record.paused {
        found.push(Condition::Paused.warning(
            "scheduled backups and copies are paused",
            "an operator paused them",
            "run `sempre resume`",
        ));
    }
    if !status.repositories.is_empty() && status.protected.is_empty() {
        found.push(Condition::NothingBackedUp.warning(
            "nothing is backed up",
            "the machine has no file set and no image",
            "run `sempre backup files add NAME --path PATH`",
        ));
    }
}

fn cluster(snapshot: &Snapshot, status: &Status, found: &mut Vec<Warning>) {
    let record = &snapshot.record;
    if record.cluster.is_none() {
        found.push(Condition::NotInitialized.warning(
            "the cluster is not initialised",
            "this member has no cluster state yet",
            "run `sempre init` on the first member and `sempre join TOKEN` on the others",
        ));
        return;
    }
    if !status.raft.quorum {
        let silent: Vec<_> = record
            .members
            .keys()
            .filter(|name| snapshot.is_silent(name))
            .map(|name| name.as_str())
            .collect();
        let why = match (&snapshot.raft_leader, silent.as_slice()) {
            (None, []) => "no Raft leader is known; an election may be in progress".to_owned(),
            (Some(leader), []) => {
                format!("Raft leader {leader} has not confirmed a quorum recently")
            }
            (_, silent) => {
                format!(
                    "the cluster has {} members, and no heartbeat arrives from {}",
                    record.members.len(),
                    silent.join(", ")
                )
            }
        };
        found.push(Condition::NoQuorum.of(&snapshot.me).warning(
            "this member has no Raft quorum: the cluster state cannot change",
            why,
            "restore the unreachable members or their networks; if they are permanently lost, run `sempre recover`",
        ));
    }
    let upgrade = upgrade(snapshot);
    match &record.phase {
        _ if upgrade.is_some() => found.extend(upgrade),
        Phase::Forming if record.ndb_missing_members().is_some() => {}
        Phase::Forming => found.push(Condition::Forming.warning(
            "the cluster has no primary yet",
            "the first member is initialising or adopting its data directory",
            "wait; if this persists, read the first member's notes in `sempre status --json`",
        )),
        Phase::Fencing { cause, evidence, began_unix_ms, .. } => found.push(Condition::NoPrimary.warning(
            format!("no primary: {} is being replaced ({})", former_primary(&record.phase), cause_text(cause)),
            evidence.join("; "),
            since(snapshot, *began_unix_ms, vacancy_advice(snapshot, status)),
        )),
        Phase::Promoting { from, evidence, began_unix_ms, .. }
            if *from == record.primary => found.push(Condition::PrimaryNotServing.warning(
            "writes are unavailable: the primary is starting again",
            evidence.join("; "),
            since(snapshot, *began_unix_ms, "wait; if this persists, check the warnings about each member"),
        )),
        Phase::Promoting { evidence, began_unix_ms, .. } => found.push(Condition::Promoting.warning(
            "writes are unavailable: the new primary is being promoted",
            evidence.join("; "),
            since(snapshot, *began_unix_ms, "wait; clients are accepted once the sync set has caught up with the new primary"),
        )),
        Phase::HandingOver { to, began_unix_ms } => found.push(Condition::SwitchoverRunning.warning(
            format!("a switchover to {to} is in progress"),
            "an operator requested it",
            since(snapshot, *began_unix_ms, "wait; new transactions are held until it ends"),
        )),
        Phase::Serving if record.topology().elects_primary() && !snapshot.has_leader() => found.push(Condition::PrimaryNotServing.warning(
            "the primary is not known to serve",
            "it is unreachable, has stepped down, or does not hear a majority of the replica set",
            unless_no_quorum(status, "wait for an election; if this persists, check the warnings about each member"),
        )),
        Phase::Serving if record.topology().elects_primary() => {}
        Phase::Serving if status.lease.is_none() && record.hold.is_none() => found.push(Condition::NoLease.warning(
            "the primary has no confirmed lease",
            match &record.primary {
                Some(primary) if snapshot.is_silent(primary) => {
                    format!("this member receives no heartbeats from {primary}")
                }
                Some(primary) => format!("{primary} has no lease for generation {}", record.generation),
                None => "the cluster has no primary".to_owned(),
            },
            unless_no_quorum(status, "wait for a lease renewal or a failover; if this persists, check the warnings about each member"),
        )),
        Phase::Serving => found.extend(stopped_primary(status)),
        Phase::Following => {}
    }
    if record.paused && record.maintenance.is_none() {
        found.push(Condition::Paused.warning(
            "the cluster is paused: automatic failover and scheduled jobs are suspended",
            "an operator paused it",
            unless_no_quorum(status, "run `sempre resume` when the work is done"),
        ));
    }
    if let Some(order) = &record.backups.in_place {
        let (why, advice) = match order.stage {
            _ if record.promotes_restored_member() => {
                ("the member has reached the recovery target, and becomes the primary", "wait")
            }
            Stage::Ordered if order.needs_trial => (
                "the member keeps its data until a trial restore has reached the recovery target",
                WAIT_OR_CANCEL,
            ),
            Stage::Ordered => {
                ("the restore starts once commits no longer wait for this member", WAIT_OR_CANCEL)
            }
            Stage::Beside => (
                "the other members serve clients until the restore ends; then the whole cluster continues from the recovery target",
                WAIT_OR_CANCEL,
            ),
            Stage::Alone => (
                "the cluster serves no clients until the restore ends",
                "wait, or run `sempre restore --in-place` again with another recovery target",
            ),
        };
        let what = format!("an in-place restore of the cluster is running on {}", order.member);
        found.push(Condition::RestoreRunning.warning(what, why, advice));
    }
    if let Some(request) = &record.switchover {
        let to = request.to.as_ref().map_or("the best standby", |to| to.as_str());
        let (condition, what, advice) =
            match request.at_unix_ms.filter(|at| *at > snapshot.now_unix_ms) {
                Some(at) => (
                    Condition::SwitchoverScheduled,
                    format!("a switchover to {to} is scheduled for {} UTC", show_time_short(at)),
                    "to cancel it, run `sempre switchover --cancel`",
                ),
                None => (
                    Condition::SwitchoverPending,
                    format!("a switchover to {to} is pending"),
                    "wait until the target has caught up, or run `sempre switchover --cancel`",
                ),
            };
        let why = match record.failback.requested {
            true => "the primary returns to its preferred place (failback_after_ms)",
            false => "an operator requested it",
        };
        found.push(condition.warning(what, why, unless_no_quorum(status, advice)));
    }
}

/// The outage of a primary that keeps its role without a database, as in a paused cluster.
fn stopped_primary(status: &Status) -> Option<Warning> {
    use MemberState::{Crashed, DoesNotStart, Hung, Stopped};
    let primary = status.members.iter().find(|it| Some(&it.name) == status.primary.as_ref())?;
    let is_down = matches!(primary.state, Crashed | DoesNotStart | Hung | Stopped);
    let is_planned = primary.restart_requested || primary.busy.is_some();
    (is_down && !is_planned && !status.writable).then(|| {
        Condition::PrimaryNotServing.warning(
            "writes are unavailable: the primary does not serve",
            format!("the database of {}: {}", primary.name, primary.state),
            format!("follow the advice about {}", primary.name),
        )
    })
}

/// The advice for a cluster without a primary.
fn vacancy_advice(snapshot: &Snapshot, status: &Status) -> &'static str {
    let record = &snapshot.record;
    let is_silent = |member: &&Member| snapshot.is_silent(&member.name);
    let candidates = || record.data_members().filter(|member| member.can_lead());
    if record.topology().shares_data() {
        "wait for an SQL node that can write; the warnings about the nodes show the cause"
    } else if has_no_copy(snapshot) {
        WITHOUT_DATA
    } else if !status.raft.quorum || candidates().all(|member| is_silent(&member)) {
        "restore the unreachable members, because too few are left to choose a primary"
    } else if record.topology().elects_primary() {
        "an election follows if a majority of the servers is connected over their first addresses, and one of them can be elected"
    } else if record.data_members().any(|member| is_silent(&member)) {
        "if this persists, only an unreachable member may have the newest commits: restore it, or \
         run `sempre failover --to MEMBER --allow-data-loss`"
    } else if record.upgrades.last.as_ref().is_some_and(|it| it.generation == record.generation) {
        "wait; the major upgrade has ended, and the databases are being started"
    } else {
        "wait; a standby is promoted once enough members of the sync set are fenced"
    }
}

/// Whether every member reports that it has no data, and nothing will bring them back by itself.
fn has_no_copy(snapshot: &Snapshot) -> bool {
    let record = &snapshot.record;
    let is_empty = |member: &Member| {
        let database =
            snapshot.database(&member.name).filter(|_| !snapshot.is_silent(&member.name));
        !member.tags.spare && database.is_some_and(|database| !database.has_data)
    };
    !matches!(record.phase, Phase::Forming | Phase::Following)
        && record.backups.in_place.is_none()
        && !record.topology().shares_data()
        && record.data_members().all(is_empty)
}

/// The warning for a change of primary that is part of a major upgrade, which promotes no standby.
///
/// Only the cluster state decides whether it is such a change. An unreachable member and a lost
/// quorum have their own warnings. An upgrade that was aborted, or whose primary does not serve in
/// the time for which clients are held, is an ordinary outage.
fn upgrade(snapshot: &Snapshot) -> Option<Warning> {
    let record = &snapshot.record;
    let upgrade = record.upgrades.last.as_ref()?;
    let primary = &upgrade.primary;
    let is_own = record.generation == upgrade.generation && upgrade.failure.is_none();
    let (began_unix_ms, is_part) = match &record.phase {
        Phase::HandingOver { began_unix_ms, .. } => (began_unix_ms, upgrade.ended.is_none()),
        Phase::Fencing { began_unix_ms, .. } => (began_unix_ms, is_own),
        Phase::Promoting { began_unix_ms, .. } => {
            (began_unix_ms, is_own && record.primary.as_ref() == Some(primary))
        }
        _ => return None,
    };
    let took_ms = snapshot.now_unix_ms.saturating_sub(*began_unix_ms);
    let is_stuck = upgrade.ended.is_some() && took_ms > record.policy.route_hold_timeout_ms;
    let step = if upgrade.ended.is_some() { "start the new version" } else { "convert their data" };
    let unless = if snapshot.is_silent(primary) { " unless it remains unreachable" } else { "" };
    (is_part && !is_stuck).then(|| {
        Condition::UpgradeRunning.warning(
            format!(
                "writes are unavailable: the upgrade to version {} is in progress",
                upgrade.major
            ),
            format!("the members {step}, and {primary} stays the primary{unless}"),
            since(snapshot, *began_unix_ms, "wait; `sempre operations` shows its progress"),
        )
    })
}

/// The warning for a running primary from which several standbys cannot replicate, and none does.
fn unreachable_primary(snapshot: &Snapshot, status: &Status) -> Option<Warning> {
    let primary = status.members.iter().find(|it| it.role == MemberRole::Primary)?;
    let (name, address) = (&primary.name, primary.address.as_ref()?);
    let is_alone = snapshot.database(name)?.downstreams.is_empty()
        && !advice::another_replicates(snapshot, name)
        && snapshot.record.topology().has_standbys();
    let fails = |it: &&MemberStatus| {
        let Some(database) = snapshot.database(&it.name) else { return false };
        let has_error = match it.state {
            MemberState::NotStreaming | MemberState::Stopped => {
                database.replication_error.is_some() || !it.notes.is_empty()
            }
            MemberState::DoesNotStart => advice::cannot_rejoin(snapshot, &it.name),
            _ => false,
        };
        it.name != *name && it.disk.is_none() && has_error
    };
    let failing = Vec::from_iter(status.members.iter().filter(fails).map(|it| it.name.as_str()));
    let serves = primary.state == MemberState::Running && snapshot.record.phase == Phase::Serving;
    (serves && is_alone && failing.len() > 1).then(|| {
        Condition::PrimaryUnreachable.of(name).warning(
            format!("no standby replicates from the primary {name}"),
            format!("{} fail at the same time, so the cause is probably on {name}", failing.join(", ")),
            format!("check that the other members reach {address}: the firewall, the listen addresses and the access rules of {name}"),
        )
    })
}

fn former_primary(phase: &Phase) -> String {
    match phase {
        Phase::Fencing { from: Some(from), .. } => from.to_string(),
        _ => "the former primary".into(),
    }
}

fn since(snapshot: &Snapshot, began_unix_ms: u64, advice: &str) -> String {
    format!(
        "{advice} (in this phase for {})",
        show_ms(snapshot.now_unix_ms.saturating_sub(began_unix_ms))
    )
}

fn sync_set(snapshot: &Snapshot, status: &Status, found: &mut Vec<Warning>) {
    let sync = &status.sync;
    if sync.durability == Durability::Async || status.primary.is_none() {
        return;
    }
    let have = sync.record.members.len();
    // The stored number stays lower than the enforced one until enough standbys have caught up.
    let is_blocked = have < sync.record.k.max(sync.wanted.k);
    // The sync set of a group also lists the members that have left and are to return.
    let is_alone = !snapshot.record.topology().has_standbys()
        && sync.observed.as_ref().is_some_and(|observed| observed.k == 0);
    let k = if is_alone { 0 } else { sync.record.k };
    if is_blocked || super::lacks_acknowledgements(snapshot) {
        found.push(Condition::WritesBlocked.warning(
            "writes are blocked: too few synchronous standbys are available",
            match is_blocked {
                true => format!("the size of the sync set is {have}, and `strict` is set"),
                false => "too few members of the sync set replicate, and `strict` is set".into(),
            },
            "restore or add standbys, or run `sempre config set strict=false` to continue with fewer copies",
        ));
    } else if k < sync.wished_k {
        let condition = match k {
            0 => Condition::NoSynchronousStandby,
            _ => Condition::TooFewSynchronousStandbys,
        };
        found.push(condition.warning(
            format!("commits wait for {k} standbys instead of {}", sync.wished_k),
            "too few standbys are connected and have caught up",
            "restore or add standbys; until then, the loss of the primary's disk can lose acknowledged commits",
        ));
    } else if have < sync.wished {
        found.push(Condition::SyncSetIncomplete.warning(
            format!("the sync set has {have} of {} members", sync.wished),
            "the other standbys are unreachable, lagging or still catching up, or their data differs",
            "check the standbys outside the sync set; another failure can stall writes briefly",
        ));
    }
    let expected = if is_blocked { &sync.wanted } else { &sync.record };
    if let Some(database) = sync.database.as_ref().filter(|database| *database != expected) {
        found.push(Condition::SyncSetChanging.warning(
            "the database's synchronous standbys differ from the cluster state",
            format!(
                "the database waits for {} of {} standbys while a change is being applied",
                database.k,
                database.members.len()
            ),
            "no action is needed unless this persists",
        ));
    }
}

/// Warns from a week before the expiry of a viewer's token, which a standalone router may depend on.
fn tokens(snapshot: &Snapshot, found: &mut Vec<Warning>) {
    const WEEK_MS: u64 = 7 * 86_400_000;
    let (state, now) = (&snapshot.record, snapshot.now_unix_ms);
    let is_needed = state.policy.restrict_anonymous_reads && state.capabilities().hba;
    for (name, token) in state
        .access
        .iter()
        .filter(|(_, it)| is_needed && it.role == sempre_model::access::Role::Viewer)
    {
        let Some(expires) = token.expires_unix_ms else { continue };
        if now + WEEK_MS.min(expires.saturating_sub(token.created_unix_ms) / 10) >= expires {
            let (condition, state) = match now < expires {
                true => (Condition::TokenExpiring, "expires soon"),
                false => (Condition::TokenExpired, "has expired"),
            };
            found.push(condition.of(name).warning(
                format!("the token of {name} {state}"),
                "a standalone router with an expired token admits no remote client",
                format!("give its holder a new token, and run `sempre access remove {name}`"),
            ));
        }
    }
}

fn certificate(snapshot: &Snapshot, found: &mut Vec<Warning>) {
    let Some(expires) = snapshot.certificate_expires_unix_ms else { return };
    let left = expires.saturating_sub(snapshot.now_unix_ms);
    if left >= CERTIFICATE_SOON_MS {
        return;
    }
    let (condition, state) = match left {
        0 => (Condition::CertificateExpired, "has expired".into()),
        _ => (Condition::CertificateExpiring, format!("expires in {}", show_ms(left))),
    };
    found.push(condition.of(&snapshot.me).warning(
        format!("the certificate of {} {state}", snapshot.me),
        "automatic renewal should have replaced it by now",
        "check this member's clock and log, then restart its agent; the database keeps running",
    ));
}
