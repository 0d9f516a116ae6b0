//! The rules and commands of a pair of sites that the simulator does not check: refusals, pairing,
//! and generations that both sites have used.

use crate::common::{Cluster3, END, G, NOW, local, member, name, standby};
use sempre_decide::{
    LeaderView, leader,
    member::{DataDir, Step, next},
    readiness::probes,
    site::{REACHABLE_MS, takeover},
};
use sempre_model::{
    ClusterState, Command, Generation, Lsn, Phase, SyncSet, Timeline,
    cluster_state::{JoinToken, Switchover},
    command::Change,
    observation::{Database, RepairClaim},
    readiness::ClosedPort,
    site::{
        FAILOVER_GENERATIONS, LogPosition, OtherSite, Pair, SiteChange, SiteContact, SiteReport,
        Source,
    },
};

const AT_END: LogPosition = LogPosition { timeline: Timeline(3), lsn: END };

fn apply(record: &mut ClusterState, change: impl Into<Change>) -> Result<(), String> {
    let before = record.clone();
    let applied = record.apply(&Command { at_unix_ms: 1_000, change: change.into() });
    assert!(applied.is_ok() || *record == before, "a refused command changes nothing");
    applied.map_err(|why| why.to_string())
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, String>, expected: &str) {
    let why = result.unwrap_err();
    assert!(why.contains(expected), "{why}");
}

/// A site in epoch 1 that is paired with `west`, whose only member is `r0`.
fn paired(owns_odd: bool) -> Cluster3 {
    let mut site = Cluster3::serving("m1");
    let members = [(name("r0"), member("r0", 1))].into();
    let other = OtherSite { name: "west".into(), members, version: 1 };
    site.record.sites.epoch = 1;
    site.record.sites.pair = Some(Pair { id: "p".into(), owns_odd, other, ..Pair::default() });
    site
}

/// A primary site whose standby site is ready for a site switchover.
fn primary_site() -> Cluster3 {
    let mut site = paired(true);
    let (end, secured, leader) = (Some(AT_END), Some(END), Some(name("r0")));
    hear(&mut site, SiteReport { follows: G, end, secured, leader, ..report() }, 0, None);
    site
}

/// A standby site that has heard nothing of the other site, and whose members do not stream.
fn standby_site() -> Cluster3 {
    let mut site = paired(false);
    let record = &mut site.record;
    (record.phase, record.primary, record.sync) = (Phase::Following, None, SyncSet::default());
    let pair = record.sites.pair.as_mut().unwrap();
    pair.leader = Some(name("m0"));
    pair.source = Some(Source { primary: name("r0"), generation: G });
    for m in ["m0", "m1", "m2"] {
        site.hear(standby(m, None));
        site.database(m).fits = G;
    }
    site
}

fn report() -> SiteReport {
    SiteReport { pair: "p".into(), epoch: 1, hears_majority: true, ..SiteReport::default() }
}

/// Only `m2` has received the report, so the deciding member knows it from a heartbeat.
fn hear(site: &mut Cluster3, report: SiteReport, age_ms: u64, writable_age_ms: Option<u64>) {
    let contact = SiteContact { report, age_ms, writable_age_ms, ..Default::default() };
    site.observation("m2").site = Some(Box::new(contact));
}

fn contact(site: &mut Cluster3) -> &mut SiteContact {
    site.observation("m2").site.as_mut().unwrap()
}

