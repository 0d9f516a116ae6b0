//! Runs a batch of site pairs, and checks that this simulation is reproducible.

use sempre_sim::{Scenario, run_scenario, run_sites, sites::unreached, stats::Stats};

/// A batch of a few seconds that reaches every rule.
const SEEDS: u64 = 40;

#[test]
fn batch_keeps_the_invariants_and_reaches_every_rule() {
    let mut stats = Stats::default();
    run_sites(0..SEEDS, 2, None, |outcome| {
        let seed = outcome.seed;
        assert_eq!(outcome.violation, None, "replay: --sites --seed {seed} --trace");
        stats.add(&outcome.stats);
        true
    });
    assert_eq!(unreached(&stats), Vec::<String>::new());
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let hashes = || [1, 2].map(|seed| run_scenario(Scenario::with_sites(seed, None), false).hash);
    let first = hashes();
    assert_eq!(first, hashes());
    assert_ne!(first[0], first[1], "another seed gives another trace");
}

/// In this seed, all members of a site were once rewound together while the site took over.
#[test]
fn site_keeps_a_copy_for_a_takeover_during_its_rewinds() {
    assert_eq!(run_scenario(Scenario::with_sites(1031005285326, None), false).violation, None);
}

/// In this seed, a member is rewound between the announcement of a site failover and its commit.
#[test]
fn late_site_failover_keeps_the_later_history_of_the_other_site() {
    assert_eq!(run_scenario(Scenario::with_sites(862758554290, None), false).violation, None);
}

/// In this seed, the new primary fails before its first client, and its standby is asynchronous.
#[test]
fn asynchronous_failover_after_a_site_switchover_may_lose_commits() {
    assert_eq!(run_scenario(Scenario::with_sites(244305585380, None), false).violation, None);
}
