//! Tests of the rule tables of the NDB topology, and of the placement of its nodes.

use crate::common::{Cluster3, local, member, name};
use sempre_decide::{
    leader::decide,
    member::DataDir,
    ndb::{
        self,
        node::{self, Process, Step},
    },
    rollback,
};
use sempre_model::{
    Command, Engine, Member, MemberKind, SyncSet, Timeline, Topology,
    command::Change,
    ndb::{Checkpoint, NdbChange, NdbReport, NodesView, Series, SeriesChange},
    observation::Stopping,
    rollback::HistoryReport,
};
use std::collections::BTreeSet;

const NAMES: [&str; 3] = ["m0", "m1", "m2"];

fn apply(all: &mut Cluster3, change: Change) -> Result<(), String> {
    let mut next = all.record.clone();
    next.apply(&Command { at_unix_ms: 1_000_000, change }).map_err(|it| it.to_string())?;
    all.record = next;
    Ok(())
}

fn join(all: &mut Cluster3, member: Member) -> Result<(), String> {
    apply(all, Change::PutMember { member: Box::new(member), token_hash: None })
}

fn witness(m: &str, node: u64) -> Member {
    Member { kind: MemberKind::Witness, ..member(m, node) }
}

fn without_witness() -> Cluster3 {
    let mut all = Cluster3::serving("m2");
    let cluster = all.record.cluster.as_mut().unwrap();
    (cluster.engine, cluster.topology) = (Engine::Ndb, Topology::Ndb);
    (all.record.sync, all.record.sync_wanted) = (SyncSet::default(), SyncSet::default());
    all.record.members.remove(&name("m2"));
    all
}

/// `m0` and `m1` have the data nodes 1 and 2, and `m2` is the witness.
fn serving() -> Cluster3 {
    let mut all = without_witness();
    join(&mut all, witness("m2", 3)).unwrap();
    all.observation("m2").database = None;
    run_only(&mut all, &[1, 2]);
    all
}

fn run_only(all: &mut Cluster3, ids: &[usize]) {
    let (started, settings) = (BTreeSet::from_iter(ids.iter().copied()), all.record.ndb_settings());
    let view =
        NodesView { connected: started.clone(), started, has_arbitrator: true, memory: Vec::new() };
    for (id, m) in (1..).zip(NAMES) {
        all.observation(m).ndb = Some(Box::new(NdbReport {
            pid: (id == 3 || ids.contains(&id)).then_some(7),
            settings: settings.clone(),
            has_data: true,
            view: Some(view.clone()),
            is_prepared: true,
            can_write: !ids.is_empty(),
            ..NdbReport::default()
        }));
    }
}

fn report<'a>(all: &'a mut Cluster3, m: &str) -> &'a mut NdbReport {
    all.observation(m).ndb.as_mut().unwrap()
}

/// Applies the Raft leader's proposals, and returns their rules.
fn lead(all: &mut Cluster3) -> Vec<&'static str> {
    let step = || {
        let proposal = decide(&all.view()).proposal?;
        apply(all, proposal.change).unwrap();
        Some(proposal.rule)
    };
    std::iter::from_fn(step).take(9).collect()
}

fn node_step(all: &mut Cluster3, m: &str) -> Option<Step> {
    let (own, me) = (report(all, m).clone(), name(m));
    let process = Process { has_complete_files: own.has_data, ..Process::default() };
    node::next(&sempre_decide::LeaderView { me: &me, ..all.view() }, &own, &process)
}

fn start(initial: bool, without: &[usize]) -> Step {
    Step::Start { initial, without: without.iter().copied().collect() }
}

#[test]
fn restart_is_allowed_only_in_the_series_of_the_data_nodes() {
    let (old, new) = (Some(Series(804)), Some(Series(907)));
    // The series in which m0, m1 and the witness last served. Each has 9.7 installed.
    for (served, refused) in [
        ([old, old, old], [true; 3]),
        ([None, old, None], [true; 3]),
        ([None, None, old], [true; 3]),
        ([old, old, new], [true; 3]),
        ([new, old, old], [false; 3]),
        ([new, new, new], [false; 3]),
        ([None, None, None], [false; 3]),
    ] {
        let mut all = serving();
        for (m, series) in NAMES.into_iter().zip(served) {
            report(&mut all, m).series = series;
        }
        let found = [0, 1, 2].map(|index: usize| {
            let me = name(NAMES[index]);
            let view = sempre_decide::LeaderView { me: &me, ..all.view() };
            ndb::release::refused(&view, served[index], Series(907)).is_some()
        });
        assert_eq!(found, refused, "{served:?}");
    }
}

