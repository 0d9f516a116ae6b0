//! Plans a point-in-time recovery: chooses the base backup and the timelines that lead to a target.

use crate::{
    Error, Result,
    coverage::{Coverage, choose, is_on, show_time},
    find::TimeRecovery,
    locate::locate,
    tail::Tail,
};
use sempre_backup::{Backup, Repository};
use sempre_model::{
    Lsn,
    backup::{RecoveryTarget, TargetPoint},
};
use sempre_postgres::{History, Installation};
use std::path::Path;

/// PostgreSQL's message when the target is not in its WAL.
const TARGET_NOT_REACHED: &str = "recovery ended before configured recovery target was reached";

/// The plan for reaching a recovery target.
#[derive(Clone, Debug)]
pub(crate) struct RecoveryPlan {
    /// The base backup.
    pub backup: Backup,
    /// The timelines to follow.
    pub history: History,
    /// The target that the server gets. It is a position if the requested target lies after the
    /// last commit, or just before a DROP DATABASE.
    pub goal: TargetPoint,
    /// The requested target as a time or a position, where that is known.
    pub located: TargetPoint,
    /// Recovery must replay the record at this position.
    pub last_record: Option<Lsn>,
    /// Why the result may end before the requested target.
    pub shortfall: Option<String>,
    /// Why the backup is not the last one before the target.
    pub substitution: Option<String>,
}

fn needs_locating(goal: &TargetPoint) -> bool {
    matches!(
        goal,
        TargetPoint::Name(_) | TargetPoint::Transaction(_) | TargetPoint::BeforeTransaction(_)
    )
}

impl RecoveryPlan {
    /// Makes the plan, or refuses a target that the repository cannot reach. A search of the WAL
    /// uses a work directory in `target`.
    pub(crate) async fn to(
        moment: &RecoveryTarget,
        repository: &Repository,
        installation: &Installation,
        target: &Path,
    ) -> Result<Self> {
        // Recovery must find the records that create tablespaces or drop databases.
        if !installation.is_tested() {
            return Err(Error::Unreachable(format!(
                "this release of sempre does not know the WAL records of PostgreSQL {}: restore with a release that supports that version",
                installation.major
            )));
        }
        let (backups, coverage, history) = known(repository, moment).await?;
        let mut goal = moment.goal.clone();
        let has_gap = coverage.newest_gap(&backups, &history).is_some();
        if needs_locating(&goal) && (moment.backup.is_none() || has_gap) {
            let at = locate(repository, installation, target, &coverage, &backups, &goal, &history);
            goal = TargetPoint::Lsn(at.await?);
        }
        let mut plan = Self::plan(moment, goal, repository, (&backups, &coverage, history)).await?;
        let (needed, found) = (plan.backup.version_num / 10_000, installation.major);
        if needed != found {
            return Err(Error::Unreachable(format!(
                "the target needs backup {} of PostgreSQL {needed}, but the binaries are of \
                 PostgreSQL {found}: use `sempre restore --target DIR --backup {0}`",
                plan.backup.id
            )));
        }
        if let TargetPoint::Time(target_unix_ms) = moment.goal {
            let Self { backup, history, .. } = &plan;
            let reach = coverage.reach(backup.start, history);
            let recovery = TimeRecovery { repository, history, backup, reach, target_unix_ms };
            if let Some(before) = recovery.before_uncommitted_drop().await? {
                plan.goal = before;
            }
        }
        Ok(plan)
    }

