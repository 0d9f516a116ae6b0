//! Runs one fault under load: injects it, waits for writes to resume, heals it, and waits for a
//! healthy cluster. Then checks for lost commits and split brain.

use crate::{
    client::{self, Target},
    disk_faults::{LOG_FROZEN, Volume},
    engine::Engine,
    faults::Fault,
    load::{self, Load},
    mongodb,
    probe::{self, Acceptance, Probe, Span},
    report,
    rig::{self, Rig, wait_until},
    sempre, status_check,
};
use anyhow::{Context, Result, bail};
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Acknowledgements of each writer before the fault, so that caches and latencies are warm.
const WARM_ACKS: usize = 50;
/// The deadlines are far above every target, so that a stall is measured and not cut short.
const WARM_DEADLINE: Duration = Duration::from_secs(60);
const WRITES_DEADLINE: Duration = Duration::from_secs(120);
const WHOLE_DEADLINE: Duration = Duration::from_secs(120);
const CONVERGED_DEADLINE: Duration = Duration::from_secs(60);
/// A stall above this multiple of the target plus [`STALL_LIMIT_EXTRA_MS`] fails a benchmark.
/// A shorter overrun is reported as slow.
const STALL_LIMIT_FACTOR: u64 = 3;
const STALL_LIMIT_EXTRA_MS: u64 = 6_000;
/// How much longer than a hung database a hung log disk may stall writes.
const LOG_FROZEN_EXTRA_MS: u64 = 3_000;
/// How long the load continues after the cluster is healthy.
const AFTERWARDS: Duration = Duration::from_millis(500);

/// The options of a run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The probe's definition of an accepted write.
    pub acceptance: Acceptance,
    /// The number of concurrent writers.
    pub writers: usize,
    /// The pause between an acknowledgement and a writer's next insert.
    pub period: Duration,
    /// The pause between the insert of a transaction and its COMMIT.
    pub think: Duration,
    /// All writers use transactions and retry them in the same session.
    pub transactions: bool,
    /// A stall far above the target fails the run. That verdict depends on the machine.
    pub limits_stall: bool,
}

impl Options {
    /// Four writers of single statements.
    pub fn new(acceptance: Acceptance) -> Self {
        Self {
            acceptance,
            writers: 4,
            period: load::PERIOD,
            think: Duration::ZERO,
            transactions: false,
            limits_stall: true,
        }
    }
}

/// The result of one run.
#[derive(Clone, Debug, Serialize)]
pub struct Run {
    /// The product, such as `sempre` or `patroni`.
    pub make: &'static str,
    /// The fault.
    pub fault: Fault,
    /// The write stall target, if there is one.
    pub aim_ms: Option<u64>,
    /// Counts up from 1 over all runs.
    pub number: usize,
    /// The workload's report; `None` if the run was aborted.
    pub load: Option<load::Report>,
    /// From the start of the load to the fault, ms.
    pub fault_at_ms: u64,
    /// The time from healing the fault until the cluster was healthy.
    pub whole_after_ms: u64,
    /// The periods in which each member accepted writes.
    pub writers: Vec<Span>,
    /// The primary before, and after.
    pub primary: (String, String),
    /// The failed checks; empty if the run passed.
    pub failures: Vec<String>,
    /// Why it was not run, if so.
    pub skipped: Option<&'static str>,
}

impl Run {
    fn new(make: &'static str, fault: Fault, aim_ms: Option<u64>, number: usize) -> Self {
        Self {
            make,
            fault,
            aim_ms,
            number,
            load: None,
            fault_at_ms: 0,
            whole_after_ms: 0,
            writers: Vec::new(),
            primary: Default::default(),
            failures: Vec::new(),
            skipped: None,
        }
    }

    /// A run of `sempre` that could not start because no cluster formed.
    pub fn broken(fault: Fault, number: usize, error: &anyhow::Error) -> Self {
        Self {
            failures: vec![format!("{error:#}")],
            ..Self::new(sempre::MAKE, fault, None, number)
        }
    }

    /// Whether the run tested sempre and not a comparison product.
    pub fn is_ours(&self) -> bool {
        self.make.starts_with(sempre::MAKE)
    }

    fn is_group(&self) -> bool {
        self.make == sempre::GROUP_MAKE
    }

    /// Whether all checks passed.
    pub fn passed(&self) -> bool {
        self.failures.is_empty()
    }

    /// Whether the stall or the number of client errors exceeded the target.
    pub fn missed_aim(&self) -> bool {
        let Some(load) = &self.load else { return false };
        self.aim_ms.is_some_and(|aim| load.stall_ms > aim)
            || self.fault.no_errors_expected() && load.errors > 0
    }

