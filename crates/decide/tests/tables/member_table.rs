//! Tests of the member's rule table. Each rule is reached from a constructed state, and its whole
//! step is compared.

use crate::common::{Cluster3, END, G, NOW, name, set};
use sempre_decide::member::{DataDir, Local, RULES, Step, next};
use sempre_model::{
    Engine, Generation, Lsn, MemberId, Phase, SyncSet, Timeline,
    cluster_state::{Cause, Switchover},
    diagnostics::Diagnostics,
    observation::{Database, ProcessState, Role},
    software::Programs,
};

/// The data that a [`Local`] borrows.
struct Situation {
    all: Cluster3,
    promised: Generation,
    lease: bool,
    running: bool,
    armed: Option<Generation>,
    fenced_below: Generation,
    data: DataDir,
    upstream: Option<MemberId>,
    sync: SyncSet,
    admitted: bool,
    not_streaming: Option<u64>,
    checked_for: Generation,
    stopped_timeline: Option<Timeline>,
    settings_differ: bool,
    restarted_for: Option<u64>,
    resting: bool,
    crashed_at: Option<u64>,
}

impl Situation {
    /// The local state of a healthy member.
    fn of(all: Cluster3) -> Self {
        let is_primary = all.record.primary.as_ref() == Some(&all.me);
        let generation = all.record.generation;
        let sync = all.record.sync_wanted.clone();
        Self {
            promised: generation,
            lease: is_primary,
            running: true,
            armed: is_primary.then_some(generation),
            fenced_below: Generation(0),
            data: DataDir::Present { was_primary: is_primary },
            upstream: all.record.primary.clone().filter(|_| !is_primary),
            sync,
            admitted: is_primary,
            not_streaming: None,
            stopped_timeline: None,
            checked_for: match all.record.phase {
                Phase::Serving if !is_primary => generation,
                _ => Generation(0),
            },
            settings_differ: false,
            restarted_for: None,
            resting: false,
            crashed_at: None,
            all,
        }
    }

    fn next(&self) -> Option<(&'static str, Step)> {
        let nothing = Database::default();
        let heard = self.all.heard.get(&self.all.me);
        let own = heard.and_then(|h| h.observation.database.as_ref()).unwrap_or(&nothing);
        let local = Local {
            view: self.all.view(),
            promised: self.promised,
            lease_until: self.lease.then_some(NOW + 1_500),
            running: self.running,
            armed: self.armed,
            fenced_below: self.fenced_below,
            crashed_at: self.crashed_at,
            data: self.data.clone(),
            database: own,
            stopped_timeline: self.stopped_timeline,
            upstream: self.upstream.clone(),
            sync: self.sync.clone(),
            admitted: self.admitted,
            fenced: match &self.all.record.phase {
                Phase::Promoting { fenced, .. } => {
                    fenced.iter().find(|f| f.member == self.all.me).cloned()
                }
                _ => None,
            },
            not_streaming_since: self.not_streaming.map(|ms| NOW - ms),
            hangs_since: None,
            checked_for: self.checked_for,
            retry_at: 0,
            settings_differ: self.settings_differ,
            restarted_for: self.restarted_for,
            resting: self.resting,
            timers: Default::default(),
            restored: None,
            conversion: None,
        };
        next(&local).map(|n| (n.rule, n.step))
    }
}

fn serving(me: &str) -> Situation {
    Situation::of(Cluster3::serving(me))
}