    async fn plan(
        moment: &RecoveryTarget,
        located: TargetPoint,
        repository: &Repository,
        (backups, coverage, history): (&[Backup], &Coverage, History),
    ) -> Result<Self> {
        let chosen = choose(backups, coverage, &located, &history)?;
        let on_history = || backups.iter().filter(|backup| is_on(backup, &history));
        let damaged = repository.known_damage().await?.backups;
        let is_avoided = damaged.contains(&chosen.id) && located != TargetPoint::Backup;
        let intact = on_history().rfind(|backup| {
            is_avoided
                && !damaged.contains(&backup.id)
                && (backup.stop..=coverage.reach(backup.start, &history)).contains(&chosen.stop)
        });
        let substitution = intact.map(|intact| sempre_backup_jobs::damage_note(chosen, intact));
        let backup = intact.unwrap_or(chosen).clone();
        let known = on_history().map(|backup| backup.stop).max().unwrap_or_default();
        let gap = coverage.gap(backup.start, known, &history);
        let reach = coverage.reach(backup.start, &history);
        let tail = match located {
            TargetPoint::Latest | TargetPoint::Time(_) | TargetPoint::Lsn(_) => {
                let to_commit = gap.is_some() || matches!(located, TargetPoint::Time(_));
                let range = backup.start..reach;
                Tail::read(repository, &history, range, coverage.segment_bytes, to_commit).await?
            }
            _ => Tail::default(),
        };
        let archived_unix_ms =
            moment.archived_unix_ms.unwrap_or_else(|| coverage.written_at(&history));
        let is_trimmed = gap.is_some_and(|gap| coverage.list.is_trimmed(gap, backup.stop));
        let end = End { reach, gap, is_trimmed, tail, archived_unix_ms };
        let last = tail.last_record.filter(|at| *at >= backup.stop);
        let nearest = last.map_or(TargetPoint::Backup, TargetPoint::Lsn);
        let (goal, shortfall) = match end.position_of(&located) {
            Position::Within => (moment.goal.clone(), None),
            Position::AtEnd => {
                // An archiver that lagged has written old WAL at a later time.
                let is_assumed =
                    matches!(located, TargetPoint::Time(_)) && moment.archived_unix_ms.is_none();
                let last = tail.last_commit_us.map_or(backup.ended_unix_ms, |at| at / 1000);
                let note = format!(
                    "the repository has no commit after {}; if its archiver was behind, commits up to the target are missing",
                    show_time(last)
                );
                (nearest, is_assumed.then_some(note))
            }
            Position::Beyond => {
                let later = on_history().find(|later| {
                    coverage.reach(later.start, &history) > reach
                        && later.stop <= coverage.reach(later.start, &history)
                });
                let why = end.describe(&nearest, &backup, later);
                if !moment.stop_at_gap {
                    return Err(Error::Unreachable(format!(
                        "{why}. Add --stop-at-gap to restore to that point"
                    )));
                }
                (
                    if located == TargetPoint::Latest { TargetPoint::Latest } else { nearest },
                    Some(why),
                )
            }
        };
        let last_record = last.filter(|_| goal == TargetPoint::Latest);
        Ok(Self { backup, history, goal, located, last_record, shortfall, substitution })
    }
}

/// The end of the WAL that follows a backup without a gap.
struct End {
    reach: Lsn,
    /// The range that is missing there.
    gap: Option<(Lsn, Lsn)>,
    /// Whether retention has removed that range.
    is_trimmed: bool,
    tail: Tail,
    /// Without a gap, no commit up to this time is missing, ms since 1970.
    archived_unix_ms: u64,
}

/// Where a target lies relative to the end of the WAL.
#[derive(Debug, PartialEq, Eq)]
enum Position {
    /// The server will find it.
    Within,
    /// All archived WAL precedes it, and nothing is missing. The server would never find it.
    AtEnd,
    /// WAL before it is missing, or may be.
    Beyond,
}

impl End {
    fn position_of(&self, goal: &TargetPoint) -> Position {
        match goal {
            TargetPoint::Latest if self.gap.is_some() => Position::Beyond,
            TargetPoint::Lsn(at) if *at > self.reach => Position::Beyond,
            TargetPoint::Lsn(at) if Some(*at) > self.tail.last_record => Position::AtEnd,
            TargetPoint::Time(at) if Some(at.saturating_mul(1000)) >= self.tail.last_commit_us => {
                match self.gap.is_none() && *at <= self.archived_unix_ms {
                    true => Position::AtEnd,
                    false => Position::Beyond,
                }
            }
            _ => Position::Within,
        }
    }

