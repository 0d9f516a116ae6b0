//! Chooses the base backup of a restore, and the last transaction to apply.

use crate::{Commit, Configuration, Label, Piece, Replay, Scan, Scanned, history::Point, log::Log};
use sempre_backup::{Backup, Repository, Restored};
use sempre_backup_jobs::{Error, LogCoverage, Recovered, Result, damage_note, show_time};
use sempre_model::{
    Lsn, Timeline,
    backup::{RecoveryTarget, TargetPoint},
};
use std::time::Duration;

/// What a restore applies. The log up to its end was read and verified once.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The base backup.
    pub backup: Backup,
    /// The backup's position in the log.
    pub label: Label,
    /// The last transaction of the restored data.
    pub end: Commit,
    /// The first transaction that a target time excludes.
    pub excluded: Option<Commit>,
    /// The number of transactions to apply.
    pub transactions: u64,
    /// The size of their bodies.
    pub bytes: u64,
    /// The configuration at the target, if the repository has it.
    pub configuration: Option<Configuration>,
    /// What the user must know about the result, one fact each.
    pub notes: Vec<String>,
    /// The note on values that the replay could not reproduce.
    pub inexact_note: Option<String>,
    log: Log,
    offset: Lsn,
}

/// The condition that ends the replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Until {
    End,
    Offset(Lsn),
    Time(u64),
    /// The last oplog timestamp to include.
    Position(Lsn),
}

pub(crate) fn no_backup() -> Error {
    Error::Refused(
        "the repository has no backup that leads to its newest timeline. Run `sempre backup run`"
            .into(),
    )
}

impl Plan {
    /// Makes the plan, or refuses a target that the repository cannot reach.
    pub async fn to(repository: &Repository, moment: &RecoveryTarget) -> Result<Self> {
        let (log, mut backup, until) = choose(repository, moment).await?;
        let mut notes = Vec::new();
        if let Some(intact) = substitute(&log, moment, &backup).await? {
            notes.push(damage_note(&backup, &intact));
            backup = intact;
        }
        let label = Label::of(&backup)?;
        let mut plan = Self {
            end: label.start.clone(),
            offset: backup.start,
            excluded: None,
            transactions: 0,
            bytes: 0,
            configuration: None,
            notes,
            inexact_note: None,
            backup,
            label,
            log,
        };
        let gap = plan.read(until).await?;
        plan.check_end(moment, until, gap)?;
        let unix_ms = match moment.goal {
            TargetPoint::Latest => u64::MAX,
            TargetPoint::Time(unix_ms) => unix_ms,
            _ => plan.end.unix_ms.max(plan.backup.ended_unix_ms),
        };
        plan.configuration = Configuration::at(repository, unix_ms).await?;
        Ok(plan)
    }

    /// Refuses a target that no backup leads to. It reads only the log that it needs to find a
    /// transaction. Returns the backup that a restore would use.
    pub async fn check(repository: &Repository, moment: &RecoveryTarget) -> Result<Backup> {
        let (log, backup, _) = choose(repository, moment).await?;
        Ok(substitute(&log, moment, &backup).await?.unwrap_or(backup))
    }

    /// Reads the transactions to apply. The backup may have some of those up to `label.stop`.
    pub fn replay(&self) -> Replay {
        Replay { scan: Scan::new(self.log.clone(), self.backup.start), end: self.offset }
    }

    /// The timeline that the plan follows.
    pub fn timeline(&self) -> Timeline {
        self.log.history.last().timeline
    }

    /// The result of a restore that has carried out the plan.
    pub fn recovered(
        self,
        files: Restored,
        files_took: Duration,
        replay_took: Duration,
    ) -> Recovered {
        Recovered {
            timeline: self.timeline(),
            end: self.end.lsn,
            settings: self.configuration.map(|saved| saved.cluster),
            notes: self.notes,
            inexact_note: self.inexact_note,
            isolation_note: None,
            backup: self.backup,
            files,
            files_took,
            replay_took,
        }
    }

    /// Moves the end forward until the condition holds. Returns the gap that stopped it earlier.
    async fn read(&mut self, until: Until) -> Result<Option<String>> {
        let (mut scan, mut bytes) = (Scan::new(self.log.clone(), self.backup.start), 0);
        while !self.has_reached(until) {
            let commit = match scan.next().await? {
                None => break,
                Some(Scanned::Gap(why)) => return Ok(Some(why)),
                Some(Scanned::Piece(Piece::Commit(commit))) => commit,
                Some(Scanned::Piece(Piece::Data(data))) => {
                    bytes += data.len() as u64;
                    continue;
                }
            };
            let Point { offset, commit, .. } = scan.point(commit);
            let is_later = match until {
                Until::End => false,
                Until::Offset(last) => offset > last,
                Until::Time(unix_ms) => commit.unix_ms > unix_ms,
                Until::Position(last) => commit.lsn > last,
            };
            if is_later && offset > self.backup.stop {
                self.excluded = Some(commit);
                break;
            }
            (self.end, self.offset, self.bytes) = (commit, offset, bytes);
            self.transactions += 1;
        }
        Ok(None)
    }

    fn has_reached(&self, until: Until) -> bool {
        self.offset >= self.backup.stop
            && match until {
                Until::Offset(last) => self.offset >= last,
                Until::Position(last) => self.end.lsn >= last,
                Until::End | Until::Time(_) => false,
            }
    }

