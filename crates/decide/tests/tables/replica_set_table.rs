//! Tests of the rule tables of the replica set topology, and of the changes that they propose.

use crate::common::{Cluster3, END, G, NOW, local, name, set};
use sempre_decide::{
    leader::decide,
    member::{self, DataDir, Local, next},
    replica_set::{
        Verdict,
        config::{self, Reconfig},
        judge,
        member::{Step, must_kill},
    },
};
use sempre_model::{
    Command, Engine, Generation, Lsn, MemberKind, Phase, Timeline, Topology,
    cluster_state::Cause,
    command::Change,
    observation::{DiskState, ProcessState, Role},
    replica_set::{ReplicaSetView, ServerState, SetChange, SetMember, Vacancy},
};

const NAMES: [&str; 3] = ["m0", "m1", "m2"];
const VERSION: i64 = 7;

pub fn host(m: &str) -> String {
    crate::common::member(m, 1).database_hosts().collect()
}

/// `m0` is the primary of term 3, and `m1` and `m2` are voting secondaries.
pub fn serving(me: &str) -> Cluster3 {
    let mut all = Cluster3::serving(me);
    let cluster = all.record.cluster.as_mut().unwrap();
    (cluster.engine, cluster.topology) = (Engine::Mongodb, Topology::ReplicaSet);
    all.record.replica_set.name = "test".into();
    let state = |m| if m == "m0" { ServerState::Primary } else { ServerState::Secondary };
    for reporter in NAMES {
        let members = NAMES.map(|m| SetMember {
            host: host(m),
            is_self: m == reporter,
            votes: true,
            priority: SetMember::ELECTABLE,
            state: state(m),
            last_term: G.0,
            ..SetMember::default()
        });
        all.database(reporter).replica_set = Some(ReplicaSetView {
            state: state(reporter),
            term: G.0,
            config_version: VERSION,
            members: members.into(),
            has_settings: true,
            term_committed: true,
            primary_for_ms: 60_000,
            after_failure: true,
            ..ReplicaSetView::default()
        });
        all.database(reporter).receiver_age_ms = None;
    }
    all
}

/// Like `serving`, but `m2` is a witness with an arbiter.
pub fn with_arbiter(me: &str) -> Cluster3 {
    let mut all = serving(me);
    all.record.members.get_mut(&name("m2")).unwrap().kind = MemberKind::Witness;
    view(&mut all, "m2").state = ServerState::Arbiter;
    entries(&mut all, "m2", |e| (e.arbiter, e.priority, e.state) = (true, 0, ServerState::Arbiter));
    all
}

pub fn view<'a>(all: &'a mut Cluster3, m: &str) -> &'a mut ReplicaSetView {
    all.database(m).replica_set.as_mut().unwrap()
}

/// Changes the entry of `m` in every server's view.
pub fn entries(all: &mut Cluster3, m: &str, change: impl Fn(&mut SetMember)) {
    let databases = all.heard.values_mut().filter_map(|h| h.observation.database.as_mut());
    let members = databases.filter_map(|d| d.replica_set.as_mut()).flat_map(|set| &mut set.members);
    members.filter(|entry| entry.host == host(m)).for_each(change);
}

pub fn crash(all: &mut Cluster3, m: &str) {
    (all.database(m).process, all.database(m).replica_set) = (ProcessState::Crashed, None);
    entries(all, m, |entry| entry.state = ServerState::Down);
}

fn cut(all: &mut Cluster3, m: &str) {
    all.silent_for(m, 600);
    entries(all, m, |entry| entry.silent_ms = 600);
}

/// `m` wins the election of term 4.
pub fn elect(all: &mut Cluster3, m: &str) {
    (view(all, m).state, view(all, m).term) = (ServerState::Primary, 4);
    all.database(m).role = Role::Primary;
}

pub fn vacancy_cause(all: &Cluster3) -> Option<Cause> {
    match judge(&all.view()) {
        Verdict::Vacant(_, failure) => Some(failure.cause),
        _ => None,
    }
}

pub fn serves(all: &Cluster3, m: &str, term: u64) -> bool {
    judge(&all.view()) == Verdict::Serving(&name(m), Generation(term))
}