    /// Fails a run with a hung log disk if it stalled writes much longer than a hung database did
    /// in the `earlier` runs.
    pub fn compare_with_hung_database(&mut self, earlier: &[Run]) {
        let stall_ms = self.load.as_ref().map(|load| load.stall_ms);
        if self.fault == LOG_FROZEN
            && let Some(stall_ms) = stall_ms
            && let Some(hung_ms) = report::median_stall_ms(earlier, Fault::Hung)
            && stall_ms > hung_ms + LOG_FROZEN_EXTRA_MS
        {
            self.failures.push(format!(
                "writes stalled for {stall_ms} ms, and for {hung_ms} ms with a hung database; \
                 the limit is {LOG_FROZEN_EXTRA_MS} ms more"
            ));
        }
    }
}

/// Runs `fault` once. Failures are recorded in the result, so that later runs can continue.
pub async fn run(rig: &mut dyn Rig, fault: Fault, number: usize, options: Options) -> Run {
    let aim_ms = fault.stall_target_ms(rig.base().engine, rig.base().group);
    let mut run = Run::new(rig.make(), fault, aim_ms, number);
    if let Err(error) = attempt(rig, &mut run, options).await {
        run.failures.push(format!("{error:#}"));
    }
    run
}

async fn attempt(rig: &mut dyn Rig, run: &mut Run, options: Options) -> Result<()> {
    let fault = run.fault;
    if matches!(fault, Fault::Disk(disk) if disk.volume == Volume::Log) {
        rig::wait_whole(rig, WHOLE_DEADLINE).await.context("before the fault")?;
        rig.separate_logs().await.context("could not move the logs to their disks")?;
    }
    let primary = rig::wait_whole(rig, WHOLE_DEADLINE).await.context("before the fault")?;
    let standby = rig.base().topology.hosts().iter().find(|h| **h != primary).cloned();
    let standby = standby.context("a cluster of one has no standby")?;
    run.skipped = fault.unsuitable(rig, &primary);
    if run.skipped.is_some() {
        return Ok(());
    }
    run.primary.0.clone_from(&primary);
    let database = rig::database_pid(rig.base(), &primary);
    let table = format!("lab_acks_{}", run.number);
    let is_mongodb = rig.base().engine == Engine::Mongodb;
    let load = start_load(rig, &table, options).await?;
    let probe = start_probe(rig, options.acceptance);
    let outcome = under_load(rig, run, &load, (&primary, &standby)).await;
    let report = load.finish().await;
    let seen = probe.finish().await?;
    run.writers.clone_from(&seen.spans);
    // The earliest failure is the best explanation.
    run.failures.extend(outcome.err().map(|error| format!("{error:#}")));
    run.failures.extend(probe_failures(rig, options.acceptance, seen).await);
    let report = report?;
    run.failures.extend(row_failures(&report));
    if fault.no_errors_expected() && run.is_ours() && report.errors + report.sessions_cut > 0 {
        let (errors, cut, first) = (report.errors, report.sessions_cut, &report.first_errors);
        run.failures.push(format!(
            "clients noticed a planned switchover: {errors} errors, {cut} sessions cut: {first:?}"
        ));
    } else if is_mongodb && run.is_ours() && report.errors > 0 {
        run.failures.push(format!("clients with retryable writes got {} errors", report.errors));
    } else if run.is_ours() && (!rig.base().group || rig.base().engine == Engine::Ndb) {
        run.failures.extend(migration_failures(rig.base().engine, options.transactions, &report));
    }
    if options.limits_stall && run.is_ours() {
        run.failures.extend(excessive_stall(run.aim_ms, report.stall_ms));
    }
    run.load = Some(report);
    if run.passed() {
        match is_mongodb {
            true => mongodb::converged(rig, &table, CONVERGED_DEADLINE).await?,
            false => converged(rig, &table).await?,
        }
        run.primary.1 = rig::wait_whole(rig, WHOLE_DEADLINE).await?;
        rig.compare().await?;
    }
    // A group and `fast_promotion` replace a silent primary without waiting for its lease.
    let waits_for_lease = options.acceptance == Acceptance::Local;
    // A group has no lease to hold, so its primary switches over when its agent stops.
    let holds_lease = fault == Fault::AgentRestarted && !rig.base().group;
    let spares_primary = match is_mongodb {
        true => fault.spares_mongodb_primary(),
        false => fault.is_transient() && (waits_for_lease || holds_lease),
    };
    if run.is_ours() && spares_primary {
        let effects = side_effects(run, (database, rig::database_pid(rig.base(), &primary)));
        run.failures.extend(effects);
    }
    if matches!(fault, Fault::Disk(disk) if disk.keeps_primary()) {
        let changed = change_of_primary(run);
        run.failures.extend(changed);
    }
    Ok(())
}

