//! Stores and clusters that cannot have a tie-breaker.

use super::{SET, two_members};
use crate::common::run;
use sempre_test_support::s3::Behaviour;
use std::time::Duration;

#[test]
fn unsuitable_repository_is_refused_and_nothing_changes() {
    let (cluster, bucket) = two_members(&[]);
    let dir = cluster.shared_dir("own");
    cluster.ok(&["backup", "init", "own", "--dir", dir.to_str().unwrap(), "--member", "a"]);
    bucket.server.behave(Behaviour { ignores_conditions: true, ..Behaviour::default() });
    for (name, why) in [
        ("none", "there is no repository"),
        ("own", "b cannot access"),
        ("main", "exactly one winner"),
    ] {
        let error = cluster.refused(&["tie-breaker", "set", name], "the tie-breaker was not set");
        assert!(error.contains(why), "{error}");
        assert!(cluster.status().unwrap()["tie_breaker"].is_null());
    }
    // A claim takes four requests, and the default lease leaves 1.25 s.
    cluster.use_default_timers();
    bucket.server.behave(Behaviour { latency: Duration::from_millis(330), ..Behaviour::default() });
    let error = cluster.refused(&SET, "the tie-breaker was not set");
    assert!(error.contains("lease_ttl_ms="), "{error}");
    assert!(cluster.status().unwrap()["tie_breaker"].is_null());
    bucket.server.behave(Behaviour::default());
    cluster.use_patient_timers();
    cluster.ok(&SET);
    cluster.refused(&["backup", "detach", "main", "--yes"], "main is the tie-breaker");
    cluster.ok(&["tie-breaker", "remove"]);
    cluster.until_condition(sempre_model::Condition::TieBreakerMissing, "");
}

#[test]
fn demo_refuses_three_members_and_engines_with_their_own_votes() {
    for (options, why) in [
        ("--members 3", "two members"),
        ("--members 2 --engine mongodb", "own votes"),
        ("--members 2 --engine mariadb --topology group", "own votes"),
    ] {
        let (code, _, error) =
            run(&Vec::from_iter(["demo", "--tie-breaker"].into_iter().chain(options.split(' '))));
        assert!(code == 2 && error.contains(why), "{error}");
    }
}