#[test]
fn node_with_a_refused_program_is_started_but_not_stopped() {
    let mut all = serving();
    run_only(&mut all, &[1]);
    let change = Some(SeriesChange { from: Series(804), to: Series(907) });
    report(&mut all, "m1").refused_series = change;
    assert_eq!(node_step(&mut all, "m1"), Some(start(false, &[])));

    let version = all.record.version;
    all.record.restarts.insert(name("m0"), version);
    report(&mut all, "m2").has_new_program = true;
    assert!(matches!(node_step(&mut all, "m2"), Some(Step::Kill(_))));
    report(&mut all, "m2").refused_series = change;
    assert_eq!(node_step(&mut all, "m2"), None);
}

#[test]
fn unsafe_layouts_are_refused() {
    let mut all = without_witness();
    let beside = Member {
        paths: member("m0", 1).paths,
        ports: sempre_model::member::Ports {
            database: 1,
            read_write: 2,
            read_only: 3,
            rest: 4,
            peer: 5,
        },
        ..witness("w", 9)
    };
    assert!(join(&mut all, beside).unwrap_err().contains("arbitrator together with a data node"));
    let in_zone =
        |m, node, zone: &str| Member { zone: Some(zone.parse().unwrap()), ..member(m, node) };
    join(&mut all, in_zone("m3", 4, "x")).unwrap();
    assert!(join(&mut all, witness("w", 9)).unwrap_err().contains("odd number"));
    assert!(join(&mut all, in_zone("m4", 5, "x")).unwrap_err().contains("both copies"));
    join(&mut all, in_zone("m4", 5, "y")).unwrap();
    assert_eq!(all.record.ndb.groups, 0);
    join(&mut all, witness("w", 9)).unwrap();
    assert_eq!((all.record.ndb.groups, all.record.ndb.names(3..=4)), (2, "m3, m4".into()));
    assert!(join(&mut all, member("m5", 10)).unwrap_err().contains("two or four"));
}

#[test]
fn management_node_that_misses_a_serving_data_node_is_restarted() {
    let mut all = serving();
    let nodes = report(&mut all, "m2").view.as_mut().unwrap();
    (nodes.started, nodes.connected) = ([1].into(), [1].into());
    assert!(node::unconnected(&all.view()).is_empty(), "the arbitrator may be deciding");
    for m in NAMES {
        report(&mut all, m).view.as_mut().unwrap().has_arbitrator = false;
    }
    assert_eq!(node::unconnected(&all.view()), [(2, 7)].into());

    let own = report(&mut all, "m2").clone();
    let step = |unconnected_ms| {
        node::next(&all.view(), &own, &Process { unconnected_ms, ..Process::default() })
    };
    assert!(matches!([4_999, 5_000].map(step), [None, Some(Step::Kill(_))]));

    report(&mut all, "m1").pid = None;
    assert!(node::unconnected(&all.view()).is_empty(), "the data node has failed");
}

#[test]
fn old_view_does_not_vouch_for_the_arbitrator_of_a_new_node() {
    let mut all = serving();
    run_only(&mut all, &[1]);
    let new = report(&mut all, "m1");
    new.pid = Some(7);
    new.view = Some(NodesView { started: [1, 2].into(), ..NodesView::default() });
    assert!(!ndb::has_arbitrator(&all.view()));
}

#[test]
fn writes_stay_closed_until_a_node_without_an_arbitrator_has_exited() {
    let mut all = serving();
    run_only(&mut all, &[2]);
    all.observation("m0").stopping = Some(Stopping::Member);
    report(&mut all, "m0").pid = Some(7);
    for m in NAMES {
        report(&mut all, m).view.as_mut().unwrap().has_arbitrator = false;
    }
    assert!(!ndb::stop::ends_cluster(&all.view()), "an election follows each exit");
    for nodes in [Some(NodesView::default()), None] {
        report(&mut all, "m2").view = nodes;
        assert!(ndb::stop::ends_cluster(&all.view()));
    }
    report(&mut all, "m0").pid = None;
    assert!(!ndb::stop::ends_cluster(&all.view()));
    assert!(ndb::stop::is_undecided(&all.view()), "the other node may not have noticed the exit");
    run_only(&mut all, &[2]);
    assert!(!ndb::stop::is_undecided(&all.view()));
}

