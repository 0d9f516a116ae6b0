//! The rules by which one of two voters continues alone.

use crate::common::{ARCHIVE, Cluster3, END, NOW, local, name, set};
use sempre_decide::{
    member::{self, DataDir},
    tie_breaker::{Claimant, Request, missed_voter, next},
};
use sempre_model::{
    Topology,
    backup::{OnMember, StoreAt},
    hold::Hold,
    observation::{Database, DiskState},
    tie_breaker::{LogTail, Pairing, Place, TieBreaker},
};

/// `m0` and `m1` are paired, and `me` has missed the other for 3 s.
fn cut(me: &str) -> Cluster3 {
    let mut cluster = Cluster3::serving(me);
    cluster.keep_archive();
    cluster.record.members.remove(&name("m2"));
    cluster.record.sync = set(1, &["m1"]);
    let place = Some(Place { repository: "main".into(), directory: 1 });
    cluster.record.tie_breaker =
        TieBreaker { place, number: 5, pairing: Pairing::Open([(1, 1), (2, 2)].into()) };
    let own = cluster.observation(me);
    (own.node, own.voters, own.grant_ms) = (if me == "m0" { 1 } else { 2 }, [1, 2].into(), 0);
    cluster.silent_for(if me == "m0" { "m1" } else { "m0" }, 3_000);
    cluster
}

#[test]
fn first_rule_that_fires() {
    type Edit = fn(&mut Cluster3, &mut LogTail);
    let table: [(&str, &str, Edit); 14] = [
        ("m0", "continue-alone", |c, _| c.silent_for("m1", 500)),
        ("m0", "continue-alone", |_, t| t.state.paused = true),
        ("m1", "continue-alone", |_, _| {}),
        ("m1", "continue-alone", |_, t| t.state.sync = set(1, &[ARCHIVE])),
        ("m1", "claim-in-order", |c, t| {
            t.tie_breakers.push(TieBreaker { number: 6, ..c.record.tie_breaker.clone() })
        }),
        ("m1", "primary-goes-first", |c, _| c.observation("m1").grant_ms = 100),
        ("m1", "primary-goes-first", |_, t| t.state.paused = true),
        ("m1", "primary-goes-first", |_, t| {
            t.state.hold = Some(Hold { version: 1, limit_ms: Some(9_000) })
        }),
        ("m1", "primary-goes-first", |c, _| {
            c.heard.remove(&name("m0"));
            c.started = NOW - 9_000
        }),
        ("m1", "needs-commits", |_, t| t.state.sync = set(0, &["m1"])),
        ("m1", "needs-database", |_, t| {
            t.state.members.values_mut().for_each(|it| it.tags.never_primary = true)
        }),
        ("m0", "needs-database", |c, _| c.observation("m0").disk = DiskState::Stalled),
        ("m1", "needs-pairing", |_, t| t.tie_breakers[0].pairing = Pairing::Won(1)),
        ("m0", "needs-pairing", |_, t| t.voters.push([1, 2, 3].into())),
    ];
    for (row, (me, rule, edit)) in table.into_iter().enumerate() {
        let mut cluster = cut(me);
        let (node, state) = (cluster.observation(me).node, cluster.record.clone());
        let outcomes = [(state.tie_breaker.claim_name().unwrap(), true)].into();
        let mut tail = LogTail {
            last: (1, 1, 9),
            tie_breakers: vec![state.tie_breaker.clone()],
            voters: vec![[1, 2].into()],
            state,
        };
        edit(&mut cluster, &mut tail);
        let view = &cluster.view();
        assert!(missed_voter(view).is_some(), "row {row}");
        assert_eq!(
            next(&Claimant {
                view,
                node,
                tail: &tail,
                outcomes: &outcomes,
                request: Request::None
            })
            .0,
            rule,
            "row {row}"
        );
    }
}

#[test]
fn repository_on_a_member_and_a_database_with_its_own_votes_are_refused() {
    let mut state = cut("m0").record;
    assert_eq!(state.tie_breaker_refusal("main"), None);
    state.backups.repositories.get_mut("main").unwrap().store =
        StoreAt::Member(OnMember { member: name("m1"), folder: "/r".into() });
    assert!(state.tie_breaker_refusal("main").unwrap().0.contains("is on m1"));
    for topology in [Topology::Group, Topology::ReplicaSet] {
        state.cluster.as_mut().unwrap().topology = topology;
        assert!(state.tie_breaker_refusal("main").unwrap().0.contains("its own votes"));
    }
}

#[test]
fn last_primary_is_not_restored_while_a_lost_standby_may_have_later_commits() {
    for (members, restores) in [(&[ARCHIVE][..], true), (&[ARCHIVE, "m1"], false)] {
        let mut cluster = Cluster3::relying_on_archive("m0", END);
        (cluster.record.sync, cluster.record.policy.recover_from_backup, cluster.since) =
            (set(1, members), true, 0);
        cluster.silent_for("m1", 60_000);
        cluster.observation("m2").database = None;
        cluster.database("m0").has_data = false;
        let step = member::next(&local(&cluster, &Database::default(), DataDir::Missing));
        assert_eq!(step.is_some_and(|it| it.rule == "recover-from-backup"), restores);
    }
}