pub fn on_member<T>(all: &Cluster3, m: &str, decide: impl FnOnce(Local) -> T) -> T {
    let (me, database) = (name(m), all.heard[&name(m)].observation.database.as_ref().unwrap());
    let present = DataDir::Present { was_primary: false };
    let mut local =
        local(all, database, if database.has_data { present } else { DataDir::Missing });
    (local.view.me, local.promised) = (&me, G);
    decide(local)
}

fn step_with(all: &Cluster3, m: &str, change: impl FnOnce(&mut Local)) -> Option<Step> {
    on_member(all, m, |mut local| {
        change(&mut local);
        next(&local).map(|next| match next.step {
            member::Step::ReplicaSet(step) => step,
            other => panic!("unexpected step {other:?}"),
        })
    })
}

pub fn step(all: &Cluster3, m: &str) -> Option<Step> {
    step_with(all, m, |_| {})
}

/// The members that call an election `ms` into a vacancy, after they have disconnected.
fn standing(all: &Cluster3, ms: u64) -> Vec<&'static str> {
    let timers = |local: &mut Local| {
        (local.timers.vacant_since, local.timers.disconnected_at) = (Some(NOW - ms), Some(NOW));
    };
    NAMES.into_iter().filter(|m| step_with(all, m, timers) == Some(Step::StepUp)).collect()
}

fn reconfig(all: &Cluster3) -> Option<Reconfig> {
    let view = all.view();
    config::next(&view, view.database(&name("m0"))?.replica_set.as_ref()?)
}

/// The host, the vote and the eligibility that the next reconfiguration sets.
fn rights(all: &Cluster3) -> Option<(String, bool, bool)> {
    reconfig(all).map(|change| match change {
        Reconfig::Rights { host, votes, electable, .. } => (host, votes, electable),
        other => panic!("unexpected change {other:?}"),
    })
}

fn apply(all: &mut Cluster3, change: Change) -> bool {
    all.record.apply(&Command { at_unix_ms: 1_000_000, change }).is_ok()
}

/// Applies the Raft leader's proposal, and returns its rule.
fn lead(all: &mut Cluster3) -> Option<&'static str> {
    let proposal = decide(&all.view()).proposal?;
    assert!(apply(all, proposal.change), "{} was rejected", proposal.rule);
    Some(proposal.rule)
}

fn vacancy() -> Vacancy {
    Vacancy { cause: Cause::MemberLost, served_until_unix_ms: 900, evidence: vec![] }
}

fn elected(m: &str, term: u64) -> Change {
    Change::ReplicaSet(SetChange::Elected {
        primary: name(m),
        generation: Generation(term),
        lsn: END,
        since_unix_ms: 1_200,
        vacancy: vacancy(),
    })
}

#[test]
fn healthy_set_needs_no_action() {
    for mut all in [serving("m1"), with_arbiter("m1")] {
        assert!(serves(&all, "m0", 3));
        assert_eq!(NAMES.map(|m| step(&all, m)), [None, None, None]);
        all.record.sync.members.retain(|m| !all.record.members[m].database_less());
        assert_eq!(lead(&mut all), None);
    }
}

#[test]
fn judge_names_the_cause_of_a_vacancy() {
    type Fault = fn(&mut Cluster3);
    let cases: [(Fault, Cause); 6] = [
        (|all| crash(all, "m0"), Cause::DatabaseCrashed),
        (|all| cut(all, "m0"), Cause::MemberLost),
        (|all| all.database("m0").process = ProcessState::Hung, Cause::DatabaseHung),
        (|all| all.observation("m0").disk = DiskState::Stalled, Cause::DiskFailed),
        (|all| view(all, "m0").state = ServerState::Secondary, Cause::Election),
        (|all| view(all, "m2").term = 4, Cause::Election),
    ];
    for (index, (fault, cause)) in cases.into_iter().enumerate() {
        let mut all = serving("m1");
        fault(&mut all);
        assert_eq!(vacancy_cause(&all), Some(cause), "case {index}");
    }
}

