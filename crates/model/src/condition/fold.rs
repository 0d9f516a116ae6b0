//! The table of causes and consequences, and the order of the warnings.

use super::{
    CLUSTER,
    Condition::{self, *},
    Warning,
};
use crate::{ClusterState, Phase};
use std::cmp::Reverse;

/// The subject that a cause must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum On {
    /// Any subject.
    Any,
    /// The subject of the consequence.
    Same,
    /// The primary, or the member that is being replaced as the primary.
    Primary,
    /// A standby that may be in the sync set.
    Standby,
    /// Any subject, while an in-place restore has stopped the databases.
    RestoreSwitch,
    /// Any subject, if the consequence concerns the cluster or the member that is being restored.
    Restored,
}

const OUTAGE: &[Condition] = &[NoPrimary, NoLease, PrimaryNotServing];
const DOWN: &[Condition] = &[MemberSilent, DatabaseDoesNotStart, DatabaseDown];
const FEWER_COPIES: &[Condition] = &[
    WritesBlocked,
    NoSynchronousStandby,
    TooFewSynchronousStandbys,
    SyncSetIncomplete,
    MajorityWritesBlocked,
    VoterNotReplicating,
];

/// Causes, their subject, and their consequences. The first row that applies gives the cause.
const RULES: &[(&[Condition], On, &[Condition])] = &[
    (&[DataWentBack, NoQuorum, DataMissing], On::Any, OUTAGE),
    (&[DataWentBack], On::Any, &[DatabaseDown, NotReplicating]),
    (&[NoQuorum], On::Any, &[VirtualIpUnassigned]),
    (&[UpgradeRunning], On::Any, &[DatabaseDown, DatabaseVersionsDiffer, ReplayDelaySuspended]),
    (&[RestoreRunning], On::RestoreSwitch, &[NoPrimary, Promoting, PrimaryNotServing]),
    (&[RestoreRunning], On::RestoreSwitch, &[DatabaseDown, ArchiveStopped]),
    (&[RestoreRunning], On::Restored, &[DatabaseDown, NotReplicating]),
    (&[MemberAhead, DiskFailing], On::Same, &[DatabaseDown, NotReplicating, JobFailing]),
    (&[DiskFailing], On::Same, &[DatabaseDoesNotStart, NotWritable]),
    (&[PrimaryUnreachable], On::Any, &[NotReplicating, DatabaseDown, FormerPrimary, JobFailing]),
    (&[PrimaryUnreachable], On::Any, FEWER_COPIES),
    (&[PrimaryUnreachable], On::Any, &[ArchiveStopped]),
    (&[PrimaryUnreachable, NdbArbitratorDown], On::Same, &[PortUnreachable]),
    (
        &[PortUnreachable, LibraryDoesNotLoad, DatabaseCertificateInvalid, DamagedPages],
        On::Standby,
        &[SyncSetIncomplete],
    ),
    (&[ConnectionsNearlyExhausted], On::Same, &[NotWritable]),
    (&[ProgramsIncompatible], On::Same, &[NotReplicating]),
    (&[AgentTooOld], On::Same, &[MemberSilent]),
    (DOWN, On::Primary, OUTAGE),
    (DOWN, On::Standby, FEWER_COPIES),
    (&[NotReplicating, SecondaryNotReady, ReceiveLag, DataDiffers], On::Standby, FEWER_COPIES),
    (&[RestoreRunning], On::Restored, FEWER_COPIES),
    (&[MemberSilent], On::Any, &[OnlyVoter, TieBreakerWaiting]),
    (&[MemberSilent], On::Same, &[NdbDataNodeDown, NdbArbitratorDown]),
    (&[MemberSilent, NotReplicating, ReceiveLag], On::Same, &[LogRetained, LogBeyondLimit]),
    (&[NotReplicating], On::Same, &[LogicalSlotsNotReady, JobFailing]),
    (&[DatabaseDoesNotStart, DatabaseDown], On::Same, &[JobFailing]),
    (&[DatabaseDoesNotStart, DatabaseDown, DatabaseLoginFails], On::Same, &[ChecksStalled]),
    (&[ConfigurationRejected], On::Same, &[RestartNeeded]),
    (&[ReplayPaused], On::Same, &[ReplayLag]),
    (&[DiskFailing, DatabaseDoesNotStart, DatabaseDown], On::Same, &[ScrubFailing]),
    (&[ScrubFailing], On::Same, &[ScrubOverdue]),
    (&[ArchiveStopped], On::Same, &[BackupFailed]),
    (&[BackupFailed], On::Same, &[BackupOverdue]),
    (&[CopyFailed], On::Same, &[CopyOutdated]),
    (&[RepositoryDamaged, CopyDamaged], On::Same, &[DrillFailed]),
    (&[RepositoryDiverged], On::Same, &[ArchiveStopped, ArchiveLag]),
];

/// The conditions of which `condition` can be a direct consequence.
pub fn causes_of(condition: Condition) -> Vec<Condition> {
    let rules = || RULES.iter().filter(|(.., consequences)| consequences.contains(&condition));
    let is_cause = |it: &Condition| rules().any(|(causes, ..)| causes.contains(it));
    Condition::ALL.iter().copied().filter(is_cause).collect()
}

