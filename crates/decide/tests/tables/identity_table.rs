//! Incarnations, and the verdicts on agents that claim to be a member.

use crate::common::{Cluster3, member, name, set};
use sempre_decide::identity::{by_state, obstacle_to_move, permits_needed};
use sempre_model::{
    ClusterState, Command, FeatureLevel, Member, Path,
    claim::{Claim, Inquiry, Verdict},
    command::Change,
};

fn record() -> ClusterState {
    ClusterState { last_node: 3, ..Cluster3::serving("m0").record }
}

fn put(record: &mut ClusterState, member: Member) -> bool {
    let change = Change::PutMember { member: Box::new(member), token_hash: None };
    record.apply(&Command { at_unix_ms: 0, change }).is_ok()
}

fn remove(record: &mut ClusterState, member: &str) {
    let change = Change::RemoveMember { name: name(member), force: true };
    record.apply(&Command { at_unix_ms: 0, change }).unwrap();
}

fn names(record: &ClusterState) -> String {
    let (names, m2) = (record.replica_names(), name("m2"));
    format!("{} {}", names.application_name(&m2), names.slot(&m2))
}

#[test]
fn replacement_inherits_neither_names_nor_acknowledgements() {
    let mut record = record();
    assert_eq!(names(&record), "m2 sempre_m2");
    remove(&mut record, "m2");
    assert!(put(&mut record, member("m2", 4)));
    assert_eq!(names(&record), "m2.2 sempre_m2__2");
    assert_eq!(record.sync, set(0, &["m1"]));
    assert!(!put(&mut record, member("m2", 3)), "the old machine announces itself");
    remove(&mut record, "m0");
    assert!(!put(&mut record, member("m0", 5)), "an empty machine would be the primary");
}

#[test]
fn replacement_below_level_3_gives_the_state_of_an_older_release() {
    let mut record = ClusterState { feature_level: FeatureLevel(2), ..record() };
    remove(&mut record, "m2");
    assert!(put(&mut record, member("m2", 4)) && record.incarnations.is_empty());
    assert_eq!((names(&record).as_str(), record.sync.k), ("m2 sempre_m2", 1));
}

#[test]
fn outdated_state_never_declares_a_newer_machine_removed() {
    let mut record = record();
    let verdicts = |record: &ClusterState| {
        [3, 4].map(|node| by_state(record, &name("m2"), &Claim { node, ..Claim::default() }))
    };
    assert_eq!(verdicts(&record), [None, Some(Verdict::Current)]);
    remove(&mut record, "m2");
    assert_eq!(verdicts(&record), [Some(Verdict::Removed), Some(Verdict::Unknown)]);
    put(&mut record, member("m2", 4));
    assert_eq!(verdicts(&record), [Some(Verdict::Removed), None]);
}

#[test]
fn primary_moves_only_after_its_lease_and_its_database_have_ended() {
    let known = member("m0", 1);
    let inquiry = Inquiry {
        claim: Claim::default(),
        member: Member { paths: vec![Path { host: "elsewhere".into() }], ..known.clone() },
        moves: true,
        runs_database: false,
        leaves: false,
    };
    let obstacle = |all: &Cluster3| obstacle_to_move(&all.view(), &known, &inquiry);
    let mut all = Cluster3::serving("m1");
    all.silent_for("m0", all.record.policy.lease_ttl_ms);
    assert!(obstacle(&all).unwrap().contains("silent for only"));
    all.silent_for("m0", 60_000);
    assert!(obstacle(&all).unwrap().contains("still runs"));
    for standby in ["m1", "m2"] {
        all.database(standby).streaming_from = None;
    }
    assert_eq!(obstacle(&all), None);
}

#[test]
fn permits_leave_the_old_machine_without_a_majority() {
    assert_eq!(permits_needed(1), 0);
    for voters in 2..=7 {
        assert_eq!(voters - permits_needed(voters), voters / 2);
    }
}