    /// Refuses a plan that ends before its target, unless the user accepts that.
    fn check_end(
        &mut self,
        moment: &RecoveryTarget,
        until: Until,
        gap: Option<String>,
    ) -> Result<()> {
        if self.offset < self.backup.stop {
            let why = gap.unwrap_or_else(|| "the end of the log is missing".to_owned());
            return Err(Error::Refused(format!(
                "backup {} cannot be restored, because it needs a part of the log: {why}",
                self.backup.id
            )));
        }
        if self.excluded.is_some() || self.has_reached(until) {
            return Ok(());
        }
        let last = format!("the commit of {}", show_time(self.end.unix_ms));
        let archived = moment.archived_unix_ms.unwrap_or_else(|| self.log.written_unix_ms());
        let why = match (gap, until) {
            (Some(_), _) if self.offset < self.log.list.trimmed => format!(
                "backup {} is older than the recovery window, so retention has removed the log after {last}",
                self.backup.id
            ),
            (Some(gap), _) => format!("the log can be restored only up to {last}: {gap}"),
            (None, Until::End) => return Ok(()),
            (None, Until::Time(unix_ms)) if unix_ms <= archived => {
                if moment.archived_unix_ms.is_none() {
                    self.notes.push(format!(
                        "the repository ends with {last}; if its archiver was behind, commits up to the target are missing"
                    ));
                }
                return Ok(());
            }
            (None, _) => format!("the target is after the end of the archived log, {last}"),
        };
        if !moment.stop_at_gap {
            return Err(Error::Refused(format!(
                "{why}. Add --stop-at-gap to restore to that point"
            )));
        }
        self.notes.push(why);
        Ok(())
    }
}

/// The log, the backup to start from, and the end of the replay.
async fn choose(repository: &Repository, moment: &RecoveryTarget) -> Result<(Log, Backup, Until)> {
    moment.goal.check_engine(repository.identity().engine).map_err(Error::Refused)?;
    let named = match &moment.backup {
        Some(name) => Some(repository.backup(name).await?),
        None => None,
    };
    // The end of a backup is the same on every history, also on one that was abandoned.
    let own = named.as_ref().filter(|_| moment.goal == TargetPoint::Backup).map(|b| b.timeline);
    let log = Log::open(repository, moment.timeline.or(own)).await?.ok_or_else(no_backup)?;
    let mut backups = match named {
        Some(backup) if !log.history.includes(&backup) => {
            return Err(Error::Refused(format!(
                "backup {} has transactions that a failover or a restore discarded. Add --timeline {} to restore them",
                backup.id, backup.timeline
            )));
        }
        Some(backup) => vec![backup],
        None => repository.backups().await?,
    };
    backups.retain(|backup| log.history.includes(backup));
    let oldest = backups.first().cloned().ok_or_else(no_backup)?;
    let until = resolve(&log, &moment.goal, backups.last().unwrap_or(&oldest)).await?;
    let precedes = |backup: &Backup| match until {
        Until::End => true,
        Until::Offset(offset) => backup.stop <= offset,
        Until::Time(unix_ms) => backup.ended_unix_ms <= unix_ms,
        Until::Position(lsn) => Label::of(backup).is_ok_and(|label| label.stop.lsn <= lsn),
    };
    let backup = backups.into_iter().rfind(precedes).ok_or_else(|| {
        let which = if moment.backup.is_some() { "backup" } else { "the first backup," };
        Error::Refused(format!(
            "the target is before the end of {which} {} ({}). Choose a target that `sempre backup list` shows as restorable",
            oldest.id,
            show_time(oldest.ended_unix_ms)
        ))
    })?;
    Ok((log, backup, until))
}

/// If the chosen backup is damaged, the newest intact one whose log leads to it.
async fn substitute(log: &Log, moment: &RecoveryTarget, chosen: &Backup) -> Result<Option<Backup>> {
    let damaged = log.repository.known_damage().await?.backups;
    if moment.backup.is_some() || !damaged.contains(&chosen.id) {
        return Ok(None);
    }
    let backups = log.repository.backups().await?;
    let coverage = crate::Coverage::read(&log.repository, &backups).await?;
    Ok(backups.into_iter().rfind(|backup| {
        let leads = (backup.stop..=coverage.end_after(backup)).contains(&chosen.stop);
        leads && log.history.includes(backup) && !damaged.contains(&backup.id)
    }))
}

async fn resolve(log: &Log, goal: &TargetPoint, newest: &Backup) -> Result<Until> {
    let timestamp = |seconds: u32, counter: u32| u64::from(seconds) << 32 | u64::from(counter);
    Ok(match goal {
        TargetPoint::Backup => Until::Offset(newest.stop),
        TargetPoint::Time(unix_ms) => Until::Time(*unix_ms),
        TargetPoint::Oplog(seconds, counter) => Until::Position(Lsn(timestamp(*seconds, *counter))),
        TargetPoint::BeforeOplog(seconds, counter) => {
            Until::Position(Lsn(timestamp(*seconds, *counter).saturating_sub(1)))
        }
        TargetPoint::Gtid(gtid) => Until::Offset(find(log, gtid).await?),
        // A backup that ends with the transaction has the same offset, and must not be chosen.
        TargetPoint::BeforeGtid(gtid) => Until::Offset(Lsn(find(log, gtid).await?.0 - 1)),
        _ => Until::End,
    })
}

/// The offset at which a transaction ends.
async fn find(log: &Log, gtid: &str) -> Result<Lsn> {
    let id = gtid.trim().to_lowercase();
    // The start of a span repeats the transaction before it.
    let is_start = |point: &Point| log.history.spans.iter().any(|span| span.begin == point.offset);
    let is_wanted = |point: &Point| point.commit.id == id && !is_start(point);
    match log.last_where(Lsn::MAX, &is_wanted).await? {
        Some(point) => Ok(point.offset),
        None => Err(Error::Refused(format!(
            "the archived log of timeline {} has no transaction `{gtid}`. Name one GTID, as `sempre backup find` prints it",
            log.history.last().timeline
        ))),
    }
}
