//! Pruning: forgets expired backups, then removes unreferenced objects, then removes the log that no
//! backup needs.

use crate::{BackupEngine, Result, engine::newest, unix_ms};
use sempre_backup::{
    Backup, Repository, Retention, Verdict, mass_expiry_refusal, mass_trim_refusal,
    oldest_needed_wal,
};
use sempre_model::{Lsn, Policy, Timeline, retention::Rules};

/// The retention rules of a copy. Without rules of its own, it keeps everything.
pub fn retention_of_copy(policy: &Policy, name: &str) -> Retention {
    own_rules(policy, policy.own_retention(&[name]).unwrap_or_default())
}

fn own_rules(policy: &Policy, Rules { counts, window_ms }: Rules) -> Retention {
    let [last, hourly, daily, weekly, monthly, yearly] = counts;
    Retention {
        last,
        hourly,
        daily,
        weekly,
        monthly,
        yearly,
        window_ms,
        old_wal: policy.backup_old_wal,
        time_zone: policy.schedule_time_zone.clone(),
    }
}

/// The retention rules of the first of `names` that has its own, or else the general ones.
pub fn retention(policy: &Policy, names: &[&str]) -> Retention {
    if let Some(rules) = policy.own_retention(names) {
        return own_rules(policy, rules);
    }
    Retention {
        last: policy.backup_keep_last,
        hourly: policy.backup_keep_hourly,
        daily: policy.backup_keep_daily,
        weekly: policy.backup_keep_weekly,
        monthly: policy.backup_keep_monthly,
        yearly: policy.backup_keep_yearly,
        window_ms: policy.backup_window_ms,
        old_wal: policy.backup_old_wal,
        time_zone: policy.schedule_time_zone.clone(),
    }
}

/// The result of pruning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// The IDs of the forgotten backups.
    pub backups: Vec<String>,
    /// The size of the unreferenced packs and file lists that were removed.
    pub bytes: u64,
    /// The number of removed WAL segments.
    pub wal_segments: usize,
    /// The number of objects that the store does not yet allow to be removed.
    pub too_early: usize,
    /// The reasons why possibly unreferenced objects were kept.
    pub blocked: Vec<String>,
    /// What the mass-deletion guard has refused.
    pub refusal: Option<String>,
    /// The number of backups that remain.
    pub remaining: u32,
}

/// Whether retention may expire many backups in one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MassDeletion {
    /// No operator has confirmed it.
    Refused,
    /// An operator has confirmed it.
    Confirmed,
}

/// Returns the verdict that [`prune`] would reach on each backup. It changes nothing.
pub async fn plan_prune(
    engine: &dyn BackupEngine,
    repository: &Repository,
    rules: &Retention,
    current: Option<Timeline>,
) -> Result<Vec<Verdict>> {
    let backups = repository.backups().await?;
    // Backups of an abandoned history must not displace those that lead to the current timeline.
    let coverage = engine.coverage(repository, newest(&backups)).await?;
    let abandoned = coverage.abandoned(&backups, current)?;
    Ok(repository.plan_retention(rules, &abandoned, unix_ms()).await?)
}

/// The IDs of the kept backups that keep only the log that makes them consistent.
pub fn backups_without_window(
    repository: &Repository,
    rules: &Retention,
    plan: &[Verdict],
) -> Vec<String> {
    // The plan is ordered oldest first, and the window has every backup after its first one.
    let old = plan.iter().take_while(|verdict| !rules.is_in_window(verdict));
    let old = old.filter(|verdict| verdict.is_kept() && repository.removes_old_wal(rules));
    old.map(|verdict| verdict.id.clone()).collect()
}

/// Removes what the rules do not retain. `current` is the primary's timeline, if it is known.
pub async fn prune(
    engine: &dyn BackupEngine,
    repository: &Repository,
    rules: &Retention,
    current: Option<Timeline>,
    mass_deletion: MassDeletion,
) -> Result<Pruned> {
    repository.expect_owner().await?;
    let plan = plan_prune(engine, repository, rules, current).await?;
    let mut pruned = expire(repository, plan.clone(), mass_deletion).await?;
    let (backups, old) =
        (repository.backups().await?, backups_without_window(repository, rules, &plan));
    if mass_deletion == MassDeletion::Refused && pruned.refusal.is_none() && !old.is_empty() {
        pruned.refusal = window_refusal(&backups, &old, repository.trimmed_before().await?);
    }
    // Rules that the mass-deletion guard has refused do not shorten the window.
    let is_old = |backup: &Backup| pruned.refusal.is_none() && old.contains(&backup.id);
    let (old, kept): (Vec<_>, Vec<_>) = backups.into_iter().partition(is_old);
    // A backup in progress may need WAL from before its announcement, so none is removed meanwhile.
    let writers: Vec<Option<Lsn>> =
        if repository.has_live_writers().await? { vec![None] } else { Vec::new() };
    pruned.wal_segments = match (oldest_needed_wal(&kept, &writers), kept.last()) {
        (Some(oldest), Some(newest)) => {
            repository.trim_wal_except(oldest, &old, newest.wal_segment_bytes).await?
        }
        _ => 0,
    };
    if let Err(error) = repository.take_inventory(unix_ms()).await {
        tracing::warn!("could not store the inventory of the log: {error}");
    }
    repository.fill_reserve().await?;
    Ok(pruned)
}

/// Refuses to remove the log after most of the backups that still have it. `old` are to lose it.
fn window_refusal(backups: &[Backup], old: &[String], trimmed: Lsn) -> Option<String> {
    let in_window = backups.iter().filter(|backup| backup.start >= trimmed);
    let (leaving, staying): (Vec<_>, Vec<_>) = in_window.partition(|b| old.contains(&b.id));
    let begin = staying.iter().map(|backup| backup.start.0).min()?;
    let loses_log = |b: &&&Backup| b.stop.0 / b.wal_segment_bytes + 1 < begin / b.wal_segment_bytes;
    mass_trim_refusal(leaving.iter().filter(loses_log).count(), leaving.len() + staying.len())
}

/// Forgets the backups that the plan does not keep, and removes unreferenced objects.
pub(crate) async fn expire(
    repository: &Repository,
    plan: Vec<Verdict>,
    mass_deletion: MassDeletion,
) -> Result<Pruned> {
    let pruned = forget_expired(repository, plan, mass_deletion).await?;
    let collected = repository.collect(unix_ms()).await?;
    let (bytes, too_early) = (collected.bytes(), collected.too_early);
    Ok(Pruned { bytes, too_early, blocked: collected.blocked, ..pruned })
}

/// Forgets the backups that the plan does not keep, unless the mass-deletion guard refuses that.
pub(crate) async fn forget_expired(
    repository: &Repository,
    mut plan: Vec<Verdict>,
    mass_deletion: MassDeletion,
) -> Result<Pruned> {
    let expired = plan.iter().filter(|verdict| !verdict.is_kept()).count();
    let refusal = match mass_deletion {
        MassDeletion::Refused => mass_expiry_refusal(expired, plan.len()),
        MassDeletion::Confirmed => None,
    };
    if refusal.is_some() {
        plan.clear();
    }
    let backups = repository.apply_retention(&plan).await?;
    let remaining = u32::try_from(repository.backups().await?.len()).unwrap_or(u32::MAX);
    Ok(Pruned { backups, refusal, remaining, ..Pruned::default() })
}
