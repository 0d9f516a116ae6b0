//! One fault under load: cause it, wait until writes go on, end it, wait until the cluster is
//! whole, and check that nothing acknowledged is lost and that two members never took writes.

use crate::{
    client::{self, Target},
    engine::Engine,
    faults::Fault,
    load::{self, Load},
    probe::{self, Acceptance, Probe, Span},
    rig::{self, Rig, wait_until},
    sempre,
};
use anyhow::{Context, Result, bail};
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Acknowledgements of each writer before the fault, so that caches and latencies are warm.
const WARM_ACKS: usize = 50;
/// Deadlines of waiting. Far beyond every aim: a stall is measured, not cut short.
const WARM_DEADLINE: Duration = Duration::from_secs(60);
const WRITES_DEADLINE: Duration = Duration::from_secs(120);
const WHOLE_DEADLINE: Duration = Duration::from_secs(120);
const CONVERGED_DEADLINE: Duration = Duration::from_secs(60);
/// A stall of more than this many times the aim, and [`HOPELESS_MORE`] on top, fails the run: no slow
/// moment of the machine explains it. Less is reported as slow.
const HOPELESS_TIMES: u64 = 3;
const HOPELESS_MORE: u64 = 6_000;
/// The load goes on for so long after the cluster is whole.
const AFTERWARDS: Duration = Duration::from_millis(500);

/// How to run faults.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// What counts as taking a write in the probe.
    pub acceptance: Acceptance,
    /// How many write at once.
    pub writers: usize,
    /// Between an acknowledgement and a writer's next insert.
    pub period: Duration,
    /// Between the insert of a transaction and its COMMIT.
    pub think: Duration,
    /// They use transactions, and retry them in the same session.
    pub transactions: bool,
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
        }
    }
}

/// What came of one run.
#[derive(Clone, Debug, Serialize)]
pub struct Run {
    /// `sempre`, `patroni`.
    pub make: &'static str,
    /// Which fault.
    pub fault: Fault,
    /// The write stall that is the aim, ms; none where there is none.
    pub aim_ms: Option<u64>,
    /// Counts up from 1 over all runs.
    pub number: usize,
    /// What the application saw; none if the run broke off.
    pub load: Option<load::Report>,
    /// From the start of the load to the fault, ms.
    pub fault_at_ms: u64,
    /// From ending the fault until the cluster was whole, ms.
    pub whole_after_ms: u64,
    /// Who took writes when.
    pub writers: Vec<Span>,
    /// The primary before, and after.
    pub primary: (String, String),
    /// What is wrong: empty if the run passed.
    pub failures: Vec<String>,
    /// Why it was not run, if so.
    pub skipped: Option<&'static str>,
}

