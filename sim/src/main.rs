//! Runs seeds of the simulation. `--seed N --trace` replays one.

use clap::Parser;
use sempre_decide::{group, leader, member};
#[cfg(feature = "raft")]
use sempre_sim::record;
use sempre_sim::{
    Bug, Outcome, Scenario, replica_set, run_operations, run_scenario, run_sites, run_these,
    run_tie_breaker, sites, stats::Stats, tie_breaker,
};
use std::{process::ExitCode, time::Instant};

/// Simulates whole clusters and checks the safety and availability invariants continuously.
#[derive(Parser)]
struct Args {
    /// Run only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Print the full trace of the seed.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Run this many seeds.
    #[arg(long, default_value_t = 2_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// The number of threads. The default is all cores.
    #[arg(long)]
    threads: Option<usize>,
    /// Continue after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Run only seeds with the group topology.
    #[arg(long, conflicts_with = "raft")]
    groups: bool,
    /// Inject a bug, to check that it is detected.
    #[arg(long, conflicts_with = "raft")]
    bug: Option<Bug>,
    /// Simulate only consensus, with the real Raft implementation and store.
    #[arg(long)]
    raft: bool,
    /// Simulate only MongoDB replica sets.
    #[arg(long, conflicts_with_all = ["raft", "groups", "bug"])]
    replica_sets: bool,
    /// Simulate only pairs of sites.
    #[arg(long, conflicts_with_all = ["raft", "groups", "replica_sets"])]
    sites: bool,
    /// Request any long operation at any moment, in clusters, groups and pairs of sites.
    #[arg(long, conflicts_with_all = ["raft", "groups", "replica_sets", "sites", "bug"])]
    operations: bool,
    /// Simulate only two voters with a tie-breaker.
    #[arg(long, conflicts_with_all = ["raft", "groups", "replica_sets", "sites", "operations"])]
    tie_breaker: bool,
}

impl Args {
    fn has_tie_breaker(&self) -> bool {
        self.tie_breaker || self.bug.is_some_and(|bug| Bug::OF_TIE_BREAKER.contains(&bug))
    }

    fn has_sites(&self) -> bool {
        self.sites || self.bug.is_some_and(Bug::is_of_sites)
    }

    fn scenario(&self, seed: u64) -> Scenario {
        match self.has_sites() {
            true => Scenario::with_sites(seed, self.bug),
            false if self.operations => Scenario::with_operations(seed),
            false if self.has_tie_breaker() => Scenario::with_tie_breaker(seed, self.bug),
            false => Scenario::new(seed, self.bug),
        }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    if args.raft && !cfg!(feature = "raft") {
        eprintln!("this build has no Raft simulator; run `cargo xtask sim --raft`");
        return ExitCode::FAILURE;
    }
    if let Some(seed) = args.seed {
        let seen = match args.raft {
            #[cfg(feature = "raft")]
            true => Seen::from(record::run(seed, None, args.trace)),
            _ if args.replica_sets => Seen::from(replica_set::run(seed, args.trace)),
            _ => Seen::from(run_scenario(args.scenario(seed), args.trace)),
        };
        println!("seed {seed}: trace {:016x}", seen.hash);
        if seen.violation.is_some() {
            show_failure(&args, &seen, !args.trace);
            return ExitCode::FAILURE;
        }
        return ExitCode::SUCCESS;
    }
    many(&args)
}

/// The outcome of a seed in any simulation.
struct Seen {
    seed: u64,
    hash: u64,
    violation: Option<(&'static str, String)>,
    newest: Vec<String>,
    stats: Stats,
}

impl From<Outcome> for Seen {
    fn from(outcome: Outcome) -> Self {
        let Outcome { seed, hash, violation, newest, stats } = outcome;
        Self { seed, hash, violation: violation.map(|v| (v.invariant, v.what)), newest, stats }
    }
}

#[cfg(feature = "raft")]
impl From<record::Outcome> for Seen {
    fn from(outcome: record::Outcome) -> Self {
        let record::Outcome { seed, hash, violation, newest, stats } = outcome;
        Self { seed, hash, violation: violation.map(|v| (v.invariant, v.what)), newest, stats }
    }
}

fn many(args: &Args) -> ExitCode {
    let threads =
        args.threads.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, |n| n.get()));
    let began = Instant::now();
    let (mut ran, mut failed) = (0u64, Vec::new());
    let mut stats = Stats::default();
    let mut done = |seen: Seen| {
        ran += 1;
        stats.add(&seen.stats);
        if seen.violation.is_some() {
            if args.keep_going {
                show_short(&seen);
            } else {
                show_failure(args, &seen, true);
            }
            failed.push(seen.seed);
        }
        if ran % 200 == 0 {
            println!("{ran} of {} seeds, {:.0} s", args.seeds, began.elapsed().as_secs_f64());
        }
        args.keep_going || failed.is_empty()
    };
    match args.raft {
        #[cfg(feature = "raft")]
        true => record::run_many(args.from, args.seeds, threads, None, |o| done(o.into())),
        _ if args.replica_sets => {
            replica_set::run_many(args.from, args.seeds, threads, |o| done(o.into()));
        }
        _ if args.operations => {
            run_operations(args.from..args.from + args.seeds, threads, |o| done(o.into()));
        }
        _ if args.has_tie_breaker() => {
            run_tie_breaker(args.from..args.from + args.seeds, threads, args.bug, |o| {
                done(o.into())
            });
        }
        _ if args.has_sites() => {
            run_sites(args.from..args.from + args.seeds, threads, args.bug, |o| done(o.into()));
        }
        _ => {
            let seeds = (args.from..).filter(|seed| !args.groups || Scenario::has_group(*seed));
            run_these(seeds.take(args.seeds as usize), threads, args.bug, |o| done(o.into()));
        }
    }
    summary(&stats, ran, began.elapsed().as_secs_f64());
    let unreached = match args.raft {
        true => Vec::new(),
        false if args.replica_sets => replica_set::unreached(&stats),
        false if args.operations => {
            let wanted = ["upgraded", "upgraded in a pair"].into_iter();
            wanted.filter(|it| !stats.counts.contains_key(it)).map(str::to_owned).collect()
        }
        false if args.has_sites() => sites::unreached(&stats),
        false if args.has_tie_breaker() => tie_breaker::unreached(&stats),
        false => unreached(&stats, args.groups),
    };
    if args.seeds >= 500 && !unreached.is_empty() && failed.is_empty() {
        println!("rules never reached: {}", unreached.join(", "));
        return ExitCode::FAILURE;
    }
    if failed.is_empty() {
        println!("{ran} seeds passed");
        ExitCode::SUCCESS
    } else {
        failed.sort_unstable();
        println!("{} of {ran} seeds FAILED: {failed:?}", failed.len());
        ExitCode::FAILURE
    }
}