/// Starts the writers at the rig's endpoint.
pub(crate) async fn start_load(rig: &dyn Rig, table: &str, options: Options) -> Result<Load> {
    let Options { writers, period, think, transactions, .. } = options;
    let (target, table) = (rig.endpoint(), table.to_owned());
    let options = load::Options { target, table, writers, period, think, transactions };
    match rig.base().engine {
        Engine::Mongodb => Load::start_pymongo(rig.base(), &rig.mongodb_uri(None)?, &options),
        _ => Load::start(&rig.base().app, options).await,
    }
}

/// The evidence of a split brain that the probes found.
pub(crate) async fn probe_failures(
    rig: &dyn Rig,
    acceptance: Acceptance,
    seen: probe::Seen,
) -> Vec<String> {
    if acceptance != Acceptance::Group {
        return probe::violations(&seen.spans);
    }
    if seen.rows.is_empty() {
        return Vec::new();
    }
    match probe::lost(&rig.base().app, rig.endpoint(), seen.rows).await {
        Ok(0) => Vec::new(),
        Ok(lost) => vec![format!("{lost} rows that a group member acknowledged are lost")],
        Err(error) => vec![format!("{error:#}")],
    }
}

/// The differences between the stored rows and the answers that the writers got.
pub(crate) fn row_failures(report: &load::Report) -> Vec<String> {
    let mut failures = Vec::new();
    if report.lost > 0 {
        let (count, rows) = (report.lost, &report.lost_rows);
        failures.push(format!("{count} acknowledged rows lost (writer, number): {rows:?}"));
    }
    if report.wrong_answers > 0 {
        let (count, rows) = (report.wrong_answers, &report.wrong_rows);
        failures.push(format!(
            "{count} rows exist that were reported as rolled back (SQLSTATE 40001; writer, number): {rows:?}"
        ));
    }
    if report.duplicates > 0 {
        failures.push(format!("{} rows are duplicated", report.duplicates));
    }
    failures
}

/// The failure for a fault that must leave the primary in place.
fn change_of_primary(run: &Run) -> Option<String> {
    let (before, after) = &run.primary;
    let changed = !after.is_empty() && after != before;
    // The probe also sees a primary that changed and changed back.
    let other_writer = run.writers.iter().any(|span| span.member != *before);
    (!run.is_group() && other_writer || changed)
        .then(|| format!("the primary changed from {before}"))
}

/// The effects that a transient fault must not have. `database` is the main process on the
/// original primary before and after the fault.
fn side_effects(run: &Run, database: (Option<u32>, Option<u32>)) -> Vec<String> {
    let before = &run.primary.0;
    let mut failures = Vec::from_iter(change_of_primary(run));
    if database.0 != database.1 {
        let (old, new) = database;
        failures.push(format!("the database process of {before} changed from {old:?} to {new:?}"));
    }
    if let Some(load) = &run.load
        && load.errors + load.retried + load.sessions_cut > 0
    {
        let (errors, retried, cut) = (load.errors, load.retried, load.sessions_cut);
        failures.push(format!(
            "clients got {errors} errors, retried {retried} transactions and lost {cut} sessions"
        ));
    }
    failures
}

/// Checks what the router must hide from clients under any fault, since it runs on the unaffected
/// application host. Groups are exempt, because a lost network may end their sessions. COMMIT
/// outcomes are checked only if all writers use `transactions`.
fn migration_failures(engine: Engine, transactions: bool, report: &load::Report) -> Vec<String> {
    let (cut, unknown, first) = (report.sessions_cut, report.unknown_commits, &report.first_errors);
    let mut failures = Vec::new();
    if cut > 0 {
        failures
            .push(format!("{cut} sessions cut that the router should have migrated: {first:?}"));
    }
    if unknown > 0 && transactions && engine == Engine::Postgresql {
        failures.push(format!(
            "the outcome of {unknown} COMMITs was not resolved (SQLSTATE 08007): {first:?}"
        ));
    }
    failures
}

/// The failure for a stall that is too long to count as slow.
fn excessive_stall(aim_ms: Option<u64>, stall_ms: u64) -> Option<String> {
    let aim = aim_ms?;
    let most = aim * STALL_LIMIT_FACTOR + STALL_LIMIT_EXTRA_MS;
    (stall_ms > most)
        .then(|| format!("writes stalled for {stall_ms} ms; the target is {aim}, the limit {most}"))
}