#[test]
fn stops_wait_for_the_arbitrator_but_not_for_each_other() {
    let mut all = serving();
    let waiting = |all: &Cluster3| {
        Vec::from_iter(all.record.members.keys().map(|me| {
            let mut view = all.view();
            view.me = me;
            ndb::stop::waits(&view)
        }))
    };
    all.observation("m0").stopping = Some(Stopping::Member);
    assert_eq!(waiting(&all), [false; 3]);
    report(&mut all, "m2").view = None;
    assert_eq!(waiting(&all), [true, false, false]);
    all.observation("m2").stopping = Some(Stopping::Member);
    assert_eq!(waiting(&all), [false, false, true]);
    report(&mut all, "m0").pid = None;
    assert_eq!(waiting(&all), [false; 3]);
}

#[test]
fn clients_move_only_when_the_sql_node_cannot_write() {
    let mut all = serving();
    run_only(&mut all, &[2]);
    report(&mut all, "m0").can_write = false;
    assert_eq!(lead(&mut all), [""; 0]);
    report(&mut all, "m0").write_error = Some("error 4009".into());
    report(&mut all, "m0").failing_ms = 17_000;
    assert_eq!(lead(&mut all), ["replace-lost-primary", "choose-member"]);
    assert_eq!(all.record.primary, Some(name("m1")));
    assert_eq!(all.record.history.last().unwrap().stall_ms, 17_000);
}

#[test]
fn node_is_not_stopped_without_its_partner_or_the_arbitrator() {
    let mut all = serving();
    let refusal = |all: &Cluster3| ndb::stop_refusal(&all.view(), &name("m0"));
    assert_eq!(refusal(&all), None);
    for m in NAMES {
        report(&mut all, m).view.as_mut().unwrap().has_arbitrator = false;
    }
    assert!(refusal(&all).unwrap().contains("without the arbitrator"));
    run_only(&mut all, &[1]);
    assert!(refusal(&all).unwrap().contains("no copy"));
}

#[test]
fn restart_is_accepted_and_waits_while_the_management_node_restarts() {
    let refusal =
        |all: &Cluster3| sempre_decide::restart::restart_refusal(&all.view(), &name("m0"));
    let restarting = |ids: &[usize]| {
        let mut all = serving();
        run_only(&mut all, ids);
        report(&mut all, "m2").view = None;
        all
    };
    let mut all = restarting(&[1, 2]);
    assert_eq!(refusal(&all), None);
    assert!(ndb::stop_refusal(&all.view(), &name("m0")).is_some());
    report(&mut all, "m2").failure = Some("the port is in use".into());
    assert!(refusal(&all).is_some());

    let mut all = restarting(&[1, 2]);
    all.silent_for("m2", 6_000);
    assert!(refusal(&all).is_some());
    assert!(refusal(&restarting(&[1])).is_some());
}

#[test]
fn restart_waits_for_an_sql_node_that_is_returning() {
    let mut all = serving();
    all.me = name("m1");
    all.record.restarts.insert(name("m1"), 5);
    let database = all.database("m1").clone();
    for can_write in [false, true] {
        report(&mut all, "m0").can_write = can_write;
        let mut own = local(&all, &database, DataDir::Present { was_primary: false });
        (own.running, own.admitted) = (true, false);
        let rule = sempre_decide::member::next(&own).map(|it| it.rule);
        assert_eq!(rule == Some("restart-on-request"), can_write, "{rule:?}");
    }
}

#[test]
fn empty_node_starts_only_while_its_partner_serves() {
    let mut all = serving();
    for (running, step) in [(&[1][..], Some(start(true, &[]))), (&[], None)] {
        run_only(&mut all, running);
        report(&mut all, "m1").has_data = false;
        assert_eq!(node_step(&mut all, "m1"), step);
    }
}