fn table() -> Vec<(&'static str, Situation, Step)> {
    let mut old = Situation::of(Cluster3::fencing("m0"));
    old.armed = Some(G);

    let mut streams = Situation::of(Cluster3::fencing("m1"));
    streams.fenced_below = Generation(4);
    streams.upstream = Some(name("m0"));

    let further = Lsn(END.0 + 10);
    let mut behind = Situation::of(Cluster3::relying_on_archive("m1", further));
    behind.fenced_below = Generation(4);
    behind.upstream = None;

    let mut spare = Situation::of(Cluster3::relying_on_archive("m1", END));
    spare.all.record.policy.recover_from_backup = true;
    spare.all.since = NOW - 20_000;
    for m in ["m1", "m2"] {
        spare.all.observation(m).fenced = None;
        spare.all.database(m).has_data = false;
    }
    spare.fenced_below = Generation(4);
    spare.running = false;
    spare.data = DataDir::Missing;

    let (repository, timeline) = ("main".to_owned(), Timeline(3));
    let take = Step::TakeArchived { repository: repository.clone(), timeline, lsn: further };
    let recover = Step::Recover { repository, timeline, lsn: END };

    let cut_off = alone();

    let mut hands_over = serving("m0");
    hands_over.all.record.phase = Phase::HandingOver { to: name("m1"), began_unix_ms: 0 };

    let mut chosen = Situation::of(Cluster3::promoting("m1"));
    let database = chosen.all.database("m1");
    database.role = Role::Standby;
    chosen.armed = None;
    chosen.data = DataDir::Present { was_primary: false };

    let mut empty = serving("m2");
    empty.running = false;
    empty.data = DataDir::Missing;

    let mut stopped = serving("m2");
    stopped.running = false;

    let mut asked = serving("m2");
    asked.all.record.restarts.insert(name("m2"), 9);

    let mut differs = serving("m2");
    differs.settings_differ = true;

    let mut given_up = serving("m0");
    given_up.all.record.sites.pair = Some(Default::default());
    let report = sempre_model::site::SiteReport { epoch: 2, ..Default::default() };
    let contact = sempre_model::site::SiteContact { report, ..Default::default() };
    given_up.all.observation("m0").site = Some(Box::new(contact));
    let below = given_up.all.record.generation.next();

    vec![
        ("fence-old-primary", old, Step::Fence { below: Generation(4) }),
        ("fence-old-site", given_up, Step::Fence { below }),
        ("stay-fenced", streams, Step::Follow { upstream: None }),
        ("take-archived", behind, take),
        ("recover-from-backup", spare, recover),
        ("rest-alone", cut_off, Step::Rest),
        ("hand-over", hands_over, Step::HandOver),
        ("be-primary", chosen, Step::Promote { generation: Generation(4), sync: set(1, &["m2"]) }),
        ("get-data", empty, Step::Clone { from: name("m1"), discard: false }),
        ("be-standby", stopped, Step::StartStandby { upstream: Some(name("m0")) }),
        ("restart-on-request", asked, Step::Restart),
        ("restart-for-programs", with_new_programs(serving("m2"), Some(Ok(()))), Step::Restart),
        ("reload", differs, Step::Reload),
    ]
}

/// The member cannot replicate, because its programs were replaced.
fn with_new_programs(mut it: Situation, next_start: Option<Result<(), String>>) -> Situation {
    let me = it.all.me.to_string();
    let database = it.all.database(&me);
    (database.pid, database.streaming_from) = (Some(7), None);
    let replaced = Some("/bin/server".to_owned());
    let programs = Some(Programs { pid: 7, replaced, blocks_replication: true, next_start });
    let diagnostics = Diagnostics { programs, ..Diagnostics::default() };
    it.all.observation(&me).diagnostics = Some(Box::new(diagnostics));
    it
}

#[test]
fn only_a_standby_that_would_start_is_restarted_for_new_programs() {
    let restarts = |it: &Situation| it.next() == Some(("restart-for-programs", Step::Restart));
    let ready = |it: Situation| with_new_programs(it, Some(Ok(())));
    assert!(!restarts(&ready(serving("m0"))), "a primary");
    assert!(!restarts(&with_new_programs(serving("m2"), None)), "the installation is incomplete");
    assert!(!restarts(&with_new_programs(serving("m2"), Some(Err("broken".into())))));
    assert!(!restarts(&ready(Situation::of(Cluster3::fencing("m2")))));
    assert!(restarts(&ready(Situation::of(Cluster3::promoting("m2")))), "the primary needs it");

    let mut paused = ready(serving("m2"));
    paused.all.record.paused = true;
    assert!(!restarts(&paused));
    let mut restarted = ready(serving("m2"));
    restarted.all.database("m2").pid = Some(8);
    assert!(!restarts(&restarted), "the findings concern the former process");
}