pub(crate) fn start_probe(rig: &dyn Rig, acceptance: Acceptance) -> Probe {
    let stations = rig.base().stations.iter().filter(|_| acceptance != Acceptance::Anywhere);
    let members = stations.map(|(host, station)| (host.as_str(), station, rig.direct(host)));
    Probe::start(members, acceptance)
}

async fn under_load(
    rig: &mut dyn Rig,
    run: &mut Run,
    load: &Load,
    (primary, standby): (&str, &str),
) -> Result<()> {
    let fault = run.fault;
    wait_until("each writer wrote before the fault", WARM_DEADLINE, async || {
        load.fewest_acks() >= WARM_ACKS
    })
    .await
    .with_context(|| last_error(load))?;
    run.fault_at_ms = millis(load.began().elapsed());
    let healed = inject_and_heal(rig, fault, (primary, standby), load, fault.lasts()).await?;
    rig::wait_whole(rig, WHOLE_DEADLINE).await.context("after the fault")?;
    run.whole_after_ms = millis(healed.elapsed());
    if let Fault::Disk(disk) = fault {
        disk.wait_until_cleared(rig, disk.host(primary, standby)).await?;
    }
    sleep(AFTERWARDS).await;
    wait_written(load, Instant::now()).await.context("after the recovery")
}

/// Injects a fault, and heals it when it has lasted for `lasts` and writes have resumed. Returns the
/// time at which the healing began.
pub(crate) async fn inject_and_heal(
    rig: &mut dyn Rig,
    fault: Fault,
    (primary, standby): (&str, &str),
    load: &Load,
    lasts: Duration,
) -> Result<Instant> {
    let injected = Instant::now();
    fault.inject(rig, primary, standby).await.context("could not inject the fault")?;
    let reacted = match fault {
        Fault::Disk(disk) => disk.wait_for_reaction(rig, disk.host(primary, standby)).await,
        _ => Ok(()),
    };
    // The fault is still active, unless it heals by itself.
    let is_ours = rig.make().starts_with(sempre::MAKE);
    let resumed = tokio::select! {
        resumed = wait_written(load, Instant::now().max(injected + lasts)) => resumed,
        error = status_check::false_writable(rig.base(), load), if is_ours => Err(error),
    };
    let healed = Instant::now();
    fault.heal(rig, primary, standby).await.context("could not heal the fault")?;
    reacted.and(resumed.context("during the fault")).map(|()| healed)
}

/// Waits until each writer has an acknowledgement for a row that it sent after `since`.
pub(crate) async fn wait_written(load: &Load, since: Instant) -> Result<()> {
    wait_until("each writer has written", WRITES_DEADLINE, async || load.all_written_since(since))
        .await
        .with_context(|| last_error(load))
}

pub(crate) fn last_error(load: &Load) -> String {
    format!("last error of a writer: {}", load.last_error().unwrap_or_else(|| "none".into()))
}

/// Waits until all members have the same rows.
pub(crate) async fn converged(rig: &dyn Rig, table: &str) -> Result<()> {
    let end = Instant::now() + CONVERGED_DEADLINE;
    loop {
        let mut counts = Vec::new();
        for (host, station) in
            rig.base().stations.iter().filter(|(host, _)| rig.base().witness.as_ref() != Some(host))
        {
            let counted = station.run(count(rig.direct(host), table.to_owned())).await;
            counts.push((host, counted.map_err(|error| client::one_line(&error))));
        }
        let first = &counts[0].1;
        if first.is_ok() && counts.iter().all(|(_, counted)| counted == first) {
            return Ok(());
        }
        if Instant::now() > end {
            bail!("members do not have the same rows: {counts:?}");
        }
        sleep(Duration::from_millis(100)).await;
    }
}

pub(crate) async fn count(target: Target, table: String) -> Result<Option<String>> {
    let mut session = target.connect("lab-count", Duration::from_secs(2)).await?;
    session.value(&format!("select count(*) from {table}")).await
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transient_fault_fails_on_new_primary_or_new_database_process() {
        let mut run = Run::new(sempre::MAKE, Fault::HostPaused, None, 1);
        run.primary = ("h1".into(), "h1".into());
        assert!(side_effects(&run, (Some(7), Some(7))).is_empty());
        assert!(side_effects(&run, (Some(7), Some(8)))[0].contains("database process"));
        let (member, timeline, at) = ("h2".into(), "2".into(), (0.0, 1.0));
        run.writers.push(Span { member, timeline, first_ms: at, last_ms: at, writes: 1 });
        assert_eq!(side_effects(&run, (Some(7), Some(7))), ["the primary changed from h1"]);
        run.writers.clear();
        run.primary.1 = "h2".into();
        assert_eq!(side_effects(&run, (Some(7), Some(7))), ["the primary changed from h1"]);
    }
}