#[test]
fn only_the_node_that_served_last_starts_alone() {
    let mut all = serving();
    run_only(&mut all, &[1]);
    all.silent_for("m1", 6_000);
    assert_eq!(lead(&mut all), ["exclude-nodes"]);
    run_only(&mut all, &[]);
    all.silent_for("m1", 10);
    assert_eq!(lead(&mut all), ["note-outage"]);
    assert_eq!(node_step(&mut all, "m0"), Some(start(false, &[2])));
    assert_eq!(node_step(&mut all, "m1"), None);
    run_only(&mut all, &[1]);
    assert_eq!(lead(&mut all), ["note-outage", "exclude-nodes"]);
    assert_eq!(node_step(&mut all, "m1"), Some(start(false, &[])));
}

#[test]
fn operator_can_return_to_a_copy_that_was_given_up() {
    let mut all = serving();
    run_only(&mut all, &[]);
    let error = ndb::continue_with(&all.view(), &name("m1")).unwrap_err();
    assert!(error.contains("need no operator"), "{error}");
    all.silent_for("m0", 6_000);
    for (to, other, other_id) in [("m1", "m0", 1), ("m0", "m1", 2)] {
        let change = ndb::continue_with(&all.view(), &name(to)).unwrap();
        apply(&mut all, Change::Ndb(change)).unwrap();
        all.silent_for("m0", 10);
        assert_eq!(Vec::from_iter(all.record.reinits.keys()), [&name(other)]);
        assert_eq!(node_step(&mut all, to), Some(start(false, &[other_id])));
        assert_eq!(node_step(&mut all, other), None);
    }
}

fn at(history: u32, number: u64) -> Option<Checkpoint> {
    Some(Checkpoint { history: Timeline(history), number })
}

/// A stopped cluster whose witness has seen a checkpoint, and whose files end at these checkpoints.
fn stopped_at(seen: Option<Checkpoint>, ends: [Option<Checkpoint>; 2]) -> Cluster3 {
    let mut all = serving();
    report(&mut all, "m0").checkpoint = seen;
    let watermark = rollback::watermark::next(&all.view(), None, None);
    all.observation("m2").history =
        Some(Box::new(HistoryReport { watermark, ..Default::default() }));
    run_only(&mut all, &[]);
    for (m, end) in NAMES.into_iter().zip(ends) {
        report(&mut all, m).checkpoint = end;
    }
    all
}

#[test]
fn node_group_starts_only_with_a_copy_that_has_the_watermark() {
    for (ends, starts) in [
        ([at(1, 97), at(1, 97)], [true, true]),
        ([at(1, 20), at(1, 100)], [false, true]),
        ([at(1, 20), None], [true, true]),
        ([at(1, 96), at(1, 20)], [false, false]),
        ([at(0, 500), at(1, 100)], [false, true]),
        ([at(0, 500), at(0, 500)], [false, false]),
    ] {
        let mut all = stopped_at(at(1, 100), ends);
        assert_eq!(["m0", "m1"].map(|m| node_step(&mut all, m).is_some()), starts, "{ends:?}");
        assert_eq!(rollback::shortfalls(&all.view()).is_empty(), starts[1], "{ends:?}");
    }

    let mut all = stopped_at(at(0, 100), [at(0, 20), at(0, 100)]);
    all.silent_for("m1", 6_000);
    assert_eq!(node_step(&mut all, "m0"), None);
    assert!(rollback::shortfalls(&all.view()).is_empty(), "m1 may have all commits");
    all.record.ndb.excluded = [2].into();
    assert_eq!(node_step(&mut all, "m0"), None);
    assert!(rollback::shortfalls(&all.view())[0].contains("the agent of m2 has seen 100"));
}

#[test]
fn older_copy_joins_its_partner_and_is_erased_only_if_it_went_back() {
    for (stored, initial) in [(20, false), (100, true)] {
        let mut all = stopped_at(at(0, 100), [at(0, 20), at(0, 100)]);
        assert_eq!(lead(&mut all), ["note-outage", "exclude-nodes"]);
        assert_eq!(node_step(&mut all, "m1"), Some(start(false, &[1])));
        run_only(&mut all, &[2]);
        report(&mut all, "m0").checkpoint = at(0, 20);
        report(&mut all, "m1").partner_checkpoint = Some(stored);
        assert_eq!(lead(&mut all), ["note-outage", "exclude-nodes"]);
        assert_eq!(node_step(&mut all, "m0"), Some(start(initial, &[])));
    }
}