/// A primary that reaches no other member. Its lease has ended, and its guard has stopped the
/// database.
fn alone() -> Situation {
    let mut situation = serving("m0");
    situation.lease = false;
    situation.running = false;
    situation.armed = None;
    for other in ["m1", "m2"] {
        situation.all.heard.get_mut(&name(other)).unwrap().at = NOW - 6_000;
    }
    situation
}

#[test]
fn read_only_former_primary_is_stopped_and_never_promoted() {
    let mut situation = alone();
    situation.running = true;
    situation.resting = true;
    situation.all.database("m0").role = Role::Standby;
    situation.upstream = None;
    assert_eq!(situation.next(), None, "it serves reads");
    situation.lease = true;
    assert_eq!(situation.next(), None, "whatever it believes to hold");

    // One more member restores the majority. The database stops, whichever member is the primary.
    situation.all.heard.get_mut(&name("m1")).unwrap().at = NOW;
    assert_eq!(situation.next(), Some(("rest-alone", Step::EndRest)));
    situation.running = false;
    let step = Step::StartPrimary { generation: G, sync: set(1, &["m1", "m2"]) };
    assert_eq!(situation.next(), Some(("be-primary", step)), "its own WAL goes on");
    situation.all.record.primary = Some(name("m1"));
    situation.all.record.generation = Generation(4);
    situation.promised = Generation(4);
    situation.all.database("m1").role = Role::Primary;
    situation.all.database("m1").generation = Generation(4);
    situation.all.database("m1").admitted = true;
    let step = Step::Rejoin { upstream: name("m1") };
    assert_eq!(situation.next(), Some(("get-data", step)), "it may have diverged");
}

#[test]
fn read_only_start_needs_a_lost_quorum_and_no_pause() {
    let mut situation = alone();
    situation.all.heard.get_mut(&name("m1")).unwrap().at = NOW;
    assert_eq!(situation.next(), None);
    let mut situation = alone();
    situation.all.record.paused = true;
    assert_eq!(situation.next(), None);
    let mut situation = alone();
    situation.data = DataDir::Present { was_primary: false };
    assert_eq!(situation.next(), None);
}

#[test]
fn each_rule_is_reached_and_gives_the_whole_step() {
    for (rule, situation, step) in table() {
        assert_eq!(situation.next(), Some((rule, step)));
    }
}

#[test]
fn the_table_of_this_test_is_complete() {
    let rules: Vec<_> = RULES.iter().map(|(rule, _)| *rule).collect();
    let tested: Vec<_> = table().iter().map(|(rule, _, _)| *rule).collect();
    assert_eq!(tested, rules);
}

#[test]
fn a_healthy_member_does_nothing() {
    for me in ["m0", "m1", "m2"] {
        assert_eq!(serving(me).next(), None, "{me}");
    }
}

#[test]
fn nothing_is_served_without_the_lease() {
    let mut situation = serving("m0");
    situation.lease = false;
    situation.running = false;
    situation.armed = None;
    assert_eq!(situation.next(), None);
    situation.lease = true;
    let sync = set(1, &["m1", "m2"]);
    let step = Step::StartPrimary { generation: G, sync };
    assert_eq!(situation.next(), Some(("be-primary", step)));
}

#[test]
fn clients_are_accepted_only_after_recovery_is_replicated() {
    let mut situation = serving("m0");
    situation.admitted = false;
    situation.all.database("m0").recovered_lsn = Some(END);
    assert_eq!(situation.next(), Some(("be-primary", Step::Admit(true))));
    situation.all.database("m0").downstreams.clear();
    assert_eq!(situation.next(), None);
    // The cluster state confirmed the promotion, and the database has run since.
    situation.all.database("m0").promoted = true;
    assert_eq!(situation.next(), Some(("be-primary", Step::Admit(true))));
}