impl On {
    fn holds(self, cause: &Warning, consequence: &Warning, state: &ClusterState) -> bool {
        let primary = match &state.phase {
            Phase::Fencing { from, .. } => from,
            _ => &state.primary,
        };
        let is_primary = primary.as_ref().is_some_and(|name| name.as_str() == cause.owner());
        let mut standbys = state.members.values().filter(|member| member.can_sync());
        match self {
            Self::Any => true,
            Self::Same => cause.owner() == consequence.owner(),
            Self::Primary => is_primary,
            Self::Standby => !is_primary && standbys.any(|it| it.name.as_str() == cause.owner()),
            Self::RestoreSwitch => {
                state.decisive_restore().is_some() || state.promotes_restored_member()
            }
            Self::Restored => state.backups.in_place.as_ref().is_some_and(|order| {
                order.has_begun() && [CLUSTER, order.member.as_str()].contains(&consequence.owner())
            }),
        }
    }
}

/// Puts each consequence after its first cause, and the groups with the worst warning first.
///
/// No warning is removed, and only `caused_by` changes. Equally bad groups keep their order.
pub fn fold(warnings: Vec<Warning>, state: &ClusterState) -> Vec<Warning> {
    let conditions = Vec::from_iter(warnings.iter().map(Warning::condition));
    let is_among = |at: usize, all: &[Condition]| conditions[at].is_some_and(|c| all.contains(&c));
    let all = || 0..warnings.len();
    let cause_of = |at: &usize| {
        let mut rules = RULES.iter().filter(|(.., consequences)| is_among(*at, consequences));
        rules.find_map(|(causes, on, _)| {
            let holds = |cause: usize| on.holds(&warnings[cause], &warnings[*at], state);
            all().find(|cause| is_among(*cause, causes) && holds(*cause))
        })
    };
    // The table has no cycle, so each chain of causes ends.
    let root_of = |at| std::iter::successors(Some(at), cause_of).last().unwrap_or(at);
    let roots = Vec::from_iter(all().map(root_of));
    let worst = |root| all().filter(|at| roots[*at] == root).map(|at| warnings[at].severity).max();
    let mut order = Vec::from_iter(all());
    order.sort_by_cached_key(|&at| {
        let root = roots[at];
        (Reverse(worst(root)), root, at != root, Reverse(warnings[at].severity))
    });
    let folded = |at: usize| Warning {
        caused_by: (roots[at] != at).then(|| warnings[roots[at]].reference()),
        ..warnings[at].clone()
    };
    order.into_iter().map(folded).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemberId;

    /// Each warning after folding, as its ID, its subject and the ID of its cause.
    fn folded(found: &[(Condition, &str)]) -> Vec<String> {
        let state = ClusterState { primary: MemberId::new("m1").ok(), ..Default::default() };
        let warnings = found.iter().map(|(it, subject)| it.of(subject).warning("", "", ""));
        let line = |it: Warning| {
            assert_eq!(it.severity, it.condition().unwrap().severity());
            let cause = it.caused_by.map(|cause| format!(" < {}", cause.id));
            format!("{} {}{}", it.id, it.subject, cause.unwrap_or_default())
        };
        fold(warnings.collect(), &state).into_iter().map(line).collect()
    }

    #[test]
    fn no_condition_is_its_own_cause() {
        for condition in Condition::ALL {
            let mut causes = causes_of(*condition);
            while !causes.is_empty() {
                assert!(!causes.contains(condition), "{}", condition.id());
                causes = causes.into_iter().flat_map(causes_of).collect();
            }
        }
    }

    #[test]
    fn cause_with_a_critical_consequence_comes_first() {
        let found = [
            (RestartScheduled, "m2"),
            (Paused, CLUSTER),
            (NoLease, CLUSTER),
            (MemberSilent, "m3"),
            (MemberSilent, "m1"),
        ];
        let expected = [
            "member_silent m1",
            "no_lease cluster < member_silent",
            "paused cluster",
            "member_silent m3",
            "restart_scheduled m2",
        ];
        assert_eq!(folded(&found), expected);
    }

    #[test]
    fn silence_of_a_refused_member_follows_from_its_release() {
        let found = [(MemberSilent, "m2"), (MemberSilent, "m3"), (AgentTooOld, "m3")];
        let expected = ["member_silent m2", "agent_too_old m3", "member_silent m3 < agent_too_old"];
        assert_eq!(folded(&found), expected);
    }

    #[test]
    fn indirect_consequence_names_the_first_cause_on_its_member() {
        let found =
            [(LogRetained, "m2"), (LogRetained, "m3"), (NotReplicating, "m2"), (DiskFailing, "m2")];
        let expected = [
            "disk_failing m2",
            "log_retained m2 < disk_failing",
            "not_replicating m2 < disk_failing",
            "log_retained m3",
        ];
        assert_eq!(folded(&found), expected);
    }
}