#[test]
fn primary_serves_without_its_agent() {
    let mut all = serving("m1");
    all.silent_for("m0", 30_000);
    assert!(serves(&all, "m0", 3));
}

#[test]
fn primary_is_hung_early_only_if_its_agent_and_every_other_server_miss_it() {
    let mut all = serving("m1");
    view(&mut all, "m0").age_ms = 600;
    assert!(serves(&all, "m0", 3));
    view(&mut all, "m1").members[0].silent_ms = 600;
    assert!(serves(&all, "m0", 3));
    view(&mut all, "m2").members[0].silent_ms = 600;
    assert_eq!(vacancy_cause(&all), Some(Cause::DatabaseHung));
    view(&mut all, "m0").age_ms = 0;
    assert!(serves(&all, "m0", 3));
}

#[test]
fn hung_primary_is_kept_during_a_pause_or_without_a_candidate() {
    let mut all = serving("m1");
    all.database("m0").process = ProcessState::Hung;
    all.record.paused = true;
    assert!(serves(&all, "m0", 3));
    all.record.paused = false;
    crash(&mut all, "m1");
    all.observation("m2").disk = DiskState::Full;
    assert!(serves(&all, "m0", 3));
}

#[test]
fn judge_follows_the_newest_term_before_the_cluster_state() {
    let mut all = serving("m1");
    elect(&mut all, "m2");
    assert!(serves(&all, "m2", 4));
    all.database("m2").role = Role::Unknown;
    assert_eq!(judge(&all.view()), Verdict::Unknown, "it accepts no writes yet");
}

#[test]
fn primary_outside_the_cluster_is_unmanaged() {
    let mut all = serving("m1");
    entries(&mut all, "m0", |entry| entry.host = "other:1".into());
    assert_eq!(judge(&all.view()), Verdict::Unmanaged("other:1"));
}

#[test]
fn candidates_rank_by_position_then_priority_and_take_turns() {
    let mut all = serving("m1");
    crash(&mut all, "m0");
    all.record.members.get_mut(&name("m2")).unwrap().tags.priority = 5;
    assert_eq!(standing(&all, 0), ["m2"]);
    all.database("m1").lsn = Lsn(END.0 + 1);
    assert_eq!(
        [0, 800, 1_200, 1_600].map(|ms| standing(&all, ms)),
        [["m1"], ["m1"], ["m2"], ["m1"]]
    );
    all.database("m2").timeline = Timeline(4);
    assert_eq!(standing(&all, 0), ["m2"], "the term ranks before the timestamp");
}

#[test]
fn step_up_waits_briefly_for_final_positions() {
    let mut all = serving("m1");
    crash(&mut all, "m0");
    view(&mut all, "m2").after_failure = false;
    assert!(standing(&all, 100).is_empty());
    assert_eq!(standing(&all, 150), ["m1"]);
}

#[test]
fn no_step_up_during_a_pause_or_without_a_majority() {
    let mut all = serving("m1");
    crash(&mut all, "m0");
    all.record.paused = true;
    assert!(standing(&all, 200).is_empty());
    all.record.paused = false;
    crash(&mut all, "m2");
    assert!(standing(&all, 200).is_empty());
}

#[test]
fn manual_step_down_is_left_to_the_database_at_first() {
    let mut all = serving("m1");
    view(&mut all, "m0").state = ServerState::Secondary;
    assert!(standing(&all, 600).is_empty());
    assert_eq!(standing(&all, 700), ["m1"], "the previous primary ranks last");
}

#[test]
fn secondary_disconnects_from_a_silent_primary_before_the_election() {
    let mut all = serving("m1");
    cut(&mut all, "m0");
    let first = step_with(&all, "m1", |local| local.timers.vacant_since = Some(NOW));
    assert_eq!(first, Some(Step::Disconnect(vec![host("m0")])));
    assert_eq!(standing(&all, 0), ["m1"]);
}

