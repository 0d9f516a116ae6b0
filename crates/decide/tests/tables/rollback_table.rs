//! The rules for data that went backwards.

use crate::common::*;
use sempre_decide::{
    leader::decide,
    member::{self, DataDir, Local, Step},
    promote::{Choice, choose},
    rollback::{self, watermark},
};
use sempre_model::{
    Command, Generation, Lsn, Phase, Timeline,
    cluster_state::Cause,
    codes::DATA_WENT_BACK,
    command::Change,
    observation::Database,
    rollback::{ArchivedEnd, HistoryReport, Start, StoppedEnd, Watermark},
    site::LogPosition,
};

const LATER: Lsn = Lsn(6_000);

fn report<'a>(all: &'a mut Cluster3, m: &str) -> &'a mut HistoryReport {
    all.observation(m).history.get_or_insert_default()
}

fn at(lsn: Lsn) -> Option<LogPosition> {
    Some(LogPosition { timeline: Timeline(3), lsn })
}

fn mark(written: Lsn) -> Watermark {
    Watermark { generation: G, timeline: Timeline(3), written, ..Watermark::default() }
}

fn archive(all: &mut Cluster3, generation: Generation, lsn: Lsn) {
    all.keep_archive();
    let end = ArchivedEnd { generation, position: at(lsn), highest: generation };
    report(all, "m2").archives.insert("main".into(), end);
}

/// The primary is stopped, and its log ends where that of the standbys does.
fn stopped() -> Cluster3 {
    let mut all = Cluster3::serving("m0");
    *all.database("m0") = Database { has_data: true, ..Database::default() };
    report(&mut all, "m0").end = Some(StoppedEnd { position: at(END), age_ms: 0 });
    all
}

fn primary_step(all: &Cluster3) -> Option<Step> {
    let database = Database::default();
    let local = local(all, &database, DataDir::Present { was_primary: true });
    let local = Local { promised: G, fenced_below: G, lease_until: Some(NOW + 1_000), ..local };
    member::next(&local).map(|next| next.step)
}

fn chosen(all: &Cluster3) -> Option<String> {
    match choose(&all.view()) {
        Choice::Promote { to, .. } => Some(to.to_string()),
        Choice::Wait(_) => None,
    }
}

#[test]
fn primary_starts_only_with_all_that_was_seen() {
    type Case = (fn(&mut Cluster3), Option<&'static str>);
    let table: [Case; 9] = [
        (|_| (), None),
        (|all| all.database("m1").lsn = LATER, Some("the standby m1 has")),
        // The end of a page may lie within a record.
        (|all| all.database("m1").lsn = Lsn(8_192), None),
        (|all| report(all, "m2").watermark = Some(mark(LATER)), Some("m2 has seen")),
        (
            |all| {
                report(all, "m2").watermark =
                    Some(Watermark { generation: Generation(2), ..mark(LATER) })
            },
            None,
        ),
        (|all| all.record.history[0].timeline = Timeline(4), Some("was promoted at")),
        (|all| archive(all, G, END), None),
        (|all| archive(all, G, LATER), Some("repository main has")),
        (|all| archive(all, G.next(), END), Some("generation 4")),
    ];
    for (row, (change, expected)) in table.into_iter().enumerate() {
        let mut all = stopped();
        change(&mut all);
        let starts = matches!(primary_step(&all), Some(Step::StartPrimary { .. }));
        assert_eq!(starts, expected.is_none(), "row {row}");
        let why = rollback::own_shortfall(&all.view()).unwrap_or_default();
        assert!(expected.map_or(why.is_empty(), |text| why.contains(text)), "row {row}: {why}");
    }
}

#[test]
fn primary_reads_its_log_and_waits_for_starting_members() {
    let mut all = stopped();
    report(&mut all, "m1").is_gathering = true;
    assert_eq!(primary_step(&all), None);
    report(&mut all, "m0").end = None;
    assert_eq!(primary_step(&all), Some(Step::ReadLogEnd));
}

#[test]
fn files_of_a_stopped_standby_are_evidence() {
    let mut all = stopped();
    *all.database("m1") = Database::default();
    report(&mut all, "m1").watermark =
        watermark::raised(&all.record, &mark(END), at(LATER).unwrap());
    assert_eq!(primary_step(&all), None);
    let earlier = LogPosition { timeline: Timeline(2), lsn: LATER };
    assert_eq!(watermark::raised(&all.record, &mark(END), earlier), None);
}

#[test]
fn reported_shortfall_begins_a_failover() {
    let mut all = stopped();
    report(&mut all, "m0").shortfall = Some("it lacks commits".into());
    let change = decide(&all.view()).proposal.unwrap().change;
    assert!(matches!(change, Change::BeginFailover { cause: Cause::DataLost, .. }), "{change:?}");
}

#[test]
fn standby_that_lost_flushed_log_is_no_part_of_the_quorum() {
    for (flushed, promotes) in [(END, true), (LATER, false)] {
        let mut all = Cluster3::fencing("m2");
        let flushed = [(name("m1"), flushed)].into();
        report(&mut all, "m2").watermark = Some(Watermark { flushed, ..mark(LATER) });
        assert_eq!(chosen(&all).is_some(), promotes);
    }
}

#[test]
fn longer_archive_stops_only_the_failover_from_a_primary_that_went_back() {
    let mut all = Cluster3::fencing("m2");
    archive(&mut all, G, LATER);
    assert!(chosen(&all).is_some());
    let Phase::Fencing { cause, evidence, .. } = &mut all.record.phase else { unreachable!() };
    (*cause, *evidence, all.since) = (Cause::DataLost, vec![DATA_WENT_BACK.to_string()], 0);
    assert_eq!(chosen(&all), None);
}

#[test]
fn acceptance_skips_the_archived_generations() {
    let mut all = Cluster3::fencing("m2");
    assert_eq!(rollback::accept(&all.view(), &name("m2")), None);
    archive(&mut all, Generation(9), END);
    let change = rollback::accept(&all.view(), &name("m2")).unwrap();
    all.record.apply(&Command { at_unix_ms: 1, change }).unwrap();
    assert_eq!(all.record.generation, Generation(10));
    all.observation("m0").attests_below = Generation(10);
    all.observation("m1").fenced = Some(fenced("m1", Generation(10), LATER));
    all.observation("m2").fenced = Some(fenced("m2", Generation(10), END));
    assert_eq!(chosen(&all).as_deref(), Some("m2"));
}

#[test]
fn standby_that_returns_with_more_than_the_primary_started_with_stays_apart() {
    for (started_at, is_ahead) in [(END, false), (Lsn(4_000), true)] {
        let mut all = Cluster3::serving("m1");
        let start = Some(Start { id: 7, lsn: started_at });
        report(&mut all, "m0").watermark = Some(Watermark { start, ..mark(LATER) });
        let own = Watermark { flushed: [(name("m1"), END)].into(), ..mark(END) };
        report(&mut all, "m1").watermark = watermark::next(&all.view(), Some(&own), None);
        let database = all.database("m1").clone();
        let local = local(&all, &database, DataDir::Present { was_primary: false });
        let local = Local { promised: G, checked_for: G, upstream: Some(name("m0")), ..local };
        let step = member::next(&local).map(|next| next.step);
        assert_eq!(step, is_ahead.then_some(Step::Follow { upstream: None }));
    }
}