#[test]
fn the_set_is_enforced_only_when_a_failover_finds_its_commits() {
    let mut situation = serving("m0");
    situation.all.record.sync_wanted = set(1, &["m1"]);
    let step = Step::SetSync { sync: set(1, &["m1"]) };
    assert_eq!(situation.next(), Some(("be-primary", step)));
    situation.all.record.sync_wanted = set(0, &[]);
    assert_eq!(situation.next(), None, "a failover still relies on one of two");
}

#[test]
fn promoted_member_that_failed_before_serving_continues() {
    let mut situation = Situation::of(Cluster3::promoting("m1"));
    situation.running = false;
    situation.armed = None;
    situation.sync = set(1, &["m2"]);
    let step = Step::StartPrimary { generation: Generation(4), sync: set(1, &["m2"]) };
    assert_eq!(situation.next(), Some(("be-primary", step)));
}

#[test]
fn promoted_member_that_never_served_is_fenced_like_a_standby() {
    let mut situation = Situation::of(Cluster3::fencing("m1"));
    situation.running = false;
    situation.fenced_below = Generation(4);
    situation.upstream = None;
    situation.data = DataDir::Present { was_primary: true };
    situation.all.database("m1").process = ProcessState::Stopped;
    assert_eq!(situation.next(), None, "it served: its WAL is compared first");
    situation.all.database("m1").timeline = Timeline(4);
    let start = Some(("stay-fenced", Step::StartStandby { upstream: None }));
    assert_eq!(situation.next(), start);
    // The agent has restarted, and has not seen the database run.
    situation.all.database("m1").timeline = Timeline(0);
    assert_eq!(situation.next(), Some(("stay-fenced", Step::ReadLogEnd)));
    situation.stopped_timeline = Some(Timeline(0));
    assert_eq!(situation.next(), None, "the log is unreadable");
    situation.stopped_timeline = Some(Timeline(4));
    assert_eq!(situation.next(), start);
}

#[test]
fn data_is_kept_until_the_new_primary_is_confirmed_unless_it_needs_this_standby() {
    let mut situation = Situation::of(Cluster3::promoting("m0"));
    situation.running = false;
    situation.data = DataDir::Present { was_primary: true };
    situation.fenced_below = Generation(4);
    assert_eq!(situation.next(), None);
    let Phase::Promoting { sync, .. } = &mut situation.all.record.phase else { unreachable!() };
    *sync = set(1, &[]);
    let step = Step::Rejoin { upstream: name("m1") };
    assert_eq!(situation.next(), Some(("get-data", step)));
}

#[test]
fn former_primary_delays_its_rejoin_after_a_switchover() {
    let mut situation = serving("m2");
    situation.running = false;
    situation.data = DataDir::Present { was_primary: true };
    situation.checked_for = Generation(2);
    situation.all.record.history.last_mut().unwrap().cause = Cause::Switchover;
    situation.all.since = NOW - 100;
    assert_eq!(situation.next(), None);
    let rejoin = Some(("get-data", Step::Rejoin { upstream: name("m0") }));
    situation.all.since = NOW - 600;
    assert_eq!(situation.next(), rejoin);
    situation.all.since = NOW - 100;
    situation.all.record.sync_wanted = set(1, &[]);
    assert_eq!(situation.next(), rejoin, "commits wait for it");
}

/// After `pg_ctl promote` on a standby, its clients get commits that no other member has.
#[test]
fn manually_promoted_standby_is_stopped() {
    let mut situation = serving("m2");
    situation.all.database("m2").role = Role::Primary;
    assert_eq!(situation.next(), Some(("fence-old-primary", Step::EndRest)));
    situation.all.record.paused = true;
    assert_eq!(situation.next(), Some(("fence-old-primary", Step::EndRest)));
}

#[test]
fn crashed_database_starts_only_on_request_during_a_pause() {
    let mut situation = serving("m0");
    situation.all.record.paused = true;
    situation.running = false;
    situation.armed = None;
    situation.data = DataDir::Present { was_primary: true };
    situation.crashed_at = Some(NOW - 10_000);
    assert_eq!(situation.next(), None);
    situation.all.record.restarts.insert(name("m0"), 9);
    assert_eq!(situation.next(), Some(("restart-on-request", Step::Restart)));
}

