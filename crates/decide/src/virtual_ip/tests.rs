//! Table tests of the placement rules, and a randomized model of the lease.

use super::{
    lease::{Grants, KERNEL_DELAY_MS, TERM_MS},
    *,
};
use crate::{
    LastHeartbeat,
    fixtures::{self, name},
};
use proptest::prelude::*;
use sempre_model::{
    ClusterState, MemberKind, Observation,
    virtual_ip::{AddressReport, LeaseRequest, Placement},
};
use std::{collections::BTreeSet, net::Ipv4Addr};

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 9));
const NAMES: [&str; 3] = ["a", "b", "c"];

fn placed(member: Option<&str>, epoch: u64) -> ClusterState {
    let mut record = fixtures::record(&NAMES.map(|member| (member, MemberKind::Data)));
    record.primary = Some(name("a"));
    record.virtual_ips.extend(member.map(|m| (ADDRESS, Placement { member: name(m), epoch })));
    record
}

/// `states` has a letter for each member: ready, isolated, stopping, failed, or `-` for silent.
fn decide(placer: &mut Placer, record: &ClusterState, states: &str, now: Millis) -> Option<String> {
    let heard = NAMES.iter().zip(states.chars()).filter_map(|(member, state)| {
        let fitness = match state {
            'r' => Fitness::Ready,
            'i' => Fitness::Isolated,
            's' => Fitness::Stopping,
            'f' => Fitness::Failed(String::new()),
            _ => return None,
        };
        let mut observation = Observation::empty(name(member), 1);
        observation
            .virtual_ips
            .insert(ADDRESS, AddressReport { held: false, fitness, conflict: None });
        Some((name(member), LastHeartbeat { at: now, observation }))
    });
    let view = LeaderView {
        record,
        me: &name("a"),
        now,
        now_unix_ms: 0,
        started: 0,
        since: 0,
        since_before_start: false,
        voters: &BTreeSet::new(),
        heard: &heard.collect(),
    };
    placer.decide(&view, ADDRESS).map(|place| place.member.to_string())
}

#[test]
fn address_moves_only_from_a_member_that_cannot_serve_it() {
    // The holder, whether it follows the primary `a`, the states, and the move now and later.
    for (holder, follows, states, now, later) in [
        (None, false, "rrr", Some("b"), Some("b")),
        (None, true, "rrr", Some("a"), Some("a")),
        (Some("a"), false, "rrr", None, None),
        (Some("c"), false, "rrr", None, None),
        (Some("c"), true, "rrr", Some("a"), Some("a")),
        (Some("c"), true, "frr", None, None),
        (Some("b"), false, "r-r", None, Some("c")),
        (Some("b"), false, "rir", None, Some("c")),
        (Some("c"), false, "iii", None, None),
        (Some("b"), false, "rsr", Some("c"), Some("c")),
        (Some("b"), false, "rff", Some("a"), Some("a")),
        (Some("b"), false, "f-f", None, None),
    ] {
        let (mut record, mut placer) = (placed(holder, 1), Placer::default());
        record.policy.virtual_ip_follows_primary = follows;
        let moves = [0, DOUBT_MS].map(|at| decide(&mut placer, &record, states, at));
        assert_eq!(moves.each_ref().map(Option::as_deref), [now, later], "{holder:?} {states}");
    }
}

#[test]
fn heartbeat_of_the_holder_ends_the_doubt() {
    let (record, mut placer) = (placed(Some("b"), 1), Placer::default());
    for (states, now) in [("r-r", 0), ("rrr", 900), ("r-r", 1_000), ("r-r", 1_900)] {
        assert_eq!(decide(&mut placer, &record, states, now), None);
    }
}

proptest! {
    /// Members learn of placements late, lose messages, release leases and restart.
    #[test]
    fn two_members_never_have_the_address(
        steps in prop::collection::vec((0..16u8, 0..3usize, 0..8u8, 0..400u64), 400),
    ) {
        let voters = BTreeSet::from([1, 2, 3]);
        let start = |now| {
            let mut grants = Grants::new(now);
            grants.set_voters(&voters, now);
            grants
        };
        let (mut now, mut epoch, mut newest) = (0, 0, placed(Some("a"), 0));
        let (mut records, mut grants) = (NAMES.map(|_| newest.clone()), NAMES.map(|_| start(0)));
        // When each member's kernel has certainly removed the address.
        let (mut until, mut tokens) = ([0; 3], [0; 3]);
        for (action, member, reached, pause) in steps {
            now += pause;
            let from = name(NAMES[member]);
            let reached = (0..3).filter(|voter| reached >> voter & 1 == 1);
            match action {
                0 => {
                    epoch += 1;
                    newest = placed(Some(NAMES[member]), epoch);
                }
                1..=4 => reached.for_each(|voter| records[voter] = newest.clone()),
                5 if pause < 200 => (grants[member], tokens[member]) = (start(now), tokens[member] + 1),
                6 => {
                    reached.for_each(|voter| grants[voter].release(&from, tokens[member]));
                    (until[member], tokens[member]) = (0, tokens[member] + 1);
                }
                _ => {
                    let (epoch, token) = (records[member].virtual_ips[&ADDRESS].epoch, tokens[member]);
                    let request = LeaseRequest { address: ADDRESS, epoch, token, voters: voters.clone() };
                    if reached.filter(|v| grants[*v].grant(&from, &request, &records[*v], now)).count() > 1 {
                        until[member] = now + TERM_MS + KERNEL_DELAY_MS;
                    }
                }
            }
            prop_assert!(until.iter().filter(|until| **until > now).count() <= 1);
        }
    }
}

#[test]
fn next_holder_waits_for_expiry_or_release_and_for_stable_voters() {
    let (voters, mut grants) = (BTreeSet::from([1]), Grants::new(0));
    grants.set_voters(&voters, 0);
    let ask = |grants: &mut Grants, member: &str, now| {
        let request = LeaseRequest { address: ADDRESS, epoch: 1, token: 7, voters: voters.clone() };
        grants.grant(&name(member), &request, &placed(Some(member), 1), now)
    };
    assert!(!ask(&mut grants, "a", 2_500) && ask(&mut grants, "a", 3_000));
    assert!(!ask(&mut grants, "b", 5_500) && ask(&mut grants, "b", 5_700));
    grants.release(&name("b"), 7);
    assert!(ask(&mut grants, "c", 5_701));
    grants.set_voters(&BTreeSet::from([1, 2]), 6_000);
    assert!(!ask(&mut grants, "c", 6_000));
    let may_ask = |has_lease, now| grants.electorate(has_lease, &placed(None, 0), now).is_some();
    assert!(may_ask(true, 6_000) && !may_ask(false, 8_500) && may_ask(false, 8_700));
}