impl Run {
    fn new(make: &'static str, fault: Fault, group: Option<Engine>, number: usize) -> Self {
        Self {
            make,
            fault,
            aim_ms: fault.stall_target_ms(group),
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

    /// A run of `sempre` that never began, because no cluster formed.
    pub fn broken(fault: Fault, number: usize, error: &anyhow::Error) -> Self {
        Self {
            failures: vec![format!("{error:#}")],
            ..Self::new(sempre::MAKE, fault, None, number)
        }
    }

    /// Of this project, not of something it is compared with.
    pub fn is_ours(&self) -> bool {
        self.make.starts_with(sempre::MAKE)
    }

    fn is_group(&self) -> bool {
        self.make == sempre::GROUP_MAKE
    }

    /// Nothing is wrong with it.
    pub fn passed(&self) -> bool {
        self.failures.is_empty()
    }

    /// It passed, but took longer, or showed clients more errors, than is the aim.
    pub fn missed_aim(&self) -> bool {
        let Some(load) = &self.load else { return false };
        self.aim_ms.is_some_and(|aim| load.stall_ms > aim)
            || self.fault.no_errors_expected() && load.errors > 0
    }
}

/// Causes `fault` once. What goes wrong is in the result, never an error: later runs go on.
pub async fn run(rig: &mut dyn Rig, fault: Fault, number: usize, options: Options) -> Run {
    let mut run =
        Run::new(rig.make(), fault, rig.base().group.then_some(rig.base().engine), number);
    if let Err(error) = attempt(rig, &mut run, options).await {
        run.failures.push(format!("{error:#}"));
    }
    run
}

async fn attempt(rig: &mut dyn Rig, run: &mut Run, options: Options) -> Result<()> {
    let fault = run.fault;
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
    let load_options = load::Options {
        writers: options.writers,
        period: options.period,
        think: options.think,
        transactions: options.transactions,
        ..load::Options::new(rig.endpoint(), &table)
    };
    let load = Load::start(&rig.base().app, load_options).await?;
    let probe = start_probe(rig, options.acceptance);
    let outcome = under_load(rig, run, &load, (&primary, &standby)).await;
    let report = load.finish().await;
    let seen = probe.finish().await?;
    run.writers = seen.spans;
    if options.acceptance != Acceptance::Group {
        run.failures.extend(probe::violations(&run.writers));
    }
    // What went wrong first is the better explanation.
    if let Err(error) = outcome {
        run.failures.insert(0, format!("{error:#}"));
    }
    let report = report?;
    if !seen.rows.is_empty() {
        match probe::lost(&rig.base().app, rig.endpoint(), seen.rows).await {
            Ok(0) => {}
            Ok(lost) => run.failures.push(format!(
                "{lost} rows are lost that a member of the group itself acknowledged"
            )),
            Err(error) => run.failures.push(format!("{error:#}")),
        }
    }
    if report.lost > 0 {
        let (count, rows) = (report.lost, &report.lost_rows);
        run.failures.push(format!("{count} acknowledged rows lost (writer, number): {rows:?}"));
    }
    if report.wrong_answers > 0 {
        let (count, rows) = (report.wrong_answers, &report.wrong_rows);
        run.failures.push(format!(
            "{count} rows are there that clients were told are rolled back (SQLSTATE 40001; writer, number): {rows:?}"
        ));
    }
    if report.duplicates > 0 {
        run.failures.push(format!("{} rows are there twice", report.duplicates));
    }
    if fault.no_errors_expected() && run.is_ours() && report.errors + report.sessions_cut > 0 {
        let (errors, cut, first) = (report.errors, report.sessions_cut, &report.first_errors);
        run.failures.push(format!(
            "clients noticed a planned switchover: {errors} errors, {cut} sessions cut: {first:?}"
        ));
    } else if run.is_ours() && !rig.base().group {
        run.failures.extend(not_carried(rig.base().engine, options.transactions, &report));
    }
    run.failures.extend(hopeless(run.aim_ms, report.stall_ms).filter(|_| run.is_ours()));
    run.load = Some(report);
    if run.passed() {
        converged(rig, &table).await?;
        run.primary.1 = rig::wait_whole(rig, WHOLE_DEADLINE).await?;
    }
    // A group and `fast_promotion` replace a silent primary without waiting for its lease.
    let waits_for_lease = options.acceptance == Acceptance::Local;
    if run.is_ours() && fault.is_transient() && (waits_for_lease || fault == Fault::AgentRestarted)
    {
        let effects = side_effects(run, (database, rig::database_pid(rig.base(), &primary)));
        run.failures.extend(effects);
    }
    Ok(())
}

/// The effects that a transient fault must not have. `database` is the main process on the
/// original primary before and after the fault.
fn side_effects(run: &Run, database: (Option<u32>, Option<u32>)) -> Vec<String> {
    let (before, after) = &run.primary;
    let mut failures = Vec::new();
    let changed = !after.is_empty() && after != before;
    // The probe also sees a primary that changed and changed back.
    let other_writer = run.writers.iter().any(|span| span.member != *before);
    if !run.is_group() && other_writer || changed {
        failures.push(format!("the primary changed from {before}"));
    }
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

/// What routing does not spare clients and has to, whatever the fault: it runs beside them, where none
/// reaches it. In groups a lost network may end sessions. What became of COMMITs is a matter of the runs whose writers
/// all use `transactions`.
fn not_carried(engine: Engine, transactions: bool, report: &load::Report) -> Vec<String> {
    let (cut, unknown, first) = (report.sessions_cut, report.unknown_commits, &report.first_errors);
    let mut failures = Vec::new();
    if cut > 0 {
        failures.push(format!("{cut} sessions cut that routing should have carried: {first:?}"));
    }
    if unknown > 0 && transactions && engine == Engine::Postgresql {
        failures.push(format!(
            "what became of {unknown} COMMITs was not found out (SQLSTATE 08007): {first:?}"
        ));
    }
    failures
}

/// Why a stall cannot be called slow any more, if so.
fn hopeless(aim_ms: Option<u64>, stall_ms: u64) -> Option<String> {
    let aim = aim_ms?;
    let most = aim * HOPELESS_TIMES + HOPELESS_MORE;
    (stall_ms > most)
        .then(|| format!("writes stalled for {stall_ms} ms; the aim is {aim}, the limit {most}"))
}

fn start_probe(rig: &dyn Rig, acceptance: Acceptance) -> Probe {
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
    let injected = Instant::now();
    run.fault_at_ms = millis(injected - load.began());
    fault.inject(rig, primary, standby).await.context("could not cause the fault")?;
    let lasted = injected + fault.lasts();
    // The fault still lasts: only what ends it by itself is over.
    let gone_on = wait_until("writes went on under the fault", WRITES_DEADLINE, async || {
        load.all_written_since(lasted)
    })
    .await
    .with_context(|| last_error(load));
    let healed = Instant::now();
    fault.heal(rig, primary, standby).await.context("could not end the fault")?;
    gone_on?;
    rig::wait_whole(rig, WHOLE_DEADLINE).await.context("after the fault")?;
    run.whole_after_ms = millis(healed.elapsed());
    sleep(AFTERWARDS).await;
    let whole = Instant::now();
    wait_until("writes went on when all was whole", WRITES_DEADLINE, async || {
        load.all_written_since(whole)
    })
    .await
    .with_context(|| last_error(load))
}

fn last_error(load: &Load) -> String {
    format!("last error of a writer: {}", load.last_error().unwrap_or_else(|| "none".into()))
}

/// Waits until all members have the same rows.
async fn converged(rig: &dyn Rig, table: &str) -> Result<()> {
    let end = Instant::now() + CONVERGED_DEADLINE;
    loop {
        let mut counts = Vec::new();
        for (host, station) in &rig.base().stations {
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

async fn count(target: Target, table: String) -> Result<Option<String>> {
    let mut session = target.connect("lab-count", Duration::from_secs(2)).await?;
    session.value(&format!("select count(*) from {table}")).await
}

fn millis(duration: Duration) -> u64 {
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
