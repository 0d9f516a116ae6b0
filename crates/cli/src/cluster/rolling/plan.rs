//! The decisions of a rolling restart: the next step, and whether the cluster is ready for it.

use sempre_api::{
    Status,
    status::{ClusterPhase, DatabaseStatus, MemberRole, MemberState, MemberStatus},
};
use sempre_model::{Lsn, MemberId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// One step of a rolling restart.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Restart a standby or an arbiter.
    Restart(MemberId),
    /// Switch over from this primary.
    Switchover(MemberId),
    /// Restart the primary in place, for this reason.
    RestartPrimary(MemberId, String),
    /// Restart a standby whose limits differ from those of the restarted primary.
    ApplyLimits(MemberId),
}

/// The progress of a rolling restart.
#[derive(Debug)]
pub struct Plan {
    /// The members that still need a restart, each with its process at the start.
    due: BTreeMap<MemberId, Option<u32>>,
    /// The limits that only a restart of the primary could change.
    lowered: Vec<String>,
    /// The standbys that were given those limits.
    limited: BTreeSet<MemberId>,
    /// The restarted members, in order.
    pub restarted: Vec<MemberId>,
}

/// The members that run a database. A spare has none until it restores a backup.
fn servers(status: &Status) -> impl Iterator<Item = &MemberStatus> {
    let is_idle = |m: &MemberStatus| m.tags.spare && m.state == MemberState::NoData;
    status.members.iter().filter(move |m| m.role != MemberRole::Witness && !is_idle(m))
}

/// The witnesses that run a server.
fn arbiters(status: &Status) -> impl Iterator<Item = &MemberStatus> {
    status.members.iter().filter(|member| member.arbiter.is_some())
}

fn standbys(status: &Status) -> impl Iterator<Item = (&MemberStatus, &DatabaseStatus)> {
    let others = servers(status).filter(|m| Some(&m.name) != status.primary.as_ref());
    others.filter_map(|m| Some((m, m.database.as_ref()?)))
}

/// The standbys that may be promoted.
fn targets(status: &Status) -> impl Iterator<Item = &DatabaseStatus> {
    standbys(status).filter_map(|(member, database)| {
        let is_cascaded =
            member.tags.replicate_from.is_some() && database.streaming_from != status.primary;
        let may = !member.tags.never_primary && !member.tags.is_delayed() && !is_cascaded;
        may.then_some(database)
    })
}

/// Whether a switchover to any standby would have to wait for its replay.
pub fn all_targets_are_late(status: &Status) -> bool {
    targets(status).all(|database| database.replay_is_late)
}

fn database<'a>(status: &'a Status, name: &MemberId) -> Option<&'a DatabaseStatus> {
    status.members.iter().find(|m| m.name == *name)?.database.as_ref()
}

impl Plan {
    /// With `pending`, only members on which a parameter waits for a restart are due.
    pub fn new(status: &Status, pending: bool) -> Self {
        let due = servers(status).chain(arbiters(status)).filter_map(|m| {
            let database = m.server()?;
            let is_due = !pending || !database.pending_restart.is_empty();
            is_due.then(|| (m.name.clone(), database.pid))
        });
        let (lowered, limited, restarted) = Default::default();
        Self { due: due.collect(), lowered, limited, restarted }
    }

    /// Records that the database of `member` was restarted.
    pub fn note_restart(&mut self, member: MemberId) {
        self.due.remove(&member);
        if !self.restarted.contains(&member) {
            self.restarted.push(member);
        }
    }

    /// The next step in a cluster that has no [`obstacle`].
    pub fn next(&mut self, status: &Status) -> Option<Step> {
        // The switchover of some engines restarts the former primary.
        for (member, database) in standbys(status) {
            let has_new_process = self.due.get(&member.name).is_some_and(|p| *p != database.pid);
            if has_new_process && database.pending_restart.is_empty() {
                self.note_restart(member.name.clone());
            }
        }
        let mut others = arbiters(status).chain(standbys(status).map(|(member, _)| member));
        if let Some(member) = others.find(|member| self.due.contains_key(&member.name)) {
            return Some(Step::Restart(member.name.clone()));
        }
        let name = status.primary.clone()?;
        let primary = database(status, &name)?;
        if !self.due.contains_key(&name) {
            let differs = |standby: &DatabaseStatus| {
                let mut lowered = self.lowered.iter();
                lowered.any(|p| standby.standby_limits.get(p) != primary.standby_limits.get(p))
            };
            let (member, _) =
                standbys(status).find(|(m, d)| differs(d) && !self.limited.contains(&m.name))?;
            self.limited.insert(member.name.clone());
            return Some(Step::ApplyLimits(member.name.clone()));
        }
        // A standby cannot run below the primary's limit, so no switchover can lower one.
        let is_lowered = |parameter: &&String| {
            primary.standby_limits.get(*parameter).is_some_and(|own| {
                standbys(status).any(|(_, d)| d.standby_limits.get(*parameter) <= Some(own))
            })
        };
        self.lowered = primary.pending_restart.iter().filter(is_lowered).cloned().collect();
        if !self.lowered.is_empty() {
            let why = format!("{} must change on the primary first", self.lowered.join(", "));
            return Some(Step::RestartPrimary(name, why));
        }
        // Where objects prevent a switchover, a restart of the primary would move the clients too.
        if status.unreplicated.iter().any(|it| it.survives_restart && !it.prevents_switchover) {
            let objects = sempre_model::unreplicated::list(&status.unreplicated);
            return Some(Step::RestartPrimary(
                name,
                format!("only it has the contents of {objects}"),
            ));
        }
        Some(match targets(status).next().is_some() {
            true => Step::Switchover(name),
            false => Step::RestartPrimary(name, "no standby may be promoted".into()),
        })
    }
}

