//! Clones, replaced members that stay on, and outside replicas do no harm.

use sempre_sim::{Bug, Scenario, run_scenario};

fn violations(seeds: u64, bug: Option<Bug>) -> impl Iterator<Item = (u64, &'static str)> {
    (0..seeds).filter_map(move |seed| {
        Some((seed, run_scenario(Scenario::with_outsiders(seed, bug), false).violation?.invariant))
    })
}

mod full {
    use super::*;

    fn catches(bug: Bug, invariant: &str) {
        assert!(violations(2_000, Some(bug)).any(|(_, violated)| violated == invariant));
    }

    #[test]
    fn outsiders_violate_no_invariant() {
        assert_eq!(violations(300, None).collect::<Vec<_>>(), []);
    }

    #[test]
    fn detects_lease_granted_to_a_clone() {
        catches(Bug::TrustCertificate, "one-lease");
    }

    #[test]
    fn detects_acknowledgement_by_a_replaced_member() {
        catches(Bug::ReuseIncarnation, "no-commit-lost");
    }

    #[test]
    fn detects_acknowledgement_by_an_outside_replica() {
        catches(Bug::AcknowledgeByName, "no-commit-lost");
    }
}