#[test]
fn switchover_elects_its_target_and_is_stored_with_its_cause() {
    let mut all = serving("m1");
    assert!(apply(&mut all, Change::BeginHandOver { expect: G, to: name("m2"), terms: None }));
    assert_eq!(step(&all, "m0"), Some(Step::HandOver(name("m2"))));
    view(&mut all, "m0").state = ServerState::Secondary;
    all.since = NOW;
    assert_eq!(lead(&mut all), None, "the step-down is no failure");
    assert_eq!(standing(&all, 0), ["m2"]);
    elect(&mut all, "m2");
    assert_eq!(lead(&mut all), Some("follow-election"));
    assert_eq!(all.record.history.last().unwrap().cause, Cause::Switchover);
}

#[test]
fn empty_server_starts_only_when_a_majority_knows_that_it_has_no_vote() {
    let mut all = serving("m1");
    crash(&mut all, "m1");
    all.database("m1").has_data = false;
    assert_eq!(step(&all, "m1"), None);
    assert_eq!(rights(&all), Some((host("m1"), false, false)));
    for (informed, expected) in [("m0", None), ("m2", Some(Step::Start))] {
        let set = view(&mut all, informed);
        (set.members[1].votes, set.config_version) = (false, VERSION + 1);
        assert_eq!(step(&all, "m1"), expected, "{informed} has the configuration");
    }
}

#[test]
fn empty_server_starts_if_its_only_peer_has_every_write() {
    let mut all = with_arbiter("m0");
    crash(&mut all, "m0");
    all.database("m0").has_data = false;
    assert_eq!(step(&all, "m0"), Some(Step::Start));
}

#[test]
fn empty_arbiter_starts_only_while_a_primary_serves() {
    let mut all = with_arbiter("m2");
    crash(&mut all, "m2");
    let start = |all: &Cluster3| step_with(all, "m2", |local| local.data = DataDir::Missing);
    assert_eq!(start(&all), Some(Step::Start));
    crash(&mut all, "m0");
    assert_eq!(start(&all), None, "m1 may have missed a change of the configuration");
}

#[test]
fn stale_data_is_discarded_after_the_vote_is_withdrawn_and_not_during_a_pause() {
    let mut all = serving("m1");
    view(&mut all, "m1").too_stale = true;
    assert_eq!(step(&all, "m1"), None);
    entries(&mut all, "m1", |entry| entry.votes = false);
    assert_eq!(step(&all, "m1"), Some(Step::Discard));
    all.record.paused = true;
    assert_eq!(step(&all, "m1"), None);
}

#[test]
fn crashed_primary_restarts_after_the_election_had_its_time() {
    let mut all = serving("m0");
    crash(&mut all, "m0");
    let after = |ms| {
        step_with(&all, "m0", |local| {
            (local.crashed_at, local.timers.vacant_since) = (Some(NOW - ms), Some(NOW - ms));
        })
    };
    assert_eq!((after(500), after(1_000)), (None, Some(Step::Start)));
}

#[test]
fn hung_primary_is_killed_once_it_is_replaced() {
    let mut all = serving("m0");
    all.database("m0").process = ProcessState::Hung;
    let kills = |all: &Cluster3, ms| {
        on_member(all, "m0", |local| must_kill(&Local { hangs_since: Some(NOW - ms), ..local }))
    };
    assert_eq!((kills(&all, 0), kills(&all, 8_000)), (false, true));
    elect(&mut all, "m1");
    assert!(kills(&all, 0));
}

#[test]
fn reconfiguration_needs_a_committed_term_and_a_raft_majority() {
    let mut all = serving("m0");
    view(&mut all, "m0").has_settings = false;
    let settings = Reconfig::Settings { chaining: false };
    assert_eq!(step(&all, "m0"), Some(Step::Reconfigure(VERSION, settings)));
    view(&mut all, "m0").term_committed = false;
    assert_eq!(step(&all, "m0"), None);
    view(&mut all, "m0").term_committed = true;
    all.silent_for("m1", 600);
    all.silent_for("m2", 600);
    assert_eq!(step(&all, "m0"), None);
}