/// Why the rolling restart must stop without further waiting.
pub fn failure(expected: &Status, status: &Status) -> Option<String> {
    if let Some(member) = servers(status).find(|m| m.state == MemberState::DoesNotStart) {
        let why = member.notes.join("; ");
        return Some(format!("the database of {} does not start: {why}", member.name));
    }
    if let Some((node, why)) = status
        .ndb
        .iter()
        .flat_map(|it| it.missing())
        .find_map(|it| Some((it, it.failure.as_ref()?)))
    {
        return Some(format!("the data node of {} does not start: {why}", node.member));
    }
    if status.paused {
        return Some("the cluster was paused".into());
    }
    let primary = status.primary.as_ref().filter(|_| status.generation > expected.generation)?;
    (Some(primary) != expected.primary.as_ref())
        .then(|| format!("{primary} became the primary unexpectedly"))
}

/// Why no further member may be restarted yet. `expected` has the sync set to be restored.
pub fn obstacle(expected: &Status, status: &Status, max_lag_bytes: u64) -> Option<String> {
    let is_following = status.phase == ClusterPhase::Following && status.has_writable_source();
    if status.generation < expected.generation || !(status.has_serving_primary() || is_following) {
        return Some("no primary is serving".into());
    }
    if status.switchover.as_ref().is_some_and(|request| request.at_unix_ms.is_none()) {
        return Some("a switchover is in progress".into());
    }
    if let Some(why) = status.ndb.as_ref().and_then(|it| it.obstacle()) {
        return Some(why);
    }
    // The arbiter of a replica set has a vote that the set needs while a database is down.
    let is_missed =
        |m: &&MemberStatus| m.role == MemberRole::Witness && m.state != MemberState::Voting;
    let arbiter = status.members.iter().find(is_missed);
    if let Some(witness) = arbiter.filter(|_| status.engine.default_topology().has_arbiter()) {
        return Some(format!("the state of {} is `{}`", witness.name, witness.state));
    }
    for member in servers(status) {
        let (name, database) = (&member.name, member.database.as_ref());
        let wanted = if Some(name) == status.primary.as_ref() {
            MemberState::Running
        } else {
            MemberState::Streaming
        };
        // A delayed standby does not stream while it replays the WAL that it has.
        if member.state != wanted && member.state != MemberState::Delayed {
            return Some(format!("the state of {name} is `{}`", member.state));
        }
        if member.restart_requested || member.reinit_requested {
            return Some(format!("{name} is being restarted or reinitialized"));
        }
        if database.is_some_and(|d| d.configuring) {
            return Some(format!("{name} is loading its configuration"));
        }
        let lag = database.and_then(|d| d.receive_lag_bytes).filter(|_| !member.tags.is_delayed());
        if lag.is_some_and(|lag| lag > max_lag_bytes) {
            return Some(format!("{name} lags by more than switchover_max_lag_bytes"));
        }
    }
    let (before, sync) = (&expected.sync.record, &status.sync);
    let size = before.members.len().min(sync.wished);
    let is_restored = sync.record.members.len() >= size && sync.record.k >= before.k.min(size);
    (!is_restored).then(|| "the sync set is smaller than before".into())
}

/// Whether every member with a database has sent a heartbeat within `time`.
pub fn all_reported_within(status: &Status, time: Duration) -> bool {
    servers(status).all(|m| m.age_ms.is_some_and(|age| Duration::from_millis(age) < time))
}

/// Whether `standby` has `now` replayed what the primary had written `then`. A standby whose limit
/// is too low cannot, and needs the restart to continue.
pub fn has_replayed(then: &Status, now: &Status, standby: &MemberId) -> bool {
    let primary = then.primary.as_ref().and_then(|primary| database(then, primary));
    let Some((primary, standby)) = primary.zip(database(now, standby)) else { return false };
    let position = |text: &String| text.parse::<Lsn>().ok();
    let is_too_low = |(name, own): (&String, &u64)| primary.standby_limits.get(name) > Some(own);
    standby.standby_limits.iter().any(is_too_low)
        || standby.replay_lsn.as_ref().and_then(position) >= position(&primary.lsn)
}

/// What a complete rolling restart has left undone.
pub fn warnings(status: &Status) -> Vec<String> {
    let databases = || status.members.iter().filter_map(|m| Some((&m.name, m.server()?)));
    let mut warnings: Vec<_> = databases()
        .filter(|(_, d)| !d.pending_restart.is_empty())
        .map(|(name, d)| {
            format!("{name} still needs a restart for {}", d.pending_restart.join(", "))
        })
        .collect();
    let versions: Vec<_> = databases().filter_map(|(m, d)| Some((m, d.version_num?))).collect();
    if versions.windows(2).any(|pair| pair[0].1 != pair[1].1) {
        let versions: Vec<_> = versions.iter().map(|(m, number)| format!("{m} {number}")).collect();
        warnings.push(format!("the members run different versions: {}", versions.join(", ")));
    }
    warnings
}
