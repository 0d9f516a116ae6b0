//! Tests of standbys with errant transactions. Their received log counts in a failover, but they
//! are never promoted.

use crate::common::*;
use sempre_decide::promote::{Choice, Grounds, choose};
use sempre_model::{Generation, Lsn, Phase, Timeline, cluster_state::Fenced};

/// The generation of the failover.
const NEXT: Generation = Generation(4);

/// `m0` is permanently lost. `m1` has errant transactions and has received the log up to `end`.
fn errant(end: Lsn) -> Cluster3 {
    let mut all = Cluster3::fencing("m2");
    all.silent_for("m0", 60_000);
    all.since = NOW - 60_000;
    write_on(&mut all, "m1", end);
    all
}

fn write_on(all: &mut Cluster3, m: &str, end: Lsn) {
    let word = all.observation(m);
    word.fenced = None;
    word.fenced_astray = Some(fenced(m, NEXT, end));
}

fn promoted(all: &Cluster3) -> (String, Grounds, Vec<Fenced>) {
    match choose(&all.view()) {
        Choice::Promote { to, grounds, fenced, .. } => (to.to_string(), grounds, fenced),
        Choice::Wait(why) => panic!("{why:?}"),
    }
}

fn waits(all: &Cluster3) -> String {
    match choose(&all.view()) {
        Choice::Wait(why) => why.join("; "),
        Choice::Promote { to, .. } => panic!("{to} was promoted"),
    }
}

#[test]
fn standby_with_more_transactions_of_other_domains_is_promoted() {
    for (ahead, behind) in [("m1", "m2"), ("m2", "m1")] {
        let mut all = errant(END);
        for (member, count) in [(ahead, 1), (behind, 0)] {
            let observation = all.observation(member);
            observation.fenced_astray = None;
            observation.fenced = Some(fenced(member, NEXT, END));
            observation.fenced_other_domains = Some(count);
        }
        assert_eq!(promoted(&all).0, ahead);
        write_on(&mut all, ahead, END);
        assert!(waits(&all).contains("is the most advanced"));
    }
}

#[test]
fn standby_with_all_the_errant_standby_received_is_promoted() {
    for end in [END, Lsn(END.0 - 1)] {
        let m2 = fenced("m2", NEXT, END);
        assert_eq!(promoted(&errant(end)), ("m2".into(), Grounds::Quorum, vec![m2]));
    }
    // Its position is unknown until it reports its fence.
    let mut silent = errant(END);
    silent.observation("m1").fenced_astray = None;
    assert!(waits(&silent).contains("waiting for m1"));
    // Its fence is from an earlier failover.
    let mut old = errant(END);
    old.observation("m1").fenced_astray.as_mut().unwrap().generation = G;
    assert!(waits(&old).contains("waiting for m1"));
}

#[test]
fn commits_only_on_an_errant_standby_need_allow_data_loss() {
    let mut all = errant(Lsn(END.0 + 1));
    let why = waits(&all);
    assert!(why.contains("errant transactions") && why.contains("--allow-data-loss"), "{why}");
    let Phase::Fencing { allow_data_loss, target, .. } = &mut all.record.phase else { panic!() };
    (*allow_data_loss, *target) = (true, Some(name("m1")));
    assert!(!waits(&all).is_empty(), "m1 itself is not promoted by that, either");
    let Phase::Fencing { target, .. } = &mut all.record.phase else { panic!() };
    *target = Some(name("m2"));
    assert_eq!(promoted(&all).1, Grounds::LossAllowed);
}

/// Both standbys have all commits.
#[test]
fn unneeded_errant_standby_does_not_block_promotion() {
    let mut all = errant(Lsn(END.0 + 1));
    all.record.sync.k = 2;
    assert_eq!(promoted(&all).0, "m2");
}

#[test]
fn async_standby_replaces_the_only_sync_standby_if_that_is_errant() {
    let mut all = errant(END);
    all.record.sync = set(1, &["m1"]);
    assert_eq!(promoted(&all).0, "m2");
    all.observation("m2").fenced.as_mut().unwrap().lsn = Lsn(END.0 - 1);
    assert!(waits(&all).contains("errant transactions"));
    // Positions on different timelines are not comparable.
    let m2 = all.observation("m2").fenced.as_mut().unwrap();
    (m2.timeline, m2.lsn) = (Timeline(2), Lsn(END.0 + 1));
    assert!(waits(&all).contains("errant transactions"));
}

#[test]
fn no_promotion_when_all_standbys_are_errant() {
    let mut all = errant(END);
    write_on(&mut all, "m2", END);
    assert!(waits(&all).contains("errant transactions"));
}
