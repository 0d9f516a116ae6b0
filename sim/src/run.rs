//! Running one seed, or many.

use crate::{
    clock::MS,
    oracle::Violation,
    scenario::{Bug, Scenario},
    stats::Stats,
    threads::run_all,
    world::World,
};

/// The time limit for recovery after the last fault, in simulated ms. It allows for the startup
/// grace period, a clone, and retries with backoff.
const HEAL_WITHIN_MS: u64 = 90_000;
/// Events in one run; more is an endless loop.
const EVENTS_MAX: u64 = 20_000_000;

/// How a run ended.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The first violation.
    pub violation: Option<Violation>,
    /// The hash of its trace.
    pub hash: u64,
    /// Counts.
    pub stats: Stats,
    /// The newest lines of the trace.
    pub newest: Vec<String>,
}

/// Runs one seed. `print`: the trace goes to standard output.
pub fn run(seed: u64, bug: Option<Bug>, print: bool) -> Outcome {
    run_scenario(Scenario::new(seed, bug), print)
}

/// Runs one scenario.
pub fn run_scenario(scenario: Scenario, print: bool) -> Outcome {
    let seed = scenario.seed;
    let mut world = World::new(scenario, print);
    let mut next_look = 0;
    loop {
        world.stats.events += 1;
        if !world.step() || world.oracle.violation.is_some() {
            break;
        }
        if world.storm || world.now < next_look {
            continue;
        }
        next_look = world.now + 200 * MS;
        let Err(missing) = world.recovered() else { break };
        let healing_ms = (world.now - world.healing_since()) / MS;
        if healing_ms > HEAL_WITHIN_MS || world.stats.events > EVENTS_MAX {
            let why = world.why_not();
            world.violated(
                "heals",
                format!("{healing_ms} ms after all faults ended: {missing}; {why}"),
            );
        }
    }
    world.stats.simulated_ms = world.now_ms();
    Outcome {
        seed,
        violation: world.oracle.violation.clone(),
        hash: world.trace.hash(),
        newest: world.trace.newest(),
        stats: world.stats,
    }
}

/// Runs `count` seeds from `from`; see [`run_these`].
pub fn run_many(
    from: u64,
    count: u64,
    threads: usize,
    bug: Option<Bug>,
    done: impl FnMut(Outcome) -> bool,
) {
    run_these(from..from + count, threads, bug, done);
}

/// Like [`run_these`], with a pair of sites for each seed.
pub fn run_sites(
    seeds: impl Iterator<Item = u64> + Send,
    threads: usize,
    bug: Option<Bug>,
    done: impl FnMut(Outcome) -> bool,
) {
    run_all(seeds, threads, |seed| run_scenario(Scenario::with_sites(seed, bug), false), done);
}

/// Like [`run_these`], with two voters and a tie-breaker.
pub fn run_tie_breaker(
    seeds: impl Iterator<Item = u64> + Send,
    threads: usize,
    bug: Option<Bug>,
    done: impl FnMut(Outcome) -> bool,
) {
    run_all(
        seeds,
        threads,
        |seed| run_scenario(Scenario::with_tie_breaker(seed, bug), false),
        done,
    );
}

/// Like [`run_these`], with requests for all long operations.
pub fn run_operations(
    seeds: impl Iterator<Item = u64> + Send,
    threads: usize,
    done: impl FnMut(Outcome) -> bool,
) {
    run_all(seeds, threads, |seed| run_scenario(Scenario::with_operations(seed), false), done);
}

/// Runs `seeds` on `threads` threads. `done` is called after each, in any order, and stops the run
/// by returning false.
pub fn run_these(
    seeds: impl Iterator<Item = u64> + Send,
    threads: usize,
    bug: Option<Bug>,
    done: impl FnMut(Outcome) -> bool,
) {
    run_all(seeds, threads, |seed| run(seed, bug, false), done);
}