fn show_short(seen: &Seen) {
    if let Some((invariant, what)) = &seen.violation {
        println!("seed {} FAILED {invariant}: {what}", seen.seed);
    }
}

fn show_failure(args: &Args, seen: &Seen, lines: bool) {
    let seed = seen.seed;
    match args.raft {
        #[cfg(feature = "raft")]
        true => println!("{:?}", record::Shape::new(seed, None)),
        _ if args.replica_sets => println!("{:?}", replica_set::Scenario::new(seed)),
        _ => println!("{:?}", args.scenario(seed)),
    }
    if lines {
        seen.newest.iter().for_each(|line| println!("  {line}"));
    }
    show_short(seen);
    let kind = match args.raft {
        true => " --raft --",
        false if args.replica_sets => " -- --replica-sets",
        false if args.has_sites() => " -- --sites",
        false if args.operations => " -- --operations",
        false if args.has_tie_breaker() => " -- --tie-breaker",
        false => " --",
    };
    println!("replay: cargo xtask sim --seed {seed}{kind} --trace");
}

/// The rules that no seed reached. With `groups`, the rules for standbys are ignored.
fn unreached(stats: &Stats, groups: bool) -> Vec<String> {
    let leader = leader::RULES.iter().map(|(r, _)| *r).filter(|_| !groups);
    // Simulated groups have no repository.
    let of_groups = group::leader::RULES.iter().map(|(r, _)| *r);
    let leader = leader.chain(of_groups.filter(|r| *r != "restore-in-place"));
    let member = member::RULES.iter().map(|(r, _)| *r).filter(|_| !groups);
    // Only a pair of sites reaches the first rule, and no simulated program is replaced.
    let member = member.filter(|r| !["fence-old-site", "restart-for-programs"].contains(r));
    let member = member.chain(group::member::RULES.iter().map(|(r, _)| *r));
    let leader = leader.filter(|rule| !stats.leader_rules.contains_key(rule));
    let member = member.filter(|rule| !stats.member_rules.contains_key(rule));
    leader.chain(member).map(str::to_owned).collect()
}

fn summary(stats: &Stats, ran: u64, seconds: f64) {
    println!("\n{ran} seeds in {seconds:.1} s");
    println!("  {:>12}  simulated seconds", stats.simulated_ms / 1_000);
    println!("  {:>12}  events", stats.events);
    println!("  {:>12}  changes of primary completed", stats.failovers);
    println!("  {:>12}  commits acknowledged", stats.commits);
    println!("  {:>12}  reads", stats.reads);
    println!("  {:>12}  messages lost", stats.lost);
    for (title, counts) in [
        ("what happened", &stats.counts),
        ("rules of the leader", &stats.leader_rules),
        ("rules of the member", &stats.member_rules),
    ] {
        println!("{title}");
        counts.iter().for_each(|(name, count)| println!("  {count:>12}  {name}"));
    }
}