#[test]
fn empty_node_is_not_awaited_if_its_partner_has_outlived_it() {
    for (stored, without) in [(20, &[1][..]), (99, &[])] {
        let mut all = stopped_at(at(0, 100), [None, at(0, 100)]);
        report(&mut all, "m0").has_data = false;
        report(&mut all, "m1").partner_checkpoint = Some(stored);
        lead(&mut all);
        assert_eq!(node_step(&mut all, "m1"), Some(start(false, without)));
    }
}

#[test]
fn volume_that_was_just_mounted_is_compared_before_the_start() {
    let mut all = stopped_at(at(0, 100), [None, None]);
    let own = NdbReport { checkpoint: at(0, 20), ..report(&mut all, "m0").clone() };
    let view = sempre_decide::LeaderView { me: &name("m0"), ..all.view() };
    assert_eq!(node::next(&view, &own, &Process::default()), None);
}

#[test]
fn node_that_waits_for_its_partner_does_not_hide_a_snapshot() {
    let mut all = stopped_at(at(0, 100), [at(0, 20), at(0, 30)]);
    report(&mut all, "m0").pid = Some(7);
    assert_eq!(rollback::shortfalls(&all.view()).len(), 1);
}

#[test]
fn snapshot_of_only_one_node_group_cannot_be_accepted() {
    let mut all = stopped_at(at(0, 100), [at(0, 20), at(0, 30)]);
    join(&mut all, member("m3", 4)).unwrap();
    join(&mut all, member("m4", 5)).unwrap();
    apply(&mut all, Change::Ndb(NdbChange::AddNodes)).unwrap();
    apply(&mut all, Change::Ndb(NdbChange::GroupCreated)).unwrap();
    for m in ["m3", "m4"] {
        all.heard.insert(name(m), all.heard[&name("m0")].clone());
        report(&mut all, m).checkpoint = at(0, 100);
    }
    let refusal = ndb::continue_with(&all.view(), &name("m1")).unwrap_err();
    assert!(refusal.contains("only one node group"), "{refusal}");
}

#[test]
fn accepted_snapshot_begins_a_history_that_no_member_has_seen() {
    for seen in [0, 4] {
        let mut all = stopped_at(at(seen, 100), [at(0, 20), at(0, 30)]);
        assert_eq!(rollback::best_copy(&all.view()), Some(&name("m1")));
        let change = ndb::continue_with(&all.view(), &name("m1")).unwrap();
        apply(&mut all, Change::Ndb(change)).unwrap();
        assert_eq!(all.record.ndb.history, Timeline(seen + 1));
        assert_eq!(node_step(&mut all, "m1"), Some(start(false, &[1])));
        assert!(rollback::shortfalls(&all.view()).is_empty());
    }
}

#[test]
fn locked_sql_node_keeps_its_role_and_is_no_target() {
    let mut all = serving();
    report(&mut all, "m0").is_locked = true;
    assert_eq!(lead(&mut all), [""; 0]);
    let objection = sempre_decide::unreplicated::switchover_objection(&all.view(), &[]);
    assert!(objection.unwrap().contains("has locked m0"));

    report(&mut all, "m1").is_locked = true;
    let request = sempre_model::cluster_state::Switchover::now(None);
    let target = sempre_decide::leader::target(&all.view(), &name("m0"), &request);
    assert!(target.unwrap_err().contains("has locked m1"));
}

#[test]
fn local_table_holds_up_a_restart_and_a_scheduled_switchover_of_the_primary() {
    use sempre_model::{cluster_state::Switchover, drain::Patience, unreplicated::Unreplicated};
    let mut all = serving();
    let table = Unreplicated::new("InnoDB table", "t.own", "");
    all.database("m0").unreplicated.push(Unreplicated { prevents_switchover: true, ..table });
    let refusal = |m| sempre_decide::restart::restart_refusal(&all.view(), &name(m));
    assert!(refusal("m0").unwrap().0.ends_with("InnoDB table t.own"));
    assert_eq!(refusal("m1"), None);

    all.observation("m0").hand_over_ready = true;
    for (patience, rule) in [(Patience::Wait, None), (Patience::Force, Some("begin-hand-over"))] {
        all.record.switchover = Some(Switchover { patience, ..Switchover::new(None, Some(1)) });
        assert_eq!(decide(&all.view()).proposal.map(|it| it.rule), rule);
    }
}