#[test]
fn each_request_restarts_the_database_once() {
    let mut situation = serving("m0");
    situation.all.record.restarts.insert(name("m0"), 9);
    situation.restarted_for = Some(9);
    assert_eq!(situation.next(), None);
    situation.all.record.restarts.insert(name("m0"), 12);
    assert_eq!(situation.next(), Some(("restart-on-request", Step::Restart)));
}

#[test]
fn checkpoint_precedes_the_demotion() {
    let mut situation = serving("m0");
    situation.all.record.switchover = Some(Switchover::now(None));
    // No checkpoint while any router warms up, because it would be outdated afterwards.
    situation.all.observation("m2").warming = true;
    assert_eq!(situation.next(), None);
    situation.all.observation("m2").warming = false;
    assert_eq!(situation.next(), Some(("hand-over", Step::Checkpoint)));
    situation.all.observation("m0").hand_over_ready = true;
    assert_eq!(situation.next(), None);
}

#[test]
fn member_with_a_state_older_than_its_promise_stays_fenced() {
    let mut situation = serving("m0");
    situation.promised = Generation(5);
    let step = Step::Fence { below: Generation(5) };
    assert_eq!(situation.next(), Some(("fence-old-primary", step)));
}

#[test]
fn cascade_cycle_is_broken_at_one_member() {
    // Two standbys are tagged to replicate from each other. One uses the primary instead.
    for (me, other, upstream) in [("m1", "m2", "m0"), ("m2", "m1", "m1")] {
        let mut situation = serving(me);
        for (member, from) in [(me, other), (other, me)] {
            let member = situation.all.record.members.get_mut(&name(member)).unwrap();
            member.tags.replicate_from = Some(name(from));
        }
        let next = situation.next();
        if upstream == "m0" {
            assert_eq!(next, None, "{me} streams from the primary, and goes on");
        } else {
            let follow = Step::Follow { upstream: Some(name(upstream)) };
            assert_eq!(next, Some(("be-standby", follow)));
        }
    }
}

#[test]
fn a_standby_leaves_the_primary_for_another_once_nothing_depends_on_it() {
    let cascade = |change: fn(&mut Cluster3)| {
        let mut situation = serving("m2");
        let member = situation.all.record.members.get_mut(&name("m2")).unwrap();
        member.tags.replicate_from = Some(name("m1"));
        change(&mut situation.all);
        situation
    };
    let leaves = Some(("be-standby", Step::Follow { upstream: Some(name("m1")) }));
    assert_eq!(cascade(|_| {}).next(), leaves);

    let alone = cascade(|all| {
        all.record.sync = set(1, &["m2"]);
        all.record.sync_wanted = set(1, &["m2"]);
    });
    assert_eq!(alone.next(), None, "commits wait only for this standby");
    let logs_in = cascade(|all| {
        let downstreams = &mut all.database("m0").downstreams;
        downstreams.get_mut(&name("m1")).unwrap().sync_state = "async".into();
    });
    assert_eq!(logs_in.next(), None, "no other standby acknowledges yet");
    // With `durability=sync`, PostgreSQL waits for the first standby, and the second takes over.
    for (of_m1, of_m2) in [("sync", "potential"), ("potential", "sync")] {
        let mut in_order = cascade(|_| {});
        let downstreams = &mut in_order.all.database("m0").downstreams;
        downstreams.get_mut(&name("m1")).unwrap().sync_state = of_m1.into();
        downstreams.get_mut(&name("m2")).unwrap().sync_state = of_m2.into();
        assert_eq!(in_order.next(), leaves, "m1 is {of_m1}");
        let downstreams = &mut in_order.all.database("m0").downstreams;
        downstreams.get_mut(&name("m1")).unwrap().state = "catchup".into();
        assert_eq!(in_order.next(), None, "m1 has not caught up");
    }

    let mut behind = cascade(|all| all.database("m0").lsn.0 += 1 << 30);
    assert_eq!(behind.next(), None, "the other one has much to catch up with");
    behind.upstream = Some(name("m1"));
    assert_eq!(behind.next(), None, "it stays where it is");

    let mut silent = cascade(|all| all.silent_for("m0", 6_000));
    assert_eq!(silent.next(), None, "the primary's agent alone may be away");
    silent.all.database("m2").streaming_from = None;
    assert_eq!(silent.next(), leaves, "it cannot reach the primary, and the other one can");

    // PostgreSQL forwards what it has received, and MariaDB what it has applied.
    let applies = |engine| {
        let mut situation = cascade(|all| all.database("m1").replay_lsn = Lsn(0));
        situation.all.database("m0").lsn.0 += 1 << 20;
        situation.all.record.policy.switchover_max_lag_bytes = 1 << 20;
        situation.all.record.cluster.as_mut().unwrap().engine = engine;
        situation.next()
    };
    assert_eq!(applies(Engine::Postgresql), leaves);
    assert_eq!(applies(Engine::Mariadb), None);
}

