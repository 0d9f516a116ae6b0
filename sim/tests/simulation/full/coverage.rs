//! Every rule of both tables fires somewhere in the first few hundred seeds, and all of them pass.

use sempre_decide::{group, leader, member};
use sempre_sim::{Scenario, run_many, run_these, stats::Stats};

#[test]
fn every_rule_is_reached() {
    let mut stats = Stats::default();
    let mut failed = Vec::new();
    run_many(20_000, 300, 2, None, |outcome| {
        stats.add(&outcome.stats);
        failed.extend(outcome.violation.map(|v| (outcome.seed, v)));
        true
    });
    assert_eq!(failed, []);
    for (rule, _) in leader::RULES {
        assert!(stats.leader_rules.contains_key(rule), "{rule} never fired");
    }
    assert!(stats.leader_rules.contains_key("end-expired-hold"));
    assert!(stats.leader_rules.contains_key("fail-back"));
    // Only a pair of sites reaches `fence-old-site`, and no simulated program is replaced.
    let left_out = ["fence-old-site", "restart-for-programs"];
    for (rule, _) in member::RULES.into_iter().filter(|(r, _)| !left_out.contains(r)) {
        assert!(stats.member_rules.contains_key(rule), "{rule} never fired");
    }
}

#[test]
fn every_rule_of_groups_is_reached() {
    let mut stats = Stats::default();
    let mut failed = Vec::new();
    let seeds = (20_000..).filter(|seed| Scenario::has_group(*seed)).take(300);
    run_these(seeds, 2, None, |outcome| {
        stats.add(&outcome.stats);
        failed.extend(outcome.violation.map(|v| (outcome.seed, v)));
        true
    });
    assert_eq!(failed, []);
    // Simulated groups have no repository.
    for (rule, _) in group::leader::RULES.into_iter().filter(|(r, _)| *r != "restore-in-place") {
        assert!(stats.leader_rules.contains_key(rule), "{rule} never fired");
    }
    for (rule, _) in group::member::RULES {
        assert!(stats.member_rules.contains_key(rule), "{rule} never fired");
    }
}