#[test]
fn new_member_is_added_then_gets_a_vote_then_a_priority() {
    let mut all = serving("m0");
    let entry = view(&mut all, "m0").members.pop().unwrap();
    assert_eq!(reconfig(&all), Some(Reconfig::Add { host: host("m2"), arbiter: false }));
    let entry = SetMember { votes: false, priority: 0, lag_ms: 5_000, ..entry };
    view(&mut all, "m0").members.push(entry);
    assert_eq!(rights(&all), None);
    entries(&mut all, "m2", |entry| entry.lag_ms = 0);
    assert_eq!(rights(&all), Some((host("m2"), true, false)));
    entries(&mut all, "m2", |entry| entry.votes = true);
    assert_eq!(rights(&all), Some((host("m2"), true, true)));
}

#[test]
fn lost_secondary_loses_its_vote_only_if_writes_wait_and_not_if_strict() {
    let mut all = serving("m0");
    crash(&mut all, "m1");
    assert_eq!(rights(&all), None);
    let mut all = with_arbiter("m0");
    crash(&mut all, "m1");
    assert_eq!(rights(&all), Some((host("m1"), true, false)), "the arbiter could still elect m1");
    entries(&mut all, "m1", |entry| entry.priority = 0);
    assert_eq!(rights(&all), Some((host("m1"), false, false)));
    all.record.policy.strict = true;
    assert_eq!(rights(&all), None);
}

#[test]
fn reinit_keeps_a_vote_that_the_majority_needs() {
    let mut all = serving("m0");
    assert!(apply(&mut all, Change::RequestReinit(name("m1"))));
    assert_eq!(rights(&all), Some((host("m1"), false, false)));
    for state in [ServerState::Down, ServerState::Recovering] {
        entries(&mut all, "m2", |entry| entry.state = state);
        assert_eq!(rights(&all), None, "m2 is {state:?}");
    }
}

#[test]
fn report_from_before_a_reinit_gives_no_vote() {
    let mut all = serving("m0");
    assert!(apply(&mut all, Change::RequestReinit(name("m1"))));
    entries(&mut all, "m1", |entry| entry.votes = false);
    all.observation("m1").record_version = all.record.version;
    assert!(apply(&mut all, Change::ReinitDone(name("m1"))));
    assert_eq!(rights(&all), None);
    all.observation("m1").record_version = all.record.version;
    assert_eq!(rights(&all), Some((host("m1"), true, false)));
}

#[test]
fn only_retired_hosts_are_removed() {
    let mut all = serving("m0");
    let foreign = SetMember { host: "other:1".into(), ..SetMember::default() };
    view(&mut all, "m0").members.push(foreign);
    assert_eq!(reconfig(&all), None);
    assert!(apply(&mut all, Change::RemoveMember { name: name("m2"), force: false }));
    assert_eq!(reconfig(&all), Some(Reconfig::Remove(host("m2"))));
}

#[test]
fn removed_member_stops_after_it_has_left_the_set() {
    let mut all = serving("m2");
    assert!(apply(&mut all, Change::RemoveMember { name: name("m2"), force: false }));
    assert_eq!(step(&all, "m2"), None);
    view(&mut all, "m2").state = ServerState::Outside;
    assert_eq!(step(&all, "m2"), Some(Step::Stop));
}

#[test]
fn leader_stores_the_vacancy_then_the_election_then_the_sync_set() {
    let mut all = serving("m1");
    crash(&mut all, "m0");
    assert_eq!(lead(&mut all), Some("replace-lost-primary"));
    assert_eq!((&all.record.primary, all.record.generation), (&None, G));
    assert_eq!(lead(&mut all), None);
    elect(&mut all, "m1");
    assert_eq!(lead(&mut all), Some("follow-election"));
    let entry = all.record.history.last().unwrap();
    assert_eq!((&entry.primary, entry.generation), (&name("m1"), Generation(4)));
    assert_eq!((&entry.from, &entry.cause), (&Some(name("m0")), &Cause::DatabaseCrashed));
    assert_eq!(all.record.sync, set(1, &["m2"]));
}

#[test]
fn election_without_a_stored_vacancy_gets_its_cause() {
    let mut all = serving("m1");
    cut(&mut all, "m0");
    elect(&mut all, "m1");
    assert_eq!(lead(&mut all), Some("follow-election"));
    assert_eq!(all.record.history.last().unwrap().cause, Cause::MemberLost);
}