#[test]
fn a_copy_comes_from_the_least_loaded_member() {
    let from = |change: fn(&mut Situation)| {
        let mut empty = serving("m2");
        empty.running = false;
        empty.data = DataDir::Missing;
        change(&mut empty);
        match empty.next() {
            Some((_, Step::Clone { from, .. })) => from,
            other => panic!("no copy but {other:?}"),
        }
    };
    assert_eq!(from(|_| {}), name("m1"), "a standby is preferred over the primary");
    assert_eq!(from(|s| s.all.database("m1").streaming_from = None), name("m0"));
    assert_eq!(
        from(|s| {
            let end = s.all.database("m0").lsn;
            s.all.database("m0").lsn = sempre_model::Lsn(end.0 + (1 << 40));
        }),
        name("m0"),
        "one far behind would bring old data"
    );
}

#[test]
fn new_member_waits_for_heartbeats_before_choosing_a_clone_source() {
    let mut empty = serving("m2");
    empty.running = false;
    empty.data = DataDir::Missing;
    empty.all.heard.remove(&name("m1"));
    empty.all.started = NOW - 20;
    assert_eq!(empty.next(), None);
    empty.all.started = 0;
    let copy = Step::Clone { from: name("m0"), discard: false };
    assert_eq!(empty.next(), Some(("get-data", copy)), "one that is down is not waited for");
}

/// PostgreSQL would accept the connection and count the reported flush position.
#[test]
fn a_standby_that_has_more_than_the_promoted_one_connects_only_when_it_is_rewound() {
    let mut situation = Situation::of(Cluster3::promoting("m2"));
    situation.upstream = None;
    let follow = Some(("be-standby", Step::Follow { upstream: Some(name("m1")) }));
    assert_eq!(situation.next(), follow, "it has the same");
    let Phase::Promoting { fenced, .. } = &mut situation.all.record.phase else { unreachable!() };
    fenced.iter_mut().find(|f| f.member == name("m2")).unwrap().lsn.0 += 1;
    assert_eq!(situation.next(), None);

    let mut situation = serving("m2");
    situation.upstream = None;
    situation.checked_for = Generation(2);
    let rejoin = Some(("get-data", Step::Rejoin { upstream: name("m0") }));
    assert_eq!(situation.next(), rejoin);
    situation.running = false;
    assert_eq!(situation.next(), rejoin);
    situation.checked_for = G;
    let start = Step::StartStandby { upstream: Some(name("m0")) };
    assert_eq!(situation.next(), Some(("be-standby", start)));
}

#[test]
fn a_standby_that_missed_a_change_of_primary_stops_receiving_before_it_is_compared() {
    let mut situation = serving("m2");
    situation.checked_for = Generation(2);
    let hold_still = Some(("be-standby", Step::Follow { upstream: None }));
    assert_eq!(situation.next(), hold_still);
}