#[test]
fn failover_is_refused_while_the_primary_site_shows_a_sign_of_life() {
    type Case = (fn(&mut Cluster3), Option<&'static str>);
    fn streams(site: &mut Cluster3, age_ms: u64) {
        let database = site.database("m0");
        (database.streaming_from, database.receiver_age_ms) = (Some(name("r0")), Some(age_ms));
    }
    let cases: [Case; 8] = [
        (|_| {}, None),
        (|site| site.started = NOW - 100, Some("has just started")),
        (|site| hear(site, report(), 0, Some(0)), Some("reachable and writable")),
        // It may be replacing its primary.
        (|site| hear(site, report(), 0, Some(9_000)), Some("reachable and writable")),
        (|site| hear(site, report(), 0, Some(takeover::WRITABLE_MS)), None),
        (|site| hear(site, report(), REACHABLE_MS, Some(REACHABLE_MS)), None),
        // The primary runs without its agents.
        (|site| streams(site, 500), Some("m0 still replicates from r0")),
        (|site| streams(site, takeover::WRITABLE_MS), None),
    ];
    for (index, (change, expected)) in cases.into_iter().enumerate() {
        let mut site = standby_site();
        change(&mut site);
        let sign = takeover::sign_of_life(&site.view()).map(|sign| sign.text);
        assert_eq!(sign.is_some(), expected.is_some(), "case {index}: {sign:?}");
        assert!(sign.zip(expected).is_none_or(|(sign, text)| sign.contains(text)), "case {index}");
    }
}

#[test]
fn only_the_first_of_two_concurrent_failovers_is_applied() {
    let mut site = standby_site();
    site.database("m2").lsn = Lsn(6_000);
    let position = takeover::failover_position(&site.view()).unwrap();
    assert_eq!((position.position.lsn, &position.reported_by), (Lsn(6_000), &Some(name("m2"))));
    let change = takeover::failover(&site.view(), 1, position);
    apply(&mut site.record, change.clone()).unwrap();
    assert_eq!(site.record.generation, Generation(G.0 + FAILOVER_GENERATIONS));
    assert_refused(apply(&mut site.record, change), "the site epoch is 2");
}

#[test]
fn failover_does_not_announce_the_position_of_a_member_that_is_to_be_cloned() {
    let mut site = standby_site();
    site.database("m1").lsn = Lsn(5_500);
    site.database("m2").lsn = Lsn(6_000);
    site.record.reinits.insert(name("m2"), 1);
    let position = takeover::failover_position(&site.view()).unwrap();
    assert_eq!((position.position.lsn, position.reported_by), (Lsn(5_500), Some(name("m1"))));
}

#[test]
fn failover_does_not_announce_the_position_of_a_member_whose_rewind_has_begun() {
    let mut site = standby_site();
    for (member, lsn) in [("m0", 5_000), ("m1", 5_500), ("m2", 6_000)] {
        let database = site.database(member);
        (database.lsn, database.fits) = (Lsn(lsn), Generation(0));
        database.repair = Some(RepairClaim { asked_unix_ms: 0, active: member == "m2" });
    }
    assert_eq!(takeover::failover_position(&site.view()).unwrap().reported_by, Some(name("m1")));
}

/// The site has handed over, the other site was lost, and `m0` failed during its promotion.
#[test]
fn last_primary_that_failed_in_a_takeover_becomes_a_candidate_again() {
    let mut site = standby_site();
    site.me = name("m0");
    let position = takeover::failover_position(&site.view()).unwrap();
    let change = takeover::failover(&site.view(), 1, position);
    apply(&mut site.record, change).unwrap();
    for (timeline, expected) in [(103, Some(Step::StartStandby { upstream: None })), (3, None)] {
        let database = Database { timeline: Timeline(timeline), ..Database::default() };
        let mut local = local(&site, &database, DataDir::Present { was_primary: true });
        local.fenced_below = site.record.generation;
        assert_eq!(next(&local).map(|next| next.step), expected, "timeline {timeline}");
    }
}

#[test]
fn switchover_needs_a_reachable_ready_and_current_standby_site() {
    assert_eq!(takeover::switchover_target(&primary_site().view()), Ok(name("r0")));
    type Case = (fn(&mut Cluster3), &'static str);
    let cases: [Case; 5] = [
        (|site| contact(site).age_ms = REACHABLE_MS, "west is unreachable"),
        (|site| contact(site).report.pair = "earlier".into(), "west is unreachable"),
        (|site| contact(site).report.not_ready = Some("it is paused".into()), "it is paused"),
        (|site| contact(site).report.follows = Generation(2), "does not follow the current"),
        (|site| site.database("m0").lsn = Lsn(1 << 40), "more than switchover_max_lag_bytes"),
    ];
    for (change, expected) in cases {
        let mut site = primary_site();
        change(&mut site);
        assert_refused(takeover::switchover_target(&site.view()), expected);
    }
}

#[test]
fn standby_leader_is_probed_and_its_closed_port_prevents_a_switchover() {
    let is_probed = |site: &Cluster3| probes(&site.view()).iter().any(|it| it.host == "r0");
    let mut site = primary_site();
    assert!(is_probed(&site));
    let (member, host) = (name("r0"), "r0".into());
    let closed = ClosedPort { member, host, port: 5432, has_other_network: false, router: None };
    site.observation("m0").readiness.get_or_insert_default().closed_ports.push(closed);
    assert_refused(takeover::switchover_target(&site.view()), "m0 does not reach");
    contact(&mut site).report.not_ready = Some("it is paused".into());
    assert!(!is_probed(&site));
}

#[test]
fn request_for_a_switchover_to_an_unreachable_site_is_dropped_after_a_wait() {
    let mut site = primary_site();
    let request = Switchover::now(Some(name("r0")));
    apply(&mut site.record, Change::RequestSwitchover(request)).unwrap();
    contact(&mut site).age_ms = REACHABLE_MS;
    for (now_unix_ms, expected) in [(2_000, None), (60_000, Some("drop-site-switchover"))] {
        let proposal = leader::decide(&LeaderView { now_unix_ms, ..site.view() }).proposal;
        assert_eq!(proposal.map(|proposal| proposal.rule), expected);
    }
}

#[test]
fn later_epoch_counts_at_any_age_but_not_from_an_earlier_pair() {
    let rule = |pair: &str| {
        let mut site = primary_site();
        hear(&mut site, SiteReport { pair: pair.into(), epoch: 2, ..report() }, 60_000, None);
        leader::decide(&site.view()).proposal.map(|proposal| proposal.rule)
    };
    assert_eq!(rule("p"), Some("yield-to-site"));
    assert_eq!(rule("earlier"), None);
}

#[test]
fn site_that_used_the_generations_of_its_successor_is_cloned_again() {
    for (began, clones) in [(G.next(), 0), (G, 3)] {
        let mut record = primary_site().record;
        assert_refused(apply(&mut record, SiteChange::Yield { epoch: 3, began }), "epoch is 1");
        apply(&mut record, SiteChange::Yield { epoch: 2, began }).unwrap();
        assert!(record.is_standby_site() && record.primary.is_none() && record.generation > G);
        assert_eq!(record.reinits.len(), clones);
    }
}

#[test]
fn release_is_refused_after_the_switchover_was_aborted() {
    let mut record = primary_site().record;
    apply(&mut record, Change::BeginHandOver { expect: G, to: name("r0"), terms: None }).unwrap();
    apply(&mut record, Change::AbortHandOver { expect: G, why: String::new() }).unwrap();
    assert_refused(apply(&mut record, SiteChange::Release { expect: G, end: AT_END }), "aborted");
}

#[test]
fn standby_site_refuses_changes_that_belong_to_the_primary_site() {
    for change in [
        Change::RequestSwitchover(Switchover::now(None)),
        Change::SetHba { lines: Vec::new() },
        Change::SetMaintenance(true),
    ] {
        assert_refused(apply(&mut standby_site().record, change), "the standby site of west");
    }
    assert_refused(apply(&mut standby_site().record, SiteChange::Remove), "serving primary site");
}

#[test]
fn pairing_needs_an_unused_token_and_distinct_names() {
    let mut record = primary_site().record;
    apply(&mut record, SiteChange::Remove).unwrap();
    for (hash, expires_unix_ms) in [("valid", 2_000), ("expired", 1_000)] {
        let token = JoinToken { hash: hash.into(), expires_unix_ms, used_by: None };
        apply(&mut record, SiteChange::IssueToken(token)).unwrap();
    }
    let pair = |hash: &str, site: &str, first: &str| SiteChange::Pair {
        token_hash: hash.into(),
        name: site.into(),
        member: member(first, 1),
    };
    assert_refused(apply(&mut record, pair("unknown", "west", "r0")), "unknown or has expired");
    assert_refused(apply(&mut record, pair("expired", "west", "r0")), "unknown or has expired");
    assert_refused(apply(&mut record, pair("valid", "test", "r0")), "both sites would have");
    assert_refused(apply(&mut record, pair("valid", "west", "m1")), "has a member `m1` too");
    apply(&mut record, pair("valid", "west", "r0")).unwrap();
    assert_refused(apply(&mut record, pair("valid", "north", "s0")), "already used by r0");
}

#[test]
fn member_follows_the_source_while_the_leader_waits_for_its_repair() {
    let mut site = standby_site();
    site.database("m0").fits = Generation(0);
    site.database("m0").repair = Some(RepairClaim { asked_unix_ms: 0, active: false });
    let database = Database::default();
    let mut local = local(&site, &database, DataDir::Present { was_primary: false });
    (local.running, local.promised, local.checked_for) = (true, G, G);
    assert_eq!(next(&local).unwrap().step, Step::Follow { upstream: Some(name("r0")) });
}

#[test]
fn stall_of_a_site_switchover_includes_the_wait_for_the_log() {
    let mut site = standby_site();
    hear(&mut site, SiteReport { epoch: 2, released_at: Some(AT_END), ..report() }, 0, Some(200));
    contact(&mut site).draining_age_ms = Some(9_000);
    let proposal = leader::decide(&LeaderView { now_unix_ms: 50_000, ..site.view() }).proposal;
    let Change::Site(change) = proposal.unwrap().change else { panic!("no change of the site") };
    let SiteChange::TakeOver { served_until_unix_ms, .. } = *change else { panic!("{change:?}") };
    assert!((40_000..=41_000).contains(&served_until_unix_ms), "{served_until_unix_ms}");
}