    fn describe(&self, nearest: &TargetPoint, backup: &Backup, later: Option<&Backup>) -> String {
        let mut text = match self.gap {
            Some(_) if self.is_trimmed => format!(
                "backup {} is older than the recovery window, so retention has removed the WAL after it",
                backup.id
            ),
            Some((from, to)) => format!("WAL from {from} to {to} is missing in the repository"),
            None => format!(
                "the archived WAL goes up to {} only, which is before the target",
                self.reach
            ),
        };
        if let Some(later) = later {
            let from = show_time(later.ended_unix_ms.next_multiple_of(1000));
            text += &format!("; backup {} restores the time from {from} on", later.id);
        }
        text += &match nearest {
            TargetPoint::Lsn(at) => format!(". The nearest reachable point is --to-lsn {at}"),
            _ => format!(". The nearest reachable point is --backup {} --to-backup", backup.id),
        };
        if let Some(at) = self.tail.last_commit_us {
            text += &format!(", with the last commit at {}", show_time(at / 1000));
        }
        text
    }
}

/// Refuses a target that cannot be reached. It does not search for a restore point or a
/// transaction.
pub(crate) async fn check_recovery_target(
    repository: &Repository,
    moment: &RecoveryTarget,
) -> Result<Option<Backup>> {
    let (backups, coverage, history) = known(repository, moment).await?;
    RecoveryPlan::plan(moment, moment.goal.clone(), repository, (&backups, &coverage, history))
        .await
        .map(|plan| (backups.len() == 1 || !needs_locating(&moment.goal)).then_some(plan.backup))
}

/// The candidate backups, the WAL coverage, and the history to follow.
async fn known(
    repository: &Repository,
    moment: &RecoveryTarget,
) -> Result<(Vec<Backup>, Coverage, History)> {
    moment.goal.check_engine(sempre_model::Engine::Postgresql).map_err(Error::Unreachable)?;
    // `latest` does not name a backup, because the history determines which one is the latest.
    let named = moment.backup.as_deref().filter(|name| *name != "latest");
    let backups = match named {
        Some(name) => vec![repository.backup(name).await?],
        None => repository.backups().await?,
    };
    let coverage = Coverage::for_backups(repository, &backups).await?;
    let history = match (moment.timeline, named.and(backups.first())) {
        (Some(timeline), _) => {
            let history = coverage.histories.get(&timeline).cloned();
            history.filter(|_| coverage.last(timeline).is_some()).ok_or_else(|| {
                Error::Unreachable(format!("timeline {timeline} is not in the repository"))
            })?
        }
        // A named backup implies the history that continues it.
        (None, Some(backup)) => coverage.newest_from(backup.timeline, backup.stop),
        (None, None) => coverage.newest()?,
    };
    Ok((backups, coverage, history))
}

/// Explains PostgreSQL's "recovery ended before configured recovery target was reached".
pub(crate) fn explain(error: Error, goal: &TargetPoint, backup: &Backup) -> Error {
    match &error {
        Error::Replay { log, .. } if log.contains(TARGET_NOT_REACHED) => {}
        _ => return error,
    }
    Error::Unreachable(format!(
        "{goal:?} was not found in the WAL after backup {}: if it precedes that backup, name an earlier one (--backup)",
        backup.id
    ))
}

#[cfg(test)]
mod tests {
    use super::{Position::*, *};

    #[test]
    fn goal_after_the_last_commit_is_reachable_only_if_nothing_can_be_missing() {
        let tail =
            Tail { last_record: Some(Lsn(90)), last_commit_us: Some(5_000_400), ..Tail::default() };
        let whole =
            End { reach: Lsn(100), gap: None, is_trimmed: false, tail, archived_unix_ms: 8_000 };
        let with_gap = End { gap: Some((Lsn(100), Lsn(200))), ..whole };
        for (goal, expected) in [
            (TargetPoint::Latest, [Within, Beyond]),
            (TargetPoint::Time(5_000), [Within, Within]),
            (TargetPoint::Time(5_001), [AtEnd, Beyond]),
            (TargetPoint::Time(8_001), [Beyond, Beyond]),
            (TargetPoint::Lsn(Lsn(90)), [Within, Within]),
            (TargetPoint::Lsn(Lsn(100)), [AtEnd, AtEnd]),
            (TargetPoint::Lsn(Lsn(101)), [Beyond, Beyond]),
        ] {
            assert_eq!([&whole, &with_gap].map(|end| end.position_of(&goal)), expected, "{goal:?}");
        }
    }
}