#[test]
fn sync_set_shows_the_secondaries_that_acknowledge() {
    let mut all = serving("m1");
    all.observation("m2").disk = DiskState::Stalled;
    assert_eq!(lead(&mut all), Some("keep-sync-set"));
    assert_eq!(all.record.sync, set(1, &["m1"]));
}

#[test]
fn primary_hands_over_before_its_restart_or_reinit() {
    for is_restart in [true, false] {
        let mut all = serving("m1");
        let record = &mut all.record;
        if is_restart { &mut record.restarts } else { &mut record.reinits }.insert(name("m0"), 1);
        assert_eq!(step(&all, "m0"), None);
        assert_eq!(lead(&mut all), Some("hand-over-first"));
    }
}

#[test]
fn changes_of_an_old_generation_or_an_unknown_member_are_rejected() {
    let mut all = serving("m1");
    let vacant = SetChange::Vacant { expect: Generation(2), vacancy: vacancy() };
    let stale = [elected("m1", 2), elected("m1", 3), elected("m0", 3), elected("m9", 4)];
    for change in stale.into_iter().chain([Change::ReplicaSet(vacant)]) {
        assert!(!apply(&mut all, change.clone()), "{change:?}");
    }
    assert!(apply(&mut all, elected("m1", 6)));
    assert_eq!(all.record.generation, Generation(6));
    assert_eq!(all.record.history.last().unwrap().stall_ms, 300);
}

#[test]
fn primary_resumes_its_term_without_a_history_entry() {
    let mut all = serving("m1");
    let vacant = SetChange::Vacant { expect: G, vacancy: vacancy() };
    assert!(apply(&mut all, Change::ReplicaSet(vacant)));
    assert!(!apply(&mut all, elected("m1", 3)));
    assert_eq!(lead(&mut all), Some("follow-election"));
    assert_eq!((&all.record.primary, &all.record.phase), (&Some(name("m0")), &Phase::Serving));
    assert_eq!(all.record.history.len(), 1);
}

#[test]
fn only_recover_forces_a_configuration() {
    let mut all = serving("m1");
    crash(&mut all, "m0");
    crash(&mut all, "m2");
    assert_ne!(step(&all, "m1"), Some(Step::Reform));
    assert!(apply(&mut all, Change::ReplicaSet(SetChange::Reform(name("m1")))));
    assert_eq!(step(&all, "m1"), Some(Step::Reform));
    elect(&mut all, "m1");
    assert_eq!(lead(&mut all), None, "the configuration still has the other members");
    view(&mut all, "m1").members.retain(|entry| entry.is_self);
    assert_eq!(lead(&mut all), Some("follow-election"));
    assert_eq!(all.record.replica_set.reform, None);
    assert_eq!(all.record.history.last().unwrap().cause, Cause::Recover);
}

#[test]
fn primary_without_a_majority_snapshot_is_awaited_for_a_limited_time() {
    use ServerState::{Arbiter, Down, RollingBack, Secondary};
    use sempre_decide::replica_set::{SNAPSHOT_WAIT_MS, awaits_snapshot};
    let mut all = serving("m1");
    let limit = all.record.policy.sync_timeout_ms;
    for (lacks_snapshot, others, for_ms, expected) in [
        (false, Secondary, 0, false),
        (true, Down, limit - 1, true),
        (true, Down, limit, false),
        (true, Arbiter, limit, false),
        (true, Secondary, limit, true),
        (true, RollingBack, SNAPSHOT_WAIT_MS - 1, true),
        (true, RollingBack, SNAPSHOT_WAIT_MS, false),
    ] {
        let primary = view(&mut all, "m0");
        (primary.lacks_snapshot, primary.primary_for_ms) = (lacks_snapshot, for_ms);
        primary.members.iter_mut().filter(|it| !it.is_self).for_each(|it| it.state = others);
        assert_eq!(awaits_snapshot(&all.view(), &name("m0")), expected, "{others:?} {for_ms}");
    }
}
